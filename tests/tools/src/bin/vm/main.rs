//! `cargo xtask test vm`: installs the release package on two Debian 13 virtual machines, and checks that the swarm
//! survives what happens to real servers. It uses only the CLI and SSH.
//!
//! The arguments are a working directory, the package of release 0.5.0, and the package under test. For
//! `cargo xtask test release`, they are a working directory and the directory of a release.

#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods)] // uses real processes and time

mod firewalls;
mod host;
mod lab;
mod power;
mod release;
mod shell;
mod software;
mod swarm;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use lab::{Lab, Machines};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;
use swarm::Swarm;
use swarmlite_tests::Outcome;
use swarmlite_tests::cluster::log_step;

/// A name, and a function that causes the event and checks the recovery.
type Event = (&'static str, fn(&mut Swarm) -> LocalBoxFuture<'_, Outcome<()>>);

/// The events, in order. Each starts with a working swarm, and all but the last leave one.
const EVENTS: &[Event] = &[
    ("upgrade", |swarm| software::upgrade(swarm).boxed_local()),
    ("restart-swarmlite", |swarm| software::restart_swarmlite(swarm).boxed_local()),
    ("pause", |swarm| power::pause(swarm).boxed_local()),
    ("restart-docker", |swarm| software::restart_docker(swarm).boxed_local()),
    ("live-restore", |swarm| software::restart_docker_with_live_restore(swarm).boxed_local()),
    ("restart-networkd", |swarm| host::restart_networkd(swarm).boxed_local()),
    ("restart-nftables", |swarm| firewalls::restart_nftables(swarm).boxed_local()),
    ("full-disk", |swarm| host::full_disk(swarm).boxed_local()),
    ("out-of-memory", |swarm| host::out_of_memory(swarm).boxed_local()),
    ("clock-jump", |swarm| host::clock_jump(swarm).boxed_local()),
    ("new-address", |swarm| host::new_address(swarm).boxed_local()),
    ("reboot-worker", |swarm| power::reboot_worker(swarm).boxed_local()),
    ("reboot-manager", |swarm| power::reboot_manager(swarm).boxed_local()),
    ("reboot-all", |swarm| power::reboot_all(swarm).boxed_local()),
    ("boot-in-the-past", |swarm| power::boot_in_the_past(swarm).boxed_local()),
    ("ufw", |swarm| firewalls::ufw(swarm).boxed_local()),
    ("firewalld", |swarm| firewalls::firewalld(swarm).boxed_local()),
    // These come late, because `doctor` rightly reports a service whose tasks have failed repeatedly.
    ("reset-worker", |swarm| power::reset_worker(swarm).boxed_local()),
    ("reset-all-after-move", |swarm| power::reset_all_after_move(swarm).boxed_local()),
    ("reset-manager-after-restore", |swarm| power::reset_manager_after_restore(swarm).boxed_local()),
    ("uninstall", |swarm| software::uninstall(swarm).boxed_local()),
];

#[tokio::main]
async fn main() -> ExitCode {
    let mut passed = 0;
    let outcome = run(&mut passed).await.inspect_err(|error| eprintln!("{error}"));
    println!("{passed} passed, {} failed", u8::from(outcome.is_err()));
    if outcome.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

async fn run(passed: &mut usize) -> Outcome<()> {
    match &std::env::args_os().skip(1).map(PathBuf::from).collect::<Vec<_>>()[..] {
        [dir, old, new] => run_events(Lab::open(dir.clone(), Machines::Prepared)?, old, new, passed).await,
        [dir, release] => release::run(&Lab::open(dir.clone(), Machines::Fresh)?, release, passed).await,
        _ => Err("the paths of the packages are missing: run `cargo xtask test vm`".into()),
    }
}

async fn run_events(lab: Lab, old: &Path, new: &Path, passed: &mut usize) -> Outcome<()> {
    let events = lab::selected(EVENTS)?;
    let mut swarm = Swarm::new(lab);
    let scenario = async {
        let is_reused = Lab::is_reused();
        if !is_reused {
            log_step("booting the machines");
            swarm.lab.start().await?;
        }
        let copy = format!("rm -rf old new; mkdir old new; cp '{}' old; cp '{}' new", old.display(), new.display());
        swarm.laptop.run(&copy).await?;
        if !is_reused {
            log_step("creating the swarm");
            swarm.create(if events.iter().any(|(name, _)| *name == "upgrade") { "old" } else { "new" }).await?;
        }
        for (name, event) in events {
            let started = Instant::now();
            log_step(name);
            swarm.restart_writer().await.map_err(|error| format!("before {name}: {error}"))?;
            event(&mut swarm).await.map_err(|error| format!("{name}: {error}"))?;
            log_step(&format!("{name}: passed in {} s", started.elapsed().as_secs()));
            *passed += 1;
        }
        Ok(())
    };
    let outcome: Outcome<()> = scenario.await;
    swarm.lab.finish(outcome).await
}
