//! Runs `tests/image/postgres-writer.py` on every node, and checks the commits that `examples/postgres-ha` acknowledged.

use crate::support::{ensure, swarmlite};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use swarmlite_tests::{Cluster, Outcome, wait};

/// The host name for applications.
const ADDRESS: &str = "db";
const COMMIT_TIMEOUT: Duration = Duration::from_secs(90);

/// The writers of all nodes.
pub(crate) struct Writers {
    logs: Vec<PathBuf>,
}

/// An acknowledged commit.
#[derive(Debug)]
pub(crate) struct Commit {
    row: String,
    /// [`ADDRESS`], or the host name of a server.
    host: String,
    /// Every promotion of a standby starts a new timeline.
    timeline: u64,
    pub(crate) sent: SystemTime,
    acknowledged: SystemTime,
}

// === impl Writers ===

impl Writers {
    /// Starts the writers. They use the stack's image, because Patroni depends on Python's PostgreSQL client.
    pub(crate) async fn start(cluster: &Cluster) -> Outcome<Self> {
        let line = format!(
            "service create --name writer --mode global --init --user root --network pg_clients --network pg_servers \
             --secret pg-app-password --mount type=bind,source={},target=/log postgres-ha python3 -c",
            cluster.private_engines[0].host_data().display()
        );
        let args: Vec<_> = line.split_whitespace().chain([include_str!("../../image/postgres-writer.py")]).collect();
        swarmlite(&cluster.nodes[0], &args).await?;
        let logs = cluster.private_engines.iter().map(|engine| engine.host_data_source().join("commits"));
        Ok(Self { logs: logs.collect() })
    }

    /// Returns the commits of a node's writer.
    pub(crate) fn commits(&self, node: usize) -> Outcome<Vec<Commit>> {
        let path = &self.logs[node];
        let log = std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
        let lines = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        lines.map(|line| Commit::parse(line).ok_or_else(|| format!("invalid commit: {line}"))).collect()
    }

    fn all_commits(&self) -> Outcome<Vec<Commit>> {
        let logs: Outcome<Vec<_>> = (0..self.logs.len()).map(|node| self.commits(node)).collect();
        Ok(logs?.into_iter().flatten().collect())
    }

    /// Returns all acknowledged rows.
    pub(crate) fn rows(&self) -> Outcome<BTreeSet<String>> {
        Ok(self.all_commits()?.into_iter().map(|commit| commit.row).collect())
    }

    /// Waits until each of these nodes has made a new commit through the address for applications, and a direct one.
    pub(crate) async fn wait_for_commits(&self, nodes: &[usize]) -> Outcome<()> {
        let now = SystemTime::now();
        wait::until_command("the database acknowledges commits", COMMIT_TIMEOUT, || async {
            nodes.iter().try_for_each(|node| {
                let new = self.commits(*node)?.into_iter().filter(|commit| commit.sent > now);
                let hosts: BTreeSet<_> = new.map(|commit| commit.host).collect();
                ensure(hosts.contains(ADDRESS) && hosts.len() > 1, format!("node {} wrote to {hosts:?}", node + 1))
            })
        })
        .await
    }

    /// Returns the longest time for which one of these nodes could not commit through the address for applications,
    /// among the pauses that ended after `since`.
    pub(crate) fn longest_pause(&self, nodes: &[usize], since: SystemTime) -> Outcome<Duration> {
        let mut longest = Duration::ZERO;
        for node in nodes {
            let commits = self.commits(*node)?.into_iter().filter(|commit| commit.host == ADDRESS);
            let times: Vec<_> = commits.map(|commit| commit.acknowledged).collect();
            for pair in times.windows(2).filter(|pair| pair[1] > since) {
                longest = longest.max(pair[1].duration_since(pair[0]).map_err(|error| error.to_string())?);
            }
        }
        Ok(longest)
    }

    /// Checks that each timeline had one server, which accepted no commit once a later timeline had acknowledged one.
    pub(crate) fn check_one_primary(&self) -> Outcome<()> {
        let mut commits = self.all_commits()?;
        commits.sort_by_key(|commit| commit.acknowledged);
        let (mut first_commits, mut servers) = (BTreeMap::new(), BTreeMap::new());
        for commit in &commits {
            first_commits.entry(commit.timeline).or_insert(commit);
            let mut later = first_commits.range(commit.timeline + 1..).map(|(_, first)| *first);
            let direct = (commit.host != ADDRESS).then(|| *servers.entry(commit.timeline).or_insert(commit));
            let successor = later.find(|first| first.acknowledged < commit.sent);
            if let Some(other) = successor.or(direct.filter(|first| first.host != commit.host)) {
                return Err(format!("two primaries accepted commits: {other:?} and {commit:?}"));
            }
        }
        Ok(())
    }
}

// === impl Commit ===

impl Commit {
    fn parse(line: &str) -> Option<Self> {
        let time = |micros: &str| Some(SystemTime::UNIX_EPOCH + Duration::from_micros(micros.parse().ok()?));
        let mut fields = line.split_whitespace();
        Some(Self {
            row: fields.next()?.into(),
            host: fields.next()?.into(),
            timeline: fields.next()?.parse().ok()?,
            sent: time(fields.next()?)?,
            acknowledged: time(fields.next()?)?,
        })
    }
}
