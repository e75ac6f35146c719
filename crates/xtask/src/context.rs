//! State that the steps of one `cargo xtask test` run share: the builds and the Docker Engine.

use crate::artifacts::{self, TestExecutable};
use crate::docker::{self, Docker};
use crate::outcome::Outcome;
use crate::{cpu, run};
use std::process::Command;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// The time limit of each build.
const BUILD_TIMEOUT: Duration = Duration::from_secs(45 * 60);

/// Shared resources, each created on first use. Concurrent steps wait for the same result.
#[derive(Default)]
pub(crate) struct Resources {
    end_to_end_build: OnceLock<Result<Vec<TestExecutable>, Outcome>>,
    default_build: OnceLock<Result<Vec<TestExecutable>, Outcome>>,
    extended_build: OnceLock<Result<Vec<TestExecutable>, Outcome>>,
    engine: OnceLock<Result<Docker, String>>,
}

/// The shared resources and the settings of a running step.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) resources: &'a Resources,
    /// The name of the log file that the step's commands write to.
    pub(crate) log_name: &'a str,
    /// The time limit of each command.
    pub(crate) timeout: Duration,
    /// The seed for randomized tests, or `None` to use their fixed seeds.
    pub(crate) seed: Option<u64>,
}

// === impl Resources ===

impl Resources {
    /// Builds the `swarmlite` binary and the end-to-end tests.
    pub(crate) fn end_to_end_build(&self) -> Result<&[TestExecutable], Outcome> {
        build_once(&self.end_to_end_build, artifacts::END_TO_END, "build-end-to-end")
    }

    /// Builds the binaries and tests of the default tier.
    pub(crate) fn default_build(&self) -> Result<&[TestExecutable], Outcome> {
        self.end_to_end_build()?;
        build_once(&self.default_build, artifacts::DEFAULT, "build-default")
    }

    /// Builds the `swarmlite` binary and the targets that only the extended tier runs.
    pub(crate) fn extended_build(&self) -> Result<&[TestExecutable], Outcome> {
        self.end_to_end_build()?;
        build_once(&self.extended_build, &artifacts::extended_targets(), "build-extended")
    }

    /// Returns the address of the shared Docker Engine, and starts the engine if necessary.
    pub(crate) fn docker_host(&self) -> Result<&str, Outcome> {
        let engine = self.engine.get_or_init(docker::ensure);
        engine.as_ref().map(|engine| engine.host.as_str()).map_err(|error| Outcome::failed(error.clone()))
    }

    /// Stops the Docker Engine if this run started it.
    pub(crate) fn release(self) {
        if let Some(Ok(engine)) = self.engine.into_inner() {
            engine.release();
        }
    }
}

/// Builds `targets` unless `result` is set. The CPU time is printed in its own row, and does not count for the step.
fn build_once<'a>(
    result: &'a OnceLock<Result<Vec<TestExecutable>, Outcome>>,
    targets: &[&str],
    log_name: &str,
) -> Result<&'a [TestExecutable], Outcome> {
    let build = || {
        let started = Instant::now();
        let (logged, cpu_time) =
            cpu::measure(|| run::logged(&mut artifacts::build_command(targets), log_name, BUILD_TIMEOUT));
        println!("{log_name:<18} finished in {}", cpu::describe(started.elapsed(), cpu_time));
        let mut logged = logged.map_err(Outcome::failed)?;
        if logged.ok {
            return Ok(artifacts::test_executables(&logged.log));
        }
        logged.log = logged.log.lines().filter(|line| !line.starts_with('{')).collect::<Vec<_>>().join("\n");
        Err(Outcome::from_log(0, 1, &logged))
    };
    result.get_or_init(build).as_deref().map_err(Outcome::clone)
}

// === impl Context ===

impl<'a> Context<'a> {
    /// Returns a context that writes to another log file, for a step that runs several commands.
    pub(crate) fn logging_to(self, log_name: &'a str) -> Self {
        Self { log_name, ..self }
    }

    /// Runs a command that counts as one test.
    pub(crate) fn check(&self, command: &mut Command) -> Outcome {
        Outcome::of_command(command, self.log_name, self.timeout)
    }

    /// Runs a command that prints how many tests it ran.
    pub(crate) fn tests(&self, command: &mut Command) -> Outcome {
        Outcome::of_tests(command, self.log_name, self.timeout).require_tests()
    }

    /// Builds the test target with this name and returns a command that runs it.
    pub(crate) fn test_command(&self, target: &str) -> Result<Command, Outcome> {
        let find = |built: &[TestExecutable]| -> Vec<Command> {
            built.iter().filter(|test| test.target() == target).map(TestExecutable::command).collect()
        };
        let mut commands = find(self.resources.end_to_end_build()?);
        if artifacts::EXTENDED_TESTS.contains(&target) {
            commands = find(self.resources.extended_build()?);
        } else if commands.is_empty() {
            commands = find(self.resources.default_build()?);
        }
        // Require exactly one match. A second target with this name would never run: the calling step runs only one,
        // and the catch-all `unit` step skips every name that another step handles.
        let [command] = <[Command; 1]>::try_from(commands).map_err(|found| {
            Outcome::failed(format!("expected one test target named `{target}`, found {}", found.len()))
        })?;
        Ok(command)
    }

    /// Builds a binary of the default tier and returns a command that runs it.
    pub(crate) fn binary_command(&self, name: &str) -> Result<Command, Outcome> {
        self.resources.default_build()?;
        Ok(Command::new(artifacts::binary(name)))
    }
}
