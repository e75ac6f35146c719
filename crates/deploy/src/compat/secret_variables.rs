//! Checks whether a daemon can pass a secret as an environment variable. Docker and releases up to 0.2.0 cannot.

use crate::context::Context;
use crate::error::CommandError;
use crate::lookup::Capability;
use crate::validate::validate_on_daemon;
use docker_api::{ContainerSpec, ServiceSpec, StackChanges};
use stack::{SECRET_ENV_LABEL, STACK_LABEL, Stack};

/// The text with which release 0.2.0 rejects [`SECRET_ENV_LABEL`].
const RELEASED_REJECTION: &str = "unknown service label swarmlite.secret-env:";

/// Fails if a service has a secret in a variable, and the daemon does not know that feature. Docker would start the
/// tasks without the variable. A daemon that knows the feature checks the other nodes during validation.
pub(super) async fn check_support(ctx: &dyn Context, stack: &Stack) -> Result<(), CommandError> {
    if ctx.lookup().supports(Capability::Commits) {
        return Ok(());
    }
    let mut specs = stack.services.iter().map(|service| &service.spec);
    let Some(spec) = specs.find(|spec| spec.labels.contains_key(SECRET_ENV_LABEL)) else { return Ok(()) };
    let reason = if ctx.client().is_swarmlite().await? {
        let errors = validate_on_daemon(ctx, &probe(spec)).await?;
        if errors.is_some_and(|errors| !errors.iter().any(|error| error.message.contains(RELEASED_REJECTION))) {
            return Ok(());
        }
        "the manager runs an earlier release; upgrade all nodes"
    } else {
        "the target swarm runs Docker Swarm; deploy to Swarmlite"
    };
    Err(CommandError::text(format!(
        "service {}: cannot pass a secret as an environment variable: {reason}, or mount the secret as a file\n\
         Nothing was changed.",
        spec.name
    )))
}

/// Returns a validation request for a service that has the label, and nothing else that an earlier release rejects.
fn probe(service: &ServiceSpec) -> StackChanges {
    let mut labels = service.labels.clone();
    labels.retain(|label, _| label == STACK_LABEL || label == SECRET_ENV_LABEL);
    let mut spec = ServiceSpec { name: service.name.clone(), labels, ..Default::default() };
    spec.task_template.container_spec = Some(ContainerSpec { image: "probe".into(), ..Default::default() });
    StackChanges { services: vec![spec], ..Default::default() }
}
