//! The list of benchmarks, with their units and targets.

use std::fmt;

/// One line of the results table.
#[derive(Debug)]
pub(crate) struct Benchmark {
    /// The row number: row N measures requirement `bench-N` in the specification.
    pub(crate) row: u8,
    /// The identifier in JSON output.
    pub(crate) id: &'static str,
    /// The label in the table.
    pub(crate) description: &'static str,
    pub(crate) unit: Unit,
    pub(crate) target: Target,
}

/// The unit of a measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    Seconds,
    PerSecond,
    Gigabits,
    Count,
    /// A ratio.
    Times,
    Megabytes,
    /// Percent of one core.
    Percent,
}

/// The result that a benchmark should achieve.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Target {
    AtMost(Unit, f64),
    AtLeast(Unit, f64),
    /// At most this multiple of Docker Swarm's result.
    AtMostSwarm(f64),
    /// At least this multiple of Docker Swarm's result.
    AtLeastSwarm(f64),
    /// No target: the result is informational.
    None,
}

const fn line(row: u8, id: &'static str, description: &'static str, unit: Unit, target: Target) -> Benchmark {
    Benchmark { row, id, description, unit, target }
}

const fn at_most(row: u8, id: &'static str, description: &'static str, unit: Unit, limit: f64) -> Benchmark {
    line(row, id, description, unit, Target::AtMost(unit, limit))
}

const fn rate(row: u8, id: &'static str, description: &'static str, times: f64) -> Benchmark {
    line(row, id, description, Unit::PerSecond, Target::AtLeastSwarm(times))
}

/// The target for the throughput of a volume move, relative to that of rsync.
const RSYNC_TARGET: Target = Target::AtLeast(Unit::Times, 0.7);
const STANDBY_TARGET: Target = Target::AtLeast(Unit::Times, 0.9);
const ACCESS_TARGET: Target = Target::AtLeast(Unit::Times, 0.9);
const FORWARD_TARGET: Target = Target::AtLeast(Unit::Times, 0.5);
const HTTP1_TARGET: Target = Target::AtLeast(Unit::Times, 0.9);
const HTTP2_TARGET: Target = Target::AtLeast(Unit::Times, 1.0);
const METRICS_TARGET: Target = Target::AtLeast(Unit::Times, 0.97);

