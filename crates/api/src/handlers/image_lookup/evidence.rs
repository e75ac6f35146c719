//! Combines the answers of the registry and the nodes into the result for one image. Performs no I/O.

use control::alert_kind::one_line;
use docker_api::{ResolvedImage, is_registry_denial};
use model::{Digest, ImageAccess, ImageReference, Platform, RegistryAnswer, is_rate_limit};

/// The answers so far about an image that has no record in the swarm.
pub(super) struct Evidence {
    pub(super) name: String,
    /// The answer to the client's login, or to an anonymous lookup.
    first: RegistryAnswer,
    /// The most informative answer.
    best: RegistryAnswer,
    has_sent_login: bool,
    /// Whether the image was pushed to the swarm, so that no registry is expected to have it.
    was_pushed: bool,
    /// Whether the registry has refused every lookup, and not because of a rate limit.
    is_always_refused: bool,
    answering_nodes: usize,
    nodes_with_login: usize,
    nodes_without_image: usize,
}

pub(super) fn resolved<'a>(
    name: &str,
    digest: &Digest,
    platforms: impl Iterator<Item = &'a Platform>,
) -> ResolvedImage {
    let platforms = platforms.cloned().map(|Platform { architecture, os }| docker_api::Platform { architecture, os });
    ResolvedImage {
        name: name.into(),
        digest: digest.to_string(),
        platforms: platforms.collect(),
        ..Default::default()
    }
}

pub(super) fn unresolved(name: &str, reason: &str) -> ResolvedImage {
    ResolvedImage { name: name.into(), error: one_line(reason.trim()), ..Default::default() }
}

/// Returns whether another login may find the image. Some registries report a private image as not found.
pub(super) fn is_refusal(answer: &RegistryAnswer) -> bool {
    wants_login(answer) || is_not_found(answer)
}

fn wants_login(answer: &RegistryAnswer) -> bool {
    is_denial(answer) || is_limited(answer)
}

fn is_limited(answer: &RegistryAnswer) -> bool {
    matches!(answer, RegistryAnswer::Failed { status, message } if is_rate_limit(*status, message))
}

fn is_denial(answer: &RegistryAnswer) -> bool {
    matches!(answer, RegistryAnswer::Failed { status, message } if is_registry_denial(*status, message))
}

fn is_not_found(answer: &RegistryAnswer) -> bool {
    matches!(answer, RegistryAnswer::Failed { status: 404, .. }) && !is_denial(answer)
}

fn is_found(answer: &RegistryAnswer) -> bool {
    matches!(answer, RegistryAnswer::Found { .. })
}

impl Evidence {
    pub(super) fn new(name: &str, first: RegistryAnswer, has_sent_login: bool, was_pushed: bool) -> Evidence {
        Evidence {
            name: name.to_owned(),
            best: first.clone(),
            is_always_refused: is_refusal(&first) && !is_limited(&first),
            first,
            has_sent_login,
            was_pushed,
            answering_nodes: 0,
            nodes_with_login: 0,
            nodes_without_image: 0,
        }
    }

    pub(super) fn is_resolved(&self) -> bool {
        is_found(&self.best)
    }

    /// Returns whether the answer of another node can change the result.
    pub(super) fn needs_nodes(&self) -> bool {
        if self.is_resolved() {
            is_refusal(&self.first) && self.nodes_with_login == self.answering_nodes
        } else {
            is_refusal(&self.first) || self.was_pushed
        }
    }

    /// Adds the answer to a lookup with another login.
    pub(super) fn add_answer(&mut self, answer: RegistryAnswer) {
        self.is_always_refused &= is_refusal(&answer) && !is_limited(&answer);
        if !self.is_resolved() && self.is_login_working(&answer) {
            self.best = answer;
        }
    }

    pub(super) fn add_node(&mut self, access: ImageAccess) {
        self.answering_nodes += 1;
        self.nodes_without_image += usize::from(access.is_missing);
        if let Some(answer) = access.registry {
            self.nodes_with_login += usize::from(is_found(&answer));
            self.add_answer(answer);
        }
    }

    /// Returns whether a login got further than the first lookup.
    fn is_login_working(&self, answer: &RegistryAnswer) -> bool {
        is_found(answer) || wants_login(&self.first) && is_not_found(answer)
    }

    pub(super) fn conclude(&self, ready_nodes: usize) -> ResolvedImage {
        let is_all = |nodes: usize| nodes > 0 && nodes == ready_nodes;
        let is_denied = is_denial(&self.best);
        let is_private = wants_login(&self.best) || is_refusal(&self.first) && self.is_resolved();
        let is_unavailable = !self.is_resolved() && (self.is_always_refused || self.was_pushed);
        let result = match &self.best {
            RegistryAnswer::Found { digest, platforms } => resolved(&self.name, digest, platforms.iter()),
            RegistryAnswer::Failed { message, .. } | RegistryAnswer::Unknown(message) => {
                unresolved(&self.name, message)
            }
        };
        ResolvedImage {
            is_denied,
            is_not_found: is_not_found(&self.best),
            is_login_accepted: self.has_sent_login && is_found(&self.first),
            needs_login: is_private && !is_all(self.nodes_with_login),
            is_gone: ImageReference::new(&self.name).is_pinned() && is_unavailable && is_all(self.nodes_without_image),
            ..result
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16) -> RegistryAnswer {
        let digest: Digest = format!("sha256:{}", "a".repeat(64)).parse().unwrap();
        match status {
            200 => RegistryAnswer::Found { digest, platforms: Vec::new() },
            _ => RegistryAnswer::Failed { status, message: "no".into() },
        }
    }

    #[test]
    fn result_claims_only_what_the_answers_show() {
        // The swarm has two ready nodes. Each answer is the status for the node's login, and whether it lacks the image.
        for (first, nodes, expected) in [
            (401, vec![(Some(200), true), (Some(200), true)], "resolved"),
            (404, vec![(Some(200), true), (None, true)], "resolved login"),
            (401, vec![(Some(200), true)], "resolved login"),
            (401, vec![(Some(401), true), (None, true)], "denied login gone"),
            (401, vec![(Some(404), true), (None, true)], "absent gone"),
            (401, vec![(Some(500), true), (None, true)], "denied login"),
            (404, vec![(None, true), (None, false)], "absent"),
            (404, vec![(None, true)], "absent"),
            (429, vec![(Some(200), true), (Some(200), true)], "resolved"),
            (429, vec![(Some(200), true), (None, true)], "resolved login"),
            (429, vec![(None, true), (None, true)], "login"),
            (401, vec![(Some(429), true), (None, true)], "denied login"),
            (500, vec![(None, true), (None, true)], ""),
        ] {
            let mut evidence = Evidence::new("app@sha256:a", answer(first), false, false);
            for &(status, is_missing) in &nodes {
                evidence.add_node(ImageAccess { registry: status.map(answer), is_missing });
            }
            let result = evidence.conclude(2);
            assert_eq!(
                [!result.digest.is_empty(), result.is_denied, result.is_not_found, result.needs_login, result.is_gone],
                ["resolved", "denied", "absent", "login", "gone"].map(|word| expected.contains(word)),
                "{first} {nodes:?}"
            );
        }
    }
}
