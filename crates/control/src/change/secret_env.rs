//! Secrets that services receive as environment variables: whether a variable can hold a secret's data.
//!
//! If a service and its secret change concurrently, both changes can pass these checks. The agent then rejects the
//! task.

use super::Rejection;
use model::{Data, DependencyId, ServiceSpec, secret_env};
use store::{ObjectId, Snapshot};

/// Validates the secret variables of a new or updated service.
pub(super) fn check_spec(state: &Snapshot, spec: &ServiceSpec) -> Result<(), Rejection> {
    if !spec.task.has_secret_variables() {
        return Ok(());
    }
    check_values(state, spec, None)
}

/// Validates the new data of a secret for the services that receive it as a variable.
pub(super) fn check_new_data(state: &Snapshot, id: &DependencyId, data: &Data) -> Result<(), Rejection> {
    let object = ObjectId::from(id);
    for service in state.services_referencing(&object) {
        let stable = service.progress.canary.as_ref().map(|canary| &canary.stable);
        let specs = [&service.spec, service.effective_spec()].into_iter().chain(stable);
        for spec in specs.filter(|spec| spec.task.receives_as_variable(id)) {
            check_values(state, spec, Some((id, data)))?;
        }
    }
    Ok(())
}

/// Returns a warning for each variable that `spec` adds to `before`, if its secret ends with a newline.
pub fn newline_warnings(state: &Snapshot, spec: &ServiceSpec, before: Option<&ServiceSpec>) -> Vec<String> {
    let warning = |(variable, reference): (&str, &model::SecretReference)| {
        let mut known = before.into_iter().flat_map(|before| before.task.secret_variables());
        let is_new = !known.any(|(name, old)| name == variable && old.secret_id == reference.secret_id);
        let secret = state.secret(&reference.secret_id).filter(|_| is_new)?;
        let ends_with_newline = state.payload(&secret.payload_id())?.data.expose().ends_with(b"\n");
        ends_with_newline.then(|| secret_env::newline_note(spec.name.as_str(), variable, secret.spec.name.as_str()))
    };
    spec.task.secret_variables().filter_map(warning).collect()
}

/// Checks the current data of the spec's secrets. `new` is data that is about to replace that of one secret.
fn check_values(state: &Snapshot, spec: &ServiceSpec, new: Option<(&DependencyId, &Data)>) -> Result<(), Rejection> {
    let rejection = |reason: String| Rejection::SecretVariable { service: spec.name.clone(), reason };
    let mut total = 0;
    for (variable, reference) in spec.task.secret_variables() {
        // A missing secret is reported by the check of the references.
        let Some(secret) = state.secret(&reference.secret_id) else { continue };
        let unusable = |cause: &dyn std::fmt::Display| {
            rejection(format!(
                "secret {} cannot be the value of {variable}, because {cause}; use other data, or let the service read \
                 the secret from a file",
                secret.spec.name
            ))
        };
        if secret.spec.templating.is_some() {
            return Err(unusable(&"it is a template"));
        }
        let current = secret.payload_id();
        let replacement = new.filter(|(id, _)| **id == current.of).map(|(_, data)| data);
        let Some(data) = replacement.or(state.payload(&current).map(|payload| &payload.data)) else { continue };
        total += secret_env::value(data).map_err(|cause| unusable(&cause))?.len();
    }
    if total > secret_env::TOTAL_BYTES_MAX {
        return Err(rejection(format!(
            "the values have {total} bytes in total, and the limit is {}; pass large secrets as files",
            secret_env::TOTAL_BYTES_MAX
        )));
    }
    Ok(())
}
