//! The environment of a deployment: the API, the output and the clock.

use crate::client::{Client, Transport};
use crate::error::DeployError;
use seams::Clock;
use stack::Diagnostic;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::rc::Rc;
use std::sync::Arc;

/// Receives the output of a deployment.
pub trait Progress {
    /// Reports a step that is about to be taken, such as `Creating service web`.
    ///
    /// # Errors
    /// An error ends the deployment.
    fn step(&self, text: &str) -> Result<(), DeployError>;

    /// Reports a note or a warning.
    fn warn(&self, text: &str);
}

/// The environment in which a deployment runs.
pub struct Context {
    pub(crate) client: Client,
    pub(crate) progress: Rc<dyn Progress>,
    pub(crate) clock: Arc<dyn Clock>,
    /// Consecutive timeouts of each registry.
    pub(crate) registry_timeouts: RefCell<BTreeMap<String, u32>>,
}

impl Context {
    /// Creates the context for one command or request.
    pub fn new(transport: Box<dyn Transport>, progress: Rc<dyn Progress>, clock: Arc<dyn Clock>) -> Context {
        Context { client: Client(transport), progress, clock, registry_timeouts: RefCell::default() }
    }

    pub(crate) fn line(&self, text: impl Display) -> Result<(), DeployError> {
        self.progress.step(&text.to_string())
    }

    pub(crate) fn note(&self, text: impl Display) {
        self.progress.warn(&text.to_string());
    }
}

/// Reports the notes about a Compose file.
pub fn print_notes(progress: &dyn Progress, notes: &[Diagnostic]) {
    notes.iter().for_each(|note| progress.warn(&format!("Note: {note}")));
}
