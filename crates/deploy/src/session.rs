//! The connection of one command to one stack.

use crate::atomic::AtomicBackend;
use crate::change_set::Backend;
use crate::compat::{self, SequentialBackend};
use crate::context::Context;
use crate::error::CommandError;
use crate::lookup::Capability;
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
    /// `None` for Docker, which also cannot commit a set of changes.
    state: RefCell<Option<Rc<StackState>>>,
    notes: RefCell<BTreeSet<String>>,
    prints_notes: bool,
}

impl<'a> StackSession<'a> {
    /// Reads the state of a stack, which need not exist.
    ///
    /// # Errors
    /// Fails if the daemon cannot be reached, or denies the request.
    pub async fn open(inner: &'a dyn Context, stack: &'a str) -> Result<StackSession<'a>, CommandError> {
        let session = StackSession::without_state(inner, stack);
        session.refresh().await?;
        Ok(session)
    }

    fn without_state(inner: &'a dyn Context, stack: &'a str) -> StackSession<'a> {
        StackSession { inner, stack, state: RefCell::default(), notes: RefCell::default(), prints_notes: true }
    }

    /// Returns a session with the same state that reports no notes.
    pub fn without_notes(&self) -> StackSession<'a> {
        StackSession {
            state: self.state.clone(),
            prints_notes: false,
            ..StackSession::without_state(self.inner, self.stack)
        }
    }

    pub(crate) async fn refresh(&self) -> Result<(), ClientError> {
        let path = format!("/swarmlite/stacks/{}/state", escape(self.stack));
        self.state.replace(compat::get_if_known(self.client(), &path).await?.map(Rc::new));
        Ok(())
    }

    /// Returns the way in which the daemon can take a deployment.
    pub(crate) fn backend(&self) -> &'static dyn Backend {
        if self.lookup().supports(Capability::Commits) { &AtomicBackend } else { &SequentialBackend }
    }

    /// Returns a session whose lookups ask the daemon, for the time during and after a change to the stack.
    pub(crate) fn live(&self) -> StackSession<'_> {
        StackSession::without_state(self, self.stack)
    }

    /// Calls [`Context::check_preview`] for a change that gives the stack these services.
    pub(crate) fn check_changes(&self, services: &[docker_api::ServiceSpec]) -> Result<(), CommandError> {
        let revision = self.state().map(|state| state.revision.clone()).unwrap_or_default();
        let containers = services.iter().filter_map(|spec| spec.task_template.container_spec.as_ref());
        let images = Vec::from_iter(containers.map(|container| container.image.as_str()));
        self.check_preview(&format!("{revision} {}", images.join(" ")))
    }

    /// Returns true if `swarmlite deploy` manages the stack.
    pub fn is_managed(&self) -> bool {
        self.state().is_some_and(|state| state.policy.rolls_back_stack)
    }

    /// Returns true if the stack is known to have services.
    pub(crate) fn is_deployed(&self) -> bool {
        self.state.borrow().as_ref().is_some_and(|state| !state.services.is_empty())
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
        if self.prints_notes && self.notes.borrow_mut().insert(text.to_owned()) {
            self.inner.warn(text);
        }
    }

    fn ask<'a>(&'a self, question: &'a str) -> LocalBoxFuture<'a, Result<String, CommandError>> {
        self.inner.ask(question)
    }

    fn check_preview(&self, identity: &str) -> Result<(), CommandError> {
        self.inner.check_preview(identity)
    }

    fn state(&self) -> Option<Rc<StackState>> {
        self.state.borrow().clone()
    }
}
