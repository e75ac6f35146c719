//! `cargo xtask bench`: builds Swarmlite as for publication, and runs the harness.

use crate::{artifacts, docker, end_to_end, newer_engine, package, run, tools};
use std::path::{Path, PathBuf};
use std::process::Command;

const USAGE: &str = "\
cargo xtask bench [OPTION…]     measure speed and size, and compare them with Docker Swarm and Nomad

--rows 1,2,…       run only these rows:
                    1 leader killed or silent → next write    6 committed writes per second
                    2 leader stopped or demoted → next write  7 GET /services per second
                    3 worker killed → replicas rescheduled    8 the scheduler, in memory
                    4 tasks restarted by a leader change      9 an idle manager's memory and CPU
                    5 service create until running           10 size of the binary
                    11 cost of encryption at rest            12 a rolling update
                    13 scale 10 → 60 until running           14 fleets of up to 5,000 nodes, simulated
                    15 networks between two hosts
                    16 a stack of 50 services                17 HTTPS compared with Traefik and nginx
                    18 volume moves compared with rsync      19 downtime of a database that moves
                    20 memory during volume moves            21 service ls over SSH
                    22 a changed image until it runs         23 first delivery of an image
                    24 downtime of a migration               25 a load step until tasks are assigned
                    26 first request to a sleeping service   27 cost of collecting usage
                    28 cost of request metrics               29 cost of authorization and auditing
                    30 a stack copy compared with restic     31 port forwarding compared with ssh -L
                    32 requests while a worker loses power   33 CPU time of 20 parallel stack copies
                    34 a one-line change compared with Docker Compose
                    35 unchanged and crashing deployments compared with Docker Compose
                    36 an HTTP/2 upload at a round trip of 100 ms compared with Caddy
                    37 three managers: the leader's host loses power → its tasks serve elsewhere
                    38 commands to protect and to rebuild    39 requests during a backup of PostgreSQL
                    40 recover compared with restic restore  41 backups of a stack compared with restic
                    42 everyday commands and a crash compared with Docker Compose
                    43 PostgreSQL with a standby             44 rebooting three servers
--quick            run fewer rounds, in one pass
--passes N         let the products take turns N times, each time on a new cluster (default: 3)
--no-swarm         skip Docker Swarm
--no-nomad         skip Nomad, which runs rows 1, 3, 5 and 9 with default and with tuned heartbeats
--no-lite          skip Swarmlite
--report DIR       also write a table, a chart and all samples to DIR/results.md, .svg and .json
--format FORMAT    `table` (default) or `json`
--binary PATH      measure this binary instead of building one
--baseline PATH    in row 29, let root use this earlier build; without it, both users are audited

Docker Swarm, Nomad, and rows 3 to 7, 9, 12, 13, 15, 16, 18 to 27, 29 to 35 and 37 to 44, require root: they start
temporary engines in network namespaces. All products then use the Docker Engine of Debian unstable, which is downloaded
into the target directory. Without root, rows 3 to 7, 9, 12 and 13 use DOCKER_HOST or /var/run/docker.sock.
";

const PROFILE: &str = "--profile=published";

/// The variable that passes the output of the scheduler benchmark to the harness.
const ENV_SCHEDULE: &str = "SWARMLITE_BENCH_SCHEDULE";

/// The arguments of each fleet simulation, after the variable that passes its results to the harness.
const FLEETS: [(&str, &str); 3] = [
    ("SWARMLITE_BENCH_FLEET", ""),
    ("SWARMLITE_BENCH_LARGE_FLEET", "--nodes 5000 --most-tasks 0"),
    ("SWARMLITE_BENCH_LARGE_NETWORK", "--listeners 1 --managers 1 --tasks 100000 --most-tasks 0"),
];

/// The variable that tells the harness where to find a binary built without encryption at rest.
const ENV_UNSEALED: &str = "SWARMLITE_BENCH_UNSEALED";

/// The variable that passes the output of a migration to the harness.
const ENV_MIGRATION: &str = "SWARMLITE_BENCH_MIGRATION";

/// The variable that tells the harness where to find Docker Compose and buildx.
const ENV_PLUGINS: &str = "SWARMLITE_BENCH_PLUGINS";

