//! The capabilities, sysctls, limits, log settings and tmpfs volumes that affect only a service's own containers.
//! Each list is an allowlist.

use super::denial::Denial;
use model::{LogDriver, Mount, Ulimit};

/// The capabilities that the engine gives every container (moby `oci/caps/defaults.go`). Adding one undoes a drop.
const DEFAULT_CAPABILITIES: [&str; 14] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
/// The starts of the sysctls of a container's IPC and network namespaces. The runtime accepts all of `net.`, but some
/// kernels apply a container's `net.netfilter.` settings to the whole host.
const SYSCTLS: [&str; 16] = [
    "fs.mqueue.",
    "kernel.msg",
    "kernel.sem",
    "kernel.shm",
    "net.core.somaxconn",
    "net.ipv4.conf.",
    "net.ipv4.icmp_echo_",
    "net.ipv4.icmp_ignore_",
    "net.ipv4.ip_forward",
    "net.ipv4.ip_local_",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_",
    "net.ipv6.bindv6only",
    "net.ipv6.conf.",
    "net.unix.max_dgram_qlen",
];
/// The process limits that cannot raise a scheduling priority.
const ULIMITS: [&str; 13] = [
    "as",
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nofile",
    "nproc",
    "rss",
    "sigpending",
    "stack",
];
/// The log drivers that contact no server and run no plugin. The empty name selects the engine's default.
const LOG_DRIVERS: [&str; 5] = ["", "journald", "json-file", "local", "none"];
/// The log options that name no address or file.
const LOG_OPTIONS: [&str; 10] = [
    "max-size",
    "max-file",
    "compress",
    "mode",
    "max-buffer-size",
    "tag",
    "labels",
    "labels-regex",
    "env",
    "env-regex",
];
/// The starts of the journal fields that say where an entry comes from, or that the journal acts on.
const JOURNAL_FIELDS: [&str; 9] =
    ["CONTAINER_", "COREDUMP_", "IMAGE_NAME", "MESSAGE", "OBJECT_", "PRIORITY", "SYSLOG_", "UNIT", "USER_UNIT"];
/// The mount flags of a tmpfs volume.
const TMPFS_FLAGS: [&str; 9] = ["rw", "ro", "exec", "noexec", "nosuid", "nodev", "noatime", "relatime", "noswap"];
/// The mount options of a tmpfs volume that have a value.
const TMPFS_OPTIONS: [&str; 5] = ["size", "nr_inodes", "mode", "uid", "gid"];

pub(super) fn check_capability(name: &str) -> Result<(), Denial> {
    let upper = name.to_ascii_uppercase();
    if DEFAULT_CAPABILITIES.contains(&upper.strip_prefix("CAP_").unwrap_or(&upper)) {
        return Ok(());
    }
    Err(Denial::needs_admin(format!("add the capability {name:.64}"))
        .or(format!("add only the default capabilities ({})", DEFAULT_CAPABILITIES.join(", "))))
}

pub(super) fn check_sysctl(name: &str) -> Result<(), Denial> {
    // The runtime makes a path of the name.
    let is_word = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    // Congestion control loads kernel modules, and some kernels share its list of algorithms between namespaces.
    let is_own = SYSCTLS.iter().any(|start| name.starts_with(start)) && !name.contains("congestion");
    if is_own && name.split('.').all(is_word) {
        return Ok(());
    }
    Err(Denial::needs_admin(format!("set the sysctl {name:.64}, which may affect the node,")).or("remove it"))
}

pub(super) fn check_ulimit(ulimit: &Ulimit) -> Result<(), Denial> {
    if ULIMITS.contains(&ulimit.name.as_str()) {
        return Ok(());
    }
    Err(Denial::needs_admin(format!("set the ulimit {:.64}", ulimit.name)).or("remove it"))
}

pub(super) fn check_log_driver(LogDriver { name, options }: &LogDriver) -> Result<(), Denial> {
    if !LOG_DRIVERS.contains(&name.as_str()) {
        return Err(Denial::needs_admin(format!("use the log driver {name:.64}")).or("use local or journald"));
    }
    for (option, value) in options {
        let denial = |rest: &str| Denial::needs_admin(format!("set the log option {option:.64}{rest}"));
        match option.as_str() {
            other if !LOG_OPTIONS.contains(&other) => return Err(denial("").or("remove it")),
            // The engine runs the template, whose functions can exhaust its memory.
            "tag" if !has_only_fields(value) => {
                return Err(denial(" to this template").or("use only fields such as {{.Name}}"));
            }
            // These become fields of the journal, and replace those by which the engine finds a container's log.
            "labels-regex" | "env-regex" if name == "journald" => {
                return Err(denial(" of journald").or("list the names in the option labels or env"));
            }
            "labels" | "env" if name == "journald" && value.split(',').any(is_journal_field) => {
                return Err(denial(" to the name of a journal field").or("use another name"));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns true if each action of a Go template only prints a field.
fn has_only_fields(template: &str) -> bool {
    template.split("{{").skip(1).all(|part| {
        let field = part.split_once("}}").and_then(|(action, _)| action.trim().strip_prefix('.'));
        field.is_some_and(|name| name.bytes().all(|byte| byte.is_ascii_alphanumeric()))
    })
}

/// Returns true if the engine turns the name of a label or variable into one of [`JOURNAL_FIELDS`].
fn is_journal_field(name: &str) -> bool {
    let field = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_").to_ascii_uppercase();
    JOURNAL_FIELDS.iter().any(|start| field.trim_start_matches('_').starts_with(start))
}

/// Returns true if the volume's options only make it a tmpfs. The engine passes them to `mount`, where a flag such as
/// `bind` overrides the type.
pub(super) fn is_tmpfs_volume(mount: &Mount) -> bool {
    let is_harmless = |word: &str| match word.split_once('=') {
        Some((name, value)) => {
            TMPFS_OPTIONS.contains(&name) && value.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'%')
        }
        None => TMPFS_FLAGS.contains(&word),
    };
    let options = &mount.volume_driver_opts;
    matches!(mount.volume_driver.as_str(), "" | "local")
        && options.contains_key("type")
        && options.iter().all(|(name, value)| match name.as_str() {
            "type" => value == "tmpfs",
            "device" => value == "tmpfs" || value == "none",
            "o" => value.is_empty() || value.split(',').all(is_harmless),
            _ => false,
        })
}
