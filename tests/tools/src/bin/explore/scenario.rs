//! A scenario: a swarm, the stacks of its users, and a list of steps. It is plain data, so that it can be saved,
//! replayed and reduced. Every part can be left out: a step whose object does not exist is skipped.

use crate::features::{Feature, Features};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Scenario {
    pub(crate) size: SwarmSize,
    pub(crate) settings: Features,
    pub(crate) stacks: Vec<Stack>,
    pub(crate) steps: Vec<Step>,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct SwarmSize {
    pub(crate) managers: usize,
    pub(crate) workers: usize,
}

/// The content of a Compose file, and the way in which its owner deploys it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Stack {
    pub(crate) name: String,
    pub(crate) features: Features,
    pub(crate) services: Vec<Service>,
    /// The revision of the secret, the config and the sent files.
    #[serde(skip)]
    pub(crate) secret_revision: u32,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Service {
    pub(crate) name: String,
    pub(crate) features: Features,
    /// The node for [`Feature::Constraint`].
    pub(crate) node: usize,
    #[serde(skip)]
    pub(crate) release: u32,
    /// Whether this release exits with an error at its start.
    #[serde(skip)]
    pub(crate) is_broken: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(crate) action: Action,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timing: Option<Timing>,
}

/// Something that a user, an application or a host does. Each kind uses only the fields that it needs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Action {
    pub(crate) kind: Feature,
    /// The name of a stack or of its copy.
    pub(crate) stack: String,
    /// The service to prefer, if several qualify.
    pub(crate) service: String,
    pub(crate) node: usize,
    /// Selects among the variants of the action, such as its flags.
    pub(crate) variant: usize,
    /// The feature that [`Feature::Reconfigure`] adds or removes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) toggled: Option<Feature>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Timing {
    /// Two users run the same command at once.
    Twice,
    /// The client is killed.
    Interrupted { after_ms: u64 },
    /// Another action starts while the command runs.
    Concurrent { after_ms: u64, action: Action },
}

/// Returns the name of a stack's copy.
pub(crate) fn copy_name(stack: &str) -> String {
    format!("{}-copy", original_name(stack))
}

/// Returns the stack that `stack` is a copy of, or `stack` itself.
pub(crate) fn original_name(stack: &str) -> &str {
    stack.strip_suffix("-copy").unwrap_or(stack)
}

// === impl Scenario ===

impl Scenario {
    /// Returns whether a service has the feature, or may get it in a step.
    pub(crate) fn uses(&self, feature: Feature) -> bool {
        let toggles = |action: &Action| action.toggled == Some(feature);
        let adds = |step: &Step| {
            toggles(&step.action) || matches!(&step.timing, Some(Timing::Concurrent { action, .. }) if toggles(action))
        };
        self.stacks.iter().any(|stack| stack.all_features().contains(&feature)) || self.steps.iter().any(adds)
    }
}

// === impl SwarmSize ===

impl SwarmSize {
    pub(crate) fn nodes(self) -> usize {
        self.managers + self.workers
    }
}

// === impl Stack ===

impl Stack {
    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Returns the features of the stack and of all its services.
    pub(crate) fn all_features(&self) -> Features {
        self.services.iter().flat_map(|service| &service.features).chain(&self.features).copied().collect()
    }
}

// === impl Service ===

impl Service {
    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(crate) fn is_job(&self) -> bool {
        self.has(Feature::Job) || self.has(Feature::CronJob)
    }
}

// === impl Timing ===

impl Timing {
    pub(crate) fn feature(&self) -> Feature {
        match self {
            Timing::Twice => Feature::Twice,
            Timing::Interrupted { .. } => Feature::Interrupted,
            Timing::Concurrent { .. } => Feature::Concurrent,
        }
    }
}
