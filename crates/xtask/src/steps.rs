//! The steps of `cargo xtask test`.

use crate::context::Context;
use crate::outcome::{Outcome, StepResult};
use crate::{
    artifacts, deny, docker, end_to_end, licenses, newer_engine, package, run, simulation, site, skipped_targets, tidy,
    tools, unit, vm, workflows,
};
use Lane::{Background, Foreground};
use std::process::Command;

/// A named check or group of tests.
pub(crate) struct Step {
    /// The name for `cargo xtask test NAME`, and of the log file.
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    pub(crate) lane: Lane,
    /// The number of minutes after which a command of this step is killed.
    pub(crate) timeout_minutes: u64,
    pub(crate) run: fn(Context) -> StepResult,
}

/// A queue of steps. The two lanes run concurrently, and each runs its steps one at a time, in order.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// For steps that depend on real time, such as a failover that must finish within seconds. They mostly wait.
    Foreground,
    /// For steps that only compute. They run at the lowest priority, so that they do not slow down the foreground lane.
    Background,
}

const fn step(
    name: &'static str,
    about: &'static str,
    lane: Lane,
    timeout_minutes: u64,
    run: fn(Context) -> StepResult,
) -> Step {
    Step { name, about, lane, timeout_minutes, run }
}

/// The steps of every run. Their inputs are fixed, so they give the same result each time.
pub(crate) const DEFAULT: &[Step] = &[
    step("fmt", "formatting", Foreground, 5, fmt),
    step("tidy", "repository rules", Foreground, 3, |_| Ok(Outcome::of(tidy::check(is_step)))),
    step("licences", "licenses and notices of dependencies", Foreground, 5, |_| Ok(Outcome::of(licenses::check()))),
    step("deny", "sources of dependencies, and banned crates", Foreground, 5, |_| Ok(Outcome::of(deny::check_lock()))),
    step("pages", "type check of the dashboard's scripts", Foreground, 5, pages),
    step("site", "the manual as a site, and its links", Foreground, 5, |_| Ok(Outcome::of(site::build()))),
    step("workflows", "the GitHub workflows and their scripts", Foreground, 5, workflows::check),
    // This step comes early, so that Docker is installed while the background lane is building, and does not delay
    // `conformance`.
    step("docker", "a Docker Engine and the tools that the tests run", Foreground, 10, |c| {
        c.resources.docker_host().map(|_| Outcome::passed(1))
    }),
    step("browser", "the dashboard in a real browser", Foreground, 12, browser),
    step("conformance", "the unmodified docker CLI against a cluster", Foreground, 21, |c| {
        end_to_end(c, "conformance", &skip(CLIENT_TESTS))
    }),
    step("chaos", "faults in real processes on a real Docker Engine", Foreground, 15, |c| {
        end_to_end(c, "chaos", &skip(SLOW_CHAOS_TESTS))
    }),
    step("volumes-basic", "a real move, backup, restore and deletion of a small volume", Foreground, 10, |c| {
        on_hosts(c, "volumes", BASIC_VOLUME_TESTS)
    }),
    step("unit", "unit and integration tests of all crates", Foreground, 35, unit),
    step("power-cut", "no acknowledged write is lost in 20 power cuts", Foreground, 10, power_cut),
    step("sim-fleet", "a manager with 50 simulated nodes loses a zone", Foreground, 3, simulation::fleet),
    step("fuzz", "malformed input for every parser", Foreground, 12, simulation::fuzz),
    step("build", "the default tier's binaries and tests", Background, 45, |c| {
        c.resources.default_build().map(|_| Outcome::passed(1))
    }),
    step("clippy", "lints for all targets", Background, 40, clippy),
    step("sim-tests", "the simulator's own tests", Background, 30, |c| Ok(c.tests(&mut c.test_command("runs")?))),
    step("sim-double-run", "the same seed produces the same trace", Background, 30, simulation::double_run),
    step("sim-layer-2", "simulation of Raft, the store and the control loops", Background, 30, simulation::layer_2),
    step("sim-layer-3", "simulation of complete nodes", Background, 30, simulation::layer_3),
    step("sim-disks", "simulation of restored, cloned and failing disks", Background, 30, simulation::disks),
    step("sim-data", "simulation of a user who endangers a stack's data", Background, 30, simulation::data),
    step(
        "sim-standby",
        "simulation of a standby's rounds and failovers under faults",
        Background,
        30,
        simulation::standby,
    ),
];

