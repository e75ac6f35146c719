//! The `service run` command, which runs a one-off command. `features::one_off` describes the sequence.

use super::{exec, names};
use crate::client::{ClientError, decode, escape};
use crate::commands::plan::{self, PlanFlag};
use crate::commands::tasks::is_alive;
use crate::context::Context;
use crate::error::{CliError, EXIT_INTERRUPTED};
use crate::{opts, terminal};
use clap::Args;
use docker_api::{ExecStartRequest, RunRequest, Secret, ServiceCreateResponse, Task};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

/// The interval between two renewals of the lease. It must be well below the grace period after its expiry.
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// How long the command waits for a suitable node.
const NODE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long that node may take to pull the image.
const START_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a command may take to stop, or its exit code to reach the managers.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The shell's exit code for a missing program.
const EXIT_NOT_FOUND: u8 = 127;
/// The shell's exit code for SIGTERM.
const EXIT_TERMINATED: u8 = 143;

/// Arguments of `service run`.
#[derive(Args, Debug)]
#[command(override_usage = "swarmlite service run [OPTIONS] SERVICE [COMMAND] [ARG...]")]
pub(crate) struct RunArgs {
    /// Start the command in the background, and print its container's ID
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Replace the entrypoint of the service or its image
    #[arg(long, value_name = "command")]
    entrypoint: Option<String>,
    /// Set environment variables
    #[arg(short, long, value_name = "list", value_parser = opts::env)]
    pub(crate) env: Vec<String>,
    /// Send STDIN to the command
    #[arg(short, long)]
    interactive: bool,
    #[command(flatten)]
    pub(crate) plan: PlanFlag,
    /// Accepted as in `docker compose run`; the container is always removed
    #[arg(long = "rm", hide = true)]
    _remove: bool,
    /// Allow the service's own command beside its running task (two writers can corrupt a database)
    #[arg(long)]
    shared_volumes: bool,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    pub(crate) tty: bool,
    /// Username or UID (format: "<name|uid>[:<group|gid>]")
    #[arg(short, long, value_name = "string")]
    user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "string")]
    workdir: Option<String>,
    /// Service name or ID, followed by the command (default: the service's own)
    #[arg(required = true, num_args = 1.., trailing_var_arg = true, value_name = "SERVICE")]
    pub(crate) words: Vec<String>,
}

/// The job of a running command.
struct Job<'a> {
    ctx: &'a Context,
    id: String,
}

/// Runs the command and exits with its exit code.
pub(crate) async fn run(ctx: &Context, args: RunArgs) -> Result<(), CliError> {
    run_as(ctx, args, RunRequest::default()).await
}

/// Like [`run`]. `defined` may have the service as its Compose file defines it.
pub(crate) async fn run_as(ctx: &Context, args: RunArgs, defined: RunRequest) -> Result<(), CliError> {
    let Some((service, command)) = args.words.split_first() else {
        return Err(CliError::text("a service is required"));
    };
    if args.tty && args.interactive && !args.detach && !terminal::stdin_is_terminal() {
        return Err(CliError::text("the input device is not a TTY"));
    }
    let entrypoint = match args.entrypoint.as_deref() {
        None => Vec::new(),
        // As in Docker, this removes the image's entrypoint.
        Some("") => vec![String::new()],
        Some(text) => opts::words(text).map_err(|reason| CliError::text(format!("invalid --entrypoint: {reason}")))?,
    };
    let request = RunRequest {
        entrypoint,
        cmd: command.strip_prefix(&["--".to_owned()]).unwrap_or(command).to_vec(),
        env: args.env.into_iter().map(Secret).collect(),
        user: args.user.unwrap_or_default(),
        working_dir: args.workdir.unwrap_or_default(),
        tty: args.tty,
        open_stdin: args.interactive && !args.detach,
        shared_volumes: args.shared_volumes,
        detach: args.detach,
        ..defined
    };
    let path = if request.service.is_some() {
        "/swarmlite/runs".to_owned()
    } else {
        let found = names::find_service(ctx, service).await?;
        format!("/swarmlite/services/{}/run", escape(found.as_ref().map_or(service, |found| &found.spec.name)))
    };
    if args.plan.plan {
        return plan::post(ctx, &path, &[], &request, &[]).await;
    }
    let listen = |kind| signal(kind).map_err(|error| CliError::text(format!("failed to handle signals: {error}")));
    let (mut interrupted, mut terminated) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    let created: ServiceCreateResponse =
        decode(&format!("POST {path}"), &ctx.client.post(&path, &[], &request).await?)?;
    created.warnings.iter().flatten().for_each(|note| ctx.note(format_args!("Note: {note}")));
    let job = Job { ctx, id: created.id };
    let mut next_signal = async || {
        tokio::select! {
            biased;
            _ = interrupted.recv() => EXIT_INTERRUPTED,
            _ = terminated.recv() => EXIT_TERMINATED,
        }
    };
    let mut command = std::pin::pin!(job.follow(&request));
    let (result, is_interrupted) = tokio::select! {
        biased;
        code = next_signal() => (Err(CliError::Silent(code)), true),
        result = &mut command => (result, false),
        error = job.keep_lease() => (Err(error), false),
    };
    if request.detach && result.is_ok() {
        return result;
    }
    match ctx.client.delete(&format!("/services/{}", job.id), &[]).await {
        // Print what the command writes while it stops, unless the user interrupts again.
        Ok(()) if is_interrupted => tokio::select! {
            biased;
            _ = next_signal() => {}
            _ = timeout(EXIT_TIMEOUT, command) => {}
        },
        Ok(()) | Err(ClientError::Daemon { status: 404, .. }) => {}
        Err(error) => ctx.note(format_args!("Note: the swarm removes the command's container later: {error}")),
    }
    result
}

