//! The client of the request that an [`Api`] handle serves: its rights, its view of the state, and its audit entries.

use crate::Api;
use crate::access::audit::{self, RequestAudit};
use crate::access::rights::{Rights, denied};
use crate::state::compute::{LONG_LIST_THRESHOLD, run_bounded};
use crate::transport::caller::Caller;
use convert::mask::Mask;
use docker_api::Failure;
use features::access::{Denial, Purpose, Scope};
use features::audit::Subject;
use model::{AuditEntry, AuditSection, Grant, PackedAuditEntry, STACK_LABEL};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::{Snapshot, Transaction};

/// The client of a request.
pub(crate) struct Client {
    pub(crate) caller: Caller,
    pub(crate) rights: Rights,
    pub(crate) audit: Mutex<RequestAudit>,
}

impl Client {
    /// Returns the client of a handle that serves no request, and so has no rights.
    pub(crate) fn nobody() -> Client {
        Client { caller: Caller::local(), rights: Rights::None, audit: Mutex::default() }
    }
}

impl Api {
    /// Returns a copy of this API that serves one request of `caller`.
    pub(crate) fn on_behalf_of(&self, caller: &Caller) -> Api {
        let rights = Rights::local(&*self.deps().swarm, caller);
        let client = Client { caller: caller.clone(), rights, audit: Mutex::default() };
        Api { shared: self.shared.clone(), client: Arc::new(client) }
    }

    pub(crate) fn caller(&self) -> &Caller {
        &self.client.caller
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.client.rights == Rights::Admin
    }

    pub(crate) fn may_read_logs(&self) -> bool {
        self.is_admin() || self.grant().is_some_and(|grant| grant.logs)
    }

    /// Returns the client's grant if it limits the client to some stacks.
    pub(crate) fn grant(&self) -> Option<&Arc<Grant>> {
        if let Rights::Limited(grant) = &self.client.rights { Some(grant) } else { None }
    }

    /// Returns the error for a denial.
    pub(crate) fn denied(&self, denial: &Denial) -> Failure {
        denied(self.caller(), denial)
    }

    /// Returns the part of `state` that the client sees.
    pub(crate) async fn view(&self, state: Snapshot, purpose: Purpose) -> Result<Snapshot, Failure> {
        // The request was authorized against this manager's own state, which may have been behind.
        if !Rights::of(&state, self.caller()).includes(&self.client.rights) {
            let reason = "the user's access was reduced; run `swarmlite access whoami` to see what remains";
            return Err(Failure::new(403, format_args!("permission denied: {reason}")));
        }
        let Some(grant) = self.grant().cloned() else { return Ok(state) };
        let is_large = state.tasks().len() > LONG_LIST_THRESHOLD;
        let view = move || Scope::new(&state, &grant).view(purpose);
        if is_large { run_bounded(self.shared.long_lists.clone(), view).await } else { Ok(view()) }
    }

    /// Returns the mask for the client, if its role does not include the values of variables.
    pub(crate) fn mask(&self, state: &Snapshot) -> Option<Mask> {
        self.grant().filter(|grant| grant.role < model::AccessRole::Deploy).map(|_| Mask::new(state))
    }

    /// Like [`Api::view`], for a response that shows the objects themselves. Explanations and plans show no values.
    pub(crate) async fn readable_view(&self, state: Snapshot, purpose: Purpose) -> Result<Snapshot, Failure> {
        let view = self.view(state, purpose).await?;
        match self.mask(&view).filter(|_| purpose == Purpose::Listing) {
            Some(mask) => run_bounded(self.shared.long_lists.clone(), move || mask.apply(&view)).await,
            None => Ok(view),
        }
    }

    /// Returns the part of this manager's own state that the client may read.
    pub(crate) async fn local_view(&self, purpose: Purpose) -> Result<Snapshot, Failure> {
        let state = self.store()?.local();
        self.readable_view(state, purpose).await
    }

    /// Names the request in the audit log, if its body says more than its route.
    pub(crate) fn set_audit_action(&self, action: &str) {
        action.clone_into(&mut self.client.audit.lock().action);
    }

    /// Names the object of the request in the audit log.
    pub(crate) fn set_audit_subject(&self, subject: Subject) {
        self.client.audit.lock().subject = subject;
    }

    /// Names the object that the body of the request describes, in case the request is rejected.
    pub(crate) fn name_requested_object(&self, name: &str, labels: &BTreeMap<String, String>) {
        if !name.is_empty() {
            let stack = labels.get(STACK_LABEL).cloned().unwrap_or_default();
            self.set_audit_subject(Subject { object: name.to_owned(), stack, detail: String::new() });
        }
    }

    /// Returns the audit entries that a transaction of this request carries.
    pub(crate) fn audit_entries(&self, state: &Snapshot, tx: &Transaction) -> Vec<PackedAuditEntry> {
        let action = self.client.audit.lock().action.clone();
        self.audit_entries_as(&action, state, tx)
    }

    /// Like [`Api::audit_entries`], for a part of the request that has its own name.
    pub(crate) fn audit_entries_as(&self, action: &str, state: &Snapshot, tx: &Transaction) -> Vec<PackedAuditEntry> {
        if tx.is_empty() || features::one_off::is_renewal(state, tx) {
            return Vec::new();
        }
        let (node, mut subjects) = (self.own_hostname().unwrap_or_default(), features::audit::subjects(state, tx));
        if subjects.is_empty() {
            subjects.push(self.client.audit.lock().subject.clone());
        }
        subjects
            .into_iter()
            .map(|subject| audit::entry(self.caller(), node.clone(), action, subject, tx.at).pack())
            .collect()
    }

    /// Adds a request that a client repeats often to the audit log as a command, unless it was recorded recently.
    pub(crate) fn record_repeated_request(&self) {
        self.shared.audit_queue.push_unless_repeated(self.command_entry());
    }

    /// Adds a request whose client has disconnected to the audit log as a command, unless its transaction has an entry.
    pub(crate) fn record_canceled_request(&self) {
        let is_committed = self.client.audit.lock().is_committed;
        if !is_committed {
            self.shared.audit_queue.push(AuditEntry { status: AuditEntry::UNKNOWN, ..self.command_entry() });
        }
    }

    /// Adds the request to the audit log as a command, or with a status of 400 or more as a rejection. Of all error
    /// messages, only `denial` is recorded, because the others can quote the request.
    pub(crate) fn record_request(&self, status: u16, denial: Option<&str>) {
        let mut entry = self.command_entry();
        if status >= 400 {
            let reason = denial.map(|text| text.trim_start_matches("permission denied: ").to_owned());
            let detail = reason.unwrap_or_else(|| format!("status {status}"));
            let status = if self.client.audit.lock().is_unknown { AuditEntry::UNKNOWN } else { status };
            entry = AuditEntry { section: AuditSection::Rejections, status, detail, ..entry };
        }
        self.shared.audit_queue.push(entry);
    }

    /// Returns the entry that records the request as a command.
    fn command_entry(&self) -> AuditEntry {
        let (request, node) = (self.client.audit.lock(), self.own_hostname().unwrap_or_default());
        let entry = audit::entry(self.caller(), node, &request.action, request.subject.clone(), self.now());
        AuditEntry { section: AuditSection::Commands, ..entry }
    }
}