/// The steps that `--all` adds. They are slow, or their result depends on chance or on third-party releases.
pub(crate) const EXTENDED: &[Step] = &[
    step("advisories", "cargo-deny, with the RustSec advisory database", Foreground, 20, advisories),
    step("clients", "Traefik, Portainer, the examples and the manual", Foreground, 30, |c| {
        end_to_end(c, "conformance", CLIENT_TESTS)
    }),
    step("client", "the CLI's tests with a build that has no daemon", Foreground, 45, client),
    step("chaos-slow", "faults under traffic and during key rotations", Foreground, 15, |c| {
        end_to_end(c, "chaos", SLOW_CHAOS_TESTS)
    }),
    step("volumes", "moves, backups and restores of a real PostgreSQL", Foreground, 20, |c| {
        on_hosts(c, "volumes", &skip(&[BASIC_VOLUME_TESTS, COPY_TESTS, FREEZE_TESTS, POSTGRES_HA_TESTS].concat()))
    }),
    step("copies", "stack copies, restore drills and debugging across nodes", Foreground, 20, |c| {
        on_hosts(c, "volumes", COPY_TESTS)
    }),
    step(
        "freeze",
        "real databases continue from backups and standbys that were taken under writes",
        Foreground,
        30,
        freeze,
    ),
    step("postgres-ha", "the replicated PostgreSQL example loses each machine", Foreground, 30, postgres_ha),
    step("operations", "usage, autoscaling, canaries and alerts under load", Foreground, 20, |c| {
        on_hosts(c, "operations", &skip(&[DEPLOY_TESTS, COMPOSE_TESTS, RECOVER_TESTS].concat()))
    }),
    step("recover", "projects survive the loss and the reboot of all servers", Foreground, 30, |c| {
        tools::ensure(&[("mmdebstrap", "mmdebstrap")]).map_err(Outcome::failed)?;
        on_hosts(c, "operations", RECOVER_TESTS)
    }),
    step("deploy", "`swarmlite deploy` with bad releases under traffic", Foreground, 35, |c| {
        tools::ensure(tools::SERVERS).map_err(Outcome::failed)?;
        on_hosts(c, "operations", DEPLOY_TESTS)
    }),
    step("deploy-browser", "bad releases and rollbacks from the dashboard under traffic", Foreground, 10, |c| {
        tools::ensure(tools::BROWSER).map_err(Outcome::failed)?;
        on_hosts(c, "browser", BROWSER_RELEASE_TESTS)
    }),
    step("compose", "the same projects under a real Docker Compose, and a move of WordPress", Foreground, 40, compose),
    step("internet", "DNS failover, encryption of all traffic, and NAT", Foreground, 25, internet),
    step("newer-engine", "the newest Docker Engine in Debian, with both image stores", Foreground, 10, newer_engine),
    step("compare", "the same commands against a real Docker Swarm", Foreground, 21, compare),
    step("package", "the Debian package on a new Debian system", Foreground, 12, package),
    step("migrate", "migrations of real Docker swarms, and their downtime", Foreground, 40, migrate),
    step("sim-injected-bugs", "the simulator detects every injected bug", Background, 30, simulation::injected_bugs),
    step("sim-deployments", "simulation of concurrent deployments", Background, 30, simulation::deployments),
    step("sim-restores", "simulation of restored machines and forced clusters", Background, 30, simulation::restores),
    step("sim-random", "simulation with random seeds", Background, 30, simulation::random_seeds),
];

/// The steps that run only when they are named. They take hours, and need the CPUs for themselves.
pub(crate) const ON_REQUEST: &[Step] = &[
    step("vm", "reboots, firewalls and upgrades on virtual machines", Foreground, 180, vm::run),
    step("release", "the files of a release on x86-64 and arm64 machines", Foreground, 90, vm::release),
];

/// Former step names that are still accepted, each paired with the step's current name.
pub(crate) const ALIASES: &[(&str, &str)] = &[("sim-canaries", "sim-injected-bugs")];

