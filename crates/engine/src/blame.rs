//! Tells from the engine's error whether a container failed to start because of its host or its own settings.
//!
//! The engine reports these errors with status 500 or 400, so only the text distinguishes them. The texts come
//! from dockerd, containerd, runc and iptables.

use crate::EngineError;
use model::StartFault;

/// What is responsible for a failure to create or start a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blame {
    /// The container's image or settings, or a resource that only this container needs.
    Container,
    /// The host. Other containers would fail too.
    Host(StartFault),
    /// The error does not tell.
    Unknown,
}

/// An error matches a rule if its lowercase text contains all of the rule's parts. The first match decides.
const RULES: &[(&[&str], Blame)] = &[
    // These errors quote the user's commands and paths, which can contain any text, so they come first.
    (&["container process: exec: "], Blame::Container),
    (&["container init: exec: "], Blame::Container),
    (&["process caused", "exec: "], Blame::Container),
    (&["error mounting"], Blame::Container),
    (&["source path"], Blame::Container),
    (&["/volumes/"], Blame::Container),
    (&["local volume"], Blame::Container),
    (&["volumedriver."], Blame::Container),
    (&["chdir to cwd"], Blame::Container),
    (&["unable to find user"], Blame::Container),
    (&["unable to find group"], Blame::Container),
    (&["custom device"], Blame::Container),
    (&["device driver"], Blame::Container),
    (&["logging driver"], Blame::Container),
    (&["port is already allocated"], Blame::Container),
    (&["address already in use"], Blame::Container),
    (&["cannot assign requested address"], Blame::Container),
    (&["no chain/target/match by that name"], Blame::Host(StartFault::Firewall)),
    (&["chain 'docker", "does not exist"], Blame::Host(StartFault::Firewall)),
    (&["docker-default profile could not be loaded"], Blame::Host(StartFault::AppArmor)),
    (&["apparmor failed to apply profile"], Blame::Host(StartFault::AppArmor)),
    // The rest of the container's initialization applies its own settings, within its own limits.
    (&["container init"], Blame::Container),
    (&["cgroup", "out of range"], Blame::Container),
    (&["cgroup", "invalid argument"], Blame::Container),
    (&["unable to apply cgroup configuration"], Blame::Host(StartFault::Cgroups)),
    (&["cgroup mountpoint does not exist"], Blame::Host(StartFault::Cgroups)),
    (&["fork/exec", "cannot allocate memory"], Blame::Host(StartFault::NoMemory)),
    (&["fork/exec", "resource temporarily unavailable"], Blame::Host(StartFault::NoMemory)),
    // The engine creates a missing working directory in the container's merged file system.
    (&["/merged/"], Blame::Container),
    (&["read-only file system"], Blame::Host(StartFault::ReadOnly)),
    (&["no space left on device"], Blame::Host(StartFault::NoSpace)),
    (&["dial unix", "containerd.sock"], Blame::Host(StartFault::Runtime)),
    (&["failed to start shim"], Blame::Host(StartFault::Runtime)),
    (&["containerd-shim", "binary not installed"], Blame::Host(StartFault::Runtime)),
    (&["exec: \"runc\""], Blame::Host(StartFault::Runtime)),
    (&["dial unix", "swarmlite.sock"], Blame::Host(StartFault::NetworkDriver)),
    (&["swarmlite.sock/networkdriver."], Blame::Host(StartFault::NetworkDriver)),
    (&["plugin \"swarmlite\" not found"], Blame::Host(StartFault::NetworkDriver)),
    (&["address pools have been fully subnetted"], Blame::Host(StartFault::AddressPools)),
    (&["non-overlapping ipv4 address pool"], Blame::Host(StartFault::AddressPools)),
    (&["no available ipv4 addresses", "address pools"], Blame::Host(StartFault::AddressPools)),
];

