//! The connection of one command to one stack.

use crate::context::Context;
use crate::error::CommandError;
use docker_api::StackState;
use docker_api::client::{ClientError, Transport, escape};
use futures::future::LocalBoxFuture;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// A [`Context`] that holds the state of a stack, and reports each note once, however often a deployment starts over.
pub struct StackSession<'a> {
    inner: &'a dyn Context,
    pub(crate) stack: &'a str,
    /// `None` for Docker and for releases up to 0.4.0, which also cannot commit a set of changes.
    state: RefCell<Option<Rc<StackState>>>,
    notes: RefCell<BTreeSet<String>>,
}

impl<'a> StackSession<'a> {
    /// Reads the state of a stack, which need not exist.
    ///
    /// # Errors
    /// Fails if the daemon cannot be reached, or denies the request.
    pub async fn open(inner: &'a dyn Context, stack: &'a str) -> Result<StackSession<'a>, CommandError> {
        let session = StackSession { inner, stack, state: RefCell::default(), notes: RefCell::default() };
        session.refresh().await?;
        Ok(session)
    }

    pub(crate) async fn refresh(&self) -> Result<(), ClientError> {
        let state = match self.client().get(&format!("/swarmlite/stacks/{}/state", escape(self.stack)), &[]).await {
            Ok(state) => Some(Rc::new(state)),
            Err(ClientError::Daemon { status: 404, .. }) => None,
            // A proxy in front of a Docker daemon may deny the paths that it does not know.
            Err(ClientError::Daemon { status: 403, .. }) if self.client().is_swarmlite().await == Ok(false) => None,
            Err(error) => return Err(error),
        };
        self.state.replace(state);
        Ok(())
    }

    /// Makes lookups ask the daemon, because the stack is about to change.
    pub(crate) fn forget_state(&self) {
        self.state.take();
    }
}

impl Context for StackSession<'_> {
    fn client(&self) -> &dyn Transport {
        self.inner.client()
    }

    fn unix_now(&self) -> Duration {
        self.inner.unix_now()
    }

    fn step(&self, text: &str) -> Result<(), CommandError> {
        self.inner.step(text)
    }

    fn is_terminal(&self) -> bool {
        self.inner.is_terminal()
    }

    fn warn(&self, text: &str) {
        if self.notes.borrow_mut().insert(text.to_owned()) {
            self.inner.warn(text);
        }
    }

    fn ask<'a>(&'a self, question: &'a str) -> LocalBoxFuture<'a, Result<String, CommandError>> {
        self.inner.ask(question)
    }

    fn state(&self) -> Option<Rc<StackState>> {
        self.state.borrow().clone()
    }
}
