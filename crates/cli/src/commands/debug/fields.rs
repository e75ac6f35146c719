//! The allowlists of a bundle: the fields of API responses, the labels and the daemon settings that it may contain.
//!
//! A field that is not listed is dropped, unless it is a number or a boolean. Text in a new field therefore stays out
//! of bundles until it is added here.

use super::redact::{REDACTED, Redactor, credentials};
use Rule::{Env, Hidden, Labels, Object, Plain, Text};
use labels::InBundle;
use serde_json::{Map, Value};

/// The redaction rule for a JSON value. For an array, the rule applies to each element.
#[derive(Clone, Copy)]
pub(super) enum Rule {
    /// A name, address, time or keyword, which is kept.
    Plain,
    /// A message, which may quote hidden values.
    Text,
    /// A value that may be secret. It is replaced here and in all messages. A map keeps its keys.
    Hidden,
    /// `NAME=VALUE`, whose value is hidden.
    Env,
    /// A map whose values are hidden, except those that [`is_kept_label`] selects.
    Labels,
    /// An object. Each entry has field names, separated by spaces, and their rule.
    Object(&'static [(&'static str, Rule)]),
}

/// The labels of other programs whose values are kept.
const FOREIGN_LABELS: [&str; 3] = ["com.docker.stack.namespace", "com.docker.stack.image", "traefik.enable"];

/// The keys of `daemon.toml` whose values are kept. The TLS settings are paths.
const SETTINGS: &str = "data-dir raft-reserve socket socket-group api-addr api-tls-ca api-tls-cert api-tls-key \
    dashboard-addr health-addr listen-addr advertise-addr gossip-port data-path-port hostname generic-resource engine \
    docker-host run-dir network-socket network-dir http-port https-port log-level log-format ssh-user \
    ssh-authorized-keys";

/// An object of which only the numbers and booleans are kept.
const NUMBERS: Rule = Object(&[]);
const DRIVER: Rule = Object(&[("Name", Plain), ("Options", Hidden)]);
const PLATFORM: Rule = Object(&[("Architecture OS", Plain)]);
const RESOURCES: Rule =
    Object(&[("GenericResources", Object(&[("NamedResourceSpec DiscreteResourceSpec", Object(&[("Kind", Plain)]))]))]);
const PORT: Rule = Object(&[("Protocol PublishMode HostIPs", Plain)]);
const ATTACHMENT: Rule = Object(&[("Target Aliases", Plain), ("DriverOpts", Hidden)]);

/// `GET /version`.
pub(super) const VERSION: Rule = Object(&[
    ("Version ApiVersion MinAPIVersion GitCommit Os Arch KernelVersion", Plain),
    ("Components", Object(&[("Name Version", Plain), ("Details", Object(&[("ApiVersion Engine", Plain)]))])),
]);

/// `GET /info`.
pub(super) const INFO: Rule = Object(&[
    ("Name ServerVersion OperatingSystem OSType Architecture KernelVersion SystemTime DockerRootDir", Plain),
    ("Driver LoggingDriver CgroupDriver CgroupVersion DefaultRuntime SecurityOptions", Plain),
    ("Warnings", Text),
    (
        "Swarm",
        Object(&[
            ("NodeID NodeAddr LocalNodeState", Plain),
            ("Error Warnings Autopilot", Text),
            ("RemoteManagers", Object(&[("NodeID Addr", Plain)])),
            ("Cluster", SWARM),
        ]),
    ),
]);

/// `GET /swarm`.
pub(super) const SWARM: Rule = Object(&[
    ("ID CreatedAt UpdatedAt DefaultAddrPool", Plain),
    ("Version", NUMBERS),
    (
        "Spec",
        Object(&[
            ("Labels", Labels),
            ("Orchestration Raft Dispatcher EncryptionConfig", NUMBERS),
            ("CAConfig", Object(&[("ExternalCAs", Object(&[("Protocol", Plain), ("URL Options", Hidden)]))])),
            ("TaskDefaults", Object(&[("LogDriver", DRIVER)])),
        ]),
    ),
]);

/// `GET /nodes`.
pub(super) const NODE: Rule = Object(&[
    ("ID CreatedAt UpdatedAt", Plain),
    ("Spec", Object(&[("Name Role Availability", Plain), ("Labels", Labels)])),
    (
        "Description",
        Object(&[
            ("Hostname", Plain),
            ("Platform", PLATFORM),
            ("Resources", RESOURCES),
            ("Engine", Object(&[("EngineVersion", Plain), ("Labels", Labels)])),
        ]),
    ),
    ("Status", Object(&[("State Cause Addr", Plain), ("Message", Text)])),
    ("ManagerStatus", Object(&[("Reachability Addr", Plain)])),
]);

