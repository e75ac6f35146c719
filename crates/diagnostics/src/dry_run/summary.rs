//! Describes a deployment's changes in the words of the Compose file, for a terminal. Like [`super::describe`], it shows
//! no value of a variable, a secret or a config.

use super::describe;
use model::{ConfigId, ConfigTarget, ContainerSpec, FileTarget, ImageReference, Service};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::{Object, Snapshot, Transaction};

/// The prefix of the labels that a deployment adds by itself.
const INTERNAL_LABELS: &str = "com.docker.stack.";

/// Returns a line such as `web: image 1.27 → 1.28` for each changed object of the stack. Returns `None` if no change
/// has a short form, because an empty list would mean that nothing changes.
pub fn summarize(
    before: &Snapshot,
    after: &Snapshot,
    transactions: &[Transaction],
    stack: &str,
) -> Option<Vec<String>> {
    let line = |(old, new): (Option<Object>, Option<Object>)| {
        let object = new.as_ref().or(old.as_ref())?;
        let name = object.name()?.to_string();
        let name = name.strip_prefix(&format!("{stack}_")).unwrap_or(&name);
        let changes = match (&old, &new) {
            (Some(Object::Service(old)), Some(Object::Service(new))) => service(old, new).join(", "),
            (None, Some(Object::Service(new))) => format!("new, image {}", tag(new.spec.task.image_reference())),
            (Some(Object::Service(_)), None) => "removed".to_owned(),
            // The services name the files that have changed.
            (None, Some(Object::Config(_))) | (Some(Object::Config(_)), None) => return None,
            _ => return describe::object(old.clone(), new.clone(), &|_| false),
        };
        (!changes.is_empty()).then(|| format!("{name}: {changes}"))
    };
    let ids = describe::changed_ids(transactions);
    Some(Vec::from_iter(ids.iter().filter_map(|id| line((before.get(id), after.get(id))))))
        .filter(|all| !all.is_empty())
}

/// Describes the parts that have a short form, and leaves the others to [`describe::service`].
fn service(old: &Service, new: &Service) -> Vec<String> {
    let (mut out, mut rest) = (Vec::new(), new.clone());
    rest.spec.labels.retain(|label, _| !label.starts_with(INTERNAL_LABELS));
    let internal = old.spec.labels.iter().filter(|(label, _)| label.starts_with(INTERNAL_LABELS));
    rest.spec.labels.extend(internal.map(|(label, value)| (label.clone(), value.clone())));
    if rest.progress.is_run_skipped {
        rest.progress.job = old.progress.job;
    }
    let task = Arc::make_mut(&mut rest.spec.task);
    if let (Some(before), Some(after)) = (old.spec.task.container(), task.container_mut()) {
        let image = std::mem::replace(&mut after.image, before.image.clone());
        out.extend(image_change(&before.image, &image));
        // A plan pushes no image.
        if image != before.image {
            after.is_image_pushed = before.is_image_pushed;
        }
        let changed_variables = differing("variable", &variables(before), &variables(after));
        let companions = differing("file", &files(before), &files(after));
        if let Some(text) = changed_variables {
            after.env.clone_from(&before.env);
            out.push(text);
        }
        out.extend(companions);
        // The control loops select the data of a new spec later, so a missing selection is no change.
        if !out.is_empty() {
            after.configs.clone_from(&before.configs);
            for (secret, earlier) in after.secrets.iter_mut().zip(&before.secrets) {
                secret.given.clone_from(&earlier.given);
            }
        }
        // The platforms come from the image.
        if let (Some(placement), Some(earlier)) = (&mut task.placement, &old.spec.task.placement)
            && image != before.image
        {
            placement.platforms.clone_from(&earlier.platforms);
        }
    }
    out.extend(describe::service(old, &rest, false).iter().map(|change| change.replace(" -> ", " → ")));
    out
}

fn tag(image: &str) -> &str {
    ImageReference::new(image).without_digest()
}

fn image_change(old: &str, new: &str) -> Option<String> {
    let (before, after) = (ImageReference::new(old), ImageReference::new(new));
    let (from, to) = (before.without_digest(), after.without_digest());
    Some(match (before.tag(), after.tag()) {
        _ if old == new => return None,
        _ if from == to => format!("another build of image {to}"),
        (Some(from), Some(to)) if before.name() == after.name() => format!("image {from} → {to}"),
        _ => format!("image {from} → {to}"),
    })
}

fn variables(container: &ContainerSpec) -> BTreeMap<String, &String> {
    container.env.iter().map(|entry| (entry.split('=').next().unwrap_or_default().to_owned(), entry)).collect()
}

fn files(container: &ContainerSpec) -> BTreeMap<String, (&ConfigId, &FileTarget)> {
    let files = container.configs.iter().filter_map(|config| match &config.target {
        ConfigTarget::File(file) => Some((file.path.to_string(), (&config.config_id, file))),
        ConfigTarget::Runtime => None,
    });
    files.collect()
}

/// Names the keys whose values differ.
fn differing<T: PartialEq>(noun: &str, old: &BTreeMap<String, T>, new: &BTreeMap<String, T>) -> Option<String> {
    let keys: BTreeSet<&str> =
        old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)).map(String::as_str).collect();
    let plural = if keys.len() > 1 { "s" } else { "" };
    (!keys.is_empty()).then(|| format!("{noun}{plural} {}", Vec::from_iter(keys).join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing;

    #[test]
    fn change_names_tags_and_variables_but_no_digest_or_value() {
        let with = |image: &str, env: &[&str]| {
            let mut service = testing::service("web");
            service.spec.labels.insert("com.docker.stack.image".into(), tag(image).into());
            let container = Arc::make_mut(&mut service.spec.task).container_mut().unwrap();
            (container.image, container.env) = (image.into(), env.iter().map(ToString::to_string).collect());
            service
        };
        let mut old = with("host:5000/nginx:1.27@sha256:aa", &["A=1", "B=2"]);
        Arc::make_mut(&mut old.spec.task).container_mut().unwrap().is_image_pushed = true;
        for (image, env, expected) in [
            ("host:5000/nginx:1.28@sha256:bb", &["A=1", "B=2"][..], "image 1.27 → 1.28"),
            (
                "host:5000/nginx:1.27@sha256:bb",
                &["A=1", "B=3"],
                "another build of image host:5000/nginx:1.27, variable B",
            ),
            ("host:5000/caddy", &["B=2", "C=secret"], "image host:5000/nginx:1.27 → host:5000/caddy, variables A C"),
        ] {
            assert_eq!(service(&old, &with(image, env)).join(", "), expected);
        }
    }
}
