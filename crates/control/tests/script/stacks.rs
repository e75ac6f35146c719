//! The scenario commands that deploy a stack, and that run the leader's judgment of its deployments.

use super::show::table;
use super::{Script, applications, duration, flags, number};
use model::*;
use rollouts::{Assessor, Observations, Phase, ProbePlan, ProbeRound, RolloutRequest, Step, UnsetOptions};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use store::{Draft, Kind, Transaction};
use swarmlite_control::change::secret::{self, SecretUpdate};
use swarmlite_control::change::service::{self, ServiceUpdate};
use swarmlite_control::change::stop::{self, services_of};
use swarmlite_control::{STACK_RECORD_PREFIX, stack_record};

const STACK: &str = "shop";
/// The time between two passes of the leader.
const TICK: Duration = Duration::from_millis(500);
/// How long `expect outcome` waits.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(1200);

/// A Compose file.
#[derive(Clone, Default)]
struct File {
    services: BTreeMap<ServiceName, (ServiceSpec, UnsetOptions)>,
    secrets: BTreeMap<String, String>,
}

/// The stack of a scenario.
#[derive(Default)]
pub(crate) struct Stack {
    file: File,
    /// The deployed files. The first is version 1.
    versions: Vec<File>,
    deployed_at: Timestamp,
    observed: Observations,
    volumes: applications::Volumes,
}

/// Returns the name of a phase, without its details.
pub(crate) fn phase_name(phase: &Phase) -> String {
    format!("{phase:?}").split('(').next().unwrap().to_lowercase()
}

fn stack_labels() -> BTreeMap<String, String> {
    [(STACK_LABEL.to_owned(), STACK.to_owned())].into()
}

/// Applies a flag that only services of a stack have.
fn set(spec: &mut ServiceSpec, flag: &str, value: &str) -> Result<(), String> {
    let container = Arc::make_mut(&mut spec.task).container_mut().unwrap();
    match flag {
        "--route" => spec.routes = vec![value.parse().map_err(|e| format!("{value}: {e}"))?],
        "--volume" => {
            container.mounts = vec![Mount { source: value.into(), target: "/data".into(), ..Mount::default() }]
        }
        "--built" => container.is_image_pushed = value == "true",
        "--env" => {
            container.env.retain(|old| old.split('=').next() != value.split('=').next());
            container.env.push(value.into());
        }
        "--secret" => {
            let secret = testing::secret(value);
            let (path, mode) = (value.parse().unwrap(), FileMode::try_from(0o444).unwrap());
            container.secrets = vec![SecretReference {
                secret_id: secret.id,
                secret_name: secret.spec.name,
                target: FileTarget { path, uid: 0, gid: 0, mode, is_directory: false },
                given: DataSelection::default(),
                variables: Default::default(),
            }];
        }
        _ => flags::set(spec, flag, value)?,
    }
    Ok(())
}

/// Creates a secret or config, or gives it new data.
fn put(draft: &mut Draft, kind: Kind, name: &str, data: &str, now: Timestamp) {
    let (state, data) = (draft.snapshot(), Data::of_config(data.as_bytes().to_vec()).unwrap());
    let step = match state.named(kind, name).and_then(|object| object.dependency()) {
        Some(old) => {
            let update = SecretUpdate { version: old.meta.version, labels: stack_labels(), data: Some(data) };
            secret::update(&state, &old, update, now)
        }
        None => {
            let new: store::Object =
                if kind == Kind::Secret { testing::secret(name).into() } else { testing::config(name).into() };
            let mut new = new.dependency().unwrap();
            new.spec.labels = stack_labels();
            secret::create(&state, new, data, now)
        }
    };
    draft.apply(step.unwrap()).unwrap();
}

