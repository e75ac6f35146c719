//! Adapts a deployment to a user whose grant is limited to some stacks.

use crate::context::Context;

/// Returns whether a grant limits the user to some stacks. A deployment then omits the optional requests that the daemon
/// would deny, because each denial enters the audit log. Docker has no grants.
pub(crate) async fn is_limited(ctx: &dyn Context) -> bool {
    limited_user(ctx).await.is_some()
}

/// Returns the name of the user, or an empty string if the daemon does not tell.
pub(crate) async fn user_name(ctx: &dyn Context) -> String {
    ctx.lookup().own_grant().await.map(|own| own.user).unwrap_or_default()
}

/// Returns the name of the user, if a grant limits the user to some stacks.
async fn limited_user(ctx: &dyn Context) -> Option<String> {
    let own = ctx.lookup().own_grant().await?;
    matches!(own.role.as_str(), "view" | "plan" | "deploy").then_some(own.user)
}

/// Returns advice about a `network`, `secret` or `config` that was not found, if the user's grant may hide it.
pub(crate) async fn hidden_object_advice(ctx: &dyn Context, kind: &str, name: &str) -> Option<String> {
    let user = limited_user(ctx).await?;
    Some(format!("if it exists, ask an administrator to run `swarmlite access grant {user} --{kind} {name}`"))
}

/// Removes each new `container_name` that the managers would deny to a limited user. It still resolves on the networks.
pub(crate) async fn drop_container_names(
    ctx: &dyn Context,
    name: &str,
    stack: &mut stack::Stack,
    existing: &std::collections::BTreeMap<String, docker_api::Service>,
) {
    let chosen = |spec: &docker_api::ServiceSpec| {
        spec.task_template.container_spec.as_ref()?.labels.get(labels::CONTAINER_NAME).cloned()
    };
    for spec in stack.services.iter_mut().map(|service| &mut service.spec) {
        let Some(new) = chosen(spec) else { continue };
        let is_own = new.strip_prefix(name).is_some_and(|rest| rest.starts_with(['-', '_']));
        let is_kept = existing.get(&spec.name).and_then(|old| chosen(&old.spec)).is_some_and(|old| old == new);
        if !is_own && !is_kept && is_limited(ctx).await {
            ctx.warn(&format!(
                "Note: `docker` commands will not find service {} as {new}, because only an administrator can choose a \
                 container_name that does not start with `{name}-`",
                spec.name
            ));
            spec.task_template
                .container_spec
                .iter_mut()
                .for_each(|own| drop(own.labels.remove(labels::CONTAINER_NAME)));
        }
    }
}
