//! Limits and defaults, each with the reason for its value.

use std::time::Duration;

/// The maximum encoded size of a transaction (SwarmKit's `MaxTransactionBytes`).
pub const TRANSACTION_BYTES_MAX: usize = 1536 * 1024;
/// The size limit of the cluster state. A user's change is rejected if it would grow the state beyond this size. The
/// limit is 128 MiB below the largest snapshot that a manager accepts (512 MiB). That margin is reserved for the
/// swarm's own writes: joining nodes, replacement tasks and task history.
pub const STATE_BYTES_MAX: u64 = 384 << 20;
/// The number of bytes that an update of an existing object may add even if the state has reached [`STATE_BYTES_MAX`].
/// This allows small changes, such as adding a label or renewing a certificate.
pub const STATE_GROWTH_ALLOWANCE_BYTES: u64 = 64 << 10;
/// The maximum number of changes in a transaction. SwarmKit's limit is 200. This limit is higher so that one commit can
/// create the tasks of a service with 1,000 replicas.
pub const TRANSACTION_CHANGES_MAX: usize = 4000;
/// The maximum size of a gRPC message (SwarmKit's `GRPCMaxMsgSize`).
pub const RPC_MESSAGE_BYTES_MAX: usize = 4 << 20;
/// The maximum size of an agent session message, which carries the route labels of all services.
pub const SESSION_MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The maximum size of an HTTP request body that Swarmlite parses itself.
pub const API_BODY_BYTES_MAX: usize = 4 << 20;
/// The maximum number of array elements and object members in a JSON request body. A million empty values fit in
/// [`API_BODY_BYTES_MAX`], but take 100 times as much memory once parsed.
pub const API_BODY_VALUES_MAX: usize = 100_000;
/// The maximum number of user-created join tokens. They are stored in the cluster object, which is rewritten on every
/// change.
pub const JOIN_TOKENS_MAX: usize = 256;
/// The number of join tokens that are kept after their last allowed use, so that a joining node can still retry. Fewer
/// nodes than this are expected to join concurrently with single-use tokens.
pub const USED_TOKENS_KEPT: usize = 32;
/// The maximum number of dashboard logins. Like join tokens, they are stored in the cluster object.
pub const LOGINS_MAX: usize = 256;
/// The maximum number of node labels on a join token.
pub const JOIN_TOKEN_LABELS_MAX: usize = 32;
/// The maximum total size of a join token's label keys and values. The labels of [`JOIN_TOKENS_MAX`] tokens then total
/// at most 512 KiB, which fits in a transaction.
pub const JOIN_TOKEN_LABEL_BYTES_MAX: usize = 2048;
/// The maximum number of external CAs. Issuing one certificate may try all of them.
pub const EXTERNAL_CAS_MAX: usize = 16;
/// The maximum size of an external CA's URL, options and root certificate.
pub const EXTERNAL_CA_BYTES_MAX: usize = 16 << 10;
/// The maximum number of nodes, including those that are down. Without it, anyone with a join token could add nodes
/// until the managers run out of memory.
pub const NODES_MAX: usize = 10_000;
/// The maximum number of records of removed nodes. A record is normally kept until the node's certificate expires.
/// Above the limit, the records that expire first are dropped. A node whose record was dropped is still rejected. A
/// manager infers the removal from two facts: the cluster state is newer than the node's certificate, and the state
/// does not contain the node.
pub const REMOVED_NODES_MAX: usize = 1_000;
/// The largest `/dev/shm` that a service may request, unless the swarm's policy has a limit.
pub const SHM_BYTES_MAX_DEFAULT: u64 = 1 << 30;
/// The maximum length of a service name, which is a DNS label.
pub const SERVICE_NAME_CHARS_MAX: usize = 63;
/// The maximum number of replicas of a service. It prevents a typo from filling the Raft log with tasks.
pub const REPLICAS_MAX: u64 = 100_000;
/// The default number of applied log entries between snapshots (SwarmKit manager/state/raft).
pub const SNAPSHOT_INTERVAL_DEFAULT: u64 = 10_000;
/// The maximum snapshot interval. It bounds the log that a manager keeps and replays at startup.
pub const SNAPSHOT_INTERVAL_MAX: u64 = 100_000;
/// The maximum number of old snapshots. Each is as large as the state and is re-encrypted when the data key changes.
pub const OLD_SNAPSHOTS_MAX: u64 = 100;
/// The default number of old log entries that are kept after a snapshot, so that slow followers can catch up (SwarmKit
/// manager/state/raft).
pub const KEPT_FOR_SLOW_FOLLOWERS_DEFAULT: u64 = 500;
/// The maximum number of old log entries that are kept after a snapshot, so that slow followers can catch up. Like the
/// snapshot interval, this limit bounds the size of the log.
pub const KEPT_FOR_SLOW_FOLLOWERS_MAX: u64 = 100_000;
/// The maximum of the Raft heartbeat tick setting, which scales the heartbeat interval. A value of 5 gives 0.75 s. The
/// interval is also the timeout for a heartbeat's response, and 0.75 s covers a satellite link's round trip (0.6 s).
/// With a much longer interval, a healthy manager would be considered unreachable.
pub const HEARTBEAT_TICK_MAX: u32 = 5;
/// The maximum of the Raft election tick setting, which scales the election timeout. With a value of 50, replacing a
/// lost leader takes up to 4 s, or 8 s if the first candidate cannot win the election. Both are shorter than the 10 s
/// that a write waits before it times out.
pub const ELECTION_TICK_MAX: u32 = 50;
/// The default number of finished tasks kept per slot (SwarmKit manager.go).
pub const TASK_HISTORY_DEFAULT: i64 = 5;
/// Smallest CPU limit or reservation, in billionths of a CPU (SwarmKit controlapi/service.go).
pub const NANO_CPUS_MIN: i64 = 1_000_000;
/// Smallest memory limit or reservation, in bytes (SwarmKit controlapi/service.go).
pub const MEMORY_BYTES_MIN: i64 = 4 << 20;
/// The length at which a task's error or message is truncated, to keep long engine output out of the Raft log.
pub const STATUS_TEXT_BYTES_MAX: usize = 1024;
/// The maximum number of anonymous volumes in a task status. Further ones are omitted.
pub const STATUS_ANONYMOUS_VOLUMES_MAX: usize = 8;
/// The maximum number of anonymous volumes that a task passes on to the next one.
pub const INHERITED_VOLUMES_MAX: usize = 32;
/// The maximum number of non-local volumes in a task status. Further ones are omitted, and are therefore treated as
/// local.
pub const STATUS_NON_LOCAL_VOLUMES_MAX: usize = 32;
/// The maximum length of a container ID. Docker's IDs have 64 characters.
pub const CONTAINER_ID_BYTES_MAX: usize = 128;
/// Restart delay when the service has no policy (SwarmKit api/defaults).
pub const RESTART_DELAY_DEFAULT: Duration = Duration::from_secs(5);
/// The default maximum restart delay for a task that keeps failing. Docker has no backoff.
pub const RESTART_BACKOFF_MAX_DEFAULT: Duration = Duration::from_secs(300);
/// The minimum initial backoff delay. It applies if the restart policy has a shorter delay or none.
pub const RESTART_BACKOFF_MIN: Duration = Duration::from_millis(500);
/// A task that runs this long before it fails resets the count of consecutive failures.
pub const RESTART_BACKOFF_RESET_AFTER: Duration = Duration::from_secs(60);
/// The maximum number of concurrent runs of a scheduled job. Further runs are skipped.
pub const CRON_RUNS_MAX: usize = 16;
/// The default time for which a manager must be lost before autopilot replaces it.
pub const AUTOPILOT_AFTER_DEFAULT: Duration = Duration::from_secs(600);
/// The maximum number of constraints, and of preferences, of a service. Docker has no limit, but each is evaluated for
/// every node.
pub const CONSTRAINTS_MAX: usize = 64;
/// The maximum number of generic resource kinds of a service or node.
pub const GENERIC_KINDS_MAX: usize = 64;
/// The maximum number of named resources of one kind on a node. The scheduler examines each of them.
pub const GENERIC_NAMES_MAX: usize = 1024;
/// The maximum total size of the values that are substituted into the templates of a container spec. It equals the
/// Linux limit for arguments and environment (a quarter of an 8 MiB stack).
pub const EXPANDED_BYTES_MAX: usize = 2 << 20;
/// The maximum number of devices or GPU IDs in a service, and of devices in a policy.
pub const DEVICES_MAX: usize = 64;
/// The maximum number of routes of a service.
pub const ROUTES_MAX: usize = 64;
/// The maximum number of services that a service depends on.
pub const DEPENDS_ON_MAX: usize = 64;
/// The maximum number of finished runs in a scheduled job's task history. Each run has one task per required
/// completion.
pub const CRON_HISTORY_MAX: u32 = 100;
/// The maximum total size of the separators that a template's `join` calls insert. Without this limit, joining 100,000
/// empty values with a 500 KB separator would produce 50 GB.
pub const SEPARATOR_BYTES_MAX: usize = 64 << 10;
/// Stop grace period when the spec has none (SwarmKit api/defaults).
pub const STOP_GRACE_PERIOD_DEFAULT: Duration = Duration::from_secs(10);
/// The default minimum time that a replaced task keeps running after it is removed from load balancing. This is usually
/// enough for the change to reach every node. Docker waits 2 s.
pub const SHUTDOWN_DELAY_DEFAULT: Duration = Duration::from_millis(500);
/// The maximum shutdown delay of a service.
pub const SHUTDOWN_DELAY_MAX: Duration = Duration::from_secs(600);
/// The default time that an updated task must run to count as successful (SwarmKit api/defaults).
pub const UPDATE_MONITOR_DEFAULT: Duration = Duration::from_secs(5);
/// Extra monitoring time at the end of an update. If the update's delay is at least as long as its monitor period, the
/// last tasks are monitored for the delay plus this time (SwarmKit orchestrator/update).
pub const UPDATE_MONITOR_BEYOND_DELAY: Duration = Duration::from_secs(1);
/// How long an update waits for its first tasks to be scheduled. Docker waits indefinitely.
pub const UPDATE_SCHEDULING_TIMEOUT: Duration = Duration::from_secs(600);
/// The extra time after the stop grace period until a container is assumed to have been killed. It leaves time for the
/// stop request to reach the node, and for the engine to kill the container.
pub const KILL_MARGIN: Duration = Duration::from_secs(5);
/// How long the new task of a start-first update waits for other tasks to free capacity. The update then falls back to
/// stop-first. The timeout equals the default stop grace period, because tasks usually stop within that time.
pub const START_FIRST_CAPACITY_TIMEOUT: Duration = STOP_GRACE_PERIOD_DEFAULT;
/// How long a task keeps running on a drained node to wait for replacements.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// Once a version of a service has failed this many times on a node, the scheduler prefers other nodes (SwarmKit
/// scheduler/nodeinfo.go).
pub const NODE_FAILURES_MAX: usize = 5;
/// The period within which failures count toward [`NODE_FAILURES_MAX`].
pub const NODE_FAILURE_WINDOW: Duration = Duration::from_secs(300);
/// The maximum number of recorded Raft IDs of former managers. The record prevents deliberate reuse of an ID that other
/// managers may still remember. Accidental reuse is not a concern, because IDs are 64 random bits.
pub const RETIRED_RAFT_IDS_MAX: usize = 512;
/// How long a node must be down before its tasks are marked orphaned (SwarmKit `defaultNodeDownPeriod`).
pub const NODE_ORPHAN_PERIOD: Duration = Duration::from_secs(24 * 3600);

