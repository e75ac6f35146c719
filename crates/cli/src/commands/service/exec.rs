//! The `service exec` command, which runs a command in a service's container on any node. The daemon routes the
//! request, so the client uses Docker's ordinary exec API.

use super::list::find_task;
use super::names::find_service;
use crate::client::{decode, escape};
use crate::context::{Context, map_write_error};
use crate::error::CliError;
use crate::opts;
use crate::terminal::{self, RawModeGuard};
use clap::Args;
use docker_api::stdcopy::{Decoder, Stream as From};
use docker_api::{ExecCreateRequest, ExecCreateResponse, ExecInspect, ExecStartRequest, Service, Task};
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::signal::unix::{SignalKind, signal};

/// How many times to poll the engine for the exit code after the output has ended.
const EXIT_POLL_ATTEMPTS: u32 = 20;
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The read buffer size.
const CHUNK_BYTES: usize = 256 << 10;

/// Arguments of `service exec`.
#[derive(Args, Debug)]
#[command(override_usage = "swarmlite service exec [OPTIONS] SERVICE|TASK COMMAND [ARG...]")]
pub(crate) struct ExecArgs {
    /// Detached mode: run command in the background
    #[arg(short, long)]
    detach: bool,
    /// Set environment variables
    #[arg(short, long, value_name = "list", value_parser = opts::env)]
    pub(crate) env: Vec<String>,
    /// Read in a file of environment variables
    #[arg(long, value_name = "list")]
    env_file: Vec<String>,
    /// Keep STDIN open even if not attached
    #[arg(short, long)]
    interactive: bool,
    /// Give extended privileges to the command (requires the swarm policy privileged=allow, unless the task is on the
    /// node you are connected to)
    #[arg(long)]
    privileged: bool,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    pub(crate) tty: bool,
    /// Username or UID (format: "<name|uid>[:<group|gid>]")
    #[arg(short, long, value_name = "string", default_value = "", hide_default_value = true)]
    user: String,
    /// Working directory inside the container
    #[arg(short, long, value_name = "string", default_value = "", hide_default_value = true)]
    workdir: String,
    /// Service (uses its first running task), task name such as web.2, or task ID, followed by the command
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, allow_hyphen_values = true, value_names = ["SERVICE|TASK", "COMMAND"])]
    pub(crate) words: Vec<String>,
}

/// Runs the command and exits with its exit code.
pub(crate) async fn run(ctx: &Context, args: ExecArgs) -> Result<(), CliError> {
    let Some((name, command)) = args.words.split_first() else {
        return Err(CliError::text("a service or task and a command are required"));
    };
    let attached = !args.detach;
    if args.tty && args.interactive && attached && !terminal::stdin_is_terminal() {
        return Err(CliError::text("the input device is not a TTY"));
    }
    let env = environment(ctx, &args).await?;
    let container = find_container(ctx, name, false).await?;
    let console_size = terminal::size().filter(|_| args.tty && attached).map(Vec::from).unwrap_or_default();
    let create = ExecCreateRequest {
        user: args.user.clone(),
        working_dir: args.workdir.clone(),
        privileged: args.privileged,
        tty: args.tty,
        console_size: console_size.clone(),
        attach_stdin: args.interactive && attached,
        attach_stdout: attached,
        attach_stderr: attached,
        env,
        cmd: command.strip_prefix(&["--".to_owned()]).unwrap_or(command).to_vec(),
        ..ExecCreateRequest::default()
    };
    let path = format!("/containers/{}/exec", escape(&container));
    let created: ExecCreateResponse = decode(&format!("POST {path}"), &ctx.client.post(&path, &[], &create).await?)?;
    let start = ExecStartRequest { detach: args.detach, tty: args.tty, console_size };
    let path = format!("/exec/{}", escape(&created.id));
    if args.detach {
        ctx.client.post(&format!("{path}/start"), &[], &start).await?;
        return Ok(());
    }
    attach(ctx, &path, "start", &start, args.interactive).await?.map_err(CliError::Text)?;
    match exit_code(ctx, &path).await? {
        0 => Ok(()),
        code => Err(CliError::Silent(u8::try_from(code).unwrap_or(1))),
    }
}

async fn environment(ctx: &Context, args: &ExecArgs) -> Result<Vec<String>, CliError> {
    let mut env = Vec::new();
    for path in &args.env_file {
        let text = ctx.read_text(Path::new(path)).await?;
        env.extend(opts::env_file(&text).map_err(|e| CliError::text(format!("invalid env file {path}: {e}")))?);
    }
    env.extend(args.env.iter().cloned());
    Ok(env)
}