impl Script {
    /// `compose NAME FLAGS [IMAGE]`: adds a service to the file, or changes it.
    pub(super) fn compose(&mut self, name: &str, words: &[&str]) -> Result<String, String> {
        let new = ServiceSpec { labels: stack_labels(), ..flags::minimal_spec(name, name)? };
        let unset = UnsetOptions { order: true, rollback_order: true, failure_action: true };
        let (spec, unset) = self.stack.file.services.entry(new.name.clone()).or_insert((new, unset));
        let rest = flags::parse_flags(words, |flag, value| {
            unset.order &= flag != "--update-order";
            unset.failure_action &= flag != "--update-failure-action";
            set(spec, flag, value)
        })?;
        rest.iter().try_for_each(|image| flags::set(spec, "--image", image))?;
        Ok(String::new())
    }

    /// `compose rm NAME`
    pub(super) fn remove_from_file(&mut self, name: &str) -> Result<String, String> {
        self.stack.file.services.retain(|known, _| known.as_str() != name);
        Ok(String::new())
    }

    /// `compose secret NAME DATA`
    pub(super) fn set_secret(&mut self, name: &str, data: &str) -> Result<String, String> {
        self.stack.file.secrets.insert(name.into(), data.into());
        Ok(String::new())
    }

    /// `deploy [--timeout TIME]`, which also prunes, and `rollback --to VERSION`.
    pub(super) fn deploy(&mut self, policy: DeploymentPolicy, words: &[&str]) -> Result<String, String> {
        let (mut timeout, mut restores) = (Duration::from_secs(600), None);
        flags::parse_flags(words, |flag, value| {
            match flag {
                "--timeout" => timeout = duration(value)?,
                "--to" => restores = Some(number::<u64>(value)?),
                _ => return Err(format!("unknown flag {flag}")),
            }
            Ok(())
        })?;
        let file = match restores {
            Some(number) => File { secrets: BTreeMap::new(), ..self.stack.versions[number as usize - 1].clone() },
            None => self.stack.file.clone(),
        };
        self.prepare_swarm();
        let (before, now, version) = (self.world.snapshot(), self.world.now, self.stack.versions.len() as u64 + 1);
        let mut draft = self.changes(&file, policy)?;
        put(&mut draft, Kind::Config, &format!("{STACK_RECORD_PREFIX}{STACK}"), &version.to_string(), now);
        let request = RolloutRequest {
            stack: STACK,
            version,
            replaces: version - 1,
            recorded: None,
            services: file.services.iter().map(|(name, (_, unset))| (name.clone(), *unset)).collect(),
            policy,
            restores,
            timeout,
            answers: &if policy.checks_routes {
                self.probe(ProbePlan::before_deployment(&before, STACK, now))
            } else {
                ProbeRound::default()
            },
            retired: Default::default(),
            is_partial: false,
            may_run: &|_| true,
        };
        let step = rollouts::begin(&before, &draft.snapshot(), &request, now).ok_or("no leader can judge it")?;
        draft.apply(step).unwrap();
        self.world.apply(&draft.merged(now)).unwrap();
        self.stack.versions.push(file);
        self.stack.deployed_at = now;
        Ok(String::new())
    }

    /// `stack stop`, `stack start`, `service stop NAME` and `service start NAME`
    pub(super) fn stop_or_start(&mut self, verb: &str, name: Option<&str>) -> Result<String, String> {
        let (state, now) = (self.world.snapshot(), self.world.now);
        let mut services = Vec::from_iter(services_of(&state, STACK));
        services.retain(|service| name.is_none_or(|name| service.spec.name.as_str() == name));
        let step = match verb {
            "stop" => stop::stop(&services, None, None, now).unwrap(),
            _ => stop::start(&services, StartOrder::AfterDependencies, now),
        };
        self.world.apply(&step).unwrap();
        Ok(String::new())
    }

    /// Gives the swarm what routes need.
    fn prepare_swarm(&mut self) {
        if self.stack.versions.is_empty() {
            self.world.is_held = applications::is_held;
            let (state, id) = (self.world.snapshot(), self.world.id().parse().unwrap());
            let ingress = swarmlite_control::change::network::create_ingress_after_upgrade(&state, id, self.world.now);
            self.world.apply(&ingress.expect("the swarm has no ingress network")).unwrap();
            let (state, id) = (self.world.snapshot(), self.world.id().parse().unwrap());
            let spec = NetworkSpec::named("default".parse().unwrap());
            self.world
                .apply(&swarmlite_control::change::network::create(&state, id, spec, self.world.now).unwrap())
                .unwrap();
        }
    }

