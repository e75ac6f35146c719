//! The `vm` step of `cargo xtask test`: builds the release packages, and runs the test on virtual machines.

use crate::context::Context;
use crate::outcome::{Outcome, StepResult};
use crate::{artifacts, package, run, tools, upgrade};
use std::process::Command;

const TOOLS: &[tools::Tool] = &[
    ("curl", "curl"),
    ("dnsmasq", "dnsmasq-base"),
    ("ip", "iproute2"),
    ("kill", "procps"),
    ("mke2fs", "e2fsprogs"),
    ("mmdebstrap", "mmdebstrap"),
    ("ssh", "openssh-client"),
];

pub(crate) fn run(context: Context) -> StepResult {
    Ok(context.tests(&mut command().map_err(Outcome::failed)?))
}

fn command() -> Result<Command, String> {
    if !run::is_root() || std::env::consts::ARCH != "x86_64" {
        return Err("the virtual machines require root on an x86-64 host".into());
    }
    tools::ensure(TOOLS)?;
    let earlier = upgrade::sources(upgrade::LATEST_RELEASE)?;
    let old = package::build_deb_from(&earlier, &package::build_release(&earlier, &earlier.join("target"))?, "1")?;
    let new = package::build_deb(&package::build_release(&run::root(), &run::target())?, "2")?;
    artifacts::build_binaries(&["swarmlite-vm"])?;
    let mut command = Command::new(artifacts::binary("swarmlite-vm"));
    command.arg(run::target().join("vm")).args([old, new]).env("PATH", tools::path());
    Ok(command)
}
