//! Deploys a stack as a copy: finds the copy's settings, and tells the managers when its deployment begins and ends.
//!
//! The managers reject a service of a copy that could affect another stack. [`rewrite`] changes the stack, so that an
//! unchanged Compose file passes that check.

mod hosts;
mod rewrite;
mod urls;

pub use urls::copy_urls;

use crate::compat;
use crate::context::Context;
use crate::error::CommandError;
use crate::grant::hidden_object_advice;
use docker_api::client::{ClientError, escape, filters_query};
use docker_api::{GoDuration, Service, StackCopy, StackCopyRequest, StackCopyStart, Swarm};
use stack::{FileSource, LoadOptions, LoadedProject, STACK_LABEL, Source, Stack};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The route that lists the copies.
const COPIES_PATH: &str = "/swarmlite/stack-copies";
/// The variable that gives a Compose file the copy's main host.
const HOST_VARIABLE: &str = "SWARMLITE_COPY_HOST";
/// How long a new copy waits for the removal of an earlier one with the same name.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The flags of `stack deploy` that concern copies. An existing copy keeps the settings that they omit.
#[derive(Debug, Clone, Default)]
pub struct CopyFlags {
    /// The stack whose data the volumes start with.
    pub data_from: Option<String>,
    /// How long the copy lives after this deployment.
    pub ttl: Option<GoDuration>,
    /// Whether to back up the source first.
    pub fresh: bool,
    /// Whether the volumes start with the source's lost writes.
    pub lost_writes: bool,
    /// The volumes, networks and host paths outside the copy that it may use.
    pub shared: Vec<String>,
    /// Whether scheduled jobs run.
    pub cron: bool,
    /// Whether its tasks may connect to hosts outside their networks.
    pub outside: bool,
}

/// The deployment of a copy.
pub(crate) struct CopyDeployment {
    name: String,
    /// The swarm's preview domain, or empty.
    domain: String,
    pub(crate) request: StackCopyRequest,
    /// The copy before this deployment.
    existing: Option<StackCopy>,
}

/// Adds [`HOST_VARIABLE`] to the variables of `files`.
struct WithHost<'a> {
    files: &'a dyn FileSource,
    host: Option<String>,
    is_used: Cell<bool>,
}

/// Loads the Compose files of the stack `name`. If they use the variable with a copy's host, this asks the daemon for
/// its value and loads them again.
///
/// # Errors
/// Fails if the files are invalid, or if the stack cannot be the copy that `flags` describes.
pub async fn load_project(
    ctx: &dyn Context,
    name: &str,
    flags: &CopyFlags,
    sources: &[Source],
    files: &dyn FileSource,
    options: LoadOptions<'_>,
) -> Result<LoadedProject, CommandError> {
    let options = LoadOptions { stack_name: Some(name), ..options };
    let mut variables = WithHost { files, host: None, is_used: Cell::new(false) };
    let mut loaded = stack::load_with(sources, options, &variables);
    if variables.is_used.get()
        && let Some(copy) = CopyDeployment::find(ctx, name, flags).await?
    {
        let main = hosts::own_host(name, &copy.domain, "").map_err(CommandError::Text)?;
        variables.host = Some(main.to_string());
        loaded = stack::load_with(sources, options, &variables);
    }
    Ok(loaded?)
}

/// Returns all copies that the user may see.
///
/// # Errors
/// Fails if the daemon does not support copies.
pub async fn list_copies(ctx: &dyn Context) -> Result<Vec<StackCopy>, CommandError> {
    match ctx.client().get(COPIES_PATH, &[]).await {
        Err(ClientError::Daemon { status: 404, .. }) => Err(compat::unsupported("stack copies", None)),
        result => Ok(result?),
    }
}

/// Returns the copy `name`, or `None` if that stack is not a copy.
///
/// # Errors
/// Fails if the daemon cannot tell.
pub async fn find_copy(ctx: &dyn Context, name: &str) -> Result<Option<StackCopy>, ClientError> {
    compat::get_if_known(ctx.client(), &path(name)).await
}

fn path(name: &str) -> String {
    format!("{COPIES_PATH}/{}", escape(name))
}

fn rejection(name: &str, reason: &str) -> CommandError {
    CommandError::text(format!("cannot deploy stack {name} as a copy: {reason}\nNothing was changed."))
}

fn rejection_for(name: &str, reasons: &[String]) -> CommandError {
    let separator = if reasons.len() > 1 { "\n  " } else { "" };
    rejection(name, &format!("{separator}{}", reasons.join(separator)))
}