/// The exclusive upper bound on the size of a secret (SwarmKit `MaxSecretSize`).
pub const SECRET_BYTES_LIMIT: usize = 500 * 1024;
/// The exclusive upper bound on the size of a config (SwarmKit `MaxConfigSize`).
pub const CONFIG_BYTES_LIMIT: usize = 1000 * 1024;
/// The maximum size of the archive of a relative mount. One that exceeds a config has an [`crate::ArchiveLink`].
pub const ARCHIVE_BYTES_MAX: usize = 128 << 20;
/// The maximum length of a secret or config name (SwarmKit controlapi/common.go).
pub const DEPENDENCY_NAME_CHARS_MAX: usize = 64;
/// The maximum number of secrets and configs of a service. Each is a file, and possibly a mount, on the node. Docker
/// has no limit.
pub const DEPENDENCIES_PER_SERVICE_MAX: usize = 256;
/// The maximum size of a stopped service's maintenance page. Every proxy receives it with the routes.
pub const MAINTENANCE_PAGE_BYTES_MAX: usize = 64 << 10;
/// The maximum number of versions of a secret or config that tasks use at one time. A further update must wait until
/// one of the versions is no longer in use.
pub const DATA_VERSIONS_MAX: usize = 16;
/// The number of versions in a stack's history. Each can keep a version of a config, so it is below
/// [`DATA_VERSIONS_MAX`].
pub const STACK_VERSIONS_MAX: usize = 10;
/// The maximum length of a secret or config target path.
pub const TARGET_PATH_BYTES_MAX: usize = 1024;
/// The maximum length of a path component (Linux `NAME_MAX`).
pub const FILE_NAME_BYTES_MAX: usize = 255;
/// The maximum number of records kept for unused volumes, which no service or task mounts. The leader deletes the
/// oldest ones first.
pub const UNUSED_VOLUMES_MAX: usize = 10_000;
/// The number of copies that a volume's record keeps, and the number of service names that it keeps per copy. The
/// leader deletes excess entries, but never those that belong to an existing service.
pub const VOLUME_HISTORY_MAX: usize = 16;

/// The number of nodes that a volume's record lists as having a separate copy.
pub const SEPARATE_COPIES_MAX: usize = 256;

/// The number of volumes on one node that are protected from pruning because they have a record.
pub const PROTECTED_VOLUMES_MAX: usize = 1000;

const _: () =
    assert!(CONFIG_BYTES_LIMIT + (64 << 10) < TRANSACTION_BYTES_MAX && SECRET_BYTES_LIMIT < CONFIG_BYTES_LIMIT);
const _: () = assert!(TRANSACTION_BYTES_MAX < RPC_MESSAGE_BYTES_MAX);

/// The default UDP port for gossip.
pub const GOSSIP_PORT: u16 = 7946;
/// The default UDP port of the data path.
pub const DATA_PATH_PORT: u16 = 4789;
