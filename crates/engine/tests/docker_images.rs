//! Tests image removal, disk measurement and log rotation against a real Docker Engine.

use crate::support::{client, with_fixture};
use bollard::models::ContainerConfig;
use bollard::query_parameters::{CommitContainerOptionsBuilder, InspectContainerOptions, TagImageOptionsBuilder};
use swarmlite_engine::{Engine as _, EngineError, Images as _, NewContainer};

#[tokio::test]
#[ignore = "requires Docker"]
async fn unused_images_are_removed_and_logs_are_limited() {
    with_fixture("images", |fixture| async move {
        let (engine, docker, repository) = (&fixture.engine, client(), fixture.name.as_str());
        let log_config = async |id: &str| {
            let container = docker.inspect_container(id, None::<InspectContainerOptions>).await.unwrap();
            container.host_config.unwrap().log_config.unwrap()
        };
        // Create a dedicated image with two tags.
        let base = engine.create(&fixture.container("true")).await.unwrap();
        let default = log_config(&base).await;
        let options = CommitContainerOptionsBuilder::new().container(&base).repo(repository).tag("1").build();
        docker.commit_container(options, ContainerConfig::default()).await.unwrap();
        engine.remove(&base).await.unwrap();
        let name = format!("{repository}:1");
        docker.tag_image(&name, Some(TagImageOptionsBuilder::new().repo(repository).tag("2").build())).await.unwrap();
        let image = engine.image(&name).await.unwrap().unwrap();
        assert!(engine.images().await.unwrap()[&image.id].contains(&format!("{repository}:2")));

        let mut container = NewContainer { rotates_logs: true, ..fixture.container("true") };
        container.spec.image.clone_from(&name);
        let id = engine.create(&container).await.unwrap();
        let used = log_config(&id).await;
        if default.typ.as_deref() == Some("json-file") && default.config.iter().flatten().next().is_none() {
            assert_eq!(used.config.unwrap()["max-size"], "20m");
        } else {
            assert_eq!(used, default, "the engine's configuration is kept");
        }

        assert!(matches!(engine.image_remove(&image).await, Err(EngineError::Conflict(_))));
        assert_eq!(engine.image(&image.id).await.unwrap().as_ref(), Some(&image), "a used image keeps its tags");
        engine.remove(&id).await.unwrap();
        engine.image_remove(&image).await.unwrap();
        assert_eq!(engine.image(&image.id).await.unwrap(), None);
        assert!(engine.image(crate::support::IMAGE).await.unwrap().is_some(), "the parent image is kept");
        assert!(engine.disk_space().await.unwrap().iter().all(|disk| disk.free_bytes < disk.total_bytes));
    })
    .await;
}