/// Like [`find_copy`], but never returns a copy that is being removed. With `waits`, waits for the removal.
async fn find_live_copy(ctx: &dyn Context, name: &str, waits: bool) -> Result<Option<StackCopy>, CommandError> {
    let (started, mut is_reported) = (Instant::now(), false);
    loop {
        let waiting = match find_copy(ctx, name).await? {
            Some(copy) if copy.phase == "removing" => copy.waiting,
            found => return Ok(found),
        };
        if !waits || started.elapsed() >= REMOVAL_TIMEOUT {
            let detail = if waiting.is_empty() { waiting } else { format!(" ({waiting})") };
            let advice = "deploy it with --data-from or --ttl once `swarmlite stack ls --copies` no longer lists it";
            return Err(rejection(name, &format!("it is being removed{detail}; {advice}")));
        }
        if !std::mem::replace(&mut is_reported, true) {
            ctx.warn(&format!("Waiting for the removal of the earlier copy {name}"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

// === impl CopyFlags ===

impl CopyFlags {
    /// Returns true if the flags can create a copy.
    pub(crate) fn creates(&self) -> bool {
        self.data_from.is_some() || self.ttl.is_some()
    }
}

// === impl CopyDeployment ===

impl CopyDeployment {
    /// Returns the settings of the copy `name`, or `None` for an ordinary stack. Changes nothing.
    pub(crate) async fn find(
        ctx: &dyn Context,
        name: &str,
        flags: &CopyFlags,
    ) -> Result<Option<CopyDeployment>, CommandError> {
        let creates = flags.creates();
        let existing = if ctx.lookup().may_be_copy() { find_live_copy(ctx, name, creates).await? } else { None };
        if existing.is_none() && !creates {
            if flags.fresh || flags.cron || flags.outside || !flags.shared.is_empty() {
                return Err(CommandError::text(format!(
                    "--fresh, --share, --cron and --allow-outside apply only to a copy, but stack {name} is not one: add \
                     --data-from or --ttl"
                )));
            }
            return Ok(None);
        }
        if existing.is_none() {
            // The lookup of one copy also returns 404 if the daemon lacks the route.
            list_copies(ctx).await?;
            let filter = filters_query(&[("label".to_owned(), format!("{STACK_LABEL}={name}"))]);
            let services: Vec<Service> = ctx.client().get("/services", &filter).await?;
            if !services.is_empty() {
                return Err(rejection(name, "the stack exists and is not a copy; choose another name"));
            }
        }
        let before = existing.clone().unwrap_or_default();
        let mut shared = [before.shared, flags.shared.clone()].concat();
        shared.sort();
        shared.dedup();
        let request = StackCopyRequest {
            data_from: flags.data_from.clone().unwrap_or(before.data_from),
            ttl: flags.ttl,
            shared,
            cron: before.cron || flags.cron,
            allows_outside: flags.outside,
            fresh: flags.fresh,
            lost_writes: flags.lost_writes,
            ..StackCopyRequest::default()
        };
        if request.data_from == name {
            return Err(rejection(name, "--data-from names the stack itself; give the copy another name"));
        }
        if flags.fresh && request.data_from.is_empty() {
            return Err(rejection(name, "--fresh has no stack to back up; add --data-from"));
        }
        let swarm: Swarm = ctx.client().get("/swarm", &[]).await?;
        let domain = swarm.spec.labels.get(model::StackCopy::DOMAIN_LABEL);
        let domain = domain.map(|domain| domain.trim().to_ascii_lowercase()).unwrap_or_default();
        Ok(Some(CopyDeployment { name: name.to_owned(), domain, request, existing }))
    }

    /// Changes the stack so that it cannot affect another one, and reports the changes.
    pub(crate) async fn adapt(&mut self, ctx: &dyn Context, stack: &mut Stack) -> Result<(), CommandError> {
        if !self.request.allows_outside && self.existing.is_none() {
            ctx.warn("Note: the copy cannot connect to hosts outside its networks, unless you add --allow-outside");
        }
        let (shared, cron) = (self.request.shared.as_slice(), self.request.cron);
        let settings = rewrite::Settings { name: &self.name, domain: &self.domain, shared, cron };
        let done = rewrite::rewrite(stack, settings).map_err(|errors| rejection_for(&self.name, &errors))?;
        done.notes.iter().for_each(|note| ctx.warn(&format!("Note: {note}")));
        self.request.images = done.images;
        self.check_external_data(ctx, stack).await
    }

    /// Names the external secrets, whose values the copy shares with the original. Fails if the user sees no such
    /// secret or config, because the usual advice would give the copy the original's value.
    async fn check_external_data(&self, ctx: &dyn Context, stack: &Stack) -> Result<(), CommandError> {
        let mut external: BTreeSet<(&str, &str)> = BTreeSet::new();
        for container in stack.services.iter().filter_map(|service| service.spec.task_template.container_spec.as_ref())
        {
            external.extend(container.secrets.iter().map(|secret| ("secret", secret.secret_name.as_str())));
            external.extend(container.configs.iter().map(|config| ("config", config.config_name.as_str())));
        }
        for (kind, own) in [("secret", &stack.secrets), ("config", &stack.configs)] {
            own.iter().for_each(|own| _ = external.remove(&(kind, own.name.as_str())));
        }
        let mut errors = Vec::new();
        for &(kind, name) in &external {
            if ctx.lookup().secret_or_config(kind, name).await?.is_none() {
                let advice = hidden_object_advice(ctx, kind, name).await;
                let advice = advice.map(|advice| format!(". To let the copy read the real value instead, {advice}"));
                errors.push(format!(
                    "the external {kind} {name} was not found: give the copy its own value, by defining the {kind} \
                     with `environment` or `file` in a second Compose file{}",
                    advice.unwrap_or_default()
                ));
            }
        }
        if !errors.is_empty() {
            return Err(rejection_for(&self.name, &errors));
        }
        let secrets = Vec::from_iter(external.iter().filter(|(kind, _)| *kind == "secret").map(|(_, name)| *name));
        if !secrets.is_empty() {
            ctx.warn(&format!(
                "Note: the copy reads these external secrets, unless a second Compose file gives it its own values: {}",
                secrets.join(", ")
            ));
        }
        Ok(())
    }

    /// Reads the copy again if images were built, because it may have expired in the meantime.
    pub(crate) async fn refresh_after_build(
        &mut self,
        ctx: &dyn Context,
        flags: &CopyFlags,
    ) -> Result<(), CommandError> {
        if self.request.images.is_empty() {
            return Ok(());
        }
        self.existing = find_live_copy(ctx, &self.name, flags.creates()).await?;
        if self.existing.is_none() && !flags.creates() {
            return Err(rejection(&self.name, "it was removed during the build; deploy it with --data-from or --ttl"));
        }
        Ok(())
    }

    /// Fails if a user removed the copy while its images were pushed. Its services would become an ordinary stack.
    pub(crate) async fn check_after_push(&self, ctx: &dyn Context) -> Result<(), CommandError> {
        let name = &self.name;
        if self.request.images.is_empty() || find_copy(ctx, name).await?.is_some_and(|copy| copy.phase != "removing") {
            return Ok(());
        }
        Err(CommandError::text(format!(
            "copy {name} was removed during its deployment: to create it again, deploy it with --data-from or --ttl"
        )))
    }

    /// Returns whether the swarm may reject a service until [`Self::prepare`] has run: the copy has expired, or this
    /// deployment allows it more than before.
    pub(crate) async fn needs_new_record(&self, ctx: &dyn Context) -> Result<bool, ClientError> {
        if let Some(old) = &self.existing {
            return Ok(old.cron != self.request.cron || self.newly_shared(old).next().is_some());
        }
        match ctx.client().get::<StackCopy>(&path(&self.name), &[("expired", "1".to_owned())]).await {
            Err(ClientError::Daemon { status: 404, .. }) => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// Returns true if this deployment lets a confined copy reach the outside.
    pub(crate) fn ends_confinement(&self) -> bool {
        self.request.allows_outside && self.existing.as_ref().is_some_and(|old| old.is_confined)
    }

    fn newly_shared<'a>(&'a self, old: &'a StackCopy) -> impl Iterator<Item = &'a String> {
        self.request.shared.iter().filter(move |name| !old.shared.contains(*name))
    }

    /// Returns the line of a plan for the copy's record, or `None` if the deployment only extends the copy's time.
    pub(crate) fn record_change(&self) -> Option<String> {
        let name = &self.name;
        let Some(old) = &self.existing else { return Some(format!("stack copy {name}: new")) };
        let mut changes = Vec::from_iter(self.newly_shared(old).map(|shared| format!("shares {shared}")));
        if old.cron != self.request.cron {
            changes.push("runs scheduled jobs".to_owned());
        }
        changes.extend(self.ends_confinement().then(|| "reaches the outside".to_owned()));
        match (old.ttl, self.request.ttl) {
            (Some(before), Some(ttl)) if before != ttl => changes.push(format!("time limit {before} -> {ttl}")),
            // A copy that release 0.3.0 stored has only the time of its expiry.
            (None, Some(ttl)) if old.expires_at.is_none() => changes.push(format!("time limit none -> {ttl}")),
            _ => {}
        }
        if old.phase == "deploying" || old.volumes.iter().any(|volume| volume.state == "failed") {
            changes.push("incomplete deployment resumed".to_owned());
        }
        (!changes.is_empty()).then(|| format!("stack copy {name}: {}", changes.join(", ")))
    }

    /// Describes the copy's data and lifetime for a plan.
    pub(crate) fn describe(&self) -> String {
        let (name, source) = (&self.name, &self.request.data_from);
        let volumes =
            if self.existing.is_some() { "keeps its data, and its new volumes" } else { "is new, and its volumes" };
        let data = match (source.is_empty(), self.request.fresh) {
            (true, _) => "empty".to_owned(),
            _ if self.request.lost_writes => {
                format!("with the stale copies that have the lost writes of stack {source}")
            }
            (false, true) => format!("with a new backup of stack {source}"),
            (false, false) => format!("with the newest backups of stack {source}"),
        };
        let expiry = self.request.ttl.map(|ttl| format!("; it expires {ttl} after the deployment")).unwrap_or_default();
        format!("the copy {name} {volumes} start {data}{expiry}")
    }

    /// Creates the copy's record, or extends its time. New volumes hold back their tasks until [`Self::finish`].
    pub(crate) async fn prepare(&self, ctx: &dyn Context) -> Result<(), CommandError> {
        let prepared = ctx.client().post(&format!("{}/prepare", path(&self.name)), &[], &self.request).await;
        prepared.map(drop).map_err(|error| CommandError::text(format!("failed to prepare copy {}: {error}", self.name)))
    }

    /// Lets the leader fill the volumes if the services were deployed. If a first deployment failed, removes the copy,
    /// so that neither its record nor its images remain.
    pub(crate) async fn finish(
        &self,
        ctx: &dyn Context,
        deployed: Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        let (name, path) = (&self.name, path(&self.name));
        let error = match deployed {
            Err(error) => error,
            Ok(()) => {
                let start = StackCopyStart { fresh: self.request.fresh };
                match ctx.client().post(&format!("{path}/start"), &[], &start).await {
                    Ok(_) => return Ok(()),
                    Err(error) => CommandError::text(format!("failed to start copy {name}: {error}")),
                }
            }
        };
        if self.existing.is_some() || matches!(error, CommandError::Silent(_)) {
            return Err(error);
        }
        Err(CommandError::text(match ctx.client().delete(&path, &[]).await {
            Ok(()) => format!("{error}\nThe copy {name} is being removed."),
            Err(ClientError::Daemon { status: 404, .. }) => return Err(error),
            Err(cleanup) => format!(
                "{error}\nfailed to remove the incomplete copy: {cleanup}\nDeploy it again, or run `swarmlite \
                 stack rm --volumes {name}`."
            ),
        }))
    }
}

// === impl WithHost ===

impl FileSource for WithHost<'_> {
    fn read(&self, path: &str) -> std::io::Result<Vec<u8>> {
        self.files.read(path)
    }

    fn variable(&self, name: &str) -> Option<String> {
        if name != HOST_VARIABLE {
            return self.files.variable(name);
        }
        self.is_used.set(true);
        self.host.clone().or_else(|| self.files.variable(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn record_change(existing: Value, request: Value) -> String {
        let (existing, request) = (serde_json::from_value(existing).unwrap(), serde_json::from_value(request).unwrap());
        let copy = CopyDeployment { name: "pr".into(), domain: String::new(), request, existing };
        copy.record_change().unwrap_or_default().replace("stack copy pr: ", "")
    }

    #[test]
    fn plan_lists_the_changes_of_the_record() {
        let (second, expiry) = (1_000_000_000, "2030-01-02T03:04:05Z");
        for (existing, request, expected) in [
            (Value::Null, json!({"TTL": second}), "new"),
            (json!({"TTL": second, "ExpiresAt": expiry}), json!({}), ""),
            (json!({"TTL": second, "ExpiresAt": expiry}), json!({"TTL": second}), ""),
            (json!({"TTL": second, "ExpiresAt": expiry}), json!({"TTL": 2 * second}), "time limit 1s -> 2s"),
            (json!({"ExpiresAt": expiry}), json!({"TTL": second}), ""),
            (json!({}), json!({"TTL": second}), "time limit none -> 1s"),
            (json!({"Shared": ["a"]}), json!({"Shared": ["a", "b"], "Cron": true}), "shares b, runs scheduled jobs"),
            (json!({"Phase": "deploying"}), json!({}), "incomplete deployment resumed"),
            (json!({"Volumes": [{"State": "failed"}]}), json!({}), "incomplete deployment resumed"),
        ] {
            assert_eq!(record_change(existing, request), expected);
        }
    }
}
