//! The command line.

use crate::swarm::EngineOptions;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use swarmlite_tests::Outcome;

pub(crate) const USAGE: &str = "cargo xtask explore [OPTION…]
  --seed N            seed of the first scenario; the next ones count up from it (default: from the clock)
  --minutes N         start no scenario after this time; 0 runs only the first (default: 30, and 120 with --soak)
  --binary FILE       the `swarmlite` binary to test (default: a build of this checkout)
  --embedded          simulate the containers, to cover the control plane faster
  --newer-engine      use a current Docker Engine with the containerd image store
  --jobs N            number of swarms that run at once (default: 3)
  --reduce-minutes N  time for reducing the first finding of each check (default: 10)
  --replay FILE       run a saved scenario instead of generating any
  --output DIR        where findings are saved (default: target/explore)
  --rivals            generate only concurrent runs of `swarmlite deploy` that lose a client or the leader
  --soak              run all scenarios on one swarm of five nodes, and check its memory and disks too";

pub(crate) struct Options {
    pub(crate) seed: u64,
    pub(crate) time: Duration,
    pub(crate) engine: EngineOptions,
    pub(crate) jobs: usize,
    pub(crate) reduce_time: Duration,
    pub(crate) replay: Option<PathBuf>,
    pub(crate) is_soak: bool,
    pub(crate) only_rivals: bool,
    /// The directory for the findings and the coverage report.
    pub(crate) output: PathBuf,
}

// === impl Options ===

impl Options {
    /// `cargo xtask explore` handles `--binary` and `--newer-engine`, and adds `--output` and `--engine-config`.
    pub(crate) fn parse(mut args: impl Iterator<Item = String>) -> Outcome<Self> {
        let minutes = |count: u64| Duration::from_secs(count.saturating_mul(60));
        let (mut time, now) = (None, SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
        let mut options = Self {
            // The factor keeps the ranges of two runs apart.
            seed: now.as_secs() * 1000,
            time: Duration::ZERO,
            engine: EngineOptions::default(),
            jobs: 3,
            reduce_time: minutes(10),
            replay: None,
            is_soak: false,
            only_rivals: false,
            output: "explore".into(),
        };
        while let Some(flag) = args.next() {
            let mut value = || args.next().ok_or(format!("{flag} needs a value\n{USAGE}"));
            let number = |text: String| text.parse::<u64>().map_err(|_| format!("`{text}` is not a number\n{USAGE}"));
            match flag.as_str() {
                "--seed" => options.seed = number(value()?)?,
                "--minutes" => time = Some(minutes(number(value()?)?)),
                "--embedded" => options.engine.is_embedded = true,
                "--engine-config" => options.engine.args = vec!["--config-file".into(), value()?],
                "--jobs" => match number(value()?)? {
                    jobs @ 1..=50 => options.jobs = jobs as usize,
                    jobs => return Err(format!("--jobs must be between 1 and 50, not {jobs}")),
                },
                "--reduce-minutes" => options.reduce_time = minutes(number(value()?)?),
                "--replay" => options.replay = Some(value()?.into()),
                "--rivals" => options.only_rivals = true,
                "--soak" => options.is_soak = true,
                "--output" => options.output = value()?.into(),
                _ => return Err(format!("unknown option `{flag}`\n{USAGE}")),
            }
        }
        options.time = time.unwrap_or(minutes(if options.is_soak { 120 } else { 30 }));
        Ok(options)
    }
}
