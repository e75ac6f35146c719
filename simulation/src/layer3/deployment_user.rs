//! Simulated users who run `swarmlite deploy` and `swarmlite rollback` on one stack, with the production client code.

use super::clock::SimClock;
use super::http::{ApiResponse, exchange};
use super::user::Phase;
use super::workload_coverage::{WorkloadCoverage, WorkloadEvent};
use crate::rng::SeededRand;
use crate::{event, trace};
use async_trait::async_trait;
use bytes::Bytes;
use deploy::{CommandError, Context, CopyFlags, Options, ResolveImage, StackSession};
use docker_api::CommitResponse;
use docker_api::client::{ClientError, Transport};
use http::Response;
use http::request::Builder;
use http_body_util::Full;
use parking_lot::Mutex;
use seams::Clock as _;
use stack::{FileSource, ProjectDirectory, Source, Stack};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub(super) const STACK: &str = "store";
/// The services and the config of every release.
pub(super) const OBJECTS: [&str; 6] = [WEB, "store_worker", DATABASE, FILES, "store_migrate", "store_settings"];
pub(super) const WEB: &str = "store_web";
/// The service that mounts [`VOLUME`].
pub(super) const DATABASE: &str = "store_db";
pub(super) const VOLUME: &str = "store_data";
/// The service that has an anonymous volume at [`ANONYMOUS_PATH`].
pub(super) const FILES: &str = "store_files";
pub(super) const ANONYMOUS_PATH: &str = "/index";
/// Precedes the number of the release, in each service's environment and in the config.
pub(super) const RELEASE_PREFIX: &str = "RELEASE=";
pub(super) const CRASHING_IMAGE: &str = "exit:1";
pub(super) const UNHEALTHY_IMAGE: &str = "fail:health";
/// It starts and is healthy, but its route gets errors.
pub(super) const FAILING_SITE_IMAGE: &str = "http:500";
/// Each user runs at most one command in a round. A round is long enough for some deployments to end.
const ROUND_MS: u64 = 25_000;

/// The state shared by the users and the driver of the scenario.
#[derive(Default)]
pub(super) struct SharedState {
    pub phase: Phase,
    pub coverage: WorkloadCoverage,
    /// The number of commit requests that the users have begun.
    pub commits: u64,
    last_release: u64,
}

pub(super) struct DeploymentUser {
    pub name: String,
    pub rand: SeededRand,
    pub managers: Vec<IpAddr>,
    pub shared: Arc<Mutex<SharedState>>,
}

/// One run of a command.
pub(super) struct Client<'a> {
    user: &'a DeploymentUser,
    manager: IpAddr,
    is_committing: AtomicBool,
}

/// The values that differ between releases.
#[derive(Debug)]
struct Release {
    number: u64,
    web_image: &'static str,
    worker_image: &'static str,
    /// A rollback keeps the database if it has started with another image.
    db_tag: u64,
}

pub(super) struct NoFiles;

/// Returns the options of `swarmlite deploy`. The simulation has no registry.
pub(super) fn options() -> Options {
    Options { policy: model::DeploymentPolicy::DEPLOY, resolve_image: ResolveImage::Never, ..Options::default() }
}

// === impl DeploymentUser ===

impl DeploymentUser {
    /// Deploys a release that works.
    pub(super) async fn set_up(&self) -> Result<(), CommandError> {
        self.client().run(Some(self.good_release())).await
    }

    /// Runs commands until the faults end, and kills some of them.
    pub(super) async fn run(self) -> turmoil::Result {
        while self.shared.lock().phase == Phase::Bootstrap {
            sleep(Duration::from_millis(10)).await;
        }
        let start = trace::now();
        while self.shared.lock().phase == Phase::Faults {
            // The command races either with another user's commit, or with the leader's decision about it.
            sleep(self.rand.millis(0, if self.rand.chance(700) { 30 } else { 12_000 })).await;
            let lifetime = if self.rand.chance(350) { self.rand.millis(0, 150) } else { Duration::from_secs(60) };
            let (client, release) = (self.client(), self.rand.chance(800).then(|| self.random_release()));
            match timeout(lifetime, client.run(release)).await {
                Ok(Ok(())) => event!(self.name, "has committed"),
                Ok(Err(error)) => client.warn(&format!("fails: {error}")),
                Err(_) => {
                    event!(self.name, "is killed");
                    self.count(WorkloadEvent::ClientKilledDuringCommit, client.is_committing.into_inner());
                }
            }
            sleep(Duration::from_millis(ROUND_MS - (trace::now() - start).as_millis() as u64 % ROUND_MS)).await;
        }
        Ok(())
    }

