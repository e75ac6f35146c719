//! Runs commands in containers through Docker's exec API.

use super::raw::{RawResponse, response_error};
use super::{DockerEngine, READ_TIMEOUT, WRITE_TIMEOUT};
use crate::exec_output;
use crate::{
    Archive, Engine as _, EngineError, ExecIo, ExecStart, ExecState, Execs, ExtractOptions, NewExec, TerminalSize,
};
use async_trait::async_trait;
use bollard::ClientVersion;
use bollard::models::{ExecConfig, ExecInspectResponse};
use bollard::query_parameters::{ResizeContainerTTYOptionsBuilder, ResizeExecOptionsBuilder};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};
use http::{Method, Request, header};
use seams::BoxStream as Tunnel;
use std::io;
use tokio::io::ReadHalf;

/// Size limit for an error response.
const MAX_ERROR_BYTES: usize = 64 << 10;
/// The first API version that accepts an initial terminal size.
const CONSOLE_SIZE_MIN_VERSION: ClientVersion = ClientVersion { major_version: 1, minor_version: 42 };

#[async_trait]
impl Execs for DockerEngine {
    async fn describe_container(&self, id: &str, max_bytes: usize) -> Result<Option<Bytes>, EngineError> {
        let version = self.client().await?.client_version();
        let request = Request::get(format!("/v{version}/containers/{}/json", path_segment(id)?));
        match self.raw_request("describe a container", READ_TIMEOUT, request, Vec::new(), max_bytes).await? {
            RawResponse::Complete(status, body) if status.is_success() => Ok(Some(body)),
            RawResponse::Complete(status, _) if status.as_u16() == 404 => Ok(None),
            RawResponse::Complete(status, body) => Err(response_error(status, &body)),
            RawResponse::Upgraded(..) => Err(invalid_response()),
        }
    }

    async fn exec_create(&self, container: &str, exec: &NewExec) -> Result<String, EngineError> {
        let client = self.client().await?;
        let text = |s: &str| (!s.is_empty()).then(|| s.to_owned());
        let size = exec.size.filter(|_| exec.tty && client.client_version() >= CONSOLE_SIZE_MIN_VERSION);
        let config = ExecConfig {
            attach_stdin: Some(exec.attach_stdin),
            attach_stdout: Some(exec.attach_stdout),
            attach_stderr: Some(exec.attach_stderr),
            console_size: size.map(|s| vec![s.height.into(), s.width.into()]),
            detach_keys: text(&exec.detach_keys),
            tty: Some(exec.tty),
            env: (!exec.env.is_empty()).then(|| exec.env.clone()),
            cmd: Some(exec.command.clone()),
            privileged: Some(exec.privileged),
            user: text(&exec.user),
            working_dir: text(&exec.dir),
        };
        let id = path_segment(container)?;
        let create =
            || self.call_with_timeout("create an exec instance", WRITE_TIMEOUT, client.create_exec(id, config.clone()));
        let created = match create().await {
            // A backup may have paused the container for a moment.
            Err(EngineError::Conflict(_)) => {
                drop(self.freezes.write().await);
                create().await
            }
            created => created,
        };
        Ok(created?.id)
    }

    async fn exec_start(&self, exec: &str, start: ExecStart) -> Result<Option<ExecIo>, EngineError> {
        let version = self.client().await?.client_version();
        let size = start.size.filter(|_| start.tty && version >= CONSOLE_SIZE_MIN_VERSION);
        // The runtime refuses to start a process in a container that a backup has frozen.
        drop(self.freezes.write().await);
        let mut body = serde_json::json!({"Detach": start.detach, "Tty": start.tty});
        if let Some(size) = size {
            body["ConsoleSize"] = serde_json::json!([size.height, size.width]);
        }
        let mut request =
            Request::builder().method(Method::POST).uri(format!("/v{version}/exec/{}/start", path_segment(exec)?));
        if !start.detach {
            request = request.header(header::CONNECTION, "Upgrade").header(header::UPGRADE, "tcp");
        }
        let body = body.to_string().into_bytes();
        match self.raw_request("run a command", WRITE_TIMEOUT, request, body, MAX_ERROR_BYTES).await? {
            RawResponse::Upgraded(stream, first) => Ok(Some(streams(stream, first))),
            RawResponse::Complete(status, _) if status.is_success() && start.detach => Ok(None),
            RawResponse::Complete(status, _) if status.is_success() => Err(invalid_response()),
            RawResponse::Complete(status, body) => Err(response_error(status, &body)),
        }
    }

    async fn exec_inspect(&self, exec: &str) -> Result<Option<ExecState>, EngineError> {
        let client = self.client().await?;
        match self
            .call_with_timeout("report a command's status", READ_TIMEOUT, client.inspect_exec(path_segment(exec)?))
            .await
        {
            Ok(response) => Ok(Some(state(response))),
            Err(EngineError::NotFound(_)) => Ok(None),
            Err(e) => Err(e),
        }
    }

