//! The reasons to reject a source, and their messages.

use crate::relative_mounts::source::{Facts, Source};

/// A reason to reject a source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::relative_mounts) enum Refusal {
    /// The Compose line does not say enough, for the reason that this end of a sentence gives.
    Unclear(String),
    /// Like `Unclear`, but `deploy` would accept the source.
    NeedsDeploy(String),
    /// The running service writes to this other path.
    ReplacesBind(String),
    /// This node does not answer.
    SilentNode(String),
    /// This node has the Compose project, and does not answer.
    SilentProjectNode(String),
    NotFoundInHome,
    UntrackedKey,
    NeedsGit,
    FileNeedsSubpaths,
    /// The source is inside the volume of this other one.
    PartNeedsSubpaths(String),
}

impl Refusal {
    pub(in crate::relative_mounts) fn message(&self, source: &Source, facts: &Facts) -> String {
        let path = &source.path;
        match self {
            Refusal::Unclear(reason) => source.question(reason),
            Refusal::NeedsDeploy(reason) => format!(
                "{}\n  Or run `swarmlite deploy`, which lets Git tell the project's files from data.",
                source.question(reason)
            ),
            Refusal::ReplacesBind(bound) => {
                source.question(&format!("would replace {bound}, which the running service writes to"))
            }
            Refusal::SilentNode(node) => {
                source.question(&format!("may have data on node {node}, which does not answer"))
            }
            Refusal::SilentProjectNode(node) => format!(
                "`{path}` may have files on node {node}, which has this Compose project but does not answer: start \
                 that node, or remove it from the swarm"
            ),
            Refusal::NotFoundInHome => format!(
                "`{path}` was not found on a node, and nothing is sent from your home directory: write its absolute \
                 path on the nodes, or copy it into the project"
            ),
            Refusal::UntrackedKey => format!(
                "`{path}` has a private key or a `.env` file that Git does not track, so it is not sent: use \
                 `secrets`, or copy it to a node and write its absolute path{}",
                if source.is_written() && !source.is_file() { "; if it is data, add `:rw`" } else { "" }
            ),
            Refusal::NeedsGit => format!(
                "`{path}` receives the files that Git tracks, but Git cannot list them here: deploy from a checkout in \
                 which `git ls-files` works"
            ),
            Refusal::FileNeedsSubpaths => {
                source.question("is a writable file, which needs Docker Engine 26 or later on all nodes")
            }
            Refusal::PartNeedsSubpaths(outer) => format!(
                "`{path}` is a part of volume {}, which only Docker Engine 26 or later can mount: upgrade the nodes' \
                 engines, or mount all of `{outer}`",
                facts.name(outer)
            ),
        }
    }
}
