//! Runs deployments and rollbacks inside the daemon. Compose text from the API has no access to the
//! manager's files, environment or registry credentials, and cannot run commands.

use crate::context::{Context, print_notes};
use crate::copy::{CopyFlags, load_project};
use crate::deployment::guards::Consent;
use crate::deployment::partial::update_service;
use crate::deployment::restart::restart;
use crate::deployment::rollback::rollback;
use crate::deployment::{Options, Outcome, deploy};
use crate::error::CommandError;
use crate::report::format_plan;
use crate::secrets::reject_commands;
use crate::session::StackSession;
use crate::validate::stack_name;
use crate::variables::ProjectVariables;
use docker_api::client::Transport;
use docker_api::{
    DryRunReport, GoDuration, RestartRequest, Secret, StackChanges, StackDeployRequest, StackDeployResponse,
    StackRollbackRequest,
};
use seams::Clock;
use stack::{BuildMode, Dialect, FileSource, ProjectDirectory, Source, Stack};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

/// The file name that diagnostics show for the Compose text.
const FILE_NAME: &str = "compose.yaml";
/// The timeout for a whole deployment.
const TIMEOUT: Duration = Duration::from_secs(600);
/// How long a deployment waits for a running job. Other users' deployments wait for this one meanwhile.
const JOB_TIMEOUT_SECONDS: i64 = 10;

/// A `FileSource` that takes environment variables from the request and rejects every file read.
struct RequestVariables(BTreeMap<String, Secret>);

/// Collects the output of a deployment in the response.
struct Captured<'a> {
    client: &'a dyn Transport,
    clock: &'a dyn Clock,
    /// The preview that the user has confirmed, or empty.
    confirmed: &'a str,
    response: RefCell<StackDeployResponse>,
}

/// Plans or deploys a stack. The response also describes a failure.
pub async fn deploy_inline(
    client: &dyn Transport,
    clock: &dyn Clock,
    name: &str,
    request: &StackDeployRequest,
) -> StackDeployResponse {
    let ctx = Captured { client, clock, confirmed: &request.preview, response: RefCell::default() };
    respond(&ctx, name, Box::pin(run(&ctx, name, request))).await
}

/// Plans or performs the rollback of a stack. The response also describes a failure.
pub async fn rollback_inline(
    client: &dyn Transport,
    clock: &dyn Clock,
    name: &str,
    request: &StackRollbackRequest,
) -> StackDeployResponse {
    let ctx = Captured { client, clock, confirmed: &request.preview, response: RefCell::default() };
    let work = async {
        stack_name(name).map_err(CommandError::Text)?;
        let options = Options {
            plan: request.plan,
            force: request.force,
            restores_secrets: request.restores_secrets,
            policy: request.policy,
            ..Options::default()
        };
        rollback(&StackSession::open(&ctx, name).await?, request.version, options).await.map(plan_of)
    };
    respond(&ctx, name, Box::pin(work)).await
}

fn plan_of(outcome: Outcome) -> Option<DryRunReport> {
    match outcome {
        Outcome::Planned(plan) => Some(*plan),
        Outcome::Applied(_) | Outcome::Unchanged => None,
    }
}

async fn respond(
    ctx: &Captured<'_>,
    name: &str,
    work: impl Future<Output = Result<Option<DryRunReport>, CommandError>>,
) -> StackDeployResponse {
    let result = tokio::time::timeout(TIMEOUT, work).await;
    let mut response = ctx.response.take();
    match result {
        Ok(Ok(None)) => {}
        Ok(Ok(Some(plan))) => {
            response.output.push_str(&format_plan(&plan));
            response.plan = Some(plan);
        }
        Ok(Err(error)) => response.error = error.to_string(),
        Err(_) => {
            response.error =
                format!("deployment of stack {name} timed out after {TIMEOUT:?} and may be incomplete: try again");
        }
    }
    response
}

async fn run(
    ctx: &dyn Context,
    name: &str,
    request: &StackDeployRequest,
) -> Result<Option<DryRunReport>, CommandError> {
    stack_name(name).map_err(CommandError::Text)?;
    if [!request.compose.0.is_empty(), request.service.is_some(), !request.restart.is_empty()]
        .iter()
        .filter(|has| **has)
        .count()
        > 1
    {
        return Err(CommandError::text(
            "the request has several of Compose, Service and Restart: send only one of them",
        ));
    }
    if let Some(spec) = &request.service {
        return update_service(&StackSession::open(ctx, name).await?, spec, request.service_version, request.plan)
            .await;
    }
    if !request.restart.is_empty() {
        return restart_or_plan(&StackSession::open(ctx, name).await?, request).await;
    }
    let (stack, variables) = convert(ctx, name, request).await?;
    let options = Options {
        plan: request.plan,
        prune: request.prune,
        policy: request.policy,
        job_timeout: Some(GoDuration::from_secs(JOB_TIMEOUT_SECONDS)),
        consent: if request.is_confirmed { Consent::Given } else { Consent::Unattended },
        variables: Some(variables),
        allowed_empty: request.allowed_empty.clone(),
        ..Options::default()
    };
    deploy(&StackSession::open(ctx, name).await?, stack, options, &CopyFlags::default(), None).await.map(plan_of)
}

