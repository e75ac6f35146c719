//! Checks whether a task's spec can be turned into a container.

use model::{Mount, MountKind, Task, TemplateContext, TemplateValue};

/// Validates a task as far as possible without the engine. Docker's executor makes these checks before it accepts a
/// task, and uses the same messages (moby daemon/cluster/executor/container/validate.go).
///
/// # Errors
/// Returns the message for an invalid mount or template.
pub(crate) fn validate_task(task: &Task) -> Result<(), String> {
    let Some(container) = task.spec.container() else { return Ok(()) };
    container.mounts.iter().try_for_each(check_mount)?;
    let id = task.node_id.as_ref().map(ToString::to_string).unwrap_or_default();
    let (node, mut uses_engine_info) = (TemplateContext { id, ..TemplateContext::default() }, false);
    let expanded = container.expanded(|value| {
        // Values from the engine (hostname, OS, architecture) are still empty here, so an `if` in the template may take
        // the wrong branch. Errors are therefore ignored if the template uses any of these values.
        uses_engine_info |= needs_engine_info(value);
        node.value(task, value)
    });
    match expanded {
        Err(error) if !uses_engine_info => Err(error.to_string()),
        _ => Ok(()),
    }
}

/// Returns whether a template value comes from the engine's node description.
pub(crate) fn needs_engine_info(value: &TemplateValue) -> bool {
    use TemplateValue::{NodeArchitecture, NodeHostname, NodeOs};
    matches!(value, NodeHostname | NodeOs | NodeArchitecture)
}

/// Validates a mount. Without this check, the container API would treat a volume with an absolute source as a bind
/// mount, and a bind mount with a relative source as a volume.
fn check_mount(mount: &Mount) -> Result<(), String> {
    let (source, target) = (mount.source.as_str(), mount.target.as_str());
    let absolute = source.starts_with('/');
    let error = if !target.starts_with('/') {
        format!("invalid mount target, must be an absolute path: {target}")
    } else {
        match mount.kind {
            MountKind::Bind if !absolute => {
                format!("invalid bind mount source, must be an absolute path: {source}")
            }
            MountKind::Volume if absolute => {
                format!("invalid volume mount source, must not be an absolute path: {source}")
            }
            MountKind::Tmpfs if !source.is_empty() => "invalid tmpfs source, source must be empty".to_owned(),
            MountKind::Image if source.is_empty() => "invalid image mount source, must not be empty".to_owned(),
            _ => return Ok(()),
        }
    };
    Err(error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::test_task;
    use model::{ContainerSpec, Inherited, Platform};
    use std::sync::Arc;

    fn task(change: impl FnOnce(&mut ContainerSpec)) -> Task {
        let mut task = test_task(3);
        change(Arc::make_mut(&mut task.spec).container_mut().unwrap());
        let labels = [("zone".to_owned(), "a".to_owned())].into();
        task.inherited = Some(Arc::new(Inherited { service_labels: labels, ..Inherited::default() }));
        task
    }

    fn hostname(text: &str, slot: u64) -> Result<String, String> {
        let mut task = task(|c| c.hostname = text.to_owned());
        task.slot = slot;
        let platform = Platform { architecture: "x86_64".into(), os: "linux".into() };
        let node = TemplateContext { id: "n1".into(), hostname: "host".into(), platform };
        node.expand(&task, task.spec.container().unwrap()).map(|c| c.hostname.clone()).map_err(|e| e.to_string())
    }

    #[test]
    fn templates_expand_service_node_and_task_values() {
        for (text, expanded) in [
            ("{{.Service.Name}}-{{.Task.Slot}}", "web-3".to_owned()),
            ("{{.Service.ID}}", test_task(3).service_id.to_string()),
            ("{{.Node.ID}}.{{.Node.Hostname}}.{{.Node.Platform.OS}}", "n1.host.linux".into()),
            ("{{.Node.Platform.Architecture}}", "x86_64".into()),
            ("{{.Task.ID}}", test_task(3).id.to_string()),
            ("{{.Task.Name}}", test_task(3).name()),
            ("{{index .Service.Labels \"zone\"}}{{index .Service.Labels \"none\"}}", "a".into()),
            ("{{.Service.Labels.zone}}", "a".into()),
            ("{{if eq .Task.Slot \"3\"}}{{.Node.Hostname}}{{else}}{{.Service.Labels.none}}{{end}}", "host".into()),
        ] {
            assert_eq!(hostname(text, 3), Ok(expanded), "{text}");
        }
        assert_eq!(hostname("{{.Task.Slot}}", 0).as_deref(), Ok("n1"), "a task without a slot uses the node ID");
        let missing = hostname("{{.Service.Labels.none}}", 3).unwrap_err();
        assert!(missing.starts_with("expanding hostname failed: map has no entry for key \"none\""), "{missing}");
    }

    #[test]
    fn invalid_mounts_and_templates_are_rejected() {
        let mount = |kind, source: &str, target: &str| {
            let (source, target) = (source.to_owned(), target.to_owned());
            validate_task(&task(|c| c.mounts = vec![Mount { kind, source, target, ..Mount::default() }]))
        };
        assert_eq!(mount(MountKind::Volume, "v-{{.Task.Slot}}", "/v"), Ok(()));
        for (kind, source, target, expected) in [
            (MountKind::Volume, "v", "v", "invalid mount target, must be an absolute path: v"),
            (MountKind::Volume, "/v", "/v", "invalid volume mount source, must not be an absolute path: /v"),
            (MountKind::Bind, "v", "/v", "invalid bind mount source, must be an absolute path: v"),
            (MountKind::Tmpfs, "v", "/v", "invalid tmpfs source, source must be empty"),
            (MountKind::Image, "", "/v", "invalid image mount source, must not be empty"),
        ] {
            assert_eq!(mount(kind, source, target), Err(expected.to_owned()));
        }
        let depends = "{{if eq .Node.Hostname \"h\"}}a{{else}}{{.Service.Labels.none}}{{end}}";
        assert_eq!(
            validate_task(&task(|c| c.hostname = depends.into())),
            Ok(()),
            "not decidable until the engine is queried"
        );
        let error = validate_task(&task(|c| c.env = vec!["A={{.Nope}}".into()])).unwrap_err();
        assert!(error.starts_with("expanding env failed: expanding env \"A\": the template uses {{.Nope}}"), "{error}");
    }
}
