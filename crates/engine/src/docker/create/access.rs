//! Converts a container's security settings and host access to Docker's `HostConfig`.

use super::non_empty_list;
use bollard::models::{DeviceMapping, DeviceRequest, HostConfig};
use model::{AppArmor, Gpus, HostAccess, Privileges, Seccomp};

/// Converts a service's privileges to `docker run` security options, as Docker Swarm's executor does. Settings with the
/// value `default` are omitted.
pub(super) fn security_options(privileges: &Privileges) -> Vec<String> {
    let mut options = Vec::new();
    if let Some(selinux) = &privileges.selinux {
        if selinux.disable {
            options.push("label=disable".to_owned());
        }
        let labels =
            [("user", &selinux.user), ("role", &selinux.role), ("level", &selinux.level), ("type", &selinux.kind)];
        let set_labels = labels.into_iter().filter(|(_, value)| !value.is_empty());
        options.extend(set_labels.map(|(key, value)| format!("label={key}:{value}")));
    }
    match &privileges.seccomp {
        None | Some(Seccomp::Default) => {}
        Some(Seccomp::Unconfined) => options.push("seccomp=unconfined".to_owned()),
        Some(Seccomp::Custom(profile)) => options.push(format!("seccomp={profile}")),
    }
    if privileges.apparmor == Some(AppArmor::Disabled) {
        options.push("apparmor=unconfined".to_owned());
    }
    if privileges.no_new_privileges {
        options.push("no-new-privileges=true".to_owned());
    }
    options
}

/// Applies the equivalents of `docker run --privileged --device --shm-size --gpus`.
pub(super) fn apply_host_access(host: &mut HostConfig, access: &HostAccess) {
    host.privileged = access.privileged.then_some(true);
    let devices: Vec<DeviceMapping> = access
        .devices
        .iter()
        .map(|device| DeviceMapping {
            path_on_host: Some(device.on_host.clone()),
            path_in_container: Some(device.in_container.clone()),
            cgroup_permissions: Some(device.permissions.clone()),
        })
        .collect();
    host.devices = non_empty_list(&devices);
    host.shm_size = access.shm_size_bytes.map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
    host.device_requests = access.gpus.as_ref().map(|gpus| vec![gpu_request(gpus)]);
}

/// Builds the same request as the CLI's `--gpus`, where a count of -1 means all GPUs.
fn gpu_request(gpus: &Gpus) -> DeviceRequest {
    let (count, device_ids) = match gpus {
        Gpus::All => (Some(-1), None),
        Gpus::Count(count) => (Some(i64::from(*count)), None),
        Gpus::Ids(ids) => (None, Some(ids.clone())),
    };
    DeviceRequest { count, device_ids, capabilities: Some(vec![vec!["gpu".to_owned()]]), ..DeviceRequest::default() }
}
