//! The handle through which the components of a manager share its [`Load`].

use super::Load;
use std::sync::{Arc, PoisonError, RwLock};
use tokio::sync::watch;

/// A shared [`Load`] with change notification. Cloning is cheap.
#[derive(Debug, Clone, Default)]
pub struct SharedLoad {
    load: Arc<RwLock<Load>>,
    changes: watch::Sender<()>,
    wakes: watch::Sender<()>,
}

// === impl SharedLoad ===

impl SharedLoad {
    /// Reads the load. Updates wait until `read` returns.
    pub fn read<T>(&self, read: impl FnOnce(&Load) -> T) -> T {
        read(&self.load.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Changes the load and notifies the subscribers of [`SharedLoad::changes`].
    pub fn update<T>(&self, update: impl FnOnce(&mut Load) -> T) -> T {
        let result = update(&mut self.load.write().unwrap_or_else(PoisonError::into_inner));
        self.changes.send_replace(());
        result
    }

    /// Notifies the subscribers of [`SharedLoad::wakes`].
    pub fn wake(&self) {
        self.wakes.send_replace(());
    }

    /// Subscribes to all updates.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Subscribes to the reports in which a request waits for a task.
    pub fn wakes(&self) -> watch::Receiver<()> {
        self.wakes.subscribe()
    }
}
