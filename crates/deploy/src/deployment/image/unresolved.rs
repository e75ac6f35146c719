//! Explains the images that no registry supplies. They do not stop a deployment, because a node may have them.

use super::image_of;
use crate::context::list_in_stack;
use crate::deployment::{Deployment, ResolvedService};
use docker_api::{DryRunReport, PlanEnd, ResolvedImage, StackChanges, Task};
use model::ImageReference;
use std::collections::BTreeSet;

/// Returns the note for a tag without a digest. `sends_logins` is the option of the deployment.
pub(super) fn note(image: &ResolvedImage, sends_logins: Option<bool>) -> String {
    let ResolvedImage { name, error, .. } = image;
    let registry = ImageReference::new(name).registry().map(|host| format!(" {host}")).unwrap_or_default();
    let retry = if sends_logins == Some(false) { "with --with-registry-auth" } else { "again" };
    let log_in = format!("run `docker login{registry}`, and deploy {retry}");
    let consequence = "so it runs only on nodes that already have it";
    if image.is_not_found {
        format!("Note: the registry has no image {name}, {consequence}: check the name and the tag")
    } else if image.is_denied {
        format!(
            "Note: the registry denied access to image {name}, {consequence}: check the name, or for a private image, \
             {log_in}"
        )
    } else {
        let advice = if image.needs_login { format!("; for a higher rate limit, {log_in}") } else { String::new() };
        format!("Note: image {name} is not pinned to a digest, so each node uses its own: {error}{advice}")
    }
}

impl Deployment<'_> {
    /// Leaves a note only with the first service of its image. Docker warns about each service.
    pub(in crate::deployment) fn drop_repeated_notes(&self, services: &mut [ResolvedService]) {
        let mut seen = BTreeSet::new();
        for service in services.iter_mut().filter(|_| self.options.policy.has_own_output) {
            service.warning.take_if(|note| !seen.insert(note.clone()));
        }
    }

    /// Withdraws a plan's prediction of convergence if a changed service has an image that no registry supplies, and
    /// that no task of the stack has run. The manager's simulation assumes that all images are available.
    pub(in crate::deployment) async fn qualify_outcome(&self, changes: &StackChanges, plan: &mut DryRunReport) {
        let is_unresolved = |image: &&str| self.known.found.get(*image).is_some_and(|found| found.digest.is_empty());
        let mut doubtful = changes.services.iter().map(image_of).filter(is_unresolved).collect::<BTreeSet<_>>();
        if doubtful.is_empty() || plan.end() != PlanEnd::Settled {
            return;
        }
        // If the tasks cannot be read, the doubt remains.
        let tasks: Vec<Task> = list_in_stack(self.ctx, "/tasks", self.stack).await.unwrap_or_default();
        let working = tasks.iter().filter(|task| matches!(task.status.state.as_str(), "running" | "complete"));
        for container in working.flat_map(|task| &task.spec.container_spec) {
            doubtful.remove(container.image.as_str());
        }
        if !doubtful.is_empty() {
            let images = Vec::from_iter(doubtful).join(", ");
            plan.ends = format!("unknown, because the nodes may be unable to get {images}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_names_the_cause_and_the_remedy() {
        let image = |name: &str| ResolvedImage { name: name.into(), error: "REASON".into(), ..Default::default() };
        let denied = |name| ResolvedImage { is_denied: true, needs_login: true, ..image(name) };
        for (found, sends_logins, end) in [
            (ResolvedImage { is_not_found: true, ..image("web:9") }, None, "have it: check the name and the tag"),
            (denied("team/web:1"), None, "run `docker login`, and deploy again"),
            (denied("r.test/web:1"), Some(false), "run `docker login r.test`, and deploy with --with-registry-auth"),
            (
                ResolvedImage { needs_login: true, ..image("web:1") },
                None,
                "limit, run `docker login`, and deploy again",
            ),
            (image("web:1"), None, "so each node uses its own: REASON"),
        ] {
            let text = note(&found, sends_logins);
            assert!(text.ends_with(end), "{text}");
        }
    }
}