const MOUNT: Rule = Object(&[
    ("Type Source Target", Plain),
    ("VolumeOptions", Object(&[("Subpath", Plain), ("Labels", Labels), ("DriverConfig", DRIVER)])),
]);

const CONTAINER: Rule = Object(&[
    ("Image Hostname User StopSignal CapabilityAdd CapabilityDrop", Plain),
    ("Command Args", Hidden),
    ("Env", Env),
    ("Labels", Labels),
    ("Healthcheck", Object(&[("Test", Hidden)])),
    ("Mounts", MOUNT),
    ("Secrets Configs", Object(&[("SecretName ConfigName", Plain)])),
]);

const TASK_SPEC: Rule = Object(&[
    ("Runtime", Plain),
    ("ContainerSpec", CONTAINER),
    ("PluginSpec", Object(&[("name remote", Plain), ("env", Env)])),
    ("Resources", Object(&[("Limits Reservations", RESOURCES)])),
    ("RestartPolicy", Object(&[("Condition", Plain)])),
    (
        "Placement",
        Object(&[
            ("Constraints", Plain),
            ("Preferences", Object(&[("Spread", Object(&[("SpreadDescriptor", Plain)]))])),
            ("Platforms", PLATFORM),
        ]),
    ),
    ("Networks", ATTACHMENT),
    ("LogDriver", DRIVER),
]);

const SERVICE_SPEC: Rule = Object(&[
    ("Name", Plain),
    ("Labels", Labels),
    ("TaskTemplate", TASK_SPEC),
    ("Mode", Object(&[("Replicated Global ReplicatedJob GlobalJob", NUMBERS)])),
    ("UpdateConfig RollbackConfig", Object(&[("FailureAction Order", Plain)])),
    ("Networks", ATTACHMENT),
    ("EndpointSpec", Object(&[("Mode", Plain), ("Ports", PORT)])),
]);

/// `GET /services`.
pub(super) const SERVICE: Rule = Object(&[
    ("ID CreatedAt UpdatedAt", Plain),
    ("Version ServiceStatus", NUMBERS),
    ("Spec PreviousSpec", SERVICE_SPEC),
    ("Endpoint", Object(&[("Ports", PORT), ("VirtualIPs", Object(&[("NetworkID Addr", Plain)]))])),
    ("UpdateStatus", Object(&[("State StartedAt CompletedAt CanaryPhase", Plain), ("Message CanaryFailure", Text)])),
    ("JobStatus", Object(&[("LastExecution", Plain), ("JobIteration", NUMBERS)])),
]);

/// `GET /tasks`.
pub(super) const TASK: Rule = Object(&[
    ("ID CreatedAt UpdatedAt ServiceID NodeID DesiredState", Plain),
    ("JobIteration", NUMBERS),
    ("Spec", TASK_SPEC),
    (
        "Status",
        Object(&[
            ("Timestamp State", Plain),
            ("Message Err", Text),
            ("ContainerStatus", Object(&[("ContainerID", Plain)])),
            ("PortStatus", Object(&[("Ports", PORT)])),
        ]),
    ),
    ("NetworksAttachments", Object(&[("Addresses", Plain), ("Network", Object(&[("ID", Plain)]))])),
]);

/// `GET /networks`.
pub(super) const NETWORK: Rule = Object(&[
    ("Name Id Created Scope Driver", Plain),
    ("Labels", Labels),
    ("Options", Object(&[("encrypted com.docker.network.driver.mtu", Plain)])),
    ("IPAM", Object(&[("Driver", Plain), ("Config", Object(&[("Subnet IPRange Gateway", Plain)]))])),
]);

const VOLUME_NODE: Rule = Object(&[("ID Hostname State Availability", Plain)]);
const VOLUME_OPERATION: Rule = Object(&[
    ("ID Kind Method Trigger Phase CreatedAt PhaseSince Outcome", Plain),
    ("Error Warnings", Text),
    ("Source Target", VOLUME_NODE),
    ("LastFailure", Object(&[("Time", Plain), ("Error", Text)])),
]);

/// `GET /swarmlite/volumes`.
pub(super) const VOLUME: Rule = Object(&[
    ("Name CreatedAt Services", Plain),
    (
        "Copies StaleCopies Originals",
        Object(&[("Name Services Since Foreign UsedUntil", Plain), ("Node", VOLUME_NODE)]),
    ),
    (
        "Backup",
        Object(&[("Health Schedule NextAt DueAt", Plain), ("Error", Text), ("Last", Object(&[("Time", Plain)]))]),
    ),
    ("Drill", Object(&[("Health State NextAt FailedAt", Plain), ("Error", Text)])),
    ("Operation RecentOperations", VOLUME_OPERATION),
]);

