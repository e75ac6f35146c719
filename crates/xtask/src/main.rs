//! `cargo xtask …`: everything one does with this repository besides writing code.
//!
//! **Owns** the order of the checks, the house rules that no compiler knows ([`tidy`], [`licences`]), and the private
//! Docker Engine that tests and demo run on ([`docker`]).
//!
//! **Must never** hold product logic, or need a dependency.

#![forbid(unsafe_code)]
// A build tool runs on the real machine only; the seams are for what the simulation must reach.
#![allow(clippy::disallowed_methods)]

mod artifacts;
mod bench;
mod circles;
mod cited_tests;
mod compatibility_table;
mod context;
mod deny;
mod docker;
mod end_to_end;
mod failure_summary;
mod features;
mod layers;
mod licenses;
mod newer_engine;
mod outcome;
mod package;
mod run;
mod security_table;
mod simulation;
mod specification;
mod steps;
mod test;
mod tidy;
mod unit;
mod upgrade;

use std::process::ExitCode;

const USAGE: &str = "\
cargo xtask demo                a cluster on this machine: see a service survive the death of its leader
cargo xtask test [STEP…]        run the default checks and tests; ends with `N passed, N failed`
cargo xtask test --all [--seed N]   also run the slow steps, and use a random seed
cargo xtask test --list         the steps
cargo xtask tidy                the house rules
cargo xtask licences            the licences of all dependencies
cargo xtask sim --seeds A..B    simulate a range of seeds
cargo xtask sim --seed N --trace   replay one, and print what happened
cargo xtask fuzz [--seconds N] [--target T] [--seed S]   bent inputs at every parser; --list says which
cargo xtask deny                sources, bans, licences and advisories of all dependencies
cargo xtask advisories          the advisories alone: needs a way to github.com, and says when it has none
cargo xtask chaos [SCENARIO…]   the chaos tests, on real processes and a real Docker Engine
cargo xtask conformance [TEST…] the unmodified docker CLI against a cluster
cargo xtask ansible             Ansible's modules against a cluster; fetches half a gigabyte
cargo xtask compare [--write]   the same commands to a real Docker Swarm: what differs without an explanation fails
cargo xtask bench [--quick] [--rows 1,2]   speed and size, beside Docker Swarm's in the same run
cargo xtask bench --help        what else it can do
cargo xtask soak [--minutes N]  a day of a swarm in two hours: what holds more afterwards than before
cargo xtask upgrade [REVISION]  a swarm of an earlier release becomes one of this, node by node
cargo xtask package             a Debian package and an archive, to install
cargo xtask docker up|down      the private Docker Engine that the tests use when the machine runs none
cargo xtask docker up|down newer  one of today's beside it, for tests by hand
";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let (command, rest) = match args.split_first() {
        Some((command, rest)) => (command.as_str(), rest),
        None => ("help", &[][..]),
    };
    let outcome = match command {
        "test" => test::run(rest),
        "tidy" => tidy::command(),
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
        "soak" => end_to_end::soak(rest),
        "upgrade" => upgrade::command(rest),
        "docker" => docker::command(rest),
        "package" => package::command(rest),
        "help" | "--help" | "-h" => {
            print!("{USAGE}");
            Ok(())
        }
        other => Err(format!("unknown command `{other}`\n\n{USAGE}")),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            // Empty when everything has been said.
            if !message.is_empty() {
                eprintln!("{message}");
            }
            ExitCode::FAILURE
        }
    }
}
