//! Tests of container creation and of the task lifecycle in each service mode, with the embedded engine.

use crate::common::{Fixture, node_id, task, task_id, with_desired};
use engine::NewContainer;
use model::{DockerSocket, Inherited, Mount, MountKind, Task, TaskState};
use std::sync::Arc;
use std::time::Duration;

fn with_container(mut task: Task, change: impl FnOnce(&mut model::ContainerSpec)) -> Task {
    change(Arc::make_mut(&mut task.spec).container_mut().unwrap());
    task
}

fn created(fixture: &Fixture, task: &Task) -> NewContainer {
    fixture.engine.created(&task.name()).expect("the task should have a container")
}

#[tokio::test(start_paused = true)]
async fn templates_are_expanded_on_the_node() {
    let mut task = with_container(task(3, "web"), |c| {
        c.hostname = "{{.Service.Name}}-{{.Task.Slot}}".into();
        c.env = vec!["ON={{.Node.Hostname}}".into(), "ZONE={{index .Service.Labels \"zone\"}}".into()];
        c.mounts = vec![Mount {
            source: "data-{{.Task.Slot}}".into(),
            target: "/{{.Node.ID}}".into(),
            volume_labels: [("os".to_owned(), "{{.Node.Platform.OS}}".to_owned())].into(),
            ..Mount::default()
        }];
    });
    let service_labels = [("zone".to_owned(), "b".to_owned())].into();
    task.inherited = Some(Arc::new(Inherited { service_labels, ..Inherited::default() }));
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![task.clone()]);
    fixture.until_state(3, TaskState::Running).await;
    let spec = created(&fixture, &task).spec;
    assert_eq!(
        (spec.hostname.as_str(), &spec.env[..]),
        ("web-3", &["ON=embedded".to_owned(), "ZONE=b".to_owned()][..])
    );
    let mount = &spec.mounts[0];
    assert_eq!((mount.source.as_str(), mount.target.as_str()), ("data-3", format!("/{}", node_id(1)).as_str()));
    assert_eq!(mount.volume_labels["os"], "linux");
}

// Promise: docker-socket
#[tokio::test(start_paused = true)]
async fn docker_socket_mount_is_replaced_by_api_socket() {
    let with = |n, socket| {
        with_container(task(n, "web"), |c| {
            let (kind, source) = (MountKind::Bind, "/var/run/docker.sock".to_owned());
            c.mounts = vec![Mount { kind, source, target: "/s".into(), ..Mount::default() }];
            c.host_access.docker_socket = socket;
        })
    };
    for (api, socket, source) in [
        (Some("/run/api.sock"), None, "/run/api.sock"),
        (Some("/run/api.sock"), Some(DockerSocket::Engine), "/var/run/docker.sock"),
        (None, None, "/var/run/docker.sock"),
    ] {
        let (mut fixture, task) = (Fixture::new(1), with(1, socket));
        fixture.config.api_socket = api.map(Into::into);
        fixture.start().await;
        fixture.manager().assign(1, vec![task.clone()]);
        fixture.until_state(1, TaskState::Running).await;
        assert_eq!(created(&fixture, &task).spec.mounts[0].source, source, "{api:?} {socket:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_task_is_rejected_before_acceptance() {
    let template = with_container(task(1, "web"), |c| c.hostname = "{{.Task.Sloth}}".into());
    let mount = Mount { source: "/data".into(), target: "/data".into(), ..Mount::default() };
    let mount = with_container(task(2, "web"), |c| c.mounts = vec![mount]);
    let label = with_container(task(3, "web"), |c| c.env = vec!["A={{.Service.Labels.zone}}".into()]);
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![template, mount, label]);
    for (n, expected) in [
        (1, "expanding hostname failed: the template uses {{.Task.Sloth}}"),
        (2, "invalid volume mount source, must not be an absolute path: /data"),
        (3, "expanding env failed: expanding env \"A\": map has no entry for key \"zone\""),
    ] {
        fixture.until_state(n, TaskState::Rejected).await;
        let status = fixture.manager().status(&task_id(n));
        assert_eq!(status.message, "resolving controller failed");
        assert!(status.err.starts_with(expected), "{}", status.err);
        assert_eq!(fixture.manager().states(&task_id(n)), [TaskState::Rejected]);
    }
    assert!(fixture.engine.containers().is_empty());
}

#[tokio::test(start_paused = true)]
async fn job_task_runs_to_completion() {
    let job = |n, image| with_desired(Task { job_iteration: Some(0), ..task(n, image) }, TaskState::Complete);
    let mut first = job(1, "exit:0:3000");
    first.slot = 0;
    let fixture = Fixture::started(1).await;
    fixture.manager().assign(1, vec![first.clone(), job(2, "exit:4"), job(3, "web")]);
    fixture.until_state(1, TaskState::Running).await;
    assert!(fixture.running().contains(&format!("web.{}.{}", node_id(1), task_id(1))), "{:?}", fixture.running());
    fixture.until_state(1, TaskState::Complete).await;
    fixture.until_state(2, TaskState::Failed).await;
    assert_eq!(fixture.manager().status(&task_id(1)).message, "finished");
    assert_eq!(fixture.manager().status(&task_id(2)).err, "task: non-zero exit (4)");
    // Neither the completed task nor the failed task is restarted, and the third task keeps running.
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(fixture.engine.starts().len(), 3);
    assert_eq!(fixture.manager().status(&task_id(3)).state, TaskState::Running);
}

#[tokio::test(start_paused = true)]
async fn image_is_pulled_during_restart_delay() {
    let fixture = Fixture::started(1).await;
    let waiting = with_desired(task(1, "slow:3000"), TaskState::Ready);
    fixture.manager().assign(1, vec![waiting.clone()]);
    fixture.until_state(1, TaskState::Ready).await;
    assert!(fixture.engine.starts().is_empty());
    let started_at = tokio::time::Instant::now();
    fixture.manager().assign(2, vec![with_desired(waiting, TaskState::Running)]);
    fixture.until_state(1, TaskState::Running).await;
    assert!(started_at.elapsed() < Duration::from_secs(1), "{:?}", started_at.elapsed());
}

#[tokio::test(start_paused = true)]
async fn pull_policy_decides_whether_the_node_pulls() {
    // Pulling `slow:…` takes a day.
    for (image, is_present, forbids_pull, expected) in [
        ("slow:86400000", true, false, TaskState::Running),
        ("web", false, false, TaskState::Running),
        ("web", true, true, TaskState::Running),
        ("web", false, true, TaskState::Rejected),
    ] {
        let (fixture, mut task) = (Fixture::started(1).await, task(1, image));
        if is_present {
            fixture.engine.tag_image(image, image);
        }
        task.inherited = Some(Arc::new(Inherited { prefers_local_image: true, forbids_pull, ..Inherited::default() }));
        fixture.manager().assign(1, vec![task]);
        fixture.until_state(1, expected).await;
    }
}
