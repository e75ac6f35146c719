//! Generates a scenario from a seed. Each scenario enables only a random subset of the features, and uses those often.
//! With all features enabled, any given pair would rarely meet (Groce et al., "Swarm Testing", 2012).

use crate::features::Feature::*;
use crate::features::{Feature, Features, Scope};
use crate::scenario::{Action, Scenario, Service, Stack, Step, SwarmSize, Timing, copy_name, original_name};

pub(crate) const STACKS: [&str; 3] = ["shop", "blog", "wiki"];
pub(crate) const SERVICES: [&str; 3] = ["db", "web", "worker"];
/// Numbers of managers and workers. On few nodes, the stacks compete for resources.
const SIZES: [(usize, usize); 6] = [(1, 0), (1, 1), (1, 1), (1, 2), (3, 0), (3, 0)];
/// The number of steps after the first deployments.
const STEPS: usize = 12;
/// The steps whose variant is the seed of their own choices.
const SEEDED_STEPS: [Feature; 3] = [RivalDeployments, BadRelease, DataAccidents];
const SEED_VARIANTS: usize = 1 << 30;
/// Steps that are always enabled, because other steps need them.
const BASIC_STEPS: [Feature; 5] = [Deploy, Scale, Activate, Start, Idle];

/// The generator SplitMix64. Unlike a library's generator, it gives the same scenario after an update of dependencies.
pub(crate) struct Random(pub(crate) u64);

struct Generator {
    random: Random,
    enabled: Features,
    size: SwarmSize,
    /// The first node that steps may disturb.
    first_target: usize,
}

/// Returns the scenario of a seed. For a soak test, `soak_size` sets the swarm, and no step disturbs its first manager:
/// a memory leak shows only in a process that keeps running.
pub(crate) fn scenario(seed: u64, is_embedded: bool, soak_size: Option<SwarmSize>) -> Scenario {
    let mut random = Random(seed);
    let (managers, workers) = *random.pick(&SIZES);
    let size = soak_size.unwrap_or(SwarmSize { managers, workers });
    let mut enabled = Features::from(BASIC_STEPS);
    for &feature in Feature::ALL {
        let percent = if feature.scope() == Scope::Fault { 15 } else { 30 };
        if random.chance(percent) {
            enabled.extend(feature.with_prerequisites());
        }
    }
    let follow_ups: Vec<Feature> = enabled.iter().flat_map(|feature| feature.follow_ups()).copied().collect();
    for feature in follow_ups.into_iter().filter(|_| random.chance(25)) {
        enabled.extend(feature.with_prerequisites());
    }
    if enabled.contains(&Drain) {
        // Otherwise, few drains would move a service that must keep responding.
        enabled.extend([*random.pick(&[StartFirst, Replicas]), *random.pick(&[Route, Port])]);
    }
    enabled.retain(|feature| !(soak_size.is_some() && feature.outlasts_scenario()));
    enabled.retain(|feature| !(is_embedded && feature.needs_real_engine()));
    // The leader may be the first manager.
    enabled.retain(|feature| !(soak_size.is_some() && *feature == RivalDeployments));
    let mut generator = Generator { random, enabled, size, first_target: usize::from(soak_size.is_some()) };
    let settings = generator.enabled_in(&[Scope::Swarm]).into_iter().collect();
    let stacks = generator.stacks();
    let steps = generator.steps(&stacks);
    Scenario { size, settings, stacks, steps }
}

/// Returns a scenario that makes each host create the objects that stay after their first use, such as Docker's gateway
/// bridge and the file system for secrets.
pub(crate) fn first_use(size: SwarmSize) -> Scenario {
    let (stack, service, features) = (STACKS[0], SERVICES[0], Features::from([Global, Secret, Config, Port]));
    let services = vec![Service { name: service.into(), features, node: 0, release: 0, is_broken: false }];
    let stacks = vec![Stack { name: stack.into(), features: Features::new(), services, secret_revision: 0 }];
    let action =
        Action { kind: Deploy, stack: stack.into(), service: service.into(), node: 0, variant: 0, toggled: None };
    Scenario { size, settings: Features::new(), stacks, steps: vec![Step { action, timing: None }] }
}

