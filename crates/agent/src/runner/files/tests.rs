//! Tests of building a task's secret and config files: templates, missing data and update signals.

use super::*;
use crate::step::TaskGoal;
use crate::testing::test_task;
use model::{
    ConfigReference, ConfigTarget, DataSelection, DependencyId, FileMode, FileTarget, Platform, SecretReference,
    testing,
};
use std::sync::Arc;

fn payload(n: u8, version: u64) -> PayloadId {
    PayloadId { of: DependencyId::Secret(testing::id(n.into())), version }
}

/// Returns a directive for a task with the secrets `s0`, `s1` and so on. `given` has each secret's version and update
/// signal. `have` lists the payloads on the node, and `complete` means that no more will arrive.
fn directive_with(given: &[(u64, Option<&str>)], have: &[PayloadId], complete: bool) -> TaskDirective {
    let mut task = test_task(1);
    let secret = |(n, (version, signal)): (usize, &(u64, Option<&str>))| SecretReference {
        secret_id: testing::id(n as u64),
        secret_name: format!("s{n}").parse().unwrap(),
        target: FileTarget {
            path: format!("s{n}").parse().unwrap(),
            uid: 0,
            gid: 0,
            mode: FileMode::DEFAULT,
            is_directory: false,
        },
        given: DataSelection { version: Some(*version), signal: signal.and_then(Signal::parse), templating: None },
        variables: Default::default(),
    };
    Arc::make_mut(&mut task.spec).container_mut().unwrap().secrets = given.iter().enumerate().map(secret).collect();
    let data = have.iter().map(|id| (id.clone(), Data::of_secret(b"hunter2".as_slice()).unwrap())).collect();
    let payloads = TaskPayloads::for_task(&task, &data, complete);
    TaskDirective { task: Arc::new(task), goal: TaskGoal::Running, payloads }
}

fn node() -> TemplateContext {
    let platform = Platform { architecture: "x86_64".into(), os: "linux".into() };
    TemplateContext { id: "n1".into(), hostname: "host".into(), platform }
}

/// Returns a directive for a task that has one secret, some environment variables, and a config with the template
/// `text`.
fn templated(text: &str) -> TaskDirective {
    let mut directive = directive_with(&[(1, None)], &[payload(0, 1)], true);
    let container = Arc::make_mut(&mut Arc::make_mut(&mut directive.task).spec).container_mut().unwrap();
    container.env = vec!["A=1".into(), "B=".into(), "A={{.Task.Slot}}+1".into()];
    container.configs = vec![ConfigReference {
        config_id: "c".repeat(25).parse().unwrap(),
        config_name: "conf".parse().unwrap(),
        target: ConfigTarget::File(FileTarget {
            path: "/conf".parse().unwrap(),
            uid: 0,
            gid: 0,
            mode: FileMode::DEFAULT,
            is_directory: false,
        }),
        given: DataSelection { version: Some(1), signal: None, templating: Some(Templating::Golang) },
    }];
    let id = PayloadId { of: container.configs[0].config_id.clone().into(), version: 1 };
    directive.payloads.data.insert(id, Data::of_config(text.as_bytes()).unwrap());
    directive
}

// Promise: secret-templates
#[test]
fn templates_render_task_values_and_payloads() {
    let render = |text: &str| {
        let files = host_files(&templated(text), false, &node()).map_err(|e| e.to_string())?.unwrap();
        Ok::<_, String>(String::from_utf8(files[1].data.as_ref().unwrap().expose().to_vec()).unwrap())
    };
    let task = test_task(1);
    let text = "{{.Service.Name}} {{.Task.Name}} {{.Task.Slot}} {{.Node.ID}} {{.Node.Hostname}} {{.Node.Platform.OS}} \
                {{.Node.Platform.Architecture}} {{env \"A\"}} {{env \"B\"}}{{env \"C\"}} {{secret \"s0\"}}";
    let expected = format!("{} {} {} n1 host linux x86_64 1+1  hunter2", task.service_name, task.name(), task.slot);
    assert_eq!(render(text), Ok(expected));
    let itself = render("{{config \"/conf\"}}x").unwrap();
    assert_eq!(itself, "{{config \"/conf\"}}xx", "inserted data is not rendered again");
    let none = "config conf: the template refers to \"s9\", which is not a secret target of the task";
    assert_eq!(render("{{secret \"s9\"}}"), Err(none.into()));
    assert!(render("{{env \"C\"}}").unwrap_err().contains("has 0 bytes"));
    assert!(render(&"{{secret \"s0\"}}{{.Task.Name}}".repeat(30_000)).unwrap_err().contains("1024000 bytes or more"));
    let bomb = "{{config \"/conf\"}}".repeat(50_000);
    assert!(render(&bomb).unwrap_err().contains("1024000 bytes or more"));
}

#[test]
fn files_are_complete_pending_or_deleted() {
    let both = [(1, None), (2, None)];
    let all = directive_with(&both, &[payload(0, 1), payload(1, 2)], true);
    let files = host_files(&all, false, &node()).unwrap().unwrap();
    assert_eq!(files.iter().map(|f| f.path.as_str()).collect::<Vec<_>>(), ["/run/secrets/s0", "/run/secrets/s1"]);
    assert!(!format!("{all:?} {files:?}").contains("hunter2"));
    let other_version = [payload(0, 1), payload(1, 1)];
    assert_eq!(host_files(&directive_with(&both, &other_version, false), false, &node()), Ok(None));
    let gone = host_files(&directive_with(&both, &other_version, true), false, &node()).unwrap_err();
    assert_eq!(gone.to_string(), format!("secret s1 (secret {:025}) no longer exists", 1));
    // If the files on the host are already up to date, missing payloads are not an error.
    assert!(
        host_files(&directive_with(&both, &[], true), true, &node()).unwrap().unwrap().iter().all(|f| f.data.is_none())
    );
}

#[test]
fn only_companions_signal_and_each_signal_once() {
    let names = |before: &[(u64, Option<&str>)], now: &[(u64, Option<&str>)]| {
        let before = version_note(&directive_with(before, &[], true).task);
        let signals = signals(&before, &directive_with(now, &[], true).task);
        signals.iter().map(|s| s.as_str().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(names(&[(1, None), (1, None)], &[(2, Some("HUP")), (1, Some("USR1"))]), ["SIGHUP"]);
    assert_eq!(names(&[(1, None), (1, None)], &[(2, Some("HUP")), (3, Some("HUP"))]), ["SIGHUP"]);
    assert_eq!(names(&[(1, None), (1, None)], &[(2, Some("USR1")), (3, Some("HUP"))]), ["SIGHUP", "SIGUSR1"]);
    assert!(names(&[(1, None)], &[(1, Some("HUP"))]).is_empty());
}