impl EngineError {
    /// Returns what is responsible, if this error came from creating or starting a container or its networks.
    pub fn blame(&self) -> Blame {
        let text = self.to_string().to_ascii_lowercase();
        let rule = RULES.iter().find(|(parts, _)| parts.iter().all(|part| text.contains(*part)));
        match (self, rule.map(|(_, blame)| *blame)) {
            (EngineError::Failed(_), blame) => blame.unwrap_or(Blame::Unknown),
            // The engine reports a failed start as an invalid request if the runtime's error contains a text such as
            // "no such file or directory" or "permission denied" (moby daemon/errors.go, `startInvalidConfigError`).
            (
                EngineError::Rejected(_),
                Some(blame @ Blame::Host(StartFault::AppArmor | StartFault::Runtime | StartFault::Cgroups)),
            ) => blame,
            // The other errors concern the request, except that the engine also uses them for its networks.
            (_, Some(blame @ Blame::Host(StartFault::NetworkDriver | StartFault::AddressPools))) => blame,
            _ => Blame::Container,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blame(text: &str) -> Blame {
        EngineError::Failed(text.into()).blame()
    }

    #[test]
    fn faults_of_the_host_are_recognized() {
        for (text, fault) in [
            ("iptables failed: iptables: No chain/target/match by that name.", StartFault::Firewall),
            ("iptables v1.8.9 (nf_tables): Chain 'DOCKER' does not exist", StartFault::Firewall),
            ("mkdir /var/lib/docker/overlay2/1f-init: read-only file system", StartFault::ReadOnly),
            ("mkdir /run/containerd/moby/1f: no space left on device", StartFault::NoSpace),
            ("error during container init: apparmor failed to apply profile: no such file", StartFault::AppArmor),
            ("unable to start container process: unable to apply cgroup configuration: EOF", StartFault::Cgroups),
            ("failed to start shim: fork/exec /usr/bin/shim: cannot allocate memory", StartFault::NoMemory),
            ("dial unix /run/containerd/containerd.sock: connect: connection refused", StartFault::Runtime),
            ("unable to retrieve OCI runtime error: exec: \"runc\": executable file not found", StartFault::Runtime),
            ("dial unix /run/docker/plugins/swarmlite.sock: connect: connection refused", StartFault::NetworkDriver),
            ("all predefined address pools have been fully subnetted", StartFault::AddressPools),
        ] {
            assert_eq!(blame(text), Blame::Host(fault), "{text}");
        }
        let no_driver = EngineError::NotFound("plugin \"swarmlite\" not found".into());
        assert_eq!(no_driver.blame(), Blame::Host(StartFault::NetworkDriver));
        assert_eq!(blame("ttrpc: closed"), Blame::Unknown);
    }

    #[test]
    fn faults_of_the_runtime_are_recognized_in_rejected_requests() {
        let host = Blame::Host;
        for (text, expected) in [
            (
                "OCI runtime create failed: exec: \"runc\": executable file not found in $PATH",
                host(StartFault::Runtime),
            ),
            (
                "apparmor failed to apply profile: write /proc/self/attr/exec: permission denied",
                host(StartFault::AppArmor),
            ),
            (
                "unable to apply cgroup configuration: mkdir /sys/fs/cgroup/a: permission denied",
                host(StartFault::Cgroups),
            ),
            ("unable to start container process: exec: \"runc\": executable file not found in $PATH", Blame::Container),
        ] {
            assert_eq!(EngineError::Rejected(text.into()).blame(), expected, "{text}");
        }
    }

    #[test]
    fn broken_container_is_not_a_fault_of_the_host() {
        for text in [
            "unable to start container process: exec: \"runc\": executable file not found in $PATH",
            "error during container init: exec: \"No chain/target/match by that name\": executable file not found",
            "error during container init: error mounting \"/a\" to rootfs at \"/b\": read-only file system",
            "error while creating mount source path '/snap/a': mkdir /snap/a: read-only file system",
            "failed to populate volume: write /var/lib/docker/volumes/a/_data/b: no space left on device",
            "container init was OOM-killed (memory limit too low?)",
            "error during container init: error setting cgroup config for procHooks process: invalid argument",
            "Bind for 0.0.0.0:80 failed: port is already allocated",
        ] {
            assert_eq!(blame(text), Blame::Container, "{text}");
        }
        assert_eq!(EngineError::Rejected("invalid name: read-only file system".into()).blame(), Blame::Container);
    }
}