/// Returns a scenario whose only step is [`RivalDeployments`].
pub(crate) fn rivals(seed: u64) -> Scenario {
    let mut random = Random(seed);
    let size = SwarmSize { managers: *random.pick(&[1, 3, 3]), workers: 0 };
    let (stack, service, variant) = (String::new(), String::new(), random.below(SEED_VARIANTS));
    let action = Action { kind: RivalDeployments, stack, service, node: 0, variant, toggled: None };
    Scenario { size, settings: Features::new(), stacks: Vec::new(), steps: vec![Step { action, timing: None }] }
}

// === impl Generator ===

impl Generator {
    fn enabled_in(&self, scopes: &[Scope]) -> Vec<Feature> {
        self.enabled.iter().copied().filter(|feature| scopes.contains(&feature.scope())).collect()
    }

    /// Adds about half of the enabled features of a scope, in a random order, as far as they fit together.
    fn draw(&mut self, scope: Scope, mut features: Features) -> Features {
        let mut candidates = self.enabled_in(&[scope]);
        while !candidates.is_empty() {
            let feature = candidates.swap_remove(self.random.below(candidates.len()));
            if self.random.chance(50) {
                feature.add_to(&mut features);
            }
        }
        features
    }

    fn stacks(&mut self) -> Vec<Stack> {
        let count = if self.random.chance(25) { 3 } else { 2 };
        STACKS[..count].iter().map(|name| self.stack(name)).collect()
    }

    fn stack(&mut self, name: &str) -> Stack {
        let features = self.draw(Scope::Stack, Features::new());
        let mut stack = Stack { name: name.into(), features, services: Vec::new(), secret_revision: 0 };
        for service in &SERVICES[..1 + self.random.below(SERVICES.len())] {
            // Other stacks mount the volume of the first service of the first stack.
            let owns_volume = name == STACKS[0] && stack.services.is_empty() && self.enabled.contains(&ForeignVolume);
            let mut features = self.draw(Scope::Service, owns_volume.then_some(NamedVolume).into_iter().collect());
            features.retain(|feature| is_allowed(&stack, *feature) && !(owns_volume && *feature == VolumeName));
            let node = self.random.below(self.size.nodes());
            stack.services.push(Service { name: (*service).into(), features, node, release: 0, is_broken: false });
        }
        stack
    }

