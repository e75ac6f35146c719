//! Simulated exec for the embedded engine. A few commands are built in, and none starts a process.
//!
//! | Command | Behavior |
//! |---|---|
//! | `cat` | Echoes its input until EOF |
//! | `echo WORD…` | Prints its arguments |
//! | `hostname` | Prints the start of the container's ID, as in Docker |
//! | `exit CODE`, `true`, `false` | Exits immediately with that code |
//! | `size` | Prints the terminal's rows and columns at EOF |
//! | `stall` | Hangs without reading or printing |
//! | `sh -c "COMMAND"` | Runs the inner command |
//! | anything else | Not found: exit code 127, as in Docker |
//!
//! A running container also has two TCP ports. Port 7 echoes its input until EOF. Port 13 sends the container's name,
//! closes its sending side, and discards its input.

use super::archives::{self, FileTree};
use super::containers::no_such_container;
use super::web_server::{self, WebConnection};
use super::{EmbeddedEngine, Inner, State};
use crate::embedded::faults::EngineCall;
use crate::exec::EXEC_CHUNK_BYTES;
use crate::{
    Archive, ContainerPhase, EngineError, ExecIo, ExecStart, ExecState, Execs, ExtractOptions, NewExec, TerminalSize,
};
use async_trait::async_trait;
use bytes::{BufMut as _, Bytes, BytesMut};
use futures::stream::{self, BoxStream, StreamExt as _};
use std::collections::VecDeque;
use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, DuplexStream};

/// Maximum number of exec instances kept. The oldest is evicted first.
const MAX_EXECS: usize = 1000;
/// Exit code of a command that cannot be found.
const NOT_FOUND_EXIT_CODE: i64 = 127;
/// Simulated latency of each call.
const LATENCY: Duration = Duration::from_millis(3);

/// All exec instances, oldest first.
#[derive(Default)]
pub(crate) struct ExecTable(VecDeque<ExecRecord>);

struct ExecRecord {
    id: String,
    state: ExecState,
    started: bool,
    size: Option<TerminalSize>,
}

/// The next action of a simulated command.
enum ExecAction {
    Print(Vec<u8>, i64),
    PrintError(Vec<u8>, i64),
    Echo,
    Size,
    Stall,
}

struct RunningExec {
    inner: Arc<Inner>,
    id: String,
    tty: bool,
    action: Option<ExecAction>,
    input: DuplexStream,
}

fn no_process() -> EngineError {
    EngineError::Rejected("the embedded engine only simulates containers; use a node with Docker Engine".into())
}

fn no_such_exec(id: &str) -> EngineError {
    EngineError::NotFound(format!("No such exec instance: {id}"))
}

// === impl ExecTable ===

impl ExecTable {
    fn get_mut(&mut self, id: &str) -> Option<&mut ExecRecord> {
        self.0.iter_mut().find(|r| r.id == id)
    }
}

// === impl RunningExec ===

impl RunningExec {
    /// Returns the next chunk of output, or `None` once the command has exited and its exit code is recorded.
    async fn next(&mut self) -> Option<Bytes> {
        match self.action.take()? {
            ExecAction::Print(text, code) => {
                self.end(code);
                (!text.is_empty()).then(|| self.framed(1, &text))
            }
            ExecAction::PrintError(text, code) => {
                self.end(code);
                Some(self.framed(2, &text))
            }
            ExecAction::Echo => {
                let mut chunk = BytesMut::with_capacity(EXEC_CHUNK_BYTES / 2);
                match self.input.read_buf(&mut chunk).await {
                    Ok(read) if read > 0 => {
                        self.action = Some(ExecAction::Echo);
                        Some(self.framed(1, &chunk))
                    }
                    _ => {
                        self.end(0);
                        None
                    }
                }
            }
            ExecAction::Stall => std::future::pending().await,
            ExecAction::Size => {
                let mut sink = [0; 64];
                while self.input.read(&mut sink).await.is_ok_and(|n| n > 0) {}
                let size = self.inner.with(|s, _| s.execs.get_mut(&self.id).and_then(|r| r.size)).unwrap_or_default();
                self.end(0);
                Some(self.framed(1, format!("{} {}\n", size.height, size.width).as_bytes()))
            }
        }
    }

    fn end(&self, code: i64) {
        self.inner.with(|s, _| {
            if let Some(record) = s.execs.get_mut(&self.id) {
                (record.state.running, record.state.pid, record.state.exit_code) = (false, 0, Some(code));
            }
        });
    }

    fn framed(&self, stream: u8, data: &[u8]) -> Bytes {
        let mut out = BytesMut::with_capacity(data.len() + 8);
        if !self.tty {
            out.put_slice(&[stream, 0, 0, 0]);
            out.put_u32(u32::try_from(data.len()).unwrap_or(u32::MAX));
        }
        out.put_slice(data);
        out.freeze()
    }
}

