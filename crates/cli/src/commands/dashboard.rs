//! The `swarmlite dashboard` command, which serves the dashboard on the loopback interface. A daemon can also serve the
//! dashboard, on its `--dashboard-addr`. The `login` subcommand manages the logins for the daemon's dashboard.

use super::ShowArgs;
use super::swarm::join_token::ttl;
use crate::client::{Client, Host, decode, escape};
use crate::context::{Context, each};
use crate::error::CliError;
use crate::format::duration;
use crate::format::view::{Row, TableView, row};
use async_trait::async_trait;
use clap::{Args, Subcommand};
use dashboard::{DashboardBackend, DashboardSession};
use docker_api::{GoDuration, LoginCreateRequest, LoginCreateResponse, LoginSummary};
use seams::{BoxStream, Listener, Net as _, RandExt as _, Tasks, accept_with_retry};
use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The default port. It is fixed so that an existing `ssh -L` tunnel keeps working.
const DEFAULT_PORT: u16 = 8377;
/// The limit on concurrent connections. A browser opens up to six.
const MAX_CONNECTIONS: usize = 128;

/// Arguments of `dashboard`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct DashboardArgs {
    #[command(subcommand)]
    verb: Option<DashboardCommand>,
    /// Local port to listen on (default 8377, or a free port if that is in use)
    #[arg(long, value_name = "port")]
    port: Option<u16>,
}

#[derive(Subcommand, Debug)]
enum DashboardCommand {
    /// Manage logins for the dashboard that nodes serve with --dashboard-addr
    #[command(subcommand)]
    Login(LoginCommand),
}

/// Subcommands of `dashboard login`.
#[derive(Subcommand, Debug)]
enum LoginCommand {
    /// Create a login, and print the token that the user signs in with
    Create(CreateArgs),
    /// List logins
    #[command(visible_alias = "list")]
    Ls(ShowArgs),
    /// Revoke one or more logins, with immediate effect
    Revoke(RevokeArgs),
}

#[derive(Args, Debug)]
struct CreateArgs {
    /// Only display the login's secret token
    #[arg(short, long)]
    quiet: bool,
    /// How long the login is valid (ns|us|ms|s|m|h) (default no expiry)
    #[arg(long, value_parser = ttl, value_name = "duration")]
    ttl: Option<GoDuration>,
    /// Make the user an administrator
    #[arg(long)]
    admin: bool,
    /// Grant read-only access (default)
    #[arg(long = "viewer", conflicts_with = "admin")]
    _viewer: bool,
    /// Name of the user
    #[arg(value_name = "NAME")]
    name: String,
}

#[derive(Args, Debug)]
struct RevokeArgs {
    /// Login names or IDs
    #[arg(value_name = "LOGIN", required = true)]
    logins: Vec<String>,
}

const VIEW: TableView = TableView {
    table: "{{.ID}}\t{{.Name}}\t{{.Right}}\t{{.Created}}\t{{.Expires}}",
    quiet: "{{.ID}}",
    headers: &[("ID", "ID"), ("Name", "NAME"), ("Right", "RIGHT"), ("Created", "CREATED"), ("Expires", "EXPIRES")],
};

/// Runs the command.
pub(crate) async fn run(ctx: &Context, args: DashboardArgs) -> Result<(), CliError> {
    match args.verb {
        None => serve(ctx, args.port).await,
        Some(DashboardCommand::Login(LoginCommand::Create(create))) => self::create(ctx, create).await,
        Some(DashboardCommand::Login(LoginCommand::Ls(list))) => self::list(ctx, &list).await,
        Some(DashboardCommand::Login(LoginCommand::Revoke(revoke))) => {
            each!(ctx, &revoke.logins, async |login: &String| {
                ctx.client.delete(&format!("/swarmlite/logins/{}", escape(login)), &[]).await?;
                ctx.line(login)
            })
        }
    }
}

async fn create(ctx: &Context, args: CreateArgs) -> Result<(), CliError> {
    let request = LoginCreateRequest { name: args.name, viewer: !args.admin, ttl: args.ttl.unwrap_or_default() };
    let response = ctx.client.post("/swarmlite/logins", &[], &request).await?;
    let created: LoginCreateResponse = decode("POST /swarmlite/logins", &response)?;
    if args.quiet {
        return ctx.line(&created.login.0);
    }
    ctx.line(format_args!(
        "Login for {}, valid on every manager that has a --dashboard-addr. It will not be shown again:\n\n    {}\n",
        request.name, created.login.0
    ))
}

async fn list(ctx: &Context, args: &ShowArgs) -> Result<(), CliError> {
    let logins: Vec<LoginSummary> = ctx.client.get("/swarmlite/logins", &[]).await?;
    let rows: Vec<Row> = logins.iter().map(|login| login_row(login, ctx.now())).collect();
    ctx.out(&VIEW.render(&rows, args.format.as_deref(), args.quiet)?)
}