/// `GET /swarmlite/routes`. The rule is left out, because it can compare a header with a credential.
pub(super) const ROUTE: Rule = Object(&[
    ("Name Protocol Hosts EntryPoints ServiceID ServiceName", Plain),
    ("Certificates", Object(&[("Host ExpiresAt", Plain)])),
    ("Problems", Text),
]);

/// `GET /swarmlite/routes/dns`.
pub(super) const ROUTE_DNS: Rule = Object(&[
    ("Names", Object(&[("Name Addresses ForeignAddresses ChangedAt FailingSince", Plain)])),
    ("Nodes", Object(&[("ID Hostname Addresses State", Plain), ("Reason", Text)])),
    ("Problems Warnings", Text),
]);

/// `GET /swarmlite/alerts`.
pub(super) const ALERTS: Rule = Object(&[
    ("Alerts", Object(&[("Kind Subject Severity State Since", Plain), ("Message", Text)])),
    ("Webhook", Object(&[("Format LastDeliveredAt RetryAt", Plain), ("Error", Text)])),
]);

/// `POST /swarmlite/doctor`.
pub(super) const DOCTOR: Rule = Object(&[
    ("Findings", Object(&[("Check Severity Subject", Plain), ("Message Remedy", Text)])),
    (
        "Network",
        Object(&[("Faults", Text), ("Nodes", Object(&[("ID Hostname", Plain), ("Control Gossip DataPath", NUMBERS)]))]),
    ),
]);

const EVENT_ATTRIBUTES: Rule = Object(&[
    ("name by by.user operation kind trigger source target outcome", Plain),
    ("image.old image.new replicas.old replicas.new updatestate.old updatestate.new", Plain),
    ("availability.old availability.new role.old role.new state.old state.new", Plain),
    ("error canary.message autoscale.reason", Text),
]);

/// `GET /events`, in the scope `swarm`.
pub(super) const EVENT: Rule =
    Object(&[("Type Action", Plain), ("Actor", Object(&[("ID", Plain), ("Attributes", EVENT_ATTRIBUTES)]))]);

// === impl Rule ===

impl Rule {
    /// Returns the rule for a field of an object, or `None` if the field is not listed.
    fn of_field(self, name: &str) -> Option<Rule> {
        match self {
            Object(fields) => fields.iter().find(|(names, _)| lists(names, name)).map(|(_, rule)| *rule),
            Labels if is_kept_label(name) => Some(Plain),
            Labels | Hidden => Some(Hidden),
            Plain | Text | Env => None,
        }
    }
}

fn lists(names: &str, name: &str) -> bool {
    names.split(' ').any(|listed| listed == name)
}

fn is_kept_label(name: &str) -> bool {
    FOREIGN_LABELS.contains(&name) || labels::find(name).is_some_and(|label| label.in_bundle == InBundle::Shown)
}

/// Tells `redactor` which strings of a response are hidden, and which are kept.
pub(super) fn learn(rule: Rule, value: &Value, redactor: &mut Redactor) {
    select(rule, value, &mut |rule, text| {
        match rule {
            Plain => redactor.allow(text),
            Text => {}
            Env => redactor.hide(text.split_once('=').map_or(text, |(_, value)| value)),
            Hidden | Labels | Object(_) => redactor.hide(text),
        }
        String::new()
    });
}

/// Returns what a bundle may contain of a response.
pub(super) fn keep(rule: Rule, value: &Value, redactor: &Redactor) -> Value {
    select(rule, value, &mut |rule, text| match (rule, text.split_once('=')) {
        (Plain, _) => credentials(text),
        (Text, _) => redactor.text(text),
        (Env, Some((name, _))) => format!("{}={REDACTED}", credentials(name)),
        _ => REDACTED.to_owned(),
    })
}

