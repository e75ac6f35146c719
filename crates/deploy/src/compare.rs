//! Compares a service with its definition in a Compose file. An unset field is treated as equal to its default value.
//! This keeps `stack deploy` from sending unnecessary updates, which would rerun jobs.

use docker_api::{Mount, Service, ServiceSpec};
use stack::DEPENDS_ON_LABEL;

/// Returns whether two specs are equal once defaults are applied.
pub fn is_equivalent(existing: &ServiceSpec, desired: &ServiceSpec) -> bool {
    let [mut existing, mut desired] = [existing, desired].map(|spec| with_defaults(spec.clone()));
    if desired.mode.replicated_job.is_some() || desired.mode.global_job.is_some() {
        // Ignore the `depends_on` label of a job. `docker stack deploy` does not set it, and a difference in this label
        // alone must not cause the job to run again.
        for spec in [&mut existing, &mut desired] {
            spec.labels.remove(DEPENDS_ON_LABEL);
        }
    }
    if desired.is_autoscaled() && desired.mode.replicated.is_some() {
        desired.mode.replicated.clone_from(&existing.mode.replicated);
    }
    existing == desired
}

/// Returns whether the service is in a canary deployment (running or paused) and had `spec` before that deployment.
pub(super) fn is_stable_spec(service: &Service, spec: &ServiceSpec) -> bool {
    service.update_status.as_ref().is_some_and(|status| status.canary_phase.is_some())
        && service.previous_spec.as_ref().is_some_and(|stable| is_equivalent(stable, spec))
}

/// Fills in the defaults that the daemon reports for unset fields.
fn with_defaults(mut spec: ServiceSpec) -> ServiceSpec {
    let fill = |text: &mut String, default: &str| {
        if text.is_empty() {
            default.clone_into(text);
        }
    };
    fill(&mut spec.task_template.runtime, "container");
    if let Some(container) = &mut spec.task_template.container_spec {
        fill(&mut container.isolation, "default");
        container.mounts.iter_mut().for_each(without_defaults);
    }
    if let Some(restart) = &mut spec.task_template.restart_policy {
        fill(&mut restart.condition, "any");
        restart.max_attempts.get_or_insert(0);
    }
    for config in [&mut spec.update_config, &mut spec.rollback_config].into_iter().flatten() {
        fill(&mut config.failure_action, "pause");
        fill(&mut config.order, "stop-first");
    }
    if let Some(replicated) = &mut spec.mode.replicated {
        replicated.replicas.get_or_insert(1);
    }
    if let Some(job) = &mut spec.mode.replicated_job {
        let concurrency = *job.max_concurrent.get_or_insert(1);
        job.total_completions.get_or_insert(concurrency);
    }
    spec
}

/// Removes default values from a mount, so that the daemon's version compares equal to the Compose file's. The daemon
/// omits empty options, and fills in the default propagation (`rprivate`) if any other bind option is set.
fn without_defaults(mount: &mut Mount) {
    fn clear_if_default<T: Default + PartialEq>(options: &mut Option<T>) {
        if *options == Some(T::default()) {
            *options = None;
        }
    }
    if let Some(bind) = &mut mount.bind_options
        && bind.propagation == "rprivate"
    {
        bind.propagation.clear();
    }
    // The engine mounts every tmpfs with `noexec` by default (moby `daemon/oci_linux.go`), but the first Swarmlite
    // release stored the option explicitly.
    if let Some(tmpfs) = &mut mount.tmpfs_options
        && tmpfs.options == [["noexec"]]
    {
        tmpfs.options.clear();
    }
    clear_if_default(&mut mount.bind_options);
    clear_if_default(&mut mount.volume_options);
    clear_if_default(&mut mount.image_options);
    clear_if_default(&mut mount.tmpfs_options);
}

#[cfg(test)]
mod tests {
    use super::is_equivalent;
    use docker_api::{
        BindOptions, ContainerSpec, Mount, ReplicatedJob, ServiceMode, ServiceSpec, TmpfsOptions, VolumeOptions,
    };

    #[test]
    fn defaults_are_ignored() {
        let job = |max_concurrent, total_completions| ServiceSpec {
            mode: ServiceMode {
                replicated_job: Some(ReplicatedJob { max_concurrent, total_completions }),
                ..ServiceMode::default()
            },
            ..ServiceSpec::default()
        };
        assert!(is_equivalent(&job(Some(1), Some(1)), &job(None, None)));
        assert!(!is_equivalent(&job(Some(2), Some(2)), &job(None, None)));
    }

    // The first argument of `is_equivalent` is the daemon's spec, and the second is the spec from the Compose file.
    #[test]
    fn default_mount_options_are_ignored() {
        let with = |mount: Mount| {
            let mut spec = ServiceSpec::default();
            spec.task_template.container_spec = Some(ContainerSpec { mounts: vec![mount], ..ContainerSpec::default() });
            spec
        };
        let bound = |propagation: &str, create_mountpoint| {
            let options = BindOptions { propagation: propagation.into(), create_mountpoint, ..BindOptions::default() };
            with(Mount { bind_options: Some(options), ..Mount::default() })
        };
        let in_memory = |words: &[&str], size_bytes| {
            let options = words.iter().map(|word| vec![(*word).to_owned()]).collect();
            let options = TmpfsOptions { size_bytes, options, ..TmpfsOptions::default() };
            with(Mount { tmpfs_options: Some(options), ..Mount::default() })
        };
        let volume = Mount { volume_options: Some(VolumeOptions::default()), ..Mount::default() };
        assert!(is_equivalent(&with(Mount::default()), &with(volume)));
        assert!(is_equivalent(&with(Mount::default()), &bound("", false)));
        assert!(is_equivalent(&bound("rprivate", true), &bound("", true)));
        assert!(!is_equivalent(&bound("rprivate", true), &bound("shared", true)));
        assert!(!is_equivalent(&bound("rprivate", true), &bound("", false)));
        assert!(is_equivalent(&in_memory(&["noexec"], 0), &with(Mount::default())));
        assert!(is_equivalent(&in_memory(&["noexec"], 64), &in_memory(&[], 64)));
        assert!(!is_equivalent(&in_memory(&["exec"], 0), &with(Mount::default())));
    }
}
