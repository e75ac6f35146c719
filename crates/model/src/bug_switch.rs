//! The switch that turns on an injected bug. The simulation injects bugs to prove that its checks can fail.

/// Turns one injected bug on or off.
///
/// Without the `injected-bugs` cargo feature, this type has no data and [`BugSwitch::is_on`] is a constant `false`, so
/// the compiler removes the bug's code. Release builds do not have the feature; `cargo xtask tidy` checks that.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BugSwitch {
    #[cfg(feature = "injected-bugs")]
    on: bool,
}

#[cfg(feature = "injected-bugs")]
impl BugSwitch {
    /// The switch of an active bug.
    pub const ON: Self = Self { on: true };

    /// Creates a switch in the given position.
    pub const fn new(on: bool) -> Self {
        Self { on }
    }

    /// Returns whether the bug is active.
    pub const fn is_on(self) -> bool {
        self.on
    }
}

#[cfg(not(feature = "injected-bugs"))]
impl BugSwitch {
    /// Returns `false`: this build has no injected bugs.
    #[inline(always)]
    pub const fn is_on(self) -> bool {
        false
    }
}
