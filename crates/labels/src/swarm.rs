//! The labels of the swarm.

use crate::label::InBundle::{Hidden, Shown};
use crate::label::InCopy::NotInStack;
use crate::label::Object::Swarm;
use crate::label::SetBy::Admin;
use crate::label::ValueType::{Choice, Duration, List, Options, Schedule, Size, Text};
use crate::label::{Flag, declare};

declare! {
    SWARM_LABELS:

    "Policy" {
        POLICY_PRIVILEGED = "swarmlite.policy.privileged" {
            objects: &[Swarm], value: Choice(&["allow", "deny"]), flag: Flag::Policy,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "whether services may be privileged",
            default: "`deny`",
        }
        POLICY_DEVICES = "swarmlite.policy.devices" {
            objects: &[Swarm], value: List, flag: Flag::Policy,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "Comma-separated device paths on the nodes, or `*`",
            default: "None",
        }
        POLICY_SHM_SIZE = "swarmlite.policy.shm-size" {
            objects: &[Swarm], value: Size, flag: Flag::Policy,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The largest size that a service may request",
            default: "`1g`",
        }
        POLICY_GPUS = "swarmlite.policy.gpus" {
            objects: &[Swarm], value: Choice(&["allow", "deny"]), flag: Flag::Policy,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "whether services may have GPUs",
            default: "`deny`",
        }
        POLICY_DOCKER_SOCKET = "swarmlite.policy.docker-socket" {
            objects: &[Swarm], value: Choice(&["swarm", "engine"]), flag: Flag::Policy,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "the value for services without `swarmlite.docker-socket`",
            default: "`swarm`",
        }
        POLICY_VOLUME_ON_NODE_LOSS = "swarmlite.policy.volume-on-node-loss" {
            objects: &[Swarm], value: Choice(&["wait", "start-empty", "restore", "failover"]), flag: Flag::Policy,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "the value for services without `swarmlite.volume.on-node-loss`",
            default: "`wait`",
        }
        POLICY_IMAGE_CLEANUP = "swarmlite.policy.image-cleanup" {
            objects: &[Swarm], value: Text, flag: Flag::Policy,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "`on`, `off`, or the grace period of [image cleanup](monitoring.md#image-cleanup)",
            default: "`on`, which is `1h`",
        }
        POLICY_LOG_ROTATION = "swarmlite.policy.log-rotation" {
            objects: &[Swarm], value: Choice(&["on", "off"]), flag: Flag::Policy,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "default [log rotation](monitoring.md#logs)",
            default: "`on`",
        }
        POLICY_ENCRYPTION = "swarmlite.policy.encryption" {
            objects: &[Swarm], value: Choice(&["all", "per-network"]), flag: Flag::Policy,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "which traffic between nodes is [encrypted](../guides/nodes-on-the-internet.md#encryption)",
            default: "`all` if a node has a public address, and otherwise `per-network`",
        }
        POLICY_PREVIEW_DOMAIN = "swarmlite.policy.preview-domain" {
            objects: &[Swarm], value: Text, flag: Flag::Policy,
            set_by: Admin, in_copy: NotInStack, in_bundle: Hidden,
            description: "The domain below which [stack copies](../guides/stack-copies.md) have their hosts",
            default: "None",
        }
        POLICY_BACKUP_REPOSITORY = "swarmlite.policy.backup-repository" {
            objects: &[Swarm], value: Text, flag: Flag::Policy,
            set_by: Admin, in_copy: NotInStack, in_bundle: Hidden,
            description: "The location of the [backup repository](../guides/backups.md#set-up-a-repository)",
            default: "None",
        }
        POLICY_BACKUP_SECRET = "swarmlite.policy.backup-secret" {
            objects: &[Swarm], value: Text, flag: Flag::Policy,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The name of the secret with the repository's credentials",
            default: "None",
        }
        POLICY_BACKUP_SCHEDULE = "swarmlite.policy.backup-schedule" {
            objects: &[Swarm], value: Schedule, flag: Flag::Policy,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The cron schedule, in UTC, for [backups of the swarm's \
                state](../guides/backups.md#back-up-the-swarms-state)",
            default: "None",
        }
        POLICY_BACKUP_VOLUMES = "swarmlite.policy.backup-volumes" {
            objects: &[Swarm], value: Schedule, flag: Flag::Policy,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The default cron schedule, in UTC, for [backups of all pinned \
                volumes](volumes.md#schedules-and-retention). It also makes `freeze` the default method",
            default: "None",
        }
        POLICY_BACKUP_HOST_PATHS = "swarmlite.policy.backup-host-paths" {
            objects: &[Swarm], value: Choice(&["on", "off"]), flag: Flag::Policy,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "whether backups include the writable [host paths](backups.md#host-paths) of Compose services",
            default: "`off`, and `on` after `backup setup`",
        }
        POLICY_BACKUP_KEEP = "swarmlite.policy.backup-keep" {
            objects: &[Swarm], value: Options, flag: Flag::Policy,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The backups of the swarm's state to keep, or `all`",
            default: "`last=3,daily=7,weekly=4,monthly=6`",
        }
        POLICY_BACKUP_CHECK = "swarmlite.policy.backup-check" {
            objects: &[Swarm], value: Schedule, flag: Flag::Policy,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The cron schedule, in UTC, for [checks of the \
                repository](volumes.md#check-the-repository)",
            default: "None",
        }
    }

    "Reverse proxy and HTTPS" {
        ROUTE_NODES = "swarmlite.route.nodes" {
            objects: &[Swarm], value: List, flag: Flag::Named("route-nodes"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The [nodes that run the proxy](../guides/routes.md#choose-the-proxy-nodes)",
            default: "`off`",
        }
        ROUTE_DNS = "swarmlite.route.dns" {
            objects: &[Swarm], value: List, flag: Flag::Named("route-dns"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "Up to 20 comma-separated names for [DNS failover](../guides/dns-failover.md)",
            default: "`off`",
        }
        ROUTE_DNS_TTL = "swarmlite.route.dns-ttl" {
            objects: &[Swarm], value: Duration, flag: Flag::Named("route-dns-ttl"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The TTL of their records, in whole seconds from `1s` to `1h`",
            default: "`60s`",
        }
        ROUTE_TRAEFIK_LABELS = "swarmlite.route.traefik-labels" {
            objects: &[Swarm], value: Choice(&["on", "off", "opt-in"]), flag: Flag::Named("route-traefik-labels"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "whether to read [Traefik labels](traefik-labels.md); `opt-in` requires \
                `traefik.enable=true`",
            default: "`on`",
        }
        ROUTE_TRAEFIK_CONFIG = "swarmlite.route.traefik-config" {
            objects: &[Swarm], value: Text, flag: Flag::Named("route-traefik-config"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The config with Traefik's [dynamic configuration](traefik-labels.md#dynamic-configuration)",
            default: "None",
        }
        ROUTE_MIDDLEWARES = "swarmlite.route.middlewares" {
            objects: &[Swarm], value: List, flag: Flag::Named("route-middlewares"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "Comma-separated [default middlewares](traefik-labels.md#default-middlewares)",
            default: "None",
        }
        ROUTE_ENTRYPOINTS = "swarmlite.route.entrypoints" {
            objects: &[Swarm], value: List, flag: Flag::Named("route-entrypoints"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "Custom entry point names, as `NAME=http` or `NAME=https`",
            default: "None",
        }
        ROUTE_ANY_HOST = "swarmlite.route.any-host" {
            objects: &[Swarm], value: Choice(&["on", "off"]), flag: Flag::Named("route-any-host"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "whether to serve [rules that name no host](traefik-labels.md#rules)",
            default: "`off`",
        }
        ROUTE_LOG = "swarmlite.route.log" {
            objects: &[Swarm], value: Choice(&["on", "off"]), flag: Flag::Named("route-log"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "the [access log](../guides/routes.md#access-log)",
            default: "`off`",
        }
        ROUTE_PROXY_PROTOCOL = "swarmlite.route.proxy-protocol" {
            objects: &[Swarm], value: List, flag: Flag::Named("route-proxy-protocol"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "Addresses of [load balancers that use the PROXY \
                protocol](../guides/routes.md#behind-a-cdn-or-load-balancer)",
            default: "None",
        }
        ROUTE_TRUSTED_PROXIES = "swarmlite.route.trusted-proxies" {
            objects: &[Swarm], value: List, flag: Flag::Named("route-trusted-proxies"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "Addresses of [trusted HTTP proxies](../guides/routes.md#behind-a-cdn-or-load-balancer)",
            default: "None",
        }
        ROUTE_RESERVED = "swarmlite.route.reserved" {
            objects: &[Swarm], value: List, flag: Flag::Named("route-reserved"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Hidden,
            description: "[Reserved hosts](proxy.md#reserve-host-names), such as \
                `*.pay.example.org:team=pay`",
            default: "None",
        }
        ALERT_SECRET = "swarmlite.alert.secret" {
            objects: &[Swarm], value: Text, flag: Flag::Named("alert-secret"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The secret with the URL of the webhook for [alerts](../guides/monitoring.md)",
            default: "None",
        }
        ALERT_HEARTBEAT_SECRET = "swarmlite.alert.heartbeat-secret" {
            objects: &[Swarm], value: Text, flag: Flag::Named("alert-heartbeat-secret"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The secret with the [heartbeat URL](../guides/monitoring.md#detect-a-complete-outage) of an \
                outside monitor",
            default: "None",
        }
        ALERT_FORMAT = "swarmlite.alert.format" {
            objects: &[Swarm], value: Choice(&["slack", "ntfy", "alertmanager"]), flag: Flag::Named("alert-format"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "the format of the messages",
            default: "`slack`",
        }
        ALERT_DELAY = "swarmlite.alert.delay" {
            objects: &[Swarm], value: Duration, flag: Flag::Named("alert-delay"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The time before an alert fires or resolves, from `1s` to `1h`",
            default: "`1m`",
        }
        ALERT_NAME = "swarmlite.alert.name" {
            objects: &[Swarm], value: Text, flag: Flag::Named("alert-name"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The swarm's name in messages",
            default: "`swarm-` and the start of its ID",
        }
        ALERT_MUTE = "swarmlite.alert.mute" {
            objects: &[Swarm], value: List, flag: Flag::Named("alert-mute"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "Comma-separated `ALERT` or `ALERT:SUBJECT` entries that are not sent",
            default: "None",
        }
        ACME_SERVER = "swarmlite.acme.server" {
            objects: &[Swarm], value: Text, flag: Flag::Named("acme-server"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The [ACME server](proxy.md#acme-configuration)",
            default: "`off`",
        }
        ACME_EMAIL = "swarmlite.acme.email" {
            objects: &[Swarm], value: Text, flag: Flag::Named("acme-email"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Hidden,
            description: "The contact address of the ACME account",
            default: "None",
        }
        ACME_CA = "swarmlite.acme.ca" {
            objects: &[Swarm], value: Text, flag: Flag::Named("acme-ca"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Hidden,
            description: "The CA certificate of a private ACME server",
            default: "None",
        }
        ACME_EAB_SECRET = "swarmlite.acme.eab-secret" {
            objects: &[Swarm], value: Text, flag: Flag::Named("acme-eab-secret"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The secret for [external account binding](proxy.md#acme-configuration)",
            default: "None",
        }
        ACME_DNS_PROVIDER = "swarmlite.acme.dns-provider" {
            objects: &[Swarm], value: Text, flag: Flag::Named("acme-dns-provider"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The [DNS provider](proxy.md#dns-providers) for DNS-01 challenges and DNS failover",
            default: "`off`",
        }
        ACME_DNS_SECRET = "swarmlite.acme.dns-secret" {
            objects: &[Swarm], value: Text, flag: Flag::Named("acme-dns-secret"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The secret with the DNS provider's credentials",
            default: "None",
        }
        ACME_DNS_RESOLVERS = "swarmlite.acme.dns-resolvers" {
            objects: &[Swarm], value: List, flag: Flag::Named("acme-dns-resolvers"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "Up to four resolvers for DNS-01 challenges",
            default: "Those of the leader's host",
        }
        ACME_WILDCARDS = "swarmlite.acme.wildcards" {
            objects: &[Swarm], value: List, flag: Flag::Named("acme-wildcards"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "Up to 100 wildcard names to order certificates for",
            default: "None",
        }
    }

    "Rebalancing and autopilot" {
        REBALANCE = "swarmlite.rebalance" {
            objects: &[Swarm], value: Choice(&["off", "on-join"]), flag: Flag::Named("rebalance"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "automatic [rebalancing](../guides/services.md#scale-and-rebalance)",
            default: "`off`",
        }
        AUTOPILOT = "swarmlite.autopilot" {
            objects: &[Swarm], value: Choice(&["on", "off"]), flag: Flag::Named("autopilot"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "automatic [replacement of lost managers](../guides/high-availability.md#autopilot)",
            default: "`off`",
        }
        AUTOPILOT_AFTER = "swarmlite.autopilot.after" {
            objects: &[Swarm], value: Duration, flag: Flag::Named("autopilot-after"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "How long a manager must be lost before it is replaced",
            default: "`10m`",
        }
    }
}
