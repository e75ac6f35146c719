//! What a container of the embedded engine does, by the name of its image.
//!
//! | image | behaviour |
//! |---|---|
//! | `fail:pull` | cannot be pulled and is not there |
//! | `fail:create` | cannot be created (refused for good) |
//! | `fail:start` | cannot be started |
//! | `fail:health` | becomes unhealthy instead of healthy |
//! | `exit:CODE` or `exit:CODE:MS` | ends on its own with that code, after 1 s or so many milliseconds |
//! | `slow:MS` | takes so long to pull |
//! | `stubborn` or `stubborn:…` | does not end before it is killed, with code 137 |
//! | `lines:N` | prints N lines when it starts (at most [`MAX_LINES`]) |
//! | anything else | runs until it is stopped, and then ends with code 0 |
//!
//! A container with a health check becomes healthy [`HEALTH_DELAY`] after its start. Every container prints two lines when
//! it starts and one when it ends. Registry, path and digest of a reference are ignored.

use std::time::Duration;

/// Time from start to the first result of a health check.
pub const HEALTH_DELAY: Duration = Duration::from_secs(1);
/// Time a well-behaved container takes to stop.
pub const STOP_DELAY: Duration = Duration::from_millis(30);
/// Lines that `lines:N` prints at most.
pub const MAX_LINES: u64 = 1000;

/// What a container does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Behavior {
    /// Neither here nor in a registry.
    pub image_missing: bool,
    /// Creating it is refused.
    pub create_fails: bool,
    /// Starting it fails.
    pub start_fails: bool,
    /// Its health check fails.
    pub unhealthy: bool,
    /// Ends on its own: after this time, with this code.
    pub exits: Option<(Duration, i64)>,
    /// Ignores the signal to stop.
    pub ignores_stop: bool,
    /// Time to pull its image.
    pub pull_duration: Duration,
    /// Lines printed at the start.
    pub lines: u64,
}

// === impl Behavior ===

impl Behavior {
    /// What an image's containers do.
    pub fn for_image(image: &str) -> Behavior {
        let image = image.split('@').next().unwrap_or(image);
        let image = image.rsplit('/').next().unwrap_or(image);
        let mut parts = image.split(':');
        let (name, first, second) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default(), parts.next());
        let ms = |s: &str| s.parse().ok().map(Duration::from_millis);
        let fails = |operation: &str| name == "fail" && first == operation;
        Behavior {
            image_missing: fails("pull"),
            create_fails: fails("create"),
            start_fails: fails("start"),
            unhealthy: fails("health"),
            exits: (name == "exit")
                .then(|| (second.and_then(ms).unwrap_or(Duration::from_secs(1)), first.parse().unwrap_or(1))),
            ignores_stop: name == "stubborn",
            pull_duration: (name == "slow").then(|| ms(first)).flatten().unwrap_or(Duration::from_millis(20)),
            lines: if name == "lines" { first.parse().unwrap_or(2).min(MAX_LINES) } else { 2 },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_name_selects_behavior() {
        let plain = Behavior::for_image("web:1");
        assert_eq!(plain, Behavior::for_image("registry:5000/team/web@sha256:00"));
        assert_eq!(plain.exits, None);
        assert!(Behavior::for_image("fail:pull").image_missing && Behavior::for_image("x/fail:create").create_fails);
        assert!(Behavior::for_image("fail:start").start_fails && Behavior::for_image("fail:health").unhealthy);
        assert_eq!(Behavior::for_image("exit:3").exits, Some((Duration::from_secs(1), 3)));
        assert_eq!(Behavior::for_image("exit:0:250").exits, Some((Duration::from_millis(250), 0)));
        assert_eq!(Behavior::for_image("exit:x:y").exits, Some((Duration::from_secs(1), 1)));
        assert_eq!(Behavior::for_image("slow:5000").pull_duration, Duration::from_secs(5));
        assert!(Behavior::for_image("stubborn").ignores_stop);
        assert_eq!(Behavior::for_image("lines:99999999").lines, MAX_LINES);
    }
}
