//! The table of flags for `service create` and `service update`. Each row gives the parser, the spec field and the help
//! text. A flag that needs custom logic has an `on_apply` function instead of a field. Flags with neither are applied
//! in `spec.rs`, or control the command itself, like `--detach`.
//!
//! `service inspect --pretty` is implemented separately in `pretty.rs`, because Docker shows only about half of these
//! settings, in its own order and format.

use super::flag::{Flag, label, label_with, map, sorted, switch, value};
use super::spec_fields::{
    container, dns, endpoint, health, limits, placement, reservations, resources, restarts, rollbacks, updates,
};
use super::{changes, extensions, references};
use crate::opts::{self, one_of, or_empty, text};

/// Returns the flags of `service create` if `is_create`, otherwise those of `service update`.
pub(super) fn flags(is_create: bool) -> Vec<Flag> {
    let mut flags = common_flags();
    flags.extend(if is_create { create_flags() } else { update_flags() });
    flags
}

fn create_flags() -> Vec<Flag> {
    vec![
        value("name", "string", text, |s| &mut s.name).help("Service name"),
        Flag::new("mode", "string", text).help(
            "Service mode (\"replicated\", \"global\", \"replicated-job\", \"global-job\", \"cron-job\") \
                (default \"replicated\")",
        ),
        Flag::new("env-file", "list", text).repeated().help("Read in a file of environment variables"),
    ]
}

fn update_flags() -> Vec<Flag> {
    vec![
        value("args", "command", opts::words, |s| &mut container(s).args).help("Service command args"),
        Flag::new("image", "string", text).help("Service image tag"),
        Flag::switch("force").help("Force update even if no changes require it"),
        Flag::switch("rollback").help("Rollback to previous specification"),
    ]
}