    fn steps(&mut self, stacks: &[Stack]) -> Vec<Step> {
        let deploy = |stack: &Stack| Step { action: self.action(Deploy, stack, &stack.name), timing: None };
        let mut steps: Vec<Step> = stacks.iter().map(deploy).collect();
        if self.enabled.contains(&RestoredDisk) {
            let action = Action { kind: SnapshotDisks, ..steps[0].action.clone() };
            steps.insert(1, Step { action, timing: None });
        }
        let mut kinds = self.enabled_in(&[Scope::StackStep, Scope::NodeStep, Scope::Fault]);
        kinds.retain(|kind| ![Activate, Start, Heal, SnapshotDisks].contains(kind));
        // Each kind is drawn once before any is drawn again.
        let (mut deck, mut is_faulty) = (Vec::new(), false);
        let mut stops: Vec<Action> = Vec::new();
        while steps.len() < stacks.len() + STEPS {
            if deck.is_empty() {
                deck.clone_from(&kinds);
            }
            let previous = steps[steps.len() - 1].action.clone();
            let follow_ups: Vec<_> = previous.kind.follow_ups().iter().filter(|k| self.enabled.contains(k)).collect();
            let follows_up = !follow_ups.is_empty() && self.random.chance(65);
            let kind = match () {
                () if follows_up => **self.random.pick(&follow_ups),
                () if is_faulty && self.random.chance(40) => Heal,
                // A stop usually lasts for several steps.
                () if !stops.is_empty() && self.random.chance(25) => Start,
                () => deck.swap_remove(self.random.below(deck.len())),
            };
            let previous = if kind == Start { stops.remove(0) } else { previous };
            let follows_up = follows_up || kind == Start;
            let stays = follows_up || self.random.chance(30);
            let name = name_for(kind, if stays { &previous.stack } else { &self.random.pick(&steps).action.stack });
            let stack = stacks.iter().find(|stack| stack.name == original_name(&name)).unwrap_or(&stacks[0]);
            let mut action = self.action(kind, stack, &name);
            if follows_up {
                action.service = previous.service;
            }
            if let Some(kind) = kind.preparation().filter(|_| !follows_up) {
                steps.push(Step { action: Action { kind, ..action.clone() }, timing: None });
            }
            let timing = self.timing(&action, stack, &kinds);
            let starts_fault = |action: &Action| action.kind.scope() == Scope::Fault;
            is_faulty = (is_faulty && kind != Heal)
                || starts_fault(&action)
                || matches!(&timing, Some(Timing::Concurrent { action, .. }) if starts_fault(action));
            stops.extend((kind == Stop).then(|| action.clone()));
            steps.push(Step { action, timing });
        }
        steps
    }

    fn action(&mut self, kind: Feature, stack: &Stack, name: &str) -> Action {
        let mut options = self.enabled_in(&[Scope::Service]);
        options.retain(|feature| is_allowed(stack, *feature));
        Action {
            kind,
            stack: name.into(),
            service: self.random.pick(&stack.services).name.clone(),
            node: self.first_target + self.random.below(self.size.nodes() - self.first_target),
            variant: self.random.below(if SEEDED_STEPS.contains(&kind) { SEED_VARIANTS } else { 60 }),
            toggled: (kind == Reconfigure && !options.is_empty()).then(|| *self.random.pick(&options)),
        }
    }

    fn timing(&mut self, action: &Action, stack: &Stack, kinds: &[Feature]) -> Option<Timing> {
        let enabled = self.enabled_in(&[Scope::Timing]);
        let is_command = action.kind.scope() == Scope::StackStep
            && ![Crash, Hang, Idle, Visit, DeleteVolume, ScheduledBackup].contains(&action.kind);
        if enabled.is_empty() || !is_command || !self.random.chance(35) {
            return None;
        }
        // Most commands make their changes in the first tenth of a second, and then wait.
        let limit = *self.random.pick(&[100, 400, 3000]);
        let after_ms = self.random.below(limit) as u64;
        Some(match self.random.pick(&enabled) {
            Twice => Timing::Twice,
            Interrupted => Timing::Interrupted { after_ms },
            _ => {
                let kind = *self.random.pick(kinds);
                Timing::Concurrent { after_ms, action: self.action(kind, stack, &name_for(kind, &action.stack)) }
            }
        })
    }
}

/// Returns whether a step applies to a stack or to its copy. Copies have no backups.
fn name_for(kind: Feature, stack: &str) -> String {
    match kind {
        _ if kind.creates_copy() => copy_name(stack),
        Backup | ScheduledBackup | Restore | Drill => original_name(stack).into(),
        _ => stack.into(),
    }
}

/// Returns whether the stack's owner can use a feature of services.
fn is_allowed(stack: &Stack, feature: Feature) -> bool {
    match feature {
        BindMount | VolumeName => !stack.has(LimitedUser),
        SecretVariable | DependsOn | DataDirectory | SentFile | SentDirectory | Build => !stack.has(DockerClient),
        ForeignVolume => stack.name != STACKS[0],
        _ => true,
    }
}

// === impl Random ===

impl Random {
    pub(crate) fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % limit as u64) as usize
    }

    pub(crate) fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    pub(crate) fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len())]
    }
}