    /// Returns the steps that make the stack match a file.
    fn changes(&mut self, file: &File, policy: DeploymentPolicy) -> Result<Draft, String> {
        let (before, now) = (self.world.snapshot(), self.world.now);
        let mut draft = Draft::new(before.clone());
        file.secrets.iter().for_each(|(name, data)| put(&mut draft, Kind::Secret, name, data, now));
        let stays =
            |old: &ServiceSpec| file.services.get(&old.name).is_some_and(|new| new.0.mode.is_same_kind(&old.mode));
        for old in services_of(&before, STACK).filter(|old| !stays(&old.spec)) {
            draft.apply(service::remove(&old.id, now)).unwrap();
        }
        for (name, (spec, _)) in &file.services {
            let (state, mut spec) = (draft.snapshot(), spec.clone());
            let network = state.networks().find(|network| !network.spec.ingress).unwrap().id.clone();
            Arc::make_mut(&mut spec.task).networks = vec![NetworkRequest {
                network: NetworkTarget::Swarm(network),
                aliases: vec![],
                options: BTreeMap::new(),
            }];
            let step = match state.service_named(name) {
                None => service::create(&state, self.world.id().parse().unwrap(), spec, now),
                Some(old) => {
                    Arc::make_mut(&mut spec.task).force_update = old.spec.task.force_update;
                    if old.spec.matches_ignoring_data_versions(&spec) {
                        continue;
                    }
                    service::update(
                        &state,
                        old,
                        ServiceUpdate { version: old.meta.version, spec, rollback: false },
                        now,
                    )
                }
            };
            draft.apply(step.map_err(|rejection| format!("{rejection:?}"))?).unwrap();
        }
        let (state, mut step) = (draft.snapshot(), Transaction::new(now));
        for service in services_of(&state, STACK).filter(|_| policy.follows_compose) {
            let mut service = service.clone();
            swarmlite_control::volumes::mark_as_compose(&state, &mut service);
            step.update(service);
        }
        draft.apply(step).unwrap();
        Ok(draft)
    }

    fn rollouts(&self) -> Result<Arc<StackRollouts>, String> {
        stack_record(&self.world.snapshot(), STACK).and_then(|r| r.rollouts.clone()).ok_or("nothing is deployed".into())
    }

    /// Runs the cluster for `time`. With a stack, its applications and the leader's judgment run too.
    pub(super) fn wait(&mut self, time: Duration) {
        if self.stack.versions.is_empty() {
            return self.world.run_for(time);
        }
        let end = self.world.now.plus(time);
        while self.world.now < end {
            self.world.run();
            applications::report(&mut self.world, &mut self.stack.volumes);
            self.world.run_for(TICK);
            self.judge();
        }
    }

    /// Takes the leader's steps until it has to wait.
    fn judge(&mut self) {
        for _ in 0..10 {
            let (id, state) = (self.world.id(), self.world.snapshot());
            match rollouts::next_step(&state, STACK, &self.stack.observed, &|| id.parse().unwrap(), self.world.now) {
                None => return,
                Some(Step::Commit(step, _)) => self.world.apply(&step).unwrap(),
                Some(Step::ExamineData(plan)) => {
                    let answer = |(_, query): &(NodeId, DataChangeQuery)| Some(self.stack.volumes.has_changed(query));
                    let responses = Vec::from_iter(plan.calls.iter().map(answer));
                    self.stack.observed.data = Some(plan.finish(&responses, self.world.now));
                }
                Some(Step::ProbeRoutes(plan)) => self.stack.observed.routes = Some(self.probe(plan)),
            }
        }
        panic!("the leader never waits");
    }