/// The conformance tests that run only with `--all`. All others run by default.
const CLIENT_TESTS: &[&str] = &["clients::", "portainer::"];
/// The chaos tests that run only with `--all`. All others run by default.
const SLOW_CHAOS_TESTS: &[&str] = &["disks::", "networks::", "routes::", "key_rotations"];
/// The volume tests that run by default. All others run only with `--all`.
const BASIC_VOLUME_TESTS: &[&str] = &["basic::", "safety::"];
/// The volume tests of the `copies` step. The `volumes` step skips them.
const COPY_TESTS: &[&str] = &["copies::", "debugging::", "drills::", "restores::"];
/// The tests of the `deploy` step. The `operations` step skips them.
const DEPLOY_TESTS: &[&str] = &["deploy::", "deploy_servers::"];
/// The browser tests that need Docker.
const BROWSER_RELEASE_TESTS: &[&str] = &["release::"];
/// The tests of the `compose` step. The `operations` step skips them.
const COMPOSE_TESTS: &[&str] = &["compose::"];
/// The tests of the `recover` step. The `operations` step skips them.
const RECOVER_TESTS: &[&str] = &["recover::", "reboot::"];
/// The volume tests of the `freeze` step. The `volumes` step skips them.
const FREEZE_TESTS: &[&str] = &["freeze::", "standby::"];
/// The volume tests of the `postgres-ha` step. The `volumes` step skips them.
const POSTGRES_HA_TESTS: &[&str] = &["postgres_ha::"];
/// The migration tests in the `package` test target. The `package` step skips them; see the `migrate` step.
const MIGRATE_TESTS: &[&str] = &["migrate::"];

/// The test modules of `engine` and `agent` that use a real Docker Engine.
const ENGINE_TEST_MODULES: [&str; 7] = [
    "docker::",
    "docker_fields::",
    "docker_images::",
    "docker_plugins::",
    "docker_secrets::",
    "docker_volumes::",
    "exec::",
];
/// Those of the modules that handle images, and therefore run with both image stores.
const IMAGE_TEST_MODULES: [&str; 2] = ["docker::", "docker_images::"];
/// The conformance test that sets most fields of a service.
const FIELDS_TEST: &str = "every_field";
/// The conformance tests of overlay networks. They start their own engines.
const OVERLAY_TESTS: &str = "overlay";
/// The conformance test of pushed images. It starts its own engines.
const IMAGES_TEST: &str = "built_images";
/// The variable that makes [`IMAGES_TEST`] mix the containerd and classic image stores.
const ENV_MIXED_STORES: &str = "SWARMLITE_TEST_MIXED_IMAGE_STORES";

fn fmt(context: Context) -> StepResult {
    tools::ensure_component("fmt", "rustfmt").map_err(Outcome::failed)?;
    // `-l` lists the files instead of printing a diff.
    Ok(context.check(&mut run::cargo(&["fmt", "--all", "--check", "--", "-l"])))
}

fn clippy(context: Context) -> StepResult {
    if *artifacts::BUILD_LINTS {
        // Cargo repeats the warnings of the crates that it has already built. With `--quiet`, it prints nothing else.
        // The executables that no step has built are only checked.
        let mut build = artifacts::test_cargo(&["build", "--workspace", "--all-targets", "--quiet"]);
        build.env(artifacts::ENV_LINT_ONLY, "1");
        let logged = run::logged(&mut build, context.log_name, context.timeout).map_err(Outcome::failed)?;
        let is_clean = logged.ok && logged.log.trim().is_empty();
        return Ok(if is_clean { Outcome::passed(1) } else { Outcome::from_log(0, 1, &logged) });
    }
    tools::ensure_component("clippy", "clippy").map_err(Outcome::failed)?;
    let args = ["clippy", "--workspace", "--all-targets", "--quiet", "--", "-D", "warnings"];
    Ok(context.check(&mut artifacts::test_cargo(&args)))
}

fn advisories(_: Context) -> StepResult {
    let advisories = match deny::advisories() {
        Ok(()) => Outcome::passed(1),
        Err(deny::Failure::Unreachable(reason)) => Outcome::skipped(reason),
        Err(deny::Failure::Other(report)) => Outcome::failed(report),
    };
    Ok(Outcome::of(deny::check()).and(advisories))
}

fn pages(context: Context) -> StepResult {
    tools::ensure(&[("tsc", "node-typescript")]).map_err(Outcome::failed)?;
    let options = "--allowJs --checkJs --noEmit --strict --noUnusedLocals --target es2022 --module es2022 \
                   --moduleResolution node --lib es2022,dom,dom.iterable crates/dashboard/pages/main.js";
    Ok(context.check(Command::new("tsc").args(options.split_whitespace()).current_dir(run::root())))
}

fn browser(context: Context) -> StepResult {
    tools::ensure(tools::BROWSER).map_err(Outcome::failed)?;
    let mut command = context.test_command("browser")?;
    command.args(end_to_end::test_args("browser")).args(skip(BROWSER_RELEASE_TESTS));
    Ok(context.tests(end_to_end::set_test_env(&mut command, None)))
}

