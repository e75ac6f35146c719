//! Runs `stack deploy` inside the daemon, for Compose text that arrives through the API. The text has no access to the
//! manager's files, environment or registry credentials.

use super::deploy::{DeployArgs, deploy};
use super::files::{print_notes, to_cli_error};
use super::stack_name;
use crate::client::{Client, Host};
use crate::commands::plan::EXIT_CHANGES;
use crate::context::Context;
use crate::error::CliError;
use api::ApiConnector;
use async_trait::async_trait;
use clap::Parser;
use docker_api::{StackDeployRequest, StackDeployResponse};
use parking_lot::Mutex;
use seams::{BoxStream, DatagramSocket, Listener, MemoryDisk, Net, Tasks};
use stack::{FileSource, LoadOptions, ProjectDirectory, Source, Stack};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// The file name that diagnostics show for the Compose text.
const FILE_NAME: &str = "compose.yaml";
/// The timeout for a whole deployment.
const TIMEOUT: Duration = Duration::from_secs(600);

/// A parser for `DeployArgs`. The arguments are built by parsing a command line, so that the defaults of `stack deploy`
/// apply.
#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    args: DeployArgs,
}

/// A `FileSource` that takes environment variables from the request and rejects every file read.
struct RequestVariables<'a>(&'a StackDeployRequest);

/// A network on which every connection leads to the daemon's API.
struct ApiNet(ApiConnector);

/// Plans or deploys a stack. Blocks the thread, which must belong to the runtime's blocking pool.
pub(crate) fn deploy_inline(name: &str, request: StackDeployRequest, connect: ApiConnector) -> StackDeployResponse {
    let tasks = Tasks::new();
    let host = Host::Tcp((Ipv4Addr::LOCALHOST, 0).into());
    let ctx = Context {
        client: Client::new(host, None, Arc::new(ApiNet(connect)), tasks.clone()),
        clock: Arc::new(seams::real::SystemClock),
        disk: Arc::new(MemoryDisk::default()),
        registry_timeouts: Mutex::default(),
        captured: Some(Mutex::default()),
    };
    let work = tokio::time::timeout(TIMEOUT, Box::pin(run(&ctx, name, &request)));
    let error = match tokio::runtime::Handle::current().block_on(work) {
        Ok(Ok(()) | Err(CliError::Silent(EXIT_CHANGES))) => String::new(),
        Ok(Err(CliError::Silent(_))) => format!("failed to deploy stack {name}: see the notes in the output"),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("deployment of stack {name} timed out after {TIMEOUT:?} and may be incomplete: try again"),
    };
    tasks.stop();
    StackDeployResponse { error, ..ctx.captured.unwrap_or_default().into_inner() }
}

async fn run(ctx: &Context, name: &str, request: &StackDeployRequest) -> Result<(), CliError> {
    stack_name(name).map_err(CliError::text)?;
    let words = [Some("deploy"), request.plan.then_some("--plan"), request.prune.then_some("--prune"), Some(name)];
    let command = CommandLine::try_parse_from(words.into_iter().flatten());
    let command = command.map_err(|error| CliError::text(error.to_string()))?;
    deploy(ctx, &command.args, convert(ctx, name, request)?).await
}

fn convert(ctx: &Context, name: &str, request: &StackDeployRequest) -> Result<Stack, CliError> {
    let sources = [Source { name: FILE_NAME.to_owned(), text: request.compose.0.clone().into_bytes() }];
    let (options, variables) = (LoadOptions { profiles: &[], stack_name: Some(name) }, RequestVariables(request));
    let loaded = stack::load_with(&sources, options, &variables).map_err(to_cli_error)?;
    print_notes(ctx, &loaded.notes);
    let (stack, notes) = stack::convert(name, &loaded, &ProjectDirectory::NONE, &variables).map_err(to_cli_error)?;
    print_notes(ctx, &notes);
    for service in &stack.services {
        let mut mounts = service.spec.task_template.container_spec.iter().flat_map(|container| &container.mounts);
        if let Some(mount) = mounts.find(|mount| mount.kind == "bind" && !mount.source.starts_with('/')) {
            return Err(CliError::text(format!(
                "service {} mounts the relative path {}, but pasted YAML has no directory: use an absolute path",
                service.spec.name, mount.source
            )));
        }
    }
    Ok(stack)
}

impl FileSource for RequestVariables<'_> {
    fn read(&self, _path: &str) -> io::Result<Vec<u8>> {
        let text = "pasted YAML cannot refer to files: put the content into the YAML (under `content:` for a secret \
                    or config), or use `swarmlite stack deploy`";
        Err(io::Error::new(io::ErrorKind::Unsupported, text))
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.0.env.get(name).map(|value| value.0.clone())
    }
}

#[async_trait]
impl Net for ApiNet {
    async fn connect(&self, _to: SocketAddr) -> io::Result<BoxStream> {
        Ok((self.0)())
    }

    async fn listen(&self, _on: SocketAddr) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn bind_udp(&self, _on: SocketAddr) -> io::Result<Box<dyn DatagramSocket>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