fn removed() -> CliError {
    CliError::text("the command was removed before it ended, by another user or because this client was out of reach")
}

fn has_ended(task: &Task) -> bool {
    !is_alive(task) || matches!(task.desired_state.as_str(), "shutdown" | "remove")
}

/// Returns the result of a task that has ended.
fn outcome(task: &Task) -> Result<(), CliError> {
    let (status, code) = (&task.status, task.status.container_status.as_ref().map_or(0, |c| c.exit_code));
    let reason = if status.err.is_empty() { "its node was drained or lost" } else { &status.err };
    match (status.state.as_str(), u8::try_from(code)) {
        ("complete", _) => Ok(()),
        // From 126 on, the code comes from the engine or a signal, and the output may not explain it.
        ("failed", Ok(code @ (1..126 | 255))) => Err(CliError::Silent(code)),
        ("failed", Ok(code @ 126..)) => Err(CliError::WithCode { code, message: reason.to_owned() }),
        // The engine reports a missing program only as text, from which `docker run` also takes this code.
        ("failed", _)
            if reason.contains("exec: ") && ["not found", "no such file"].iter().any(|end| reason.contains(end)) =>
        {
            Err(CliError::WithCode { code: EXIT_NOT_FOUND, message: reason.to_owned() })
        }
        _ => Err(CliError::text(format!("the command did not complete: {reason}"))),
    }
}

// === impl Job ===

impl Job<'_> {
    fn path(&self) -> String {
        format!("/swarmlite/runs/{}", self.id)
    }

    /// Starts the command, and relays its streams until it ends.
    async fn follow(&self, request: &RunRequest) -> Result<(), CliError> {
        let placed = timeout(NODE_TIMEOUT, self.wait_for(|task| !task.node_id.is_empty())).await;
        placed
            .map_err(|_| CliError::text("no node could run the command; check `swarmlite node ls`, and try again"))??;
        let awaited = if request.detach { "running" } else { "ready" };
        let ready = timeout(START_TIMEOUT, self.wait_for(|task| task.status.state == awaited)).await;
        let late =
            |_| CliError::text(format!("the command did not start within {} minutes", START_TIMEOUT.as_secs() / 60));
        let task = ready.map_err(late)??;
        // As with `docker run -d`, only a failure to start counts.
        let container = task
            .status
            .container_status
            .as_ref()
            .filter(|own| own.pid != 0 || own.exit_code != 0 || outcome(&task).is_ok());
        if let Some(container) = container.filter(|_| request.detach) {
            return self.ctx.line(&container.container_id);
        }
        if has_ended(&task) {
            return outcome(&task);
        }
        let (path, start) = (self.path(), ExecStartRequest { tty: request.tty, ..ExecStartRequest::default() });
        // The streams of a container that never starts stay open.
        let start_failure = async {
            let task = self.wait_for(|task| task.status.state == "running").await.ok()?;
            if request.tty {
                exec::send_size(self.ctx, &path).await;
            }
            let has_exited = task.status.container_status.as_ref().is_some_and(|container| container.exit_code != 0);
            (has_ended(&task) && task.status.state != "complete" && !has_exited).then_some(task)
        };
        let relayed = tokio::select! {
            biased;
            relayed = exec::attach(self.ctx, &path, "attach", &start, request.open_stdin) => relayed?,
            Some(task) = start_failure => return outcome(&task),
        };
        if let Err(reason) = &relayed {
            self.ctx.note(reason);
            if request.open_stdin {
                return Err(CliError::text("the command is stopped; check its effects before you run it again"));
            }
        }
        // A command without input, such as a migration, gets this time to finish even if its output is lost.
        let lost =
            |_| CliError::text("the connection to the command ended while it was running, so the command is stopped");
        outcome(&timeout(EXIT_TIMEOUT, self.wait_for(|_| false)).await.map_err(lost)??)?;
        relayed.map_err(|_| CliError::text("the command exited with 0, but do not rely on its output"))
    }

    /// Returns the job's task once it is accepted or has ended. Prints the reasons for a wait.
    async fn wait_for(&self, accepts: impl Fn(&Task) -> bool) -> Result<Task, CliError> {
        let (filter, mut printed) = (opts::filters_query(&[("service".to_owned(), self.id.clone())]), String::new());
        let since = tokio::time::Instant::now();
        loop {
            match self.ctx.client.get::<Vec<Task>>("/tasks", &filter).await.map(|mut tasks| tasks.pop()) {
                Ok(Some(task)) if accepts(&task) || has_ended(&task) => return Ok(task),
                Ok(Some(task)) if !task.status.err.is_empty() && task.status.err != printed => {
                    printed = task.status.err;
                    self.ctx.note(format_args!("Waiting: {printed}"));
                }
                // The managers may be electing a leader.
                Ok(_) | Err(ClientError::Daemon { status: 500.., .. }) => {}
                Err(ClientError::Daemon { status: 404, .. }) => return Err(removed()),
                Err(error) => return Err(error.into()),
            }
            super::lifecycle::pause(since).await;
        }
    }

    /// Renews the lease until the job is gone. The lease outlasts other errors.
    async fn keep_lease(&self) -> CliError {
        loop {
            sleep(RENEW_INTERVAL).await;
            let (path, body) = (format!("{}/renew", self.path()), serde_json::json!({}));
            let renewed = timeout(RENEW_INTERVAL, self.ctx.client.post(&path, &[], &body)).await;
            if let Ok(Err(ClientError::Daemon { status: 404, .. })) = renewed {
                return removed();
            }
        }
    }
}