/// Returns the action for a command in the container with this ID.
fn action_for(command: &[String], container: &str) -> ExecAction {
    let args: Vec<&str> = match command {
        [shell, flag, script] if shell == "sh" && flag == "-c" => script.split_whitespace().collect(),
        args => args.iter().map(String::as_str).collect(),
    };
    match args.as_slice() {
        ["cat"] => ExecAction::Echo,
        ["size"] => ExecAction::Size,
        ["stall"] => ExecAction::Stall,
        ["echo", rest @ ..] => ExecAction::Print(format!("{}\n", rest.join(" ")).into_bytes(), 0),
        ["hostname"] => ExecAction::Print(format!("{}\n", &container[..container.len().min(12)]).into_bytes(), 0),
        ["true"] => ExecAction::Print(Vec::new(), 0),
        ["false"] => ExecAction::Print(Vec::new(), 1),
        ["exit", code] => ExecAction::Print(Vec::new(), code.parse().unwrap_or(2)),
        other => {
            let name = other.first().copied().unwrap_or_default();
            let text = format!(
                "OCI runtime exec failed: exec failed: unable to start container process: exec: \"{name}\": executable file \
                 not found in $PATH: unknown\r\n"
            );
            ExecAction::PrintError(text.into_bytes(), NOT_FOUND_EXIT_CODE)
        }
    }
}

#[async_trait]
impl Execs for EmbeddedEngine {
    async fn describe_container(&self, id: &str, max_bytes: usize) -> Result<Option<Bytes>, EngineError> {
        let found = self.call(EngineCall::Inspect, LATENCY, |s, now| Ok(s.containers.get(id, now))).await?;
        let Some(c) = found else { return Ok(None) };
        let running = c.phase == ContainerPhase::Running;
        let status = match c.phase {
            ContainerPhase::Created => "created",
            ContainerPhase::Running => "running",
            ContainerPhase::Exited => "exited",
        };
        let json = serde_json::json!({
            "Id": c.id,
            "Name": format!("/{}", c.name),
            "State": {
                "Status": status, "Running": running, "Paused": false, "Restarting": false, "OOMKilled": c.oom_killed,
                "Dead": false, "Pid": c.pid, "ExitCode": c.exit_code.unwrap_or(0), "Error": c.error,
            },
            "Config": {"Labels": c.labels, "Tty": false},
        });
        let json = Bytes::from(json.to_string());
        let fits = json.len() <= max_bytes;
        if fits {
            Ok(Some(json))
        } else {
            Err(EngineError::Failed(format!("failed to inspect container {id}: its details exceed {max_bytes} bytes")))
        }
    }

    async fn exec_create(&self, container: &str, exec: &NewExec) -> Result<String, EngineError> {
        let id = self.new_id();
        self.call(EngineCall::Exec, LATENCY, |s, now| {
            let found = s.containers.get(container, now).ok_or_else(|| no_such_container(container))?;
            if found.phase != ContainerPhase::Running {
                return Err(EngineError::Conflict(format!("container {} is not running", found.id)));
            }
            let state = ExecState { container: found.id, config: exec.clone(), ..ExecState::default() };
            s.execs.0.push_back(ExecRecord { id: id.clone(), state, started: false, size: exec.size });
            if s.execs.0.len() > MAX_EXECS {
                s.execs.0.pop_front();
            }
            Ok(id)
        })
        .await
    }

    async fn exec_start(&self, exec: &str, start: ExecStart) -> Result<Option<ExecIo>, EngineError> {
        let started = self.call(EngineCall::Exec, LATENCY, |s: &mut State, now| {
            let record = s.execs.get_mut(exec).ok_or_else(|| no_such_exec(exec))?;
            if record.started {
                return Err(EngineError::Conflict(format!("exec command {exec} has already run")));
            }
            let container = record.state.container.clone();
            if s.containers.get(&container, now).is_none_or(|c| c.phase != ContainerPhase::Running) {
                return Err(EngineError::Conflict(format!("container {container} is not running")));
            }
            let record = s.execs.get_mut(exec).ok_or_else(|| no_such_exec(exec))?;
            (record.started, record.state.running, record.state.pid) = (true, true, 1);
            record.size = start.size.or(record.size);
            Ok((action_for(&record.state.config.command, &container), record.state.config.attach_stdin))
        });
        let (action, has_input) = started.await?;
        let (input_reader, input) = tokio::io::duplex(EXEC_CHUNK_BYTES);
        let (inner, id) = (Arc::clone(&self.inner), exec.to_owned());
        let mut running = RunningExec { inner, id, tty: start.tty, action: Some(action), input: input_reader };
        if start.detach || !has_input {
            // No input is attached.
            running.input = closed_input();
        }
        if start.detach {
            while !matches!(running.action, Some(ExecAction::Stall)) && running.next().await.is_some() {}
            return Ok(None);
        }
        let output = stream::unfold(running, |mut running| async move {
            let chunk = running.next().await?;
            Some((Ok(chunk), running))
        });
        Ok(Some(ExecIo { input: Box::new(input), output: output.boxed() }))
    }