/// The parsed command line. A "row" is one benchmark, numbered as in [`USAGE`].
#[derive(Debug, Default, PartialEq, Eq)]
struct Options {
    /// The binary to measure instead of a new build.
    binary: Option<PathBuf>,
    /// Whether the selected rows need the scheduler benchmark, which runs outside the harness.
    schedule: bool,
    /// Whether the selected rows need the fleet simulation.
    fleet: bool,
    /// Whether the selected rows need a migration from Docker Swarm.
    migration: bool,
    /// Whether the selected rows need a build without encryption at rest.
    unsealed: bool,
    /// Whether the selected rows need a Docker Engine.
    engines: bool,
    /// Whether the selected rows need the tools of the volume benchmarks.
    volumes: bool,
    /// Whether the selected rows need Docker Compose.
    compose: bool,
    /// The arguments to pass to the harness.
    harness_args: Vec<String>,
}

pub(crate) fn command(args: &[String]) -> Result<(), String> {
    if args.iter().any(|arg| arg == "--help" || arg == "-h") {
        print!("{USAGE}");
        return Ok(());
    }
    let options = Options::parse(args)?;
    eprintln!("building with link-time optimization (the first build takes about half an hour) …");
    let unsealed = if options.unsealed { Some(build_unencrypted()?) } else { None };
    let mut build = run::cargo(&["build", PROFILE, "--package=swarmlite-tools", "--bin=swarmlite-bench"]);
    if options.binary.is_none() {
        build.args(["--package=swarmlite", "--bin=swarmlite"]);
    }
    // A separate command would compile every crate again, with the simulator's features.
    if options.fleet {
        build.args(["--package=swarmlite-simulation", "--bin=swarmlite-sim"]);
    }
    run::show(&mut build)?;
    let engine = if options.engines && run::is_root() { install_engine() } else { None };
    if options.volumes && run::is_root() {
        for tool in [("rsync", "rsync"), ("sshd", "openssh-server"), ("tc", "iproute2"), ("restic", "restic")] {
            if let Err(reason) = tools::ensure(&[tool]) {
                eprintln!("{reason}");
            }
        }
    }
    let mut bench = Command::new(built("swarmlite-bench"));
    end_to_end::set_test_env(bench.args(&options.harness_args), std::env::var("DOCKER_HOST").ok().as_deref());
    if let Some(install_root) = &engine {
        bench.env("PATH", docker::path_with(install_root));
    }
    let binary = options.binary.unwrap_or_else(|| built("swarmlite"));
    bench.env(end_to_end::ENV_BINARY, &binary);
    if let Some(binary) = unsealed {
        bench.env(ENV_UNSEALED, binary);
    }
    if options.compose && run::is_root() {
        let plugins = newer_engine::ensure_plugins();
        let plugins = plugins.inspect_err(|reason| eprintln!("warning: failed to download Docker Compose: {reason}"));
        bench.envs(plugins.ok().map(|directory| (ENV_PLUGINS, directory)));
    }
    if options.schedule {
        bench.env(ENV_SCHEDULE, run_scheduler_benchmark()?);
    }
    if options.fleet {
        for (variable, args) in FLEETS {
            bench.env(variable, run_fleet_benchmark(args)?);
        }
    }
    if options.migration && run::is_root() {
        bench.env(ENV_MIGRATION, run_migration(&binary, engine.as_deref())?);
    }
    run::show(&mut bench)
}

fn built(binary: &str) -> PathBuf {
    run::target().join("published").join(binary)
}

/// Returns the directory of a current Docker Engine, which uses the installed engine's `runc`. A failure is not fatal,
/// because the harness reports the version that it used and the rows that it could not measure.
fn install_engine() -> Option<PathBuf> {
    let installed = tools::ensure_dockerd().and_then(|()| newer_engine::ensure_unpacked());
    installed.inspect_err(|reason| eprintln!("warning: failed to install a current Docker Engine: {reason}")).ok()
}

/// Builds Swarmlite without encryption at rest, and copies the binary so that the normal build does not overwrite it.
fn build_unencrypted() -> Result<PathBuf, String> {
    run::show(&mut run::cargo(&["build", PROFILE, "--package", "swarmlite", "--features", "unsealed"]))?;
    let (built, copy) = (built("swarmlite"), built("swarmlite-unsealed"));
    std::fs::copy(&built, &copy).map_err(|error| format!("failed to copy {}: {error}", built.display()))?;
    Ok(copy)
}

/// Runs the scheduler benchmark and returns its output.
fn run_scheduler_benchmark() -> Result<String, String> {
    eprintln!("running the scheduler benchmark …");
    run::output(&mut run::cargo(&["bench", "--quiet", "--package", "swarmlite-control", "--bench", "schedule"]))
}

