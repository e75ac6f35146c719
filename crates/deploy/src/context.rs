//! The environment of a deployment: the API, the output and the clock.

use crate::error::CommandError;
use crate::lookup::{self, Lookup};
use docker_api::StackState;
use docker_api::client::{ClientError, Transport};
use futures::future::LocalBoxFuture;
use serde::de::DeserializeOwned;
use stack::Diagnostic;
use std::rc::Rc;
use std::time::Duration;

/// The environment in which a deployment runs.
pub trait Context {
    /// Returns the client for the daemon.
    fn client(&self) -> &dyn Transport;

    /// Returns the time since the Unix epoch.
    fn unix_now(&self) -> Duration;

    /// Reports a step that is about to be taken, such as `Creating service web`.
    ///
    /// # Errors
    /// An error ends the deployment.
    fn step(&self, text: &str) -> Result<(), CommandError>;

    /// Reports a note or a warning.
    fn warn(&self, text: &str);

    /// Returns whether a person reads the output, so that its format may differ from the one for scripts.
    fn is_terminal(&self) -> bool {
        false
    }

    /// Shows a question, and returns the user's answer in lowercase. It is empty if nobody answers.
    fn ask<'a>(&'a self, _question: &'a str) -> LocalBoxFuture<'a, Result<String, CommandError>> {
        Box::pin(async { Ok(String::new()) })
    }

    /// Receives the identity of the changes just before they are planned or made: the stack's revision and its images.
    ///
    /// # Errors
    /// Fails if the user has confirmed the plan of other changes.
    fn check_preview(&self, _identity: &str) -> Result<(), CommandError> {
        Ok(())
    }

    /// Returns the stack's state, if it was read in one request. Lookups then need no requests of their own.
    fn state(&self) -> Option<Rc<StackState>> {
        None
    }

    /// Returns the source of facts about the swarm.
    fn lookup(&self) -> Box<dyn Lookup + '_> {
        lookup::new(self.client(), self.state())
    }
}

/// Requests the objects of a stack from a list such as `/tasks`.
pub async fn list_in_stack<T: DeserializeOwned>(
    ctx: &dyn Context,
    path: &str,
    stack: &str,
) -> Result<Vec<T>, ClientError> {
    ctx.client().get(path, &lookup::in_stack(stack)).await
}

/// Reports the notes about a Compose file.
pub fn print_notes(ctx: &dyn Context, notes: &[Diagnostic]) {
    notes.iter().for_each(|note| ctx.warn(&format!("Note: {note}")));
}