/// All benchmarks, in table order.
pub(crate) const BENCHMARKS: &[Benchmark] = &[
    at_most(1, "killed", "leader killed, until the next acknowledged write, median", Unit::Seconds, 0.3),
    at_most(1, "killed-worst", "leader killed, until the next acknowledged write, worst", Unit::Seconds, 2.0),
    at_most(1, "silent", "leader silent, until the next acknowledged write, median", Unit::Seconds, 0.8),
    at_most(1, "silent-worst", "leader silent, until the next acknowledged write, worst", Unit::Seconds, 2.0),
    at_most(2, "stopped", "leader stopped gracefully, until the next write, median", Unit::Seconds, 0.2),
    at_most(2, "stopped-worst", "leader stopped gracefully, until the next write, worst", Unit::Seconds, 0.2),
    at_most(2, "demoted", "leader demoted, until the next write, median", Unit::Seconds, 0.2),
    at_most(2, "demoted-worst", "leader demoted, until the next write, worst", Unit::Seconds, 0.2),
    at_most(3, "worker", "worker killed, until its replicas run elsewhere, median", Unit::Seconds, 2.5),
    at_most(4, "restarted", "healthy tasks restarted by leader changes", Unit::Count, 0.0),
    at_most(5, "create-3", "service create until running, 3 replicas", Unit::Seconds, 0.5),
    line(5, "create-100", "service create until running, 100 replicas", Unit::Seconds, Target::None),
    line(5, "run-100", "100 parallel `docker run -d` on the same engines", Unit::Seconds, Target::None),
    at_most(5, "create-ratio", "100 replicas ÷ 100 `docker run -d`", Unit::Times, 1.05),
    rate(6, "writes-1", "committed writes, 1 client, leader", 2.5),
    rate(6, "writes-16", "committed writes, 16 clients, leader", 12.0),
    line(6, "writes-16-cpu", "CPU time of all managers per write, 16 clients, leader", Unit::Seconds, Target::None),
    line(6, "writes-1-follower", "committed writes, 1 client, follower", Unit::PerSecond, Target::None),
    line(6, "writes-16-follower", "committed writes, 16 clients, follower", Unit::PerSecond, Target::None),
    rate(7, "reads-1", "GET /services, 100 services, 1 client, leader", 4.0),
    rate(7, "reads-16", "GET /services, 100 services, 16 clients, leader", 4.0),
    rate(7, "reads-1-follower", "GET /services, 100 services, 1 client, follower", 4.0),
    rate(7, "reads-16-follower", "GET /services, 100 services, 16 clients, follower", 4.0),
    at_most(8, "schedule", "schedule 100,000 tasks on 1,000 nodes, in memory", Unit::Seconds, 0.5),
    // Linear scheduling time gives a ratio of 1, and quadratic time gives 10. The limit is above 1 because the smaller
    // run fits the CPU caches better.
    at_most(8, "schedule-linear", "time per task, 100,000 tasks ÷ 10,000 tasks", Unit::Times, 2.0),
    at_most(9, "memory", "idle manager, 100 tasks in the cluster: proportional set size", Unit::Megabytes, 60.0),
    line(9, "cpu", "idle manager, 100 tasks in the cluster: CPU", Unit::Percent, Target::AtMostSwarm(1.25)),
    line(10, "binary", "release binary (dockerd alone)", Unit::Megabytes, Target::None),
    at_most(11, "sealed-writes-1", "writes per second, 1 client: unencrypted ÷ encrypted", Unit::Times, 1.1),
    at_most(11, "sealed-writes-16", "writes per second, 16 clients: unencrypted ÷ encrypted", Unit::Times, 1.1),
    at_most(11, "sealed-killed", "median leader failover: encrypted ÷ unencrypted", Unit::Times, 1.1),
    line(
        12,
        "update",
        "rolling update, 10 replicas, parallelism 2, monitor 1 s",
        Unit::Seconds,
        Target::AtMostSwarm(1.0),
    ),
    at_most(12, "update-missing", "most replicas unavailable during the update", Unit::Count, 2.0),
    line(13, "scale", "scale from 10 to 60, until running", Unit::Seconds, Target::None),
    line(13, "run-50", "50 parallel `docker run -d` on the same engines", Unit::Seconds, Target::None),
    at_most(13, "scale-ratio", "50 more replicas ÷ 50 `docker run -d`", Unit::Times, 1.2),
    at_most(14, "fleet-lost", "1,000 nodes, 20,000 tasks, 100 nodes lost: time to reschedule", Unit::Seconds, 2.0),
    at_most(14, "fleet-memory", "manager with 1,000 nodes, 100,000 tasks: memory", Unit::Megabytes, 1000.0),
    at_most(14, "fleet-ready-large", "5,000 nodes, until all are ready", Unit::Seconds, 30.0),
    at_most(14, "fleet-lost-large", "500 of 5,000 nodes lost, until their tasks are reassigned", Unit::Seconds, 8.0),
    at_most(14, "fleet-network", "node on a network with 100,000 endpoints: memory", Unit::Megabytes, 60.0),
    line(15, "tcp-1", "overlay between two hosts, one stream", Unit::Gigabits, Target::AtLeastSwarm(1.0)),
    line(15, "tcp-1-cpu", "CPU time of both hosts per gigabit", Unit::Seconds, Target::AtMostSwarm(1.0)),
    line(15, "tcp-8", "overlay between two hosts, eight streams", Unit::Gigabits, Target::AtLeastSwarm(1.0)),
    line(15, "connect", "TCP connection to a task on the other host", Unit::Seconds, Target::AtMostSwarm(1.0)),
    line(
        15,
        "connect-service",
        "TCP connection to a service on the other host",
        Unit::Seconds,
        Target::AtMostSwarm(1.0),
    ),
    at_most(15, "connect-ratio", "connection time: service ÷ task", Unit::Times, 1.15),
    line(15, "mesh-direct", "1 KiB requests to a host-mode port, 32 connections", Unit::PerSecond, Target::None),
    line(15, "mesh-here", "1 KiB requests through the routing mesh, on the task's host", Unit::PerSecond, Target::None),
    line(
        15,
        "mesh-elsewhere",
        "1 KiB requests through the routing mesh, on the other host",
        Unit::PerSecond,
        Target::None,
    ),
    at_most(15, "mesh-here-ratio", "request rate: host-mode port ÷ mesh on the task's host", Unit::Times, 1.05),
    at_most(15, "mesh-elsewhere-ratio", "request rate: host-mode port ÷ mesh on the other host", Unit::Times, 1.84),
    line(15, "encrypted", "encrypted overlay between two hosts, one stream", Unit::Gigabits, Target::None),
    at_most(15, "encrypted-ratio", "overlay throughput: unencrypted ÷ encrypted", Unit::Times, 2.86),
    rate(15, "names", "DNS lookups in a container", 1.0),
    line(15, "names-slowest", "DNS lookup latency, 99.9th percentile", Unit::Seconds, Target::AtMostSwarm(1.0)),
    at_most(15, "reached", "new task listens, until it is reachable by name from the other host", Unit::Seconds, 0.1),
    at_most(15, "lost", "host fails, until the last new connection is sent to its task", Unit::Seconds, 1.5),
    line(16, "stack-50", "stack deploy of 50 services, until all run", Unit::Seconds, Target::AtMostSwarm(1.0)),
    line(16, "stack-50-again", "stack deploy of 50 unchanged services", Unit::Seconds, Target::None),
    line(
        17,
        "https-kept",
        "1 KiB requests through the proxy, 32 keep-alive TLS connections",
        Unit::PerSecond,
        Target::None,
    ),
    at_most(17, "https-kept-traefik", "keep-alive request rate: Traefik ÷ Swarmlite", Unit::Times, 0.5),
    line(17, "https-kept-nginx", "keep-alive request rate: Swarmlite ÷ nginx", Unit::Times, HTTP1_TARGET),
    line(17, "https-kept-cpu", "CPU time of the proxy per keep-alive request", Unit::Seconds, Target::None),
    line(
        17,
        "https-kept-cpu-nginx",
        "keep-alive requests per CPU second: Swarmlite ÷ nginx",
        Unit::Times,
        HTTP1_TARGET,
    ),
    line(17, "http2", "50 KB requests over HTTP/2 with a browser's headers", Unit::PerSecond, Target::None),
    line(17, "http2-nginx", "HTTP/2 request rate: Swarmlite ÷ nginx", Unit::Times, HTTP2_TARGET),
    line(17, "http2-cpu", "CPU time of the proxy per HTTP/2 request", Unit::Seconds, Target::None),
    line(17, "http2-cpu-nginx", "HTTP/2 requests per CPU second: Swarmlite ÷ nginx", Unit::Times, HTTP2_TARGET),
    line(17, "https-new", "new TLS connections with one request each, 32 at a time", Unit::PerSecond, Target::None),
    line(17, "https-new-traefik", "connection rate: Traefik ÷ Swarmlite", Unit::Times, Target::None),
    at_most(17, "https-new-handshakes", "connection rate: handshake-only server ÷ Swarmlite", Unit::Times, 1.25),
    line(17, "https-slowest", "new connection latency, 99.9th percentile", Unit::Seconds, Target::None),
    at_most(17, "https-slowest-traefik", "99.9th percentile latency: Swarmlite ÷ Traefik", Unit::Times, 1.0),
    at_most(17, "https-memory", "memory with 1,000 routes and certificates", Unit::Megabytes, 60.0),
    line(18, "copy-large", "volume move, 2 GB in large files", Unit::Seconds, Target::None),
    line(18, "copy-large-rsync", "`rsync -a` over SSH, 2 GB in large files", Unit::Seconds, Target::None),
    line(18, "copy-large-ratio", "throughput, large files: move ÷ rsync", Unit::Times, RSYNC_TARGET),
    line(18, "copy-small", "volume move, 100,000 files of 1 KiB", Unit::Seconds, Target::None),
    line(18, "copy-small-rsync", "`rsync -a` over SSH, 100,000 files of 1 KiB", Unit::Seconds, Target::None),
    line(18, "copy-small-ratio", "throughput, small files: move ÷ rsync", Unit::Times, RSYNC_TARGET),
    line(19, "move-downtime", "downtime of a 2 GB database: move at 1 Gbit/s, 1% changed", Unit::Seconds, Target::None),
    line(19, "restart-downtime", "downtime of a 2 GB database: `service update --force`", Unit::Seconds, Target::None),
    at_most(19, "move-downtime-extra", "downtime: move − restart", Unit::Seconds, 3.0),
    at_most(20, "move-memory", "peak extra memory of a daemon during volume moves", Unit::Megabytes, 64.0),
    line(21, "ssh-list", "`service ls` over SSH", Unit::Seconds, Target::None),
    line(21, "ssh-login", "`ssh host true`", Unit::Seconds, Target::None),
    at_most(21, "ssh-ratio", "`service ls` over SSH ÷ `ssh host true`", Unit::Times, 1.2),
    line(22, "image-change", "push of a changed 1 MB layer, until 3 nodes run it", Unit::Seconds, Target::None),
    line(22, "image-change-registry", "the same change through a local registry", Unit::Seconds, Target::None),
    at_most(22, "image-change-ratio", "time for the change: pushed image ÷ registry", Unit::Times, 1.0),
    at_most(22, "image-change-bytes", "bytes sent ÷ compressed changed layer of 1 MB", Unit::Times, 1.1),
    line(23, "image-first", "first delivery of a pushed 200 MB image to 5 nodes", Unit::Seconds, Target::None),
    line(23, "image-first-registry", "the same delivery from a local registry", Unit::Seconds, Target::None),
    at_most(23, "image-first-ratio", "first delivery: pushed image ÷ registry", Unit::Times, 1.2),
    at_most(24, "migration", "migration from Docker Swarm: until all tasks run again", Unit::Seconds, 30.0),
    at_most(25, "autoscale-step", "load step, until new tasks are assigned", Unit::Seconds, 10.0),
    at_most(26, "autoscale-wake", "wake-up, beyond the container's start", Unit::Seconds, 0.3),
    at_most(27, "usage-cpu", "collecting the usage of 100 tasks: CPU", Unit::Percent, 0.5),
    line(27, "usage-cpu-autoscaled", "the same if all of them are autoscaled", Unit::Percent, Target::None),
    at_most(27, "usage-memory", "collecting the usage of 100 tasks: memory", Unit::Megabytes, 10.0),
    line(28, "proxy-metrics", "proxy throughput with per-route metrics ÷ without", Unit::Times, METRICS_TARGET),
    line(29, "access-writes-1", "writes per second, 1 client: deploy user ÷ root", Unit::Times, ACCESS_TARGET),
    line(29, "access-writes-16", "writes per second, 16 clients: deploy user ÷ root", Unit::Times, ACCESS_TARGET),
    line(30, "stack-copy", "`stack deploy --data-from` with 2 GB, until it runs", Unit::Seconds, Target::None),
    line(30, "stack-copy-restic", "`restic restore` of 2 GB, then `stack deploy`", Unit::Seconds, Target::None),
    at_most(30, "stack-copy-ratio", "stack copy ÷ `restic restore` and `stack deploy`", Unit::Times, 1.3),
    line(31, "forward-manager", "`service port-forward` over SSH, task on the manager", Unit::Gigabits, Target::None),
    line(31, "forward-manager-ssh", "`ssh -L`, task on the manager", Unit::Gigabits, Target::None),
    line(31, "forward-manager-ratio", "task on the manager: `port-forward` ÷ `ssh -L`", Unit::Times, FORWARD_TARGET),
    line(31, "forward-worker", "`service port-forward` over SSH, task on a worker", Unit::Gigabits, Target::None),
    line(31, "forward-worker-ssh", "`ssh -L` through the manager, task on a worker", Unit::Gigabits, Target::None),
    line(31, "forward-worker-ratio", "task on a worker: `port-forward` ÷ `ssh -L`", Unit::Times, FORWARD_TARGET),
    at_most(32, "power-failed", "worker loses power: failed GET requests at other proxies", Unit::Count, 0.0),
    at_most(32, "power-slowest", "worker loses power: slowest GET request at other proxies", Unit::Seconds, 1.0),
    line(32, "power-nginx-failed", "worker loses power: failed GET requests at nginx", Unit::Count, Target::None),
    line(32, "power-nginx-slowest", "worker loses power: slowest GET request at nginx", Unit::Seconds, Target::None),
    at_most(33, "copies-cpu", "CPU time of daemons and CLI: 20 parallel stack copies ÷ 2", Unit::Times, 12.0),
    line(33, "copies-host-cpu", "CPU time of the whole host: 20 parallel stack copies ÷ 2", Unit::Times, Target::None),
    line(33, "copies-time", "time until all run: 20 parallel stack copies ÷ 2", Unit::Times, Target::None),
    line(34, "shop-served", "one-line change, until it is first served", Unit::Seconds, Target::None),
    line(34, "shop-served-compose", "Docker Compose, until it is first served", Unit::Seconds, Target::None),
    at_most(34, "shop-served-ratio", "until it is first served: Swarmlite ÷ Compose", Unit::Times, 1.5),
    line(34, "shop-replaced", "one-line change, until the old page is gone", Unit::Seconds, Target::None),
    line(34, "shop-replaced-compose", "Docker Compose, until the old page is gone", Unit::Seconds, Target::None),
    line(34, "shop-replaced-ratio", "until the old page is gone: Swarmlite ÷ Compose", Unit::Times, Target::None),
    line(34, "shop-returned", "one-line change, until the command returns", Unit::Seconds, Target::None),
    line(34, "shop-returned-compose", "Docker Compose, until the command returns", Unit::Seconds, Target::None),
    at_most(34, "shop-returned-ratio", "until the command returns: Swarmlite ÷ Compose", Unit::Times, 1.0),
    at_most(34, "shop-failed", "one-line change: failed requests", Unit::Count, 0.0),
    line(34, "shop-failed-compose", "Docker Compose: failed requests", Unit::Count, Target::None),
    line(35, "unchanged", "`deploy` of 10 unchanged services", Unit::Seconds, Target::None),
    line(35, "unchanged-compose", "Docker Compose, 10 unchanged services", Unit::Seconds, Target::None),
    at_most(35, "unchanged-ratio", "10 unchanged services: Swarmlite ÷ Compose", Unit::Times, 1.0),
    at_most(35, "requests-10", "requests of `deploy --detach`, 10 unchanged services", Unit::Count, 6.0),
    line(35, "requests-10-compose", "requests of Docker Compose, 10 unchanged services", Unit::Count, Target::None),
    at_most(35, "requests-40", "requests of `deploy --detach`, 40 unchanged services", Unit::Count, 6.0),
    line(35, "requests-40-compose", "requests of Docker Compose, 40 unchanged services", Unit::Count, Target::None),
    at_most(35, "crash-log", "first deployment, from its first crash until the log is shown", Unit::Seconds, 3.0),
    at_most(35, "crash-exit", "first deployment that crashes, until exit code 1", Unit::Seconds, 60.0),
    line(35, "crash-exit-compose", "Docker Compose with that crash, until it returns", Unit::Seconds, Target::None),
    line(36, "upload", "HTTP/2 upload at a round trip of 100 ms", Unit::Gigabits, Target::None),
    line(36, "upload-caddy", "upload rate: Swarmlite ÷ Caddy", Unit::Times, Target::AtLeast(Unit::Times, 2.0)),
    at_most(36, "upload-memory", "peak memory of the proxy with 100 stalled uploads", Unit::Megabytes, 256.0),
    line(37, "leader-host", "leader's host loses power, until its tasks serve elsewhere", Unit::Seconds, Target::None),
    at_most(38, "protect-commands", "commands to protect all data", Unit::Count, 1.0),
    at_most(38, "rebuild-commands", "commands to rebuild the swarm on a new server", Unit::Count, 1.0),
    at_most(39, "first-backup-failed", "first backup of a 1 GB PostgreSQL: failed requests", Unit::Count, 0.0),
    at_most(39, "first-backup-slowest", "first backup of a 1 GB PostgreSQL: slowest request", Unit::Seconds, 5.0),
    at_most(39, "backup-failed", "next backup of a 1 GB PostgreSQL: failed requests", Unit::Count, 0.0),
    at_most(39, "backup-slowest", "next backup of a 1 GB PostgreSQL: slowest request", Unit::Seconds, 5.0),
    line(40, "recover", "`recover` with 2 GB, until the site answers", Unit::Seconds, Target::None),
    line(40, "recover-returned", "`recover` with 2 GB, until the command returns", Unit::Seconds, Target::None),
    line(40, "recover-restic", "`restic restore` of the same backups", Unit::Seconds, Target::None),
    at_most(40, "recover-extra", "until the site answers: `recover` − `restic restore`", Unit::Seconds, 30.0),
    at_most(41, "backup-1", "`backup run` of 1 small volume ÷ `restic backup`", Unit::Times, 4.0),
    at_most(41, "backup-10", "`backup run` of 10 small volumes ÷ `restic backup`", Unit::Times, 4.0),
    at_most(41, "restore-10", "`backup restore` of 10 small volumes ÷ `restic backup`", Unit::Times, 4.0),
    at_most(41, "backup-unchanged", "next backup of 1 GB, unchanged ÷ `restic backup`", Unit::Times, 4.0),
    at_most(41, "backup-busy", "next backup of 1 GB, under writes ÷ `restic backup --force`", Unit::Times, 1.5),
    at_most(41, "backup-cpu", "the daemon's CPU time for 100 volumes ÷ that for 10", Unit::Times, 10.0),
    at_most(41, "backup-freeze", "freeze with 200,000 files, of which 100 change", Unit::Seconds, 1.0),
    at_most(42, "crash", "a crash, until the server answers ÷ Compose", Unit::Times, 1.5),
    at_most(42, "crash-files", "the same with 20,000 files outside mounts ÷ Compose", Unit::Times, 1.5),
    at_most(42, "restart", "`restart web` ÷ Compose", Unit::Times, 1.5),
    at_most(42, "stop-30", "`stop` of 30 services ÷ Compose", Unit::Times, 1.2),
    at_most(42, "start-30", "`start` of 30 services ÷ Compose", Unit::Times, 1.2),
    at_most(42, "up-30", "first `up` of 30 services, without one monitor period ÷ Compose", Unit::Times, 1.2),
    at_most(42, "run", "`run --rm web true` ÷ Compose", Unit::Times, 1.2),
    at_most(42, "exec", "`exec -T` with 500 MB of output ÷ Compose", Unit::Times, 1.2),
    at_most(43, "standby-outage-1", "1 GB: power loss, until the next commit, worst", Unit::Seconds, 30.0),
    at_most(43, "standby-lost-1", "1 GB: acknowledged commits lost, worst", Unit::Seconds, 20.0),
    line(43, "standby-throughput-1", "1 GB: commits with a standby ÷ without", Unit::Times, STANDBY_TARGET),
    line(43, "standby-freeze-1", "1 GB: freeze of a round", Unit::Seconds, Target::None),
    line(43, "standby-pause-1", "1 GB: longest pause between two commits", Unit::Seconds, Target::None),
    line(43, "standby-cpu-source-1", "1 GB: the daemon's CPU on the database's node", Unit::Percent, Target::None),
    line(43, "standby-cpu-node-1", "1 GB: the daemon's CPU on the standby's node", Unit::Percent, Target::None),
    line(43, "standby-disk-source-1", "1 GB: added disk space on the database's node", Unit::Megabytes, Target::None),
    line(43, "standby-disk-node-1", "1 GB: added disk space on the standby's node", Unit::Megabytes, Target::None),
    line(43, "standby-outage-10", "10 GB: power loss, until the next commit", Unit::Seconds, Target::None),
    line(43, "standby-lost-10", "10 GB: acknowledged commits lost", Unit::Seconds, Target::None),
    line(43, "standby-throughput-10", "10 GB: commits with a standby ÷ without", Unit::Times, Target::None),
    line(43, "standby-freeze-10", "10 GB: freeze of a round", Unit::Seconds, Target::None),
    line(43, "standby-pause-10", "10 GB: longest pause between two commits", Unit::Seconds, Target::None),
    line(43, "standby-cpu-source-10", "10 GB: the daemon's CPU on the database's node", Unit::Percent, Target::None),
    line(43, "standby-cpu-node-10", "10 GB: the daemon's CPU on the standby's node", Unit::Percent, Target::None),
    line(43, "standby-disk-source-10", "10 GB: added disk space on the database's node", Unit::Megabytes, Target::None),
    line(43, "standby-disk-node-10", "10 GB: added disk space on the standby's node", Unit::Megabytes, Target::None),
    at_most(44, "reboot-failed", "`node reboot --all` of three managers: failed requests", Unit::Count, 0.0),
    at_most(44, "reboot-lost", "`node reboot --all` of three managers: lost writes", Unit::Count, 0.0),
];