fn common_flags() -> Vec<Flag> {
    vec![
        // Command behavior.
        Flag::switch("detach").short('d').help("Exit immediately instead of waiting for the service to converge"),
        Flag::switch("quiet").short('q').help("Suppress progress output"),
        Flag::switch("plan").help("Show what would happen without changing anything (exit code 0: no changes, 2: changes)"),
        Flag::switch("no-resolve-image")
            .help("Do not query the registry to resolve image digest and supported platforms"),
        Flag::switch("with-registry-auth").help("Send registry authentication details to swarm agents"),
        // Replicas and placement.
        Flag::new("label", "list", opts::label)
            .list()
            .on_apply(changes::labels)
            .short('l')
            .help("Service label, as KEY=VALUE"),
        Flag::new("replicas", "uint", opts::uint).help("Number of tasks"),
        Flag::new("max-concurrent", "uint", opts::uint)
            .help("Number of job tasks to run concurrently (default equal to --replicas)"),
        sorted("constraint", text, opts::normalize_constraint, |s| &mut placement(s).constraints)
            .help("Placement constraint, such as node.role==worker or node.labels.zone!=east"),
        Flag::new("placement-pref", "pref", opts::preference)
            .list_with_rm_parser(opts::preference)
            .on_apply(changes::preferences)
            .help("Placement preference, such as spread=node.labels.zone"),
        value("replicas-max-per-node", "uint", opts::uint, |s| &mut placement(s).max_replicas)
            .help("Maximum number of tasks per node (default 0 = unlimited)"),
        // The container.
        value("entrypoint", "command", opts::words, |s| &mut container(s).command)
            .help("Overwrite the default ENTRYPOINT of the image"),
        Flag::new("env", "list", opts::env).list().on_apply(changes::env).short('e').help("Environment variable, as NAME=VALUE"),
        map("container-label", |s| &mut container(s).labels).help("Container label, as KEY=VALUE"),
        value("hostname", "string", text, |s| &mut container(s).hostname).help("Container hostname"),
        value("workdir", "string", text, |s| &mut container(s).dir)
            .short('w')
            .help("Working directory inside the container"),
        value("user", "string", text, |s| &mut container(s).user)
            .short('u')
            .help("Username or UID (format: <name|uid>[:<group|gid>])"),
        sorted("group", text, str::to_owned, |s| &mut container(s).groups)
            .help("Supplementary user group for the container"),
        switch("tty", |s| &mut container(s).tty).short('t').help("Allocate a pseudo-TTY"),
        switch("read-only", |s| &mut container(s).read_only).help("Mount the container's root filesystem as read only"),
        switch("init", |s| container(s).init.get_or_insert_default())
            .help("Use an init inside each service container to forward signals and reap processes"),
        value("stop-signal", "string", text, |s| &mut container(s).stop_signal).help("Signal to stop the container"),
        value("stop-grace-period", "duration", opts::duration, |s| {
            container(s).stop_grace_period.get_or_insert_default()
        })
        .help("Time to wait before force killing a container (ns|us|ms|s|m|h) (default 10s)"),
        value("isolation", "string", text, |s| &mut container(s).isolation).help("Service container isolation mode"),
        value("oom-score-adj", "int", opts::int, |s| &mut container(s).oom_score_adj)
            .help("Tune host's OOM preferences (-1000 to 1000)"),
        Flag::new("cap-add", "list", opts::capability).repeated().help("Add Linux capabilities"),
        Flag::new("cap-drop", "list", opts::capability).repeated().help("Drop Linux capabilities"),
        map("sysctl", |s| &mut container(s).sysctls).help("Kernel parameter (sysctl), such as net.core.somaxconn=1024"),
        Flag::new("ulimit", "ulimit", opts::ulimit).list().on_apply(changes::ulimits).help("Process resource limit (ulimit), as NAME=SOFT[:HARD]"),
        Flag::new("mount", "mount", opts::mount)
            .list()
            .on_apply(changes::mounts)
            .help("Filesystem mount (identified by its target path), such as type=volume,source=db,target=/data"),
        Flag::new("config", "config", opts::config)
            .list()
            .on_apply(references::configs)
            .help("Config to mount as a file, as NAME or source=NAME,target=PATH"),
        Flag::new("secret", "secret", opts::secret)
            .list()
            .on_apply(references::secrets)
            .help("Secret to mount as a file in /run/secrets, as NAME or source=NAME,target=FILE"),
        // Rows are applied in order. `credential-spec` can add a config reference, so it must come after `config`.
        Flag::new("credential-spec", "credential-spec", |text: &str| {
            opts::credential_spec(text).map(|spec| (!text.is_empty()).then_some(spec))
        })
        .on_apply(references::credentials)
        .help("Credential spec for managed service account (Windows only)"),
        // DNS and networking.
        Flag::new("host", "list", opts::host)
            .list()
            .on_apply(changes::hosts)
            .help("Custom host-to-IP mapping (host:ip)"),
        sorted("dns", opts::ip, changes::normalize_ip, |s| &mut dns(s).nameservers).help("Custom DNS server"),
        sorted("dns-option", text, str::to_owned, |s| &mut dns(s).options).help("DNS option"),
        sorted("dns-search", opts::dns_search, changes::normalize_domain, |s| &mut dns(s).search)
            .help("Custom DNS search domain"),
        Flag::new("network", "network", opts::network).list().help("Network to connect the service to, as NAME or name=NAME,alias=ALIAS"),
        value("endpoint-mode", "string", opts::endpoint_mode, |s| &mut endpoint(s).mode)
            .help("Endpoint mode (vip or dnsrr)"),
        Flag::new("publish", "port", opts::port)
            .list_with_rm_parser(opts::port_selector)
            .on_apply(changes::ports)
            .short('p')
            .help("Published port, as NODE_PORT:CONTAINER_PORT[/PROTOCOL] or published=8080,target=80,mode=host"),
        Flag::new("route", "host", opts::route)
            .list()
            .on_apply(extensions::routes)
            .help(
                "HTTP route to the service, as HOST[/PATH][=CONTAINER_PORT], served by the nodes set with \
                 swarmlite swarm update --route-nodes",
            ),
        label(labels::ROUTE_TIMEOUT)
            .help("Time to wait for the response to a --route request to start (ns|us|ms|s|m|h) (default: no limit)"),
        label(labels::ROUTE_BODY_MAX)
            .help("Maximum body size of HTTP requests to --route (default: no limit)"),
        // Health.
        Flag::new("health-cmd", "string", text).help("Command to run to check health"),
        Flag::new("health-retries", "int", opts::int).help("Consecutive failures needed to report unhealthy"),
        value("health-interval", "duration", opts::health_duration, |s| &mut health(s).interval)
            .help("Time between running the check (ms|s|m|h)"),
        value("health-timeout", "duration", opts::health_duration, |s| &mut health(s).timeout)
            .help("Maximum time to allow one check to run (ms|s|m|h)"),
        value("health-start-period", "duration", opts::health_duration, |s| &mut health(s).start_period)
            .help("Start period for the container to initialize before counting retries towards unstable (ms|s|m|h)"),
        value("health-start-interval", "duration", opts::health_duration, |s| &mut health(s).start_interval)
            .help("Time between running the check during the start period (ms|s|m|h)"),
        Flag::switch("no-healthcheck").help("Disable any container-specified HEALTHCHECK"),
        // Resources.
        value("limit-cpu", "decimal", opts::cpus, |s| &mut limits(s).nano_cpus).help("Limit CPUs"),
        value("limit-memory", "bytes", opts::bytes, |s| &mut limits(s).memory_bytes).help("Limit Memory"),
        value("limit-pids", "int", opts::int, |s| &mut limits(s).pids)
            .help("Limit maximum number of processes (default 0 = unlimited)"),
        value("reserve-cpu", "decimal", opts::cpus, |s| &mut reservations(s).nano_cpus).help("Reserve CPUs"),
        value("reserve-memory", "bytes", opts::bytes, |s| &mut reservations(s).memory_bytes).help("Reserve Memory"),
        Flag::new("generic-resource", "list", opts::generic_resource)
            .list()
            .on_apply(changes::generic_resources)
            .help("Generic node resource to reserve, such as gpu=1"),
        value("memory-swap", "bytes", opts::swap_bytes, |s| resources(s).swap_bytes.get_or_insert_default())
            .help("Swap Bytes (-1 for unlimited)"),
        value("memory-swappiness", "int", opts::int, |s| resources(s).memory_swappiness.get_or_insert_default())
            .help("Tune memory swappiness (0-100), -1 to reset to default"),
        // Logging.
        Flag::new("log-driver", "string", text).help("Logging driver for service"),
        Flag::new("log-opt", "list", opts::label).repeated().help("Logging driver options"),
        // Restarts and updates.
        value("restart-condition", "string", one_of(&["none", "on-failure", "any"]), |s| &mut restarts(s).condition)
            .help("Restart when condition is met (\"none\", \"on-failure\", \"any\") (default \"any\")"),
        value("restart-delay", "duration", opts::duration, |s| restarts(s).delay.get_or_insert_default())
            .help("Delay between restart attempts (ns|us|ms|s|m|h) (default 5s)"),
        value("restart-max-attempts", "uint", opts::uint, |s| restarts(s).max_attempts.get_or_insert_default())
            .help("Maximum number of restarts before giving up"),
        value("restart-window", "duration", opts::duration, |s| restarts(s).window.get_or_insert_default())
            .help("Window used to evaluate the restart policy (ns|us|ms|s|m|h)"),
        value("update-delay", "duration", opts::duration, |s| &mut updates(s).delay)
            .help("Delay between updates (ns|us|ms|s|m|h) (default 0s)"),
        value("update-failure-action", "string", one_of(&["pause", "continue", "rollback"]), |s| {
            &mut updates(s).failure_action
        })
        .help("Action on update failure (\"pause\", \"continue\", \"rollback\") (default \"pause\")"),
        value("update-max-failure-ratio", "float", opts::ratio, |s| &mut updates(s).max_failure_ratio.0)
            .help("Failure rate to tolerate during an update (default 0)"),
        value("update-monitor", "duration", opts::duration, |s| &mut updates(s).monitor)
            .help("Duration after each task update to monitor for failure (ns|us|ms|s|m|h) (default 5s)"),
        value("update-order", "string", one_of(&["start-first", "stop-first"]), |s| &mut updates(s).order)
            .help("Update order (\"start-first\", \"stop-first\") (default \"stop-first\")"),
        value("update-parallelism", "uint", opts::uint, |s| &mut updates(s).parallelism)
            .help("Maximum number of tasks updated simultaneously (0 to update all at once) (default 1)"),
        value("rollback-delay", "duration", opts::duration, |s| &mut rollbacks(s).delay)
            .help("Delay between task rollbacks (ns|us|ms|s|m|h) (default 0s)"),
        value("rollback-failure-action", "string", one_of(&["pause", "continue"]), |s| {
            &mut rollbacks(s).failure_action
        })
        .help("Action on rollback failure (\"pause\", \"continue\") (default \"pause\")"),
        value("rollback-max-failure-ratio", "float", opts::ratio, |s| &mut rollbacks(s).max_failure_ratio.0)
            .help("Failure rate to tolerate during a rollback (default 0)"),
        value("rollback-monitor", "duration", opts::duration, |s| &mut rollbacks(s).monitor)
            .help("Duration after each task rollback to monitor for failure (ns|us|ms|s|m|h) (default 5s)"),
        value("rollback-order", "string", one_of(&["start-first", "stop-first"]), |s| &mut rollbacks(s).order)
            .help("Rollback order (\"start-first\", \"stop-first\") (default \"stop-first\")"),
        value("rollback-parallelism", "uint", opts::uint, |s| &mut rollbacks(s).parallelism)
            .help("Maximum number of tasks rolled back simultaneously (0 to roll back all at once) (default 1)"),
        // Swarmlite extensions. These flags set labels, and come after the `--label` row so that they override it.
        label(labels::CRON_SCHEDULE)
            .help("Cron schedule of a job: five fields (\"0 3 * * *\"), or @hourly, @daily, @weekly, @monthly, @yearly"),
        label(labels::CRON_TIMEZONE)
            .help("Time zone of --schedule, such as Europe/Berlin (default UTC)"),
        label(labels::CRON_MISSED_RUN_WINDOW)
            .help("How late a scheduled run may still start (ns|us|ms|s|m|h) (default 1m)"),
        label(labels::CRON_CONCURRENCY)
            .help("Action when the previous run is still in progress (\"forbid\", \"allow\", \"replace\") (default \"forbid\")"),
        label_with(labels::CRON_HISTORY, "uint", |text: &str| opts::uint(text).map(|n| n.to_string()))
            .help("Number of cron job runs to keep in the task history (default 3)"),
        label(labels::RESTART_BACKOFF)
            .help("Increase the restart delay for a task that keeps failing (\"on\", \"off\") (default \"on\")"),
        label(labels::RESTART_BACKOFF_MAX)
            .help("Maximum delay for --restart-backoff (ns|us|ms|s|m|h) (default 5m)"),
        label_with(labels::AUTOSCALE, "options", extensions::autoscale_options).help(
            "Scale with the load, such as min=2,max=10,cpu=70, or \"off\". Targets per task: cpu= and memory= (percent \
             of the reservation, or else the limit), requests= (in flight). Delays: down-after= (before scaling down), \
             idle= (before scaling to zero)",
        ),
        label(labels::SHUTDOWN_DELAY)
            .help("Time between removing a task from load balancing and stopping it (ns|us|ms|s|m|h) (default 500ms)"),
        label(labels::UPDATE_CANARY)
            .help("Number of updated tasks (canaries) to run alongside the old tasks until promotion (0 for none)"),
        label(labels::UPDATE_CANARY_TRAFFIC)
            .help("Percentage of routed requests that canaries receive (default: in proportion to task counts)"),
        label(labels::UPDATE_CANARY_AUTO_PROMOTE).help(
            "Promote or roll back canaries automatically, based on health, 5xx rate and latency (\"on\", \"off\", or \
             options such as after=5m,requests=100, the minimums for promotion)",
        ),
        // This row comes after `secret`, so that it reuses the references that the same command adds.
        Flag::new("secret-env", "list", changes::secret_variable)
            .list()
            .on_apply(changes::secret_variables)
            .help("Environment variable with the value of a secret, as VARIABLE=SECRET"),
        Flag::switch("privileged")
            .on_apply(extensions::privileged)
            .help("Give extended privileges to the tasks (requires the swarm policy privileged=allow)"),
        label(labels::SHM_SIZE)
            .help("Size of /dev/shm (more than 1g requires the swarm policy shm-size=BYTES)"),
        label_with(labels::GPUS, "gpu-request", or_empty(opts::gpus))
            .help("GPUs (requires the swarm policy gpus=allow): \"all\", a number, or \"device=ID,ID\""),
        Flag::new("device", "list", opts::device)
            .list()
            .on_apply(extensions::devices)
            .help("Host device, such as /dev/fuse (requires the swarm policy devices=PATH)"),
    ]
}