/// Runs a test target that starts real processes on the shared engine.
fn end_to_end(context: Context, target: &str, filters: &[&str]) -> StepResult {
    let host = context.resources.docker_host()?;
    let mut command = context.test_command(target)?;
    command.args(end_to_end::test_args(target)).args(filters);
    Ok(context.tests(end_to_end::set_test_env(&mut command, Some(host))))
}

/// Runs a test target whose nodes start their own engines, so Docker only has to be installed.
fn on_hosts(context: Context, target: &str, filters: &[&str]) -> StepResult {
    let mut command = context.test_command(target)?;
    docker::ensure_installed().map_err(Outcome::failed)?;
    command.args(end_to_end::test_args(target)).args(filters);
    Ok(context.tests(end_to_end::set_test_env(&mut command, None)))
}

/// Runs on a current Docker Engine, because the volume of a single file needs one.
fn freeze(context: Context) -> StepResult {
    let mut command = context.test_command("volumes")?;
    docker::ensure_installed().map_err(Outcome::failed)?;
    let install_root = newer_engine::ensure_unpacked().map_err(Outcome::failed)?;
    end_to_end::set_test_env(command.args(end_to_end::test_args("volumes")).args(FREEZE_TESTS), None);
    Ok(context.tests(command.env("PATH", docker::path_with(&install_root))))
}

fn postgres_ha(context: Context) -> StepResult {
    tools::ensure(&[("mmdebstrap", "mmdebstrap")]).map_err(Outcome::failed)?;
    on_hosts(context, "volumes", POSTGRES_HA_TESTS)
}

/// Runs on a current Docker Engine, because Docker Compose needs one for some keys.
fn compose(context: Context) -> StepResult {
    let mut command = context.test_command("operations")?;
    docker::ensure_installed().map_err(Outcome::failed)?;
    tools::ensure(&[("git", "git"), ("mmdebstrap", "mmdebstrap")]).map_err(Outcome::failed)?;
    let install_root = newer_engine::ensure_unpacked().map_err(Outcome::failed)?;
    let plugins = newer_engine::ensure_plugins().map_err(Outcome::failed)?;
    end_to_end::set_test_env(command.args(end_to_end::test_args("operations")).args(COMPOSE_TESTS), None);
    Ok(context.tests(command.env("PATH", docker::path_with(&install_root)).env("SWARMLITE_TEST_PLUGINS", plugins)))
}

fn internet(context: Context) -> StepResult {
    tools::ensure(tools::INTERNET).map_err(Outcome::failed)?;
    on_hosts(context, "internet", &[])
}

/// Returns the libtest arguments that skip the tests matching `filters`.
fn skip<'a>(filters: &[&'a str]) -> Vec<&'a str> {
    filters.iter().flat_map(|filter| ["--skip", filter]).collect()
}

fn unit(context: Context) -> StepResult {
    let seed = context.seed.map(|seed| seed.to_string());
    let mut env = vec![("DOCKER_HOST", context.resources.docker_host()?)];
    env.extend(seed.as_deref().map(|seed| ("PROPTEST_RNG_SEED", seed)));
    let outcome = unit::run(context.resources.default_build()?, &env, context.timeout);
    let violations = skipped_targets::violations(&artifacts::EXTENDED_TESTS);
    Ok(violations.into_iter().map(Outcome::failed).fold(outcome, Outcome::and))
}

/// Builds the client, and reruns the CLI's integration tests with it. Their daemons are still those of the full build.
fn client(context: Context) -> StepResult {
    let built = context.resources.default_build()?;
    let tests = built.iter().find(|test| test.target() == "integration" && test.package_dir.ends_with("cli"));
    let tests = tests.ok_or_else(|| Outcome::failed("the CLI's integration tests were not built".into()))?;
    // The client has its own target directory, because it would replace the binary that the other steps run.
    let target = run::target().join("client");
    let mut build = run::cargo(&["build", "--package", "swarmlite", "--no-default-features", "--target-dir"]);
    let build = context.logging_to("client-build").check(build.arg(&target));
    if build.failed > 0 {
        return Err(build);
    }
    let client = target.join("debug/swarmlite");
    if !run::output(Command::new(&client).args(["dev", "--help"])).is_err_and(|error| error.contains("only a client")) {
        return Err(Outcome::failed("the client does not reject `swarmlite dev`".into()));
    }
    let mut command = tests.command();
    command.env("SWARMLITE_TEST_CLIENT", client).env("DOCKER_HOST", context.resources.docker_host()?);
    Ok(context.tests(&mut command))
}