/// Returns the container ID for a service name, task name or task ID. With `allows_stopped`, a task that is given by
/// its ID need not be running.
pub(super) async fn find_container(ctx: &Context, name: &str, allows_stopped: bool) -> Result<String, CliError> {
    if let Some(service) = find_service(ctx, name).await? {
        let tasks = tasks_of(ctx, &service).await?;
        let (name, running) = (&service.spec.name, first_running(&tasks, None));
        return running.ok_or_else(|| {
            CliError::text(format!(
                "service {name} has no running task; run `swarmlite service why {name}` for the reason"
            ))
        });
    }
    let not_running =
        || CliError::text(format!("task {name} is not running; run `swarmlite task why {name}` for the reason"));
    // No service has this name, so try it as a task name such as `web.2`.
    if let Some((service_name, slot)) = name.rsplit_once('.')
        && let Some(service) = find_service(ctx, service_name).await?
    {
        let tasks = tasks_of(ctx, &service).await?;
        return first_running(&tasks, Some(slot)).ok_or_else(|| {
            CliError::text(format!(
                "no running task is named {name}; run `swarmlite service ps {}` to list the tasks",
                service.spec.name
            ))
        });
    }
    match find_task(ctx, name).await? {
        Some(task) if allows_stopped => {
            task.status.container_status.map(|c| c.container_id).filter(|id| !id.is_empty()).ok_or_else(not_running)
        }
        Some(task) => container_of(&task).map(str::to_owned).ok_or_else(not_running),
        None => Err(CliError::text(format!("no such task or service: {name}"))),
    }
}

async fn tasks_of(ctx: &Context, service: &Service) -> Result<Vec<Task>, CliError> {
    let filters = [("service".to_owned(), service.id.clone()), ("desired-state".to_owned(), "running".to_owned())];
    Ok(ctx.client.get("/tasks", &opts::filters_query(&filters)).await?)
}

/// Returns the container of the task with the lowest slot, or the lowest node ID for a global service. Tasks that are
/// not healthy yet come last. `selector` restricts the choice to a slot number or a node ID prefix.
fn first_running(tasks: &[Task], selector: Option<&str>) -> Option<String> {
    let is_selected = |t: &Task| match selector {
        None => true,
        Some(selector) if t.slot == 0 => t.node_id.starts_with(selector),
        Some(selector) => t.slot.to_string() == selector,
    };
    let mut running: Vec<&Task> = tasks.iter().filter(|t| is_selected(t) && container_of(t).is_some()).collect();
    running.sort_by_key(|&t| (t.status.state != "running", t.slot, &t.node_id, &t.id));
    running.first().and_then(|t| container_of(t)).map(str::to_owned)
}

/// Returns the task's container if that runs, even if its health check has not passed yet.
pub(crate) fn container_of(task: &Task) -> Option<&str> {
    let container = task.status.container_status.as_ref()?;
    let has_process = task.status.state == "running" || task.status.state == "starting" && container.pid > 0;
    Some(container.container_id.as_str()).filter(|id| has_process && !id.is_empty())
}

/// Forwards stdin and the command's output until the command exits. `verb` is the endpoint below `path` that opens the
/// streams. The inner error describes streams that broke on their way, and so say nothing about the command.
pub(super) async fn attach(
    ctx: &Context,
    path: &str,
    verb: &str,
    start: &ExecStartRequest,
    interactive: bool,
) -> Result<Result<(), String>, CliError> {
    let terminal_error = |e: std::io::Error| CliError::text(format!("failed to set up the local terminal: {e}"));
    // Subscribe before entering raw mode, so that no resize is missed.
    let mut resized = signal(SignalKind::window_change()).map_err(terminal_error)?;
    let (stream, confirms_end) = ctx.client.hijack_command(&format!("{path}/{verb}"), start).await?;
    let raw = if start.tty && interactive { Some(RawModeGuard::begin().map_err(terminal_error)?) } else { None };
    let (from, mut to) = tokio::io::split(stream);
    let input = async {
        if interactive {
            let (mut stdin, mut chunk) = (tokio::io::stdin(), vec![0; CHUNK_BYTES]);
            loop {
                let n = match stdin.read(&mut chunk).await {
                    Ok(n) => n,
                    Err(e) => return CliError::text(format!("cannot read the command's input: {e}")),
                };
                // The command may exit before it has read all input. The output reveals any other failure.
                if n == 0 || to.write_all(&chunk[..n]).await.is_err() || to.flush().await.is_err() {
                    break;
                }
            }
            let _ = to.shutdown().await;
        }
        std::future::pending().await
    };
    let sizes = async {
        // Engines before release 23 ignore the size in the request.
        if start.tty {
            send_size(ctx, path).await;
        }
        while start.tty && resized.recv().await.is_some() {
            send_size(ctx, path).await;
        }
        std::future::pending().await
    };
    let result = tokio::select! {
        biased;
        error = input => Err(error),
        result = print_output(from, start.tty, confirms_end) => result,
        never = sizes => never,
    };
    drop(raw);
    result
}

/// Gives the command's terminal the size of the local one.
pub(super) async fn send_size(ctx: &Context, path: &str) {
    if let Some([rows, columns]) = terminal::size() {
        let query = [("h", rows.to_string()), ("w", columns.to_string())];
        // Ignore errors, because the command may already have exited.
        let _ = ctx.client.post(&format!("{path}/resize"), &query, &serde_json::json!({})).await;
    }
}

