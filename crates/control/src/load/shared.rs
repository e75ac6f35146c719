//! The handle through which the components of a manager share its [`Load`]: the measured resource usage and traffic of
//! the swarm.

use super::Load;
use std::sync::{Arc, PoisonError, RwLock};

/// A shared [`Load`]. Cloning is cheap.
#[derive(Debug, Clone, Default)]
pub struct SharedLoad {
    load: Arc<RwLock<Load>>,
}

// === impl SharedLoad ===

impl SharedLoad {
    /// Reads the load. Updates wait until `read` returns.
    pub fn read<T>(&self, read: impl FnOnce(&Load) -> T) -> T {
        read(&self.load.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Reads the load, or returns `None` if that would block the thread. An update may hold the lock while it processes
    /// every task in the swarm.
    pub fn try_read<T>(&self, read: impl FnOnce(&Load) -> T) -> Option<T> {
        self.load.try_read().ok().map(|load| read(&load))
    }

    /// Changes the load.
    pub fn update<T>(&self, update: impl FnOnce(&mut Load) -> T) -> T {
        update(&mut self.load.write().unwrap_or_else(PoisonError::into_inner))
    }
}
