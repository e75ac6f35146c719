//! Converts `depends_on`.

use super::reader::Field;
use super::{DependencyCondition, Dialect, PullPolicy, StackScope, StackService};
use docker_api::StartRules;
use std::collections::BTreeSet;

/// Returns a service that has only the dependencies of its key `depends_on`.
pub(super) fn read(scope: StackScope<'_>, field: &Field<'_>) -> StackService {
    let mut service = StackService::default();
    if let crate::Value::List(_) = field.node.value {
        service.depends_on.extend(field.texts().iter().map(|name| (scope.service(name), DependencyCondition::Started)));
        return service;
    }
    for (name, field) in field.entries() {
        let (name, mut other) = (scope.service(name), field.section());
        let condition = match other.text("condition").as_str() {
            "" | "service_started" => DependencyCondition::Started,
            "service_healthy" => DependencyCondition::Running,
            "service_completed_successfully" => DependencyCondition::Completed,
            condition => {
                field.error(format_args!(
                    "unknown condition `{condition}`: expected `service_started`, `service_healthy` or \
                     `service_completed_successfully`"
                ));
                DependencyCondition::Running
            }
        };
        if let Some(restart) = other.take("restart").filter(|restart| restart.flag() == Some(true)) {
            match scope.dialect {
                Dialect::Compose => _ = service.restarts_with.insert(name.clone()),
                Dialect::Swarm => {
                    restart.note("is ignored: only `swarmlite deploy` restarts a service with its dependency")
                }
            }
        }
        if other.take("required").and_then(|required| required.flag()) == Some(false) {
            service.optional.insert(name.clone());
        }
        other.end();
        service.depends_on.insert(name, condition);
    }
    service
}

/// Notes the services for which `stack deploy` waits longer than Compose. `entries` holds the services' definitions,
/// in the order of `all`.
pub(super) fn note_health_waits(scope: StackScope<'_>, all: &[StackService], entries: &[(&str, Field<'_>)]) {
    if scope.dialect == Dialect::Compose {
        return;
    }
    let has_check = |service: &&StackService| {
        let check = service.spec.task_template.container_spec.as_ref().and_then(|c| c.healthcheck.as_ref());
        check.is_some_and(|check| check.test.first().is_none_or(|word| word != "NONE"))
    };
    let checked = all.iter().filter(has_check).map(|service| &service.spec.name).collect::<BTreeSet<_>>();
    for (service, (_, field)) in all.iter().zip(entries) {
        if let Some(name) = service.started_dependencies().find(|name| checked.contains(name)) {
            field.note(format_args!(
                "waits until `{}` is healthy, although the condition is `service_started`: set `service_healthy` to \
                 confirm that, or use `swarmlite deploy`, which waits only for the start",
                scope.key(name)
            ));
        }
    }
}

impl StackService {
    fn started_dependencies(&self) -> impl Iterator<Item = &String> {
        self.depends_on.iter().filter(|(_, until)| **until == DependencyCondition::Started).map(|(name, _)| name)
    }

    /// Returns the rules for starting the service that its spec cannot express, if it has any.
    pub fn start_rules(&self) -> Option<StartRules> {
        let rules = StartRules {
            started: self.started_dependencies().cloned().collect(),
            optional: self.optional.iter().cloned().collect(),
            restarts_with: self.restarts_with.iter().cloned().collect(),
            is_implied_job: self.is_implied_job,
            prefers_local_image: matches!(self.pull_policy, PullPolicy::Missing | PullPolicy::Never),
            forbids_pull: self.pull_policy == PullPolicy::Never,
        };
        (rules != StartRules::default()).then_some(rules)
    }
}
