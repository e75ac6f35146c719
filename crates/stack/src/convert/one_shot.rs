//! Turns the services that must complete into jobs. Compose has no jobs: there, `service_completed_successfully` names
//! an ordinary service whose container exits, such as a database migration.

use super::reader::Field;
use super::{DependencyCondition, Dialect, StackService};
use docker_api::{ReplicatedJob, RestartPolicy, ServiceMode, ServiceSpec};
use std::collections::BTreeSet;

/// Makes a job of each service that another one waits for with `service_completed_successfully`. `entries` holds the
/// services' definitions, in the order of `all`.
pub(super) fn convert_to_jobs(dialect: Dialect, all: &mut [StackService], entries: &[(&str, Field<'_>)]) {
    let dependencies = all.iter().flat_map(|service| &service.depends_on);
    let awaited = dependencies.filter(|(_, condition)| **condition == DependencyCondition::Completed);
    let awaited: BTreeSet<String> = awaited.map(|(name, _)| name.clone()).collect();
    for (StackService { spec, is_implied_job, .. }, (_, field)) in all.iter_mut().zip(entries) {
        if awaited.contains(&spec.name) {
            *is_implied_job = spec.mode.replicated.is_some() || spec.mode.global.is_some();
            convert(dialect, spec, field);
        }
    }
}

fn convert(dialect: Dialect, spec: &mut ServiceSpec, field: &Field<'_>) {
    let (name, mode) = match (&spec.mode.replicated, &spec.mode.global) {
        (Some(replicated), _) => {
            let job = ReplicatedJob { max_concurrent: replicated.replicas, total_completions: replicated.replicas };
            ("replicated-job", ServiceMode { replicated_job: Some(job), ..ServiceMode::default() })
        }
        (_, Some(global)) => ("global-job", ServiceMode { global_job: Some(global.clone()), ..ServiceMode::default() }),
        (None, None) => return,
    };
    spec.mode = mode;
    if dialect == Dialect::Swarm {
        field.note(format_args!(
            "is deployed as a job, because another service waits for it to complete; set `deploy.mode: {name}` to \
             make this explicit"
        ));
    }
    if spec.update_config.take().is_some() {
        field.note("`deploy.update_config` is ignored: a job has no rolling updates");
    }
    // Compose does not restart a container by default, whereas a swarm would retry a failing migration indefinitely.
    let run_once = || RestartPolicy { condition: "none".to_owned(), ..RestartPolicy::default() };
    spec.task_template.restart_policy.get_or_insert_with(run_once);
}