/// Prints the output until it ends. The inner error describes a broken stream.
async fn print_output(
    mut from: impl tokio::io::AsyncRead + Unpin,
    tty: bool,
    confirms_end: bool,
) -> Result<Result<(), String>, CliError> {
    let lost = "the command's input and output may be incomplete: the connection to the daemon was lost";
    let (mut decoder, mut chunk) = (Decoder::new(), vec![0; CHUNK_BYTES]);
    loop {
        match from.read(&mut chunk).await {
            Err(e) => return Ok(Err(format!("{lost}: {e}"))),
            Ok(0) if confirms_end || decoder.pending() > 0 => return Ok(Err(lost.to_owned())),
            Ok(0) => return Ok(Ok(())),
            Ok(n) if tty && !confirms_end => write(tokio::io::stdout(), &chunk[..n]).await?,
            Ok(n) => decoder.feed(&chunk[..n]),
        }
        // Each write waits for a thread, so the frames of one read share a write.
        let (mut output, mut end) = (Vec::new(), None);
        while end.is_none()
            && let Some(frame) = decoder.next_frame().map_err(|e| CliError::text(e.to_string()))?
        {
            match frame.stream {
                From::SystemErr if frame.data.is_empty() => end = Some(Ok(())),
                From::SystemErr => end = Some(Err(String::from_utf8_lossy(&frame.data).trim_end().to_owned())),
                From::Stderr => {
                    write(tokio::io::stdout(), &std::mem::take(&mut output)).await?;
                    write(tokio::io::stderr(), &frame.data).await?;
                }
                From::Stdin | From::Stdout => output.extend_from_slice(&frame.data),
            }
        }
        write(tokio::io::stdout(), &output).await?;
        if let Some(end) = end {
            return Ok(end);
        }
    }
}

/// Writes without blocking the thread, so that a one-off command keeps its lease while the reader of its output pauses.
async fn write(mut to: impl tokio::io::AsyncWrite + Unpin, bytes: &[u8]) -> Result<(), CliError> {
    map_write_error(to.write_all(bytes).await)?;
    map_write_error(to.flush().await)
}

/// Polls for the exit code, because the engine may record the exit slightly after the output ends.
async fn exit_code(ctx: &Context, path: &str) -> Result<i64, CliError> {
    for _ in 0..EXIT_POLL_ATTEMPTS {
        let state: ExecInspect = ctx.client.get(&format!("{path}/json"), &[]).await?;
        if let Some(code) = state.exit_code.filter(|_| !state.running) {
            return Ok(code);
        }
        tokio::time::sleep(EXIT_POLL_INTERVAL).await;
    }
    Err(CliError::text("the exec stream closed while the command was still running; the exit code is unknown"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn task(slot: u64, node: &str, state: &str) -> Task {
        serde_json::from_value(json!({"ID": format!("t{slot}{node}"), "Slot": slot, "NodeID": node,
            "Status": {"State": state, "ContainerStatus": {"ContainerID": format!("c{slot}{node}")}}}))
        .unwrap()
    }

    #[test]
    fn task_that_is_not_healthy_yet_is_the_last_choice() {
        let mut tasks = [task(1, "a", "starting"), task(2, "a", "running")];
        assert_eq!(first_running(&tasks, Some("1")), None);
        tasks[0].status.container_status.as_mut().unwrap().pid = 7;
        assert_eq!(first_running(&tasks, Some("1")).as_deref(), Some("c1a"));
        assert_eq!(first_running(&tasks[..1], None).as_deref(), Some("c1a"));
        assert_eq!(first_running(&tasks, None).as_deref(), Some("c2a"));
    }

    #[tokio::test]
    async fn closed_connection_is_the_end_only_if_the_daemon_cannot_confirm_it() {
        use docker_api::stdcopy::{END, encode};
        let error = encode(From::SystemErr, b"lost");
        for (sent, confirms_end, is_complete) in [
            (END, true, true),
            (&END[..0], true, false),
            (&END[..0], false, true),
            (&error[..], false, false),
            (&error[..9], false, false),
        ] {
            assert_eq!(print_output(sent, false, confirms_end).await.unwrap().is_ok(), is_complete, "{sent:?}");
        }
    }

    #[test]
    fn first_running_task_is_the_default() {
        let tasks = [task(3, "a", "running"), task(1, "a", "failed"), task(2, "b", "running")];
        assert_eq!(first_running(&tasks, None).as_deref(), Some("c2b"));
        assert_eq!(first_running(&tasks, Some("3")).as_deref(), Some("c3a"));
        assert_eq!(first_running(&tasks, Some("1")), None);
        let global = [task(0, "node2", "running"), task(0, "node1", "running")];
        assert_eq!(first_running(&global, None).as_deref(), Some("c0node1"));
        assert_eq!(first_running(&global, Some("node2")).as_deref(), Some("c0node2"));
        assert_eq!(first_running(&[], None), None);
    }
}
