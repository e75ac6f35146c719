//! The `workflows` step, which checks the GitHub workflows with actionlint, and the CI scripts with ShellCheck.

use crate::context::Context;
use crate::outcome::{Outcome, StepResult};
use crate::{artifacts, run, tools};
use std::process::Command;

/// The conda-forge packages. They are pinned, because new releases add checks.
const PACKAGES: [&str; 2] = ["actionlint ==1.7.12", "shellcheck ==0.11.0"];

/// Runs the step.
pub(crate) fn check(context: Context) -> StepResult {
    let prefix =
        tools::from_conda_forge(&PACKAGES.join("-").replace(" ==", "-"), &PACKAGES).map_err(Outcome::failed)?;
    let (root, shellcheck) = (run::root(), prefix.join("bin/shellcheck"));
    let mut workflows = Command::new(prefix.join("bin/actionlint"));
    // The files are named, because actionlint finds them by itself only in a Git checkout.
    workflows.arg("-shellcheck").arg(&shellcheck).args(run::files(&root.join(".github/workflows"))).current_dir(&root);
    let mut scripts = Command::new(&shellcheck);
    scripts.args(run::files(&root.join(".github/scripts"))).arg(root.join(artifacts::LINT_WRAPPER));
    Ok(context.check(&mut workflows).and(context.logging_to("workflows-scripts").check(&mut scripts)))
}
