//! The labels of services.

use crate::label::InBundle::{Hidden, Shown};
use crate::label::InCopy::{Custom, Kept, Removed, RemovedWithBackups};
use crate::label::Object::{Config, Secret, Service};
use crate::label::SetBy::{Admin, Writer};
use crate::label::ValueType::{Choice, Count, Duration, List, Options, Percent, Schedule, Size, Text, TimeZone};
use crate::label::{Flag, declare};

declare! {
    SERVICE_LABELS:

    "Routes and networking" {
        ROUTE = "swarmlite.route" {
            objects: &[Service], value: List, flag: Flag::Repeated("route"),
            set_by: Writer, in_copy: Custom, in_bundle: Shown,
            description: "Comma-separated [routes](../guides/routes.md#route-by-host-and-path)",
            default: "None",
        }
        ROUTE_TIMEOUT = "swarmlite.route.timeout" {
            objects: &[Service], value: Duration, flag: Flag::Named("route-timeout"),
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "The [request timeout](../guides/routes.md#set-a-timeout-and-a-request-size-limit), such as \
                `30s`",
            default: "No limit",
        }
        ROUTE_BODY_MAX = "swarmlite.route.body-max" {
            objects: &[Service], value: Size, flag: Flag::Named("route-body-max"),
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "The maximum size of a request body, such as `10m`",
            default: "No limit",
        }
        ROUTE_PROBE = "swarmlite.route.probe" {
            objects: &[Service], value: Text, flag: Flag::None,
            set_by: Writer, in_copy: Kept, in_bundle: Hidden,
            description: "The path that a deployment's [route checks](deployments.md#route-checks) request, such as \
                `/health`",
            default: "The route's own path",
        }
        MESH_PREFER_LOCAL = "swarmlite.mesh.prefer-local" {
            objects: &[Service], value: Choice(&["true", "false"]), flag: Flag::None,
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "whether to send clients of [published ports](../guides/networking.md#published-ports) to \
                local tasks while any are ready",
            default: "`false`",
        }
        PUBLISH_HOST_IP = "swarmlite.publish.host-ip" {
            objects: &[Service], value: List, flag: Flag::Repeated("publish"),
            set_by: Writer, in_copy: Removed(None), in_bundle: Shown,
            description: "The [addresses that ports are bound to](networking.md#bind-a-port-to-an-address), \
                such as `127.0.0.1:8080,[::1]:53/udp` (set by `--publish ADDRESS:…`)",
            default: "All addresses",
        }
        PUBLISH_ALLOW_FROM = "swarmlite.publish.allow-from" {
            objects: &[Service], value: List, flag: Flag::None,
            set_by: Writer, in_copy: Removed(None), in_bundle: Shown,
            description: "The [source addresses that may use a published \
                port](networking.md#restrict-a-port-to-source-addresses), such as \
                `5432=203.0.113.0/24,5432=2001:db8::7,53/udp=10.0.0.0/8`",
            default: "All sources",
        }
    }

    "Task lifecycle" {
        RESTART_BACKOFF = "swarmlite.restart.backoff" {
            objects: &[Service], value: Choice(&["on", "off"]), flag: Flag::Named("restart-backoff"),
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "whether the [restart delay](services.md#task-failures) grows",
            default: "`on`",
        }
        RESTART_BACKOFF_MAX = "swarmlite.restart.backoff-max" {
            objects: &[Service], value: Duration, flag: Flag::Named("restart-backoff-max"),
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "The longest restart delay",
            default: "`5m`",
        }
        AUTOSCALE = "swarmlite.autoscale" {
            objects: &[Service], value: Options, flag: Flag::Named("autoscale"),
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "The [autoscaling options](services.md#autoscaling), such as `min=2,max=10,cpu=70`",
            default: "Off",
        }
        SHUTDOWN_DELAY = "swarmlite.shutdown-delay" {
            objects: &[Service], value: Duration, flag: Flag::Named("shutdown-delay"),
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "How long a task keeps running for [connection \
                draining](networking.md#connection-draining), up to `10m`",
            default: "`500ms`",
        }
        UPDATE_CANARY = "swarmlite.update.canary" {
            objects: &[Service], value: Count, flag: Flag::Named("update-canary"),
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "The number of [canaries](../guides/updates.md#canary-deployments) that an update starts",
            default: "`0`",
        }
        UPDATE_CANARY_TRAFFIC = "swarmlite.update.canary-traffic" {
            objects: &[Service], value: Percent, flag: Flag::Named("update-canary-traffic"),
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "The canaries' percentage of routed requests",
            default: "Their share of all tasks",
        }
        UPDATE_CANARY_AUTO_PROMOTE = "swarmlite.update.canary-auto-promote" {
            objects: &[Service], value: Options, flag: Flag::Named("update-canary-auto-promote"),
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "`on`, `off`, or the [options of the \
                analysis](services.md#canary-analysis)",
            default: "`off`",
        }
        DEPENDS_ON = "swarmlite.depends-on" {
            objects: &[Service], value: List, flag: Flag::None,
            set_by: Writer, in_copy: Custom, in_bundle: Shown,
            description: "Services that [start first](../guides/jobs.md), such as `db,migration:complete`",
            default: "None",
        }
        UPDATE = "swarmlite.update" {
            objects: &[Service, Secret, Config], value: Text, flag: Flag::None,
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "`roll`, `signal`, `signal:NAME` or `keep`: the response to an [updated secret or \
                config](../guides/secrets.md)",
            default: "`roll`. A service's label overrides that of the secret or config",
        }
    }

    "Secrets" {
        SECRET_ENV = "swarmlite.secret-env" {
            objects: &[Service], value: List, flag: Flag::Repeated("secret-env"),
            set_by: Writer, in_copy: Custom, in_bundle: Shown,
            description: "Comma-separated `VARIABLE=SECRET` entries: [secrets as environment \
                variables](../guides/secrets.md#pass-a-secret-as-an-environment-variable). Each secret must be among \
                the service's secrets",
            default: "None",
        }
    }

    "Volumes and backups" {
        VOLUME_ON_NODE_LOSS = "swarmlite.volume.on-node-loss" {
            objects: &[Service], value: Choice(&["wait", "start-empty", "restore", "failover"]), flag: Flag::None,
            set_by: Writer, in_copy: Custom, in_bundle: Shown,
            description: "the behavior when the [node of a volume is lost](volumes.md#node-loss). With `failover`, \
                          the whole stack has a [standby](standby.md). With `wait`, \
                          a replica [never runs twice](../guides/high-availability.md#never-run-a-task-twice)",
            default: "The swarm's [`volume-on-node-loss` policy](#policy)",
        }
        VOLUME_RELEASE = "swarmlite.volume.release" {
            objects: &[Service], value: List, flag: Flag::None,
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "The [data that the service may start without](volumes.md#release-data), separated by commas",
            default: "None",
        }
        VOLUME_SHARED = "swarmlite.volume.shared" {
            objects: &[Service], value: Choice(&["true", "false"]), flag: Flag::None,
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "whether [containers outside the swarm](volumes.md#existing-data) may write to the service's \
                          data while it runs",
            default: "`false`",
        }
        VOLUME_RESTORE_AFTER = "swarmlite.volume.restore-after" {
            objects: &[Service], value: Duration, flag: Flag::None,
            set_by: Writer, in_copy: RemovedWithBackups, in_bundle: Shown,
            description: "How long the node must be lost before an [automatic \
                restore](volumes.md#restore-automatically)",
            default: "`5m`",
        }
        BACKUP_SCHEDULE = "swarmlite.backup.schedule" {
            objects: &[Service], value: Schedule, flag: Flag::None,
            set_by: Writer, in_copy: RemovedWithBackups, in_bundle: Shown,
            description: "The cron [schedule of the backups](../guides/backups.md#schedule-backups), or `off`",
            default: "The policy `backup-volumes`",
        }
        BACKUP_TIMEZONE = "swarmlite.backup.timezone" {
            objects: &[Service], value: TimeZone, flag: Flag::None,
            set_by: Writer, in_copy: RemovedWithBackups, in_bundle: Shown,
            description: "The time zone of the schedule, such as `Europe/Zurich`",
            default: "`UTC`",
        }
        BACKUP_KEEP = "swarmlite.backup.keep" {
            objects: &[Service], value: Options, flag: Flag::None,
            set_by: Writer, in_copy: RemovedWithBackups, in_bundle: Shown,
            description: "The [backups to keep](volumes.md#schedules-and-retention), or `all`",
            default: "`last=3,daily=7,weekly=4,monthly=6`",
        }
        BACKUP_METHOD = "swarmlite.backup.method" {
            objects: &[Service], value: Choice(&["freeze", "stop", "command", "live"]), flag: Flag::None,
            set_by: Writer, in_copy: RemovedWithBackups, in_bundle: Shown,
            description: "the [backup method](volumes.md#backup-methods)",
            default: "`command` if `swarmlite.backup.command` is set, `freeze` with the policy `backup-volumes`, \
                otherwise `stop`",
        }
        BACKUP_EXCLUDE = "swarmlite.backup.exclude" {
            objects: &[Service], value: Text, flag: Flag::None,
            set_by: Writer, in_copy: RemovedWithBackups, in_bundle: Shown,
            description: "The mounts that [need no backup](backups.md#what-a-point-contains), separated by commas: host \
                paths, volumes or paths in the container",
            default: "None",
        }
        BACKUP_COMMAND = "swarmlite.backup.command" {
            objects: &[Service], value: Text, flag: Flag::None,
            set_by: Writer, in_copy: RemovedWithBackups, in_bundle: Hidden,
            description: "A shell command that runs in the task's container before each backup",
            default: "None",
        }
        BACKUP_VERIFY = "swarmlite.backup.verify" {
            objects: &[Service], value: Schedule, flag: Flag::None,
            set_by: Writer, in_copy: RemovedWithBackups, in_bundle: Shown,
            description: "The cron schedule of the [restore drills](../guides/backups.md#test-a-restore)",
            default: "None",
        }
        BACKUP_VERIFY_COMMAND = "swarmlite.backup.verify-command" {
            objects: &[Service], value: Text, flag: Flag::None,
            set_by: Writer, in_copy: RemovedWithBackups, in_bundle: Hidden,
            description: "A shell command that tests the restored data in a drill",
            default: "The health check",
        }
        BACKUP_VERIFY_TIMEOUT = "swarmlite.backup.verify-timeout" {
            objects: &[Service], value: Duration, flag: Flag::None,
            set_by: Writer, in_copy: RemovedWithBackups, in_bundle: Shown,
            description: "The time that a drill's container has to pass its test, from `1s` to `1h`",
            default: "`5m`",
        }
        TAKEOVER_IMAGE = "swarmlite.takeover-image" {
            objects: &[Service], value: Text, flag: Flag::None,
            set_by: Writer, in_copy: Kept, in_bundle: Hidden,
            description: "The image that the service [keeps since its \
                takeover](volumes.md#takeover-of-a-compose-project), because the tag had moved (set by `deploy`)",
            default: "None",
        }
    }

    "Scheduled jobs" {
        CRON_SCHEDULE = "swarmlite.cron.schedule" {
            objects: &[Service], value: Schedule, flag: Flag::Named("schedule"),
            set_by: Writer, in_copy: Custom, in_bundle: Shown,
            description: "The five crontab fields, or `@hourly`, `@daily`, `@weekly`, `@monthly` or `@yearly` (use \
                the flag with `--mode cron-job`)",
            default: "None",
        }
        CRON_TIMEZONE = "swarmlite.cron.timezone" {
            objects: &[Service], value: TimeZone, flag: Flag::Named("timezone"),
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "A zone from Swarmlite's built-in time zone database, not the host's",
            default: "`UTC`",
        }
        CRON_MISSED_RUN_WINDOW = "swarmlite.cron.missed-run-window" {
            objects: &[Service], value: Duration, flag: Flag::Named("missed-run-window"),
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "How late a run may start if it was missed because there was no leader",
            default: "`1m`",
        }
        CRON_CONCURRENCY = "swarmlite.cron.concurrency" {
            objects: &[Service], value: Choice(&["forbid", "allow", "replace"]),
            flag: Flag::Named("concurrency-policy"),
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "the action when the previous run is still in progress",
            default: "`forbid`",
        }
        CRON_HISTORY = "swarmlite.cron.history" {
            objects: &[Service], value: Count, flag: Flag::Named("run-history"),
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "The number of finished runs whose tasks are kept; those of the last run always are",
            default: "`3`",
        }
    }

    "Host access" {
        // Access control denies the value `true` to limited users.
        PRIVILEGED = "swarmlite.privileged" {
            objects: &[Service], value: Choice(&["true", "false"]), flag: Flag::Named("privileged"),
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "whether to run a privileged container",
            default: "`false`",
        }
        DEVICES = "swarmlite.devices" {
            objects: &[Service], value: List, flag: Flag::Repeated("device"),
            set_by: Admin, in_copy: Custom, in_bundle: Shown,
            description: "A comma-separated list of `/dev/x[:/dev/y][:rwm]`",
            default: "None",
        }
        SHM_SIZE = "swarmlite.shm-size" {
            objects: &[Service], value: Size, flag: Flag::Named("shm-size"),
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "The size of `/dev/shm`, such as `1g`",
            default: "The engine's default",
        }
        GPUS = "swarmlite.gpus" {
            objects: &[Service], value: Text, flag: Flag::Named("gpus"),
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "`all`, a number, or `device=` followed by IDs",
            default: "None",
        }
        DOCKER_SOCKET = "swarmlite.docker-socket" {
            objects: &[Service], value: Choice(&["swarm", "engine"]), flag: Flag::None,
            set_by: Admin, in_copy: Kept, in_bundle: Shown,
            description: "[the API behind a mounted Docker socket](services.md#docker-socket)",
            default: "The swarm's [`docker-socket` policy](#policy)",
        }
    }
}