fn login_row(login: &LoginSummary, now: Duration) -> Row {
    row! {
        "ID": login.id.as_str(),
        "Name": login.name.as_str(),
        "Right": if login.viewer { "viewer" } else { "admin" },
        "Created": duration::ago(login.created_at, now),
        "Expires": duration::expiry(login.expires_at, now),
    }
}

/// Serves the dashboard on the loopback interface until the command is interrupted.
async fn serve(ctx: &Context, port: Option<u16>) -> Result<(), CliError> {
    // Report an unreachable daemon now, rather than later in the browser.
    ctx.client.server_name().await?;
    let net = seams::real::TokioNet;
    let listen = async |port| net.listen(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await;
    let listener = match (listen(port.unwrap_or(DEFAULT_PORT)).await, port) {
        (Err(error), None) if error.kind() == io::ErrorKind::AddrInUse => listen(0).await,
        (listener, _) => listener,
    };
    let listen_error =
        |error: io::Error| CliError::text(format!("cannot serve the dashboard: {error}; choose another --port"));
    let listener: Box<dyn Listener> = listener.map_err(listen_error)?;
    let port = listener.local_addr().map_err(listen_error)?.port();
    let swarm = Arc::new(LocalDashboard { client: ctx.client.clone(), port, tokens: Mutex::default() });
    ctx.line(format_args!(
        "The dashboard is running until you press Ctrl-C. Open this single-use link:\n\n    {}\n",
        swarm.new_link()
    ))?;
    if !matches!(ctx.client.host(), Host::Ssh(_)) {
        ctx.line(format_args!(
            "From another host, run `ssh -L {port}:127.0.0.1:{port} THIS-HOST` and open the same link there."
        ))?;
    }
    let (tasks, permits) = (Tasks::new(), Arc::new(Semaphore::new(MAX_CONNECTIONS)));
    loop {
        // Connections over the limit wait in the kernel's accept queue.
        let permit =
            Arc::clone(&permits).acquire_owned().await.map_err(|error| listen_error(io::Error::other(error)))?;
        let (stream, _) = accept_with_retry("a browser's connection", || listener.accept()).await;
        let (swarm, connections) = (Arc::clone(&swarm), tasks.clone());
        tasks.spawn("browser", async move {
            dashboard::serve(stream, swarm, &connections).await;
            drop(permit);
        });
    }
}

/// The dashboard backend of this command. A browser signs in with the link that the command prints. The backend then
/// connects the browser to the daemon.
struct LocalDashboard {
    client: Client,
    port: u16,
    tokens: Mutex<AccessTokens>,
}

#[derive(Default)]
struct AccessTokens {
    /// The token of the most recently printed link. Empty once it has been used.
    link: String,
    /// The session tokens of browsers that have signed in.
    sessions: BTreeSet<String>,
}

// === impl LocalDashboard ===

impl LocalDashboard {
    /// Creates a single-use link and invalidates the previous one.
    fn new_link(&self) -> String {
        let token = seams::real::OsRand.id25();
        let link = format!("http://127.0.0.1:{}/#{token}", self.port);
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner).link = token;
        link
    }
}

#[async_trait]
impl DashboardBackend for LocalDashboard {
    fn sign_in(&self, token: &str) -> Option<DashboardSession> {
        let session = {
            let mut tokens = self.tokens.lock().unwrap_or_else(PoisonError::into_inner);
            if tokens.link.is_empty() || tokens.link != token {
                return None;
            }
            tokens.link.clear();
            let session = seams::real::OsRand.id25();
            tokens.sessions.insert(session.clone());
            session
        };
        // Print a new link, so that the user can sign in again or from another browser.
        eprintln!("The link was used. New link: {}", self.new_link());
        Some(DashboardSession { token: session, name: String::new(), is_viewer: false })
    }

    async fn connect(&self, token: &str) -> io::Result<Option<BoxStream>> {
        if !self.tokens.lock().unwrap_or_else(PoisonError::into_inner).sessions.contains(token) {
            return Ok(None);
        }
        self.client.connect().await.map(Some).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: dashboard-login
    #[test]
    fn link_is_single_use_and_creates_session() {
        let client = Client::new(Host::Unix("/nowhere".into()), None, Arc::new(seams::real::TokioNet), Tasks::new());
        let local = LocalDashboard { client, port: 1, tokens: Mutex::default() };
        assert_eq!(local.sign_in(""), None);
        let link = local.new_link();
        let token = link.split_once('#').unwrap().1;
        assert_eq!(local.sign_in("x"), None);
        let session = local.sign_in(token).unwrap();
        assert_eq!(local.sign_in(token), None);
        assert!(local.tokens.lock().unwrap().sessions.contains(&session.token) && session.token != token);
    }
}