/// Simulates a fleet and returns the results as JSON.
fn run_fleet_benchmark(args: &str) -> Result<String, String> {
    eprintln!("running a fleet simulation (this takes minutes) …");
    let mut simulator = Command::new(built("swarmlite-sim"));
    run::output(simulator.args(["fleet", "--json"]).args(args.split_whitespace()))
}

/// Runs the package test that migrates a Docker swarm to Swarmlite, and returns the test's output.
fn run_migration(binary: &Path, engine: Option<&Path>) -> Result<String, String> {
    eprintln!("migrating a Docker swarm (this takes minutes) …");
    package::ensure_container_tools()?;
    let mut test = artifacts::test_cargo(&["test", "--workspace", "--test=package", "--", "--ignored", "--nocapture"]);
    test.envs(engine.map(|install_root| (newer_engine::ENV_INSTALL_ROOT, install_root)));
    run::output(test.arg("migrate::first_attempt").env(end_to_end::ENV_BINARY, binary))
}

// === impl Options ===

impl Options {
    fn parse(args: &[String]) -> Result<Self, String> {
        let mut options = Self {
            schedule: true,
            fleet: true,
            migration: true,
            unsealed: true,
            engines: true,
            volumes: true,
            compose: true,
            ..Self::default()
        };
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let (name, attached) =
                arg.split_once('=').map_or((arg.as_str(), None), |(name, value)| (name, Some(value)));
            if !["--binary", "--rows", "--format"].contains(&name) {
                options.schedule &= name != "--no-lite";
                options.fleet &= name != "--no-lite";
                options.migration &= name != "--no-lite";
                options.compose &= name != "--no-lite";
                options.unsealed &= name != "--no-lite";
                options.harness_args.push(arg.clone());
                continue;
            }
            let value = attached.map(String::from).or_else(|| args.next().cloned());
            let value = value.ok_or_else(|| format!("{name} requires a value\n\n{USAGE}"))?;
            match name {
                "--binary" => options.binary = Some(absolute_path(&value)?),
                "--rows" => {
                    let rows: Vec<&str> = value.split(',').map(str::trim).collect();
                    options.schedule &= rows.contains(&"8");
                    options.fleet &= rows.contains(&"14");
                    options.migration &= rows.contains(&"24");
                    options.compose &= rows.iter().any(|row| ["34", "35", "42"].contains(row));
                    options.unsealed &= rows.contains(&"11");
                    options.volumes = rows.iter().any(|row| ["18", "19", "20", "21", "30", "31", "33"].contains(row));
                    options.engines = rows.iter().any(|row| !["8", "11", "14", "29"].contains(row));
                    options.harness_args.extend([name.to_string(), value]);
                }
                _ => options.harness_args.extend([name.to_string(), value]),
            }
        }
        Ok(options)
    }
}

/// Makes a path absolute, because the harness starts daemons in other directories. Fails if the file does not exist.
fn absolute_path(path: &str) -> Result<PathBuf, String> {
    std::fs::canonicalize(path).map_err(|error| format!("--binary {path}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options, String> {
        Options::parse(&line.split_whitespace().map(String::from).collect::<Vec<_>>())
    }

    #[test]
    fn options_are_split_from_harness_args() {
        let options = parse("--quick --rows=1,8 --format json").expect("valid arguments");
        assert_eq!(options.harness_args, ["--quick", "--rows", "1,8", "--format", "json"]);
        assert!(options.schedule && options.engines && options.binary.is_none());
        let options = parse("--rows 29 --binary /bin/sh").expect("valid arguments");
        assert_eq!(options.harness_args, ["--rows", "29"]);
        assert!(!options.schedule && !options.unsealed && !options.engines && options.binary.is_some());
        assert!(parse("--rows 11").expect("valid arguments").unsealed && parse("").expect("valid arguments").unsealed);
        assert!(!parse("--no-lite").expect("valid arguments").schedule);
        assert!(
            parse("--rows 12,14").expect("valid arguments").fleet && !parse("--rows 8").expect("valid arguments").fleet
        );
    }

    #[test]
    fn missing_value_or_binary_is_reported() {
        assert!(parse("--rows").expect_err("no value").starts_with("--rows requires a value"));
        assert!(parse("--binary /nonexistent/x").expect_err("no file").contains("/nonexistent/x"));
    }
}