    fn probe(&self, plan: ProbePlan) -> ProbeRound {
        let (state, now) = (self.world.snapshot(), self.world.now);
        let responses = plan.calls.iter().map(|(node, request)| {
            let task = state.task(&request.container.parse().unwrap()).unwrap();
            let answers =
                Vec::from_iter(request.probes.iter().map(|probe| applications::judged(&state, task, probe, now)));
            Some(answers).filter(|_| !self.world.offline.contains(node))
        });
        let responses = responses.collect();
        plan.finish(responses, now)
    }

    /// `health NAME`: the service's line in `swarmlite status`.
    pub(super) fn health(&self, name: &str) -> Result<String, String> {
        let (state, service, now) =
            (self.world.snapshot(), self.world.service(&self.service_id(name)?), self.world.now);
        let routes = diagnostics::why::RouteHealth::new(&state, now);
        let found =
            diagnostics::service_health::ServiceHealth::of(&state, &service, &routes, &self.stack.observed.load, now);
        Ok(table(vec![vec![found.health.as_str().into(), found.problem.unwrap_or_default()]]))
    }

    /// `vip NAME`: the service's virtual IPs.
    pub(super) fn virtual_ips(&self, name: &str) -> Result<String, String> {
        let addresses = self.world.service(&self.service_id(name)?).endpoint.addresses;
        Ok(table(vec![addresses.iter().map(|own| own.address.to_string()).collect()]))
    }

    /// `alerts`: the problems that would be reported without a delay.
    pub(super) fn alerts(&self) -> String {
        let (state, now) = (self.world.snapshot(), self.world.now);
        let all = diagnostics::alerts::problems(&state, &Default::default(), Duration::ZERO, now);
        let due = all.iter().filter(|condition| condition.wait == Duration::ZERO);
        table(due.map(|condition| vec![condition.key.kind.clone(), condition.message(&state, now)]).collect())
    }

    /// `expect outcome`: waits until the latest deployment has ended, and describes the outcome.
    pub(super) fn expect_outcome(&mut self) -> Result<String, String> {
        while self.rollouts()?.active_state().is_some()
            && self.world.now.since(self.stack.deployed_at) < OUTCOME_TIMEOUT
        {
            self.wait(TICK);
        }
        let all = self.rollouts()?;
        let (outcome, seconds) = (&all.versions[&all.latest.version], self.world.now.since(self.stack.deployed_at));
        let mut lines = vec![format!("{} after {}s", outcome.state.unwrap().as_str(), seconds.as_secs())];
        lines.extend(outcome.failures.iter().map(|failure| failure.cause.trim_end_matches(": ").to_owned()));
        lines.extend(outcome.kept.iter().map(|(name, reason)| format!("kept {name}: {reason:?}")));
        let mut text = lines.join("\n") + "\n";
        for task in self.world.snapshot().tasks() {
            text = text.replace(task.id.as_str(), &format!("{}.{}", task.service_name, self.slot(task)));
        }
        Ok(text)
    }

    /// `versions`: the outcome of each version, oldest first.
    pub(super) fn versions(&self) -> Result<String, String> {
        let all = self.rollouts()?;
        let row = |(number, outcome): (&u64, &VersionOutcome)| {
            let worked = if outcome.has_worked { "has worked" } else { "" };
            Some(vec![number.to_string(), outcome.state?.as_str().into(), worked.into()])
        };
        Ok(table(all.versions.iter().filter_map(row).collect()))
    }

    /// `phases`: the phase of each service.
    pub(super) fn phases(&self) -> Result<String, String> {
        let (state, all) = (self.world.snapshot(), self.rollouts()?);
        let assessor = Assessor::new(&state, &all.latest, self.world.now);
        let row = |service: &Service| vec![service.spec.name.to_string(), phase_name(&assessor.assess(service).phase)];
        let mut rows = Vec::from_iter(services_of(&state, STACK).map(row));
        rows.sort();
        Ok(table(rows))
    }
}