/// Copies the listed fields, and replaces each string with the result of `visit`.
fn select(rule: Rule, value: &Value, visit: &mut dyn FnMut(Rule, &str) -> String) -> Value {
    match value {
        Value::String(text) => Value::String(visit(rule, text.as_str())),
        Value::Array(items) => Value::Array(items.iter().map(|item| select(rule, item, visit)).collect()),
        Value::Object(fields) => {
            let mut kept = Map::new();
            for (name, field) in fields {
                let is_scalar = field.is_number() || field.is_boolean();
                let Some(inner) = rule.of_field(name).or(is_scalar.then_some(Plain)) else { continue };
                // A port is often also an environment value, and messages need it.
                if name.ends_with("Port") && field.is_number() {
                    visit(Plain, &field.to_string());
                }
                // Users choose the keys of maps.
                let name = if matches!(rule, Object(_)) { name.clone() } else { visit(Plain, name.as_str()) };
                kept.insert(name, select(inner, field, visit));
            }
            Value::Object(kept)
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

/// Returns the known settings of a `daemon.toml`, without comments. The file need not be valid.
pub(super) fn daemon_settings(file: &str) -> String {
    let mut kept = String::new();
    for (number, line) in (1_usize..).zip(file.lines()) {
        match line.split_once('=') {
            Some((key, value)) if lists(SETTINGS, key.trim()) => {
                // The comment is removed last, because the password in a URL can contain `#`.
                let value = credentials(value);
                let value = value.split('#').next().unwrap_or_default();
                kept.push_str(&format!("{} = {}\n", key.trim(), value.trim()));
            }
            _ if line.trim().is_empty() || line.trim_start().starts_with('#') => {}
            _ => kept.push_str(&format!("# Line {number} is omitted.\n")),
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn kept(rule: Rule, value: &Value) -> Value {
        let mut redactor = Redactor::default();
        learn(rule, value, &mut redactor);
        keep(rule, value, &redactor)
    }

    #[test]
    fn unlisted_text_is_dropped() {
        let ca =
            json!({"SigningCAKey": "a", "ExternalCAs": [{"Protocol": "cfssl", "URL": "b", "Options": {"o": "c"}}]});
        let swarm = json!({
            "ID": "id", "SubnetSize": 24, "JoinTokens": {"Worker": "d"}, "New": "e", "CreatedAt": {"New": "f"},
            "Spec": {"CAConfig": ca, "Labels": {"swarmlite.route.log": "on", "swarmlite.route.new": "g"}},
        });
        let ca = json!({"ExternalCAs": [{"Protocol": "cfssl", "URL": REDACTED, "Options": {"o": REDACTED}}]});
        let expected = json!({
            "ID": "id", "SubnetSize": 24, "CreatedAt": {},
            "Spec": {"CAConfig": ca, "Labels": {"swarmlite.route.log": "on", "swarmlite.route.new": REDACTED}},
        });
        assert_eq!(kept(SWARM, &swarm), expected);
    }

    #[test]
    fn only_labels_that_are_declared_as_shown_keep_their_values() {
        for name in ["swarmlite.backup.schedule", "swarmlite.ssh", "com.docker.stack.image", "traefik.enable"] {
            assert!(is_kept_label(name), "{name}");
        }
        for name in [
            "swarmlite.acme.email",
            "swarmlite.backup.command",
            "swarmlite.backup.verify-command",
            "swarmlite.policy.backup-repository",
            "swarmlite.ssh.key",
            "Swarmlite.ssh",
        ] {
            assert!(!is_kept_label(name), "{name}");
        }
    }

    #[test]
    fn task_error_loses_the_values_of_its_spec() {
        let container = json!({"Image": "shop", "Env": ["A=hunter", "B=shop", "stray"], "Args": ["--pin=4711"]});
        let task = json!({"Spec": {"ContainerSpec": container}, "Status": {"Err": "shop rejects hunter and 4711"}});
        let task = kept(TASK, &task);
        assert_eq!(task["Status"]["Err"], "shop rejects [redacted] and [redacted]");
        assert_eq!(task["Spec"]["ContainerSpec"]["Env"], json!(["A=[redacted]", "B=[redacted]", REDACTED]));
    }

    #[test]
    fn only_known_daemon_settings_are_kept() {
        let file = "# a\nlog-level = \"debug\" # b\n\npassword = \"c\"\n";
        assert_eq!(daemon_settings(file), "log-level = \"debug\"\n# Line 4 is omitted.\n");
        assert_eq!(daemon_settings("docker-host = \"tcp://me:p#w@one\""), "docker-host = \"tcp://[redacted]\n");
    }

    #[test]
    fn port_that_is_also_an_environment_value_is_kept() {
        let task = json!({
            "Spec": {"ContainerSpec": {"Env": ["PORT=8080", "PIN=4711"]}},
            "Status": {"Err": "8080 is in use, 4711", "PortStatus": {"Ports": [{"PublishedPort": 8080}]}},
        });
        assert_eq!(kept(TASK, &task)["Status"]["Err"], "8080 is in use, [redacted]");
    }
}