    async fn exec_resize(&self, exec: &str, size: TerminalSize) -> Result<(), EngineError> {
        let client = self.client().await?;
        let options = ResizeExecOptionsBuilder::new().h(size.height.into()).w(size.width.into()).build();
        self.call_with_timeout("resize a terminal", READ_TIMEOUT, client.resize_exec(path_segment(exec)?, options))
            .await
    }

    async fn attach_streams(&self, container: &str) -> Result<ExecIo, EngineError> {
        let (version, id) = (self.client().await?.client_version(), path_segment(container)?);
        // Detaching cannot be turned off, so its keys are bytes that no UTF-8 terminal sends, instead of Ctrl-P Ctrl-Q.
        let query = "stream=1&stdin=1&stdout=1&stderr=1&detachKeys=%FF,%FE";
        let request = Request::post(format!("/v{version}/containers/{id}/attach?{query}"));
        let request = request.header(header::CONNECTION, "Upgrade").header(header::UPGRADE, "tcp");
        match self.raw_request("attach to a container", WRITE_TIMEOUT, request, Vec::new(), MAX_ERROR_BYTES).await? {
            RawResponse::Upgraded(stream, first) => Ok(streams(stream, first)),
            RawResponse::Complete(status, _) if status.is_success() => Err(invalid_response()),
            RawResponse::Complete(status, body) => Err(response_error(status, &body)),
        }
    }

    async fn resize_terminal(&self, container: &str, size: TerminalSize) -> Result<(), EngineError> {
        let client = self.client().await?;
        let options = ResizeContainerTTYOptionsBuilder::new().h(size.height.into()).w(size.width.into()).build();
        let call = client.resize_container_tty(path_segment(container)?, options);
        self.call_with_timeout("resize a terminal", READ_TIMEOUT, call).await
    }

    async fn connect_to_port(&self, container: &str, port: u16) -> Result<Tunnel, EngineError> {
        let found = self.inspect(path_segment(container)?).await?;
        let found = found.ok_or_else(|| EngineError::NotFound(format!("No such container: {container}")))?;
        super::connect::connect(found, port).await
    }

    async fn stat_path(&self, container: &str, path: &str) -> Result<String, EngineError> {
        Ok(self.get_archive(Method::HEAD, container, path).await?.stat)
    }

    async fn read_archive(&self, container: &str, path: &str) -> Result<Archive, EngineError> {
        self.get_archive(Method::GET, container, path).await
    }

    async fn extract_archive(
        &self,
        container: &str,
        path: &str,
        options: ExtractOptions,
        content: BoxStream<'static, Bytes>,
    ) -> Result<(), EngineError> {
        self.put_archive(container, path, options, content).await
    }
}

fn streams(connection: Tunnel, first: Bytes) -> ExecIo {
    let (output, input) = tokio::io::split(connection);
    ExecIo { input: Box::new(input), output: output_stream(output, first) }
}

fn invalid_response() -> EngineError {
    EngineError::Failed("invalid response from the Docker Engine to an exec request".into())
}

/// Checks that an ID is safe to use as a URL path segment. Container and exec IDs are hexadecimal.
pub(super) fn path_segment(id: &str) -> Result<&str, EngineError> {
    let is_valid = !id.is_empty() && id.bytes().all(|b| b.is_ascii_alphanumeric());
    if is_valid { Ok(id) } else { Err(EngineError::NotFound(format!("malformed container or exec ID `{id:.64}`"))) }
}

/// Streams the output of an upgraded connection, starting with the bytes that were read with the response.
fn output_stream(output: ReadHalf<Tunnel>, first: Bytes) -> BoxStream<'static, io::Result<Bytes>> {
    let first = stream::iter((!first.is_empty()).then_some(Ok(first)));
    first.chain(exec_output::chunks(output)).boxed()
}

fn state(response: ExecInspectResponse) -> ExecState {
    let process = response.process_config.unwrap_or_default();
    let command = process.entrypoint.into_iter().chain(process.arguments.unwrap_or_default());
    ExecState {
        container: response.container_id.unwrap_or_default(),
        running: response.running.unwrap_or_default(),
        exit_code: response.exit_code,
        pid: response.pid.unwrap_or_default(),
        config: NewExec {
            command: command.collect(),
            user: process.user.unwrap_or_default(),
            tty: process.tty.unwrap_or_default(),
            attach_stdin: response.open_stdin.unwrap_or_default(),
            attach_stdout: response.open_stdout.unwrap_or_default(),
            attach_stderr: response.open_stderr.unwrap_or_default(),
            privileged: process.privileged.unwrap_or_default(),
            detach_keys: response.detach_keys.unwrap_or_default(),
            ..NewExec::default()
        },
    }
}