// === impl Unit ===

impl Unit {
    /// Formats a value with this unit.
    pub(crate) fn format(self, value: f64) -> String {
        let (number, symbol) = self.parts(value);
        number + symbol
    }

    /// Formats the range around `value`. The bounds have a symbol only if one of them needs another one than `value`.
    pub(crate) fn format_range(self, value: f64, (min, max): (f64, f64)) -> String {
        let (symbol, (min, min_symbol), (max, max_symbol)) = (self.parts(value).1, self.parts(min), self.parts(max));
        if min_symbol == symbol && max_symbol == symbol {
            format!("{min}–{max}")
        } else {
            format!("{min}{min_symbol}–{max}{max_symbol}")
        }
    }

    /// Returns the scaled number and the symbol that follows it.
    fn parts(self, value: f64) -> (String, &'static str) {
        match self {
            Self::Seconds if value < 0.001 => (format!("{:.0}", value * 1e6), " µs"),
            Self::Seconds if value < 0.01 => (format!("{:.2}", value * 1e3), " ms"),
            Self::Seconds if value < 1.0 => (format!("{:.0}", value * 1e3), " ms"),
            Self::Seconds => (format!("{value:.2}"), " s"),
            Self::PerSecond => (with_commas(value.round() as u64), "/s"),
            Self::Gigabits => (format!("{value:.2}"), " Gbit/s"),
            Self::Count => (format!("{value:.0}"), ""),
            Self::Times => (format!("{value:.2}"), "×"),
            Self::Megabytes => (format!("{value:.1}"), " MB"),
            Self::Percent => (format!("{value:.2}"), "%"),
        }
    }

