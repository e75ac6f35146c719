//! The Chromium processes that the dashboard tests share, because starting one costs more than most tests.
//!
//! One test at a time uses a process. A test that fails does not return its process, so the next test starts a new one.

use fantoccini::error::CmdError;
use fantoccini::{Client, ClientBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;
use swarmlite_tests::{Outcome, programs, wait};
use tempfile::TempDir;

/// The screen width of a phone, in CSS pixels.
pub(crate) const PHONE_WIDTH: u32 = 390;
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The text before the port number in chromedriver's output.
const PORT_MARKER: &str = "successfully on port ";
/// A script that runs chromedriver until its standard input closes, and then removes the processes and the directory
/// `$1`. Statics are never dropped, but the pipe closes however the test process ends.
const SUPERVISOR: &str = r#"setsid chromedriver --port=0 & read -r _; kill -s KILL -- "-$!" "$!"; wait; rm -rf "$1""#;

/// The processes that no test is using. Each has one blank tab.
static IDLE: Mutex<Vec<Chromium>> = Mutex::new(Vec::new());

/// The screen of a browser.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Screen {
    Desktop,
    /// An emulated phone. A normal window cannot be made that narrow.
    Phone,
}

/// A Chromium process with its chromedriver. Dropping it kills both.
pub(crate) struct Chromium {
    screen: Screen,
    /// The URL of chromedriver.
    address: String,
    /// The ID of the WebDriver session.
    session: String,
    supervisor: Child,
    dir: TempDir,
}

// === impl Chromium ===

impl Chromium {
    /// Takes an idle process that still responds, or starts one. Returns it with a client for the caller's runtime.
    pub(crate) async fn acquire(screen: Screen) -> Outcome<(Chromium, Client)> {
        if let Some(idle) = Chromium::take_idle(screen)
            && let Ok(client) = idle.connect().await
        {
            return Ok((idle, client));
        }
        let started = Chromium::start(screen).await?;
        let client = started.connect().await?;
        Ok((started, client))
    }

    /// Removes what a test has left in the browser, and makes the process available to the next test.
    pub(crate) async fn release(self, client: &Client) -> Outcome<()> {
        reset(client).await.map_err(|error| format!("failed to reset the browser: {error}"))?;
        IDLE.lock().expect("the lock is not poisoned").push(self);
        Ok(())
    }

    fn take_idle(screen: Screen) -> Option<Chromium> {
        let mut idle = IDLE.lock().expect("the lock is not poisoned");
        let index = idle.iter().position(|chromium| chromium.screen == screen)?;
        Some(idle.remove(index))
    }

    async fn start(screen: Screen) -> Outcome<Chromium> {
        // Without this check, a missing program would only show as a timeout.
        programs::run(Command::new("chromedriver").arg("--version"))?;
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        let log = File::create(dir.path().join("log")).map_err(|error| error.to_string())?;
        let mut command = Command::new("sh");
        command.args(["-c", SUPERVISOR, "sh"]).arg(dir.path()).current_dir(dir.path()).env("TMPDIR", dir.path());
        command.stdin(Stdio::piped()).stdout(log.try_clone().map_err(|error| error.to_string())?).stderr(log);
        // In its own process group, the script outlives a signal to the tests.
        let supervisor = command.process_group(0).spawn().map_err(|error| format!("failed to start sh: {error}"))?;
        let mut chromium = Chromium { screen, address: String::new(), session: String::new(), supervisor, dir };
        let port = wait::until_sync("chromedriver listens", START_TIMEOUT, || {
            let output = chromium.log();
            let port = output.split_once(PORT_MARKER).and_then(|(_, rest)| rest.split_once('.'));
            port.map(|(port, _)| port.to_owned()).ok_or(output)
        });
        let port = port.await?;
        chromium.address = format!("http://127.0.0.1:{port}");
        chromium.session = chromium.create_session().await?;
        Ok(chromium)
    }

    async fn create_session(&self) -> Outcome<String> {
        let profile = format!("--user-data-dir={}", self.dir.path().join("profile").display());
        // Disable background network access. As root, Chromium starts only without its sandbox.
        let mut args = vec![
            "--headless=new",
            "--disable-gpu",
            "--disable-quic",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--disable-dev-shm-usage",
            "--window-size=1280,900",
            &profile,
        ];
        if rustix::process::geteuid().is_root() {
            args.push("--no-sandbox");
        }
        let mut options = json!({"args": args});
        if self.screen == Screen::Phone {
            let metrics = json!({"width": PHONE_WIDTH, "height": 844, "pixelRatio": 1, "touch": false});
            options["mobileEmulation"] = json!({"deviceMetrics": metrics});
        }
        let capabilities = json!({"goog:chromeOptions": options});
        let Value::Object(capabilities) = capabilities else { unreachable!("the capabilities are a JSON object") };
        let mut builder = ClientBuilder::new(HttpConnector::new());
        let client = builder.capabilities(capabilities).connect(&self.address).await;
        let client = client.map_err(|error| format!("failed to start the browser: {error}\n{}", self.log()))?;
        client.persist().await.map_err(|error| error.to_string())?;
        let session = client.session_id().await.map_err(|error| error.to_string())?;
        session.ok_or_else(|| "the browser has no session".to_owned())
    }

    /// Connects to the session, and checks that it responds. Each test needs its own client, which ends with its runtime.
    async fn connect(&self) -> Outcome<Client> {
        let client = Client::with_existing_session(&self.address, &self.session, HttpConnector::new()).await;
        let client = client.map_err(|error| error.to_string())?;
        client.persist().await.map_err(|error| error.to_string())?;
        let response = client.execute("return 1", Vec::new()).await;
        response.map_err(|error| format!("the browser does not respond: {error}\n{}", self.log()))?;
        Ok(client)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }
}

impl Drop for Chromium {
    fn drop(&mut self) {
        // This first closes the script's standard input.
        let _ = self.supervisor.wait();
    }
}

/// Clears the cookies and the local storage, and replaces the tab with a blank one. The session storage, the history
/// and the connections of a page end with its tab.
async fn reset(client: &Client) -> Result<(), CmdError> {
    client.delete_all_cookies().await?;
    client.execute("localStorage.clear()", Vec::new()).await?;
    let blank = client.new_window(true).await?;
    client.close_window().await?;
    client.switch_to_window(blank.handle).await
}
