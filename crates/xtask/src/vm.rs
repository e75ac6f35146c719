//! The `vm` and `release` steps of `cargo xtask test`: build packages, and test them on virtual machines.

use crate::context::Context;
use crate::outcome::{Outcome, StepResult};
use crate::{artifacts, dist, package, run, tools, upgrade};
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

/// The programs that build the disks of the `release` step, in addition to [`TOOLS`].
const RELEASE_TOOLS: &[tools::Tool] =
    &[("arch-test", "arch-test"), ("dpkg-scanpackages", "dpkg-dev"), ("qemu-aarch64-static", "qemu-user-static")];

/// Runs the `vm` step.
pub(crate) fn run(context: Context) -> StepResult {
    let prepare = || {
        let mut command = command()?;
        let earlier = upgrade::sources(upgrade::REFUSED_RELEASE)?;
        let old = package::build_deb_from(&earlier, &package::build_release(&earlier, &earlier.join("target"))?, "1")?;
        command.args([old, dist::build_host_deb()?]);
        Ok(command)
    };
    Ok(context.tests(&mut prepare().map_err(Outcome::failed)?))
}

/// Runs the `release` step.
pub(crate) fn release(context: Context) -> StepResult {
    let mut command = command().map_err(Outcome::failed)?;
    tools::ensure(RELEASE_TOOLS).map_err(Outcome::failed)?;
    Ok(context.tests(command.arg(dist::build_all().map_err(Outcome::failed)?)))
}

fn command() -> Result<Command, String> {
    if !run::is_root() || std::env::consts::ARCH != "x86_64" {
        return Err("the virtual machines require root on an x86-64 host".into());
    }
    tools::ensure(TOOLS)?;
    artifacts::build_binaries(&["swarmlite-vm"])?;
    let mut command = Command::new(artifacts::binary("swarmlite-vm"));
    command.arg(run::target().join("vm")).env("PATH", tools::path());
    Ok(command)
}