    /// Returns the unit's name in JSON output.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Seconds => "s",
            Self::PerSecond => "1/s",
            Self::Gigabits => "Gbit/s",
            Self::Count => "1",
            Self::Times => "ratio",
            Self::Megabytes => "MB",
            Self::Percent => "%",
        }
    }

    pub(crate) fn more_is_better(self) -> bool {
        matches!(self, Self::PerSecond | Self::Gigabits)
    }
}

fn with_commas(number: u64) -> String {
    if number < 1000 { number.to_string() } else { format!("{},{:03}", with_commas(number / 1000), number % 1000) }
}

// === impl Target ===

impl Target {
    /// Returns whether a result meets the target, or `None` if that cannot be decided. `swarm` is Docker Swarm's
    /// result.
    pub(crate) fn is_met(self, value: f64, swarm: Option<f64>) -> Option<bool> {
        match self {
            Self::AtMost(_, limit) => Some(value <= limit),
            Self::AtLeast(_, limit) => Some(value >= limit),
            Self::AtMostSwarm(times) => swarm.map(|swarm| value <= times * swarm),
            Self::AtLeastSwarm(times) => swarm.map(|swarm| value >= times * swarm),
            Self::None => None,
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtMost(unit, limit) => write!(f, "≤ {}", unit.format(*limit)),
            Self::AtLeast(unit, limit) => write!(f, "≥ {}", unit.format(*limit)),
            Self::AtMostSwarm(times) => write!(f, "≤ {times}× Docker Swarm"),
            Self::AtLeastSwarm(times) => write!(f, "≥ {times}× Docker Swarm"),
            Self::None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn ids_are_unique_and_cover_every_row() {
        let ids: BTreeSet<&str> = BENCHMARKS.iter().map(|line| line.id).collect();
        assert_eq!(ids.len(), BENCHMARKS.len());
        let rows: BTreeSet<u8> = BENCHMARKS.iter().map(|line| line.row).collect();
        assert_eq!(rows.into_iter().collect::<Vec<_>>(), (1..=44).collect::<Vec<_>>());
    }

    #[test]
    fn values_are_formatted_with_units() {
        assert_eq!(Unit::Seconds.format(0.1234), "123 ms");
        assert_eq!(Unit::Seconds.format(12.345), "12.35 s");
        assert_eq!(Unit::Seconds.format(0.00123), "1.23 ms");
        assert_eq!(Unit::PerSecond.format(1_003_044.2), "1,003,044/s");
        assert_eq!(Unit::Seconds.format_range(0.04, (0.033, 0.054)), "33–54");
        assert_eq!(Unit::Seconds.format_range(1.02, (0.916, 1.12)), "916 ms–1.12 s");
        assert_eq!(Target::AtMost(Unit::Seconds, 0.2).to_string(), "≤ 200 ms");
    }

    #[test]
    fn targets_are_evaluated() {
        assert_eq!(Target::AtMost(Unit::Seconds, 1.0).is_met(1.0, None), Some(true));
        assert_eq!(Target::AtMost(Unit::Count, 0.0).is_met(1.0, None), Some(false));
        assert_eq!(Target::AtLeastSwarm(2.0).is_met(100.0, Some(49.0)), Some(true));
        assert_eq!(Target::AtMostSwarm(0.7).is_met(0.8, Some(1.0)), Some(false));
        assert_eq!(Target::AtLeastSwarm(2.0).is_met(100.0, None), None);
        assert_eq!(RSYNC_TARGET.is_met(0.6, None), Some(false));
        assert_eq!(Target::None.is_met(1.0, Some(1.0)), None);
    }
}