    async fn exec_inspect(&self, exec: &str) -> Result<Option<ExecState>, EngineError> {
        self.call(EngineCall::Exec, LATENCY, |s, _| Ok(s.execs.get_mut(exec).map(|r| r.state.clone()))).await
    }

    async fn attach_streams(&self, _container: &str) -> Result<ExecIo, EngineError> {
        Err(no_process())
    }

    async fn resize_terminal(&self, _container: &str, _size: TerminalSize) -> Result<(), EngineError> {
        Err(no_process())
    }

    async fn exec_resize(&self, exec: &str, size: TerminalSize) -> Result<(), EngineError> {
        self.call(EngineCall::Exec, LATENCY, |s, _| {
            let record = s.execs.get_mut(exec).ok_or_else(|| no_such_exec(exec))?;
            if !record.state.running {
                return Err(EngineError::Conflict(format!("exec process {exec} is not running")));
            }
            record.size = Some(size);
            Ok(())
        })
        .await
    }

    async fn connect_to_port(&self, container: &str, port: u16) -> Result<seams::BoxStream, EngineError> {
        let found = self.call(EngineCall::Exec, LATENCY, |s, now| Ok(s.containers.get(container, now))).await?;
        let found = found.ok_or_else(|| no_such_container(container))?;
        let context = format!("cannot connect to port {port} of container {}", found.name);
        match (port, self.inner.with(|s, _| s.containers.http_status(container))) {
            _ if found.phase != ContainerPhase::Running => {
                Err(EngineError::Conflict(format!("{context}: it is not running")))
            }
            (web_server::PORT, Some(status)) => Ok(Box::new(WebConnection::new(status))),
            (7, _) => {
                let (reader, writer) = tokio::io::duplex(4 * EXEC_CHUNK_BYTES);
                Ok(Box::new(tokio::io::join(reader, writer)))
            }
            (13, _) => Ok(Box::new(tokio::io::join(Cursor::new(found.name.into_bytes()), tokio::io::sink()))),
            _ => Err(EngineError::Rejected(format!(
                "{context}: connection refused; --engine embedded simulates only ports 7 and 13"
            ))),
        }
    }

    async fn stat_path(&self, container: &str, path: &str) -> Result<String, EngineError> {
        Ok(self.read_archive(container, path).await?.stat)
    }

    async fn read_archive(&self, container: &str, path: &str) -> Result<Archive, EngineError> {
        self.call(EngineCall::Exec, LATENCY, |s, now| files_of(s, container, now)?.read(container, path)).await
    }

    async fn extract_archive(
        &self,
        container: &str,
        path: &str,
        _options: ExtractOptions,
        mut content: BoxStream<'static, Bytes>,
    ) -> Result<(), EngineError> {
        // Like Docker, check the destination before reading the archive.
        self.stat_path(container, path).await?;
        let mut archive = Vec::new();
        while let Some(chunk) = content.next().await {
            if archive.len() + chunk.len() > archives::MAX_BYTES {
                return Err(archives::too_large());
            }
            archive.extend_from_slice(&chunk);
        }
        self.call(EngineCall::Exec, LATENCY, |s, now| files_of(s, container, now)?.extract(container, path, &archive))
            .await
    }
}

impl EmbeddedEngine {
    /// See [`crate::Engine::copy_companions`]. Every mount counts as a single file that has not changed.
    pub(super) async fn copy_files(&self, from: &str, to: &str) -> Result<(), EngineError> {
        self.call(EngineCall::Exec, LATENCY, |s, now| {
            let spec = |id: &str| s.containers.created(id).map(|c| c.spec.clone()).ok_or_else(|| no_such_container(id));
            let (_, new) = (spec(from)?, spec(to)?);
            let phase = |id: &str| s.containers.get(id, now).map(|found| found.phase);
            if (phase(from), phase(to)) != (Some(ContainerPhase::Exited), Some(ContainerPhase::Created)) {
                return Ok(());
            }
            let is_selected = |path: &std::path::Path| {
                new.mounts.iter().any(|mount| crate::companions::is_companion(path, mount.target.as_ref()))
            };
            let files = files_of(s, from, now)?.clone();
            files_of(s, to, now)?.add_from(files, is_selected);
            Ok(())
        })
        .await
    }
}

/// Returns the files of a container, and forgets those of removed containers.
fn files_of<'a>(state: &'a mut State, container: &str, now: Duration) -> Result<&'a mut FileTree, EngineError> {
    let found = state.containers.get(container, now).ok_or_else(|| no_such_container(container))?;
    state.file_trees.retain(|id, _| state.containers.get(id, now).is_some());
    Ok(state.file_trees.entry(found.id).or_default())
}

/// Returns a stream that is already at EOF.
fn closed_input() -> DuplexStream {
    let (reader, _writer_is_gone) = tokio::io::duplex(1);
    reader
}