fn power_cut(context: Context) -> StepResult {
    tools::ensure(tools::POWER_CUT).map_err(Outcome::failed)?;
    Ok(context.tests(context.test_command("power_cut")?.arg("--nocapture").env("POWER_CUTS", "20")))
}

/// Reruns the most engine-dependent tests against a current Docker Engine release.
fn newer_engine(context: Context) -> StepResult {
    let built = context.resources.default_build()?;
    let (mut fields, mut overlay) = (context.test_command("conformance")?, context.test_command("conformance")?);
    let mut images = context.test_command("conformance")?;
    let install_root =
        newer_engine::ensure_unpacked().map_err(|reason| Outcome::skipped(format!("newer-engine: {reason}")))?;
    docker::ensure_installed().map_err(Outcome::failed)?;
    let (mut sum, mut listing) = (Outcome::default(), String::new());
    let mut run_modules = |engine: &docker::Docker, store: &str, modules: &[&str]| {
        let mut sum = Outcome::default();
        for test in built.iter().filter(|test| test.target() == "integration") {
            if let Some(package) = ["engine", "agent"].iter().find(|package| test.package_dir.ends_with(package)) {
                listing.push_str(&run::output(test.command().arg("--list")).unwrap_or_default());
                let mut command = test.command();
                command.args(modules).env("DOCKER_HOST", &engine.host);
                sum = sum.and(context.logging_to(&format!("newer-engine-{package}-{store}")).tests(&mut command));
            }
        }
        sum
    };
    let engine = docker::start_newer(&install_root, true).map_err(Outcome::failed)?;
    sum = sum.and(run_modules(&engine, "containerd", &IMAGE_TEST_MODULES));
    engine.release();
    let engine = docker::start_newer(&install_root, false).map_err(Outcome::failed)?;
    sum = sum.and(run_modules(&engine, "classic", &ENGINE_TEST_MODULES));
    // libtest ignores a filter that matches nothing, so a renamed module would silently stop running here.
    for module in ENGINE_TEST_MODULES.iter().filter(|module| !listing.lines().any(|test| test.starts_with(**module))) {
        sum = sum.and(Outcome::failed(format!("no test matches `{module}`; update ENGINE_TEST_MODULES")));
    }
    images.env(ENV_MIXED_STORES, "1");
    for (command, filter) in [(&mut fields, FIELDS_TEST), (&mut overlay, OVERLAY_TESTS), (&mut images, IMAGES_TEST)] {
        end_to_end::set_test_env(command.args(["--test-threads=1", "--nocapture", filter]), Some(&engine.host));
        command.env("PATH", docker::path_with(&install_root));
        sum = sum.and(context.logging_to(&format!("newer-engine-{filter}")).tests(command));
    }
    engine.release();
    Ok(sum)
}

fn compare(context: Context) -> StepResult {
    context.resources.extended_build()?;
    Ok(context.tests(&mut end_to_end::compare_command(&[]).map_err(Outcome::failed)?))
}

/// Packages the binary under test twice, because the test upgrades from one revision to the next.
fn package(context: Context) -> StepResult {
    let mut command = context.test_command("package")?;
    let build = |revision| package::build_deb(&artifacts::binary("swarmlite"), revision).map_err(Outcome::failed);
    let packages = format!("{}:{}", build("1")?.display(), build("2")?.display());
    package::ensure_container_tools().map_err(Outcome::failed)?;
    Ok(context.tests(command.arg("--nocapture").args(skip(MIGRATE_TESTS)).env(package::ENV_PACKAGES, packages)))
}

/// Runs the migration tests, which boot the same Debian systems as the package tests.
fn migrate(context: Context) -> StepResult {
    let mut command = context.test_command("package")?;
    package::ensure_container_tools().map_err(Outcome::failed)?;
    command.env(newer_engine::ENV_INSTALL_ROOT, newer_engine::ensure_unpacked().map_err(Outcome::failed)?);
    command.args(end_to_end::test_args("package")).arg("migrate::swarm_of_");
    Ok(context.tests(end_to_end::set_test_env(&mut command, None)))
}

/// Returns whether a step has this name.
pub(crate) fn is_step(name: &str) -> bool {
    DEFAULT.iter().chain(EXTENDED).chain(ON_REQUEST).any(|step| step.name == name)
}