async fn restart_or_plan(
    session: &StackSession<'_>,
    request: &StackDeployRequest,
) -> Result<Option<DryRunReport>, CommandError> {
    if !session.is_managed() {
        return Err(CommandError::text(format!(
            "`swarmlite deploy` does not manage stack {}: update its services with a higher ForceUpdate",
            session.stack
        )));
    }
    let services = RestartRequest { services: request.restart.clone(), ..RestartRequest::default() };
    if request.plan {
        let changes = StackChanges { restart: Some(services), ..StackChanges::default() };
        return Ok(Some(crate::plan::request_joint(session, &changes).await?));
    }
    restart(session, services, None).await.map(|_| None)
}

async fn convert(
    ctx: &dyn Context,
    name: &str,
    request: &StackDeployRequest,
) -> Result<(Stack, ProjectVariables), CommandError> {
    let sources = [Source { name: FILE_NAME.to_owned(), text: request.compose.0.clone().into_bytes() }];
    let variables = Rc::new(RequestVariables(request.env.clone()));
    let dialect = if request.policy.follows_compose { Dialect::Compose } else { Dialect::Swarm };
    let options = stack::LoadOptions { dialect, ..Default::default() };
    let loaded = load_project(ctx, name, &CopyFlags::default(), &sources, &*variables, options).await?;
    print_notes(ctx, &loaded.notes);
    let (stack, notes) =
        stack::convert_with(name, &loaded, &ProjectDirectory::NONE, &*variables, BuildMode::Never, dialect)?;
    print_notes(ctx, &notes);
    reject_commands(&stack)?;
    for service in &stack.services {
        let mut mounts = service.spec.task_template.container_spec.iter().flat_map(|container| &container.mounts);
        if let Some(mount) = mounts.find(|mount| mount.kind == "bind" && !mount.source.starts_with('/')) {
            return Err(CommandError::text(format!(
                "service {} mounts the relative path {}, but pasted YAML has no directory: use an absolute path",
                service.spec.name, mount.source
            )));
        }
    }
    Ok((stack, ProjectVariables::new(name, dialect, loaded, &sources, &[], variables)))
}

impl FileSource for RequestVariables {
    fn read(&self, _path: &str) -> io::Result<Vec<u8>> {
        let text = "pasted YAML cannot refer to files: put the content into the YAML (under `content:` for a secret \
                    or config), or use `swarmlite stack deploy`";
        Err(io::Error::new(io::ErrorKind::Unsupported, text))
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.0.get(name).map(|value| value.0.clone())
    }
}

impl Context for Captured<'_> {
    fn client(&self) -> &dyn Transport {
        self.client
    }

    fn unix_now(&self) -> Duration {
        self.clock.unix_now()
    }

    fn step(&self, text: &str) -> Result<(), CommandError> {
        self.response.borrow_mut().output.extend([text, "\n"]);
        Ok(())
    }

    fn warn(&self, text: &str) {
        self.response.borrow_mut().notes.push(text.to_owned());
    }

    fn check_preview(&self, identity: &str) -> Result<(), CommandError> {
        identity.clone_into(&mut self.response.borrow_mut().preview);
        if self.confirmed.is_empty() || self.confirmed == identity {
            return Ok(());
        }
        Err(CommandError::text(
            "the stack or one of its images has changed since the preview, so this change was not applied: preview it again",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A context without a daemon.
    struct Offline;

    impl Context for Offline {
        fn client(&self) -> &dyn Transport {
            panic!("the deployment must fail before its first request")
        }

        fn unix_now(&self) -> Duration {
            Duration::ZERO
        }

        fn step(&self, _text: &str) -> Result<(), CommandError> {
            Ok(())
        }

        fn warn(&self, _text: &str) {}
    }

    // Promise: secret-command
    #[tokio::test]
    async fn daemon_rejects_secret_commands() {
        let compose = "services: {web: {image: a, secrets: [db]}}\nsecrets: {db: {x-command: echo a}}";
        for plan in [false, true] {
            let request: StackDeployRequest =
                serde_json::from_value(json!({"Compose": compose, "Plan": plan})).unwrap();
            let Err(error) = run(&Offline, "shop", &request).await else { panic!("the command was accepted") };
            let expected = "compose.yaml:2: secrets.db: the daemon does not run `x-command`";
            assert!(error.to_string().starts_with(expected), "{error}");
        }
    }
}
