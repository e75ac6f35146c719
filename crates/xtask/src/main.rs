//! Development tasks for this repository, run as `cargo xtask COMMAND`.
//!
//! This crate contains the test runner ([`test`]), the repository checks that the compiler cannot make ([`tidy`],
//! [`licenses`]), and the private Docker Engine for the tests and the demo ([`docker`]). It must not contain product
//! logic or have dependencies.

#![forbid(unsafe_code)]
// Unlike product code, this tool never runs in the deterministic simulator, so it may use the clock, files and sockets
// directly.
#![allow(clippy::disallowed_methods)]

mod artifacts;
mod bench;
mod cited_sections;
mod cited_tests;
mod compatibility_table;
mod context;
mod cpu;
mod cycles;
mod deny;
mod dist;
mod docker;
mod end_to_end;
mod explore;
mod failure_summary;
mod features;
mod layers;
mod licenses;
mod mount_rules;
mod newer_engine;
mod outcome;
mod package;
mod run;
mod security_table;
mod simulation;
mod site;
mod skipped_targets;
mod specification;
mod steps;
mod test;
mod tidy;
mod tools;
mod unit;
mod upgrade;
mod vm;
mod workflows;

use std::process::ExitCode;

const USAGE: &str = "\
cargo xtask demo                          start a local cluster and show a service surviving the loss of the leader
cargo xtask test [STEP…]                  run the default checks and tests; ends with `N passed, N failed`
cargo xtask test --all [--seed N]         also run the slow steps, with a random seed or seed N
cargo xtask test --all vm release         run all steps for a release; if steps are named, a skipped check fails
cargo xtask test --list                   list the steps
cargo xtask tidy                          check the repository rules
cargo xtask licences                      check the licenses of all dependencies
cargo xtask sim --seeds A..B              simulate a range of seeds
cargo xtask sim --seed N --trace          replay one seed and print its trace
cargo xtask fuzz [OPTION…]                send malformed input to every parser; see --help and --list
cargo xtask deny                          check the sources, bans, licenses and advisories of all dependencies
cargo xtask advisories                    check only the advisories; SWARMLITE_ADVISORY_DB names a local database
cargo xtask chaos [SCENARIO…]             run the chaos tests on real processes and a real Docker Engine
cargo xtask conformance [TEST…]           run the unmodified docker CLI against a cluster
cargo xtask ansible                       run Ansible's modules against a cluster; downloads about 500 MB
cargo xtask compare [--write]             compare responses with a real Docker Swarm; fails on unexplained differences
cargo xtask bench [--quick] [--rows 1,2]  measure speed and size, and compare them with Docker Swarm
cargo xtask bench --help                  list the benchmark options
cargo xtask explore [OPTION…]             find faults with generated scenarios on real engines; see --help
cargo xtask soak [OPTION…]                run such scenarios on one swarm for two hours, to detect leaks
cargo xtask upgrade [REVISION]            upgrade a swarm from an earlier release
cargo xtask package                       build a Debian package and an archive for this host
cargo xtask dist [--target NAME]…         build and sign a release for Linux and macOS
cargo xtask site                          build the manual as a site in target/site, and check its links
cargo xtask docker up|down                start or stop the private Docker Engine for hosts that run none
cargo xtask docker up|down newer          start or stop a current Docker Engine release for manual tests
";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let (command, rest) = match args.split_first() {
        Some((command, rest)) => (command.as_str(), rest),
        None => ("help", &[][..]),
    };
    let outcome = match command {
        "test" => test::run(rest),
        "tidy" => tidy::command(steps::is_step),
        "licences" | "licenses" => licenses::command(),
        "sim" => end_to_end::build_and_run(simulation::SIMULATOR, rest),
        "fuzz" => end_to_end::build_and_run(simulation::FUZZER, rest),
        "deny" => deny::command(),
        "advisories" => deny::advisories_command(),
        "demo" => end_to_end::demo(rest),
        "chaos" => end_to_end::chaos(rest),
        "conformance" => end_to_end::conformance(rest),
        "ansible" => end_to_end::ansible(),
        "compare" => end_to_end::compare(rest),
        "bench" => bench::command(rest),
        "explore" => explore::command(rest),
        "soak" => explore::soak(rest),
        "upgrade" => upgrade::command(rest),
        "docker" => docker::command(rest),
        "dist" => dist::command(rest),
        "package" => package::command(rest),
        "site" => site::command(rest),
        "help" | "--help" | "-h" => {
            print!("{USAGE}");
            Ok(())
        }
        other => Err(format!("unknown command `{other}`\n\n{USAGE}")),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            // The message is empty if the command has already printed its errors.
            if !message.is_empty() {
                eprintln!("{message}");
            }
            ExitCode::FAILURE
        }
    }
}