    pub(super) fn client(&self) -> Client<'_> {
        let manager = *self.rand.pick(&self.managers).expect("a cluster has a manager");
        Client { user: self, manager, is_committing: AtomicBool::new(false) }
    }

    fn count(&self, event: WorkloadEvent, happened: bool) {
        self.shared.lock().coverage.count(event, happened);
    }

    fn good_release(&self) -> Release {
        let mut shared = self.shared.lock();
        shared.last_release += 1;
        let db_tag = self.rand.between(1, 2);
        Release { number: shared.last_release, web_image: "http:200", worker_image: "worker:1", db_tag }
    }

    fn random_release(&self) -> Release {
        match self.rand.between(0, 4) {
            0 => Release { web_image: UNHEALTHY_IMAGE, ..self.good_release() },
            1 => Release { worker_image: CRASHING_IMAGE, ..self.good_release() },
            2 => Release { web_image: FAILING_SITE_IMAGE, ..self.good_release() },
            _ => self.good_release(),
        }
    }
}

// === impl Client ===

impl Client<'_> {
    /// Deploys a release, or rolls back without one. It does not wait for the outcome, which needs no client.
    async fn run(&self, release: Option<Release>) -> Result<(), CommandError> {
        let session = StackSession::open(self, STACK).await?;
        if let Some(release) = release {
            event!(self.user.name, "deploys {release:?} at {}", self.manager);
            deploy::deploy(&session, release.to_stack()?, options(), &CopyFlags::default(), None).await?;
        } else {
            event!(self.user.name, "rolls back at {}", self.manager);
            deploy::rollback(&session, None, options()).await?;
            self.user.count(WorkloadEvent::RequestedStackRollback, true);
        }
        Ok(())
    }
}

impl Context for Client<'_> {
    fn client(&self) -> &dyn Transport {
        self
    }

    fn unix_now(&self) -> Duration {
        SimClock::default().unix_now()
    }

    fn step(&self, text: &str) -> Result<(), CommandError> {
        self.warn(text);
        Ok(())
    }

    fn warn(&self, text: &str) {
        text.lines().for_each(|line| event!(self.user.name, "{line}"));
    }
}

#[async_trait]
impl Transport for Client<'_> {
    async fn exchange(
        &self,
        operation: &str,
        head: Builder,
        body: Bytes,
        limit: Duration,
    ) -> Result<Response<Bytes>, ClientError> {
        let request = head.body(Full::new(body)).expect("the request is valid");
        let is_commit = request.uri().path().ends_with("/swarmlite/commit");
        self.user.shared.lock().commits += u64::from(is_commit);
        self.is_committing.store(is_commit, Ordering::Relaxed);
        let result = match timeout(limit, exchange(self.manager, request)).await {
            Ok(Ok(response)) if response.status().is_success() => Ok(response),
            Ok(Ok(response)) => Err(ClientError::from_response(response.status(), response.body())),
            Ok(Err(ApiResponse::NotSent)) => Err(ClientError::NoDaemon(self.manager.to_string())),
            Ok(Err(lost)) => Err(ClientError::interrupted(self.manager, operation, lost.message())),
            Err(_) => Err(ClientError::timeout(self.manager, operation, limit)),
        };
        if self.is_committing.swap(false, Ordering::Relaxed) {
            let response: Option<CommitResponse> =
                result.as_ref().ok().and_then(|response| serde_json::from_slice(response.body()).ok());
            self.user.count(WorkloadEvent::OutdatedCommit, response.is_some_and(|response| response.is_outdated));
            self.user.count(WorkloadEvent::InterruptedCommit, result.as_ref().is_err_and(ClientError::is_transient));
        }
        result
    }
}

// === impl Release ===

impl Release {
    fn to_stack(&self) -> Result<Stack, CommandError> {
        let Release { number, web_image, worker_image, db_tag } = self;
        let text = format!(
            "
services:
  web:
    image: {web_image}
    environment: [{RELEASE_PREFIX}{number}]
    configs: [settings]
    ports: ['8080:80']
    healthcheck: {{test: [CMD, check]}}
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    deploy: {{replicas: 2, labels: {{swarmlite.route: store.test=80}}}}
  worker:
    image: {worker_image}
    environment: [{RELEASE_PREFIX}{number}]
    configs: [settings]
  db:
    image: db:{db_tag}
    environment: [{RELEASE_PREFIX}{number}]
    volumes: ['data:/data', '/srv/exports:/exports']
  files:
    image: files:1
    environment: [{RELEASE_PREFIX}{number}]
    volumes: ['{ANONYMOUS_PATH}', '/srv/exports:/exports']
  migrate:
    image: exit:0
    environment: [{RELEASE_PREFIX}{number}]
    deploy: {{mode: replicated-job}}
configs:
  settings: {{content: {RELEASE_PREFIX}{number}}}
volumes:
  data: {{}}
"
        );
        let loaded = stack::load(&[Source { name: "compose.yaml".into(), text: text.into_bytes() }], &[], &NoFiles)?;
        Ok(stack::convert(STACK, &loaded, &ProjectDirectory::NONE, &NoFiles)?.0)
    }
}

impl FileSource for NoFiles {
    fn read(&self, _path: &str) -> std::io::Result<Vec<u8>> {
        Err(std::io::ErrorKind::Unsupported.into())
    }

    fn variable(&self, _name: &str) -> Option<String> {
        None
    }
}
