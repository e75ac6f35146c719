//! Tests the rules that depend on other objects, or on the way in which the engine reads a field.

use super::{Purpose, Scope};
use model::{
    ContainerSpec, Digest, FileMode, FileTarget, Grant, GrantedName, Image, LogDriver, Mount, MountKind, STACK_LABEL,
    SecretReference, Service, Timestamp, testing,
};
use std::sync::Arc;
use store::{Object, Snapshot, Store, Transaction};

/// Returns a service in the stack that its name begins with.
fn service(name: &str, edit: impl FnOnce(&mut ContainerSpec)) -> Service {
    let mut service = testing::service(name);
    service.spec.labels.insert(STACK_LABEL.to_owned(), name.split('_').next().unwrap().to_owned());
    let container = Arc::make_mut(&mut service.spec.task).container_mut().unwrap();
    container.image = "nginx:1".to_owned();
    edit(container);
    service
}

fn digest(digit: u8) -> Digest {
    format!("sha256:{digit:064}").parse().unwrap()
}

fn image(digit: u8, tags: &[&str]) -> Image {
    let (meta, platform, other_platforms, size, pushed_at) = Default::default();
    let tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
    Image { id: digest(digit), manifest: digest(digit), meta, tags, platform, other_platforms, size, pushed_at }
}

fn running(name: &str, tag: &str, digit: u8) -> Service {
    service(name, |c| (c.image, c.is_image_pushed) = (format!("{tag}@{}", digest(digit)), true))
}

fn state(objects: Vec<Object>) -> Snapshot {
    let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(1)));
    tx.create(testing::cluster());
    for object in objects {
        tx.create(object);
    }
    store.apply(1, &tx).unwrap();
    store.snapshot()
}

fn grant() -> Grant {
    let names = [(GrantedName::Stack, "shop"), (GrantedName::Volume, "shop_shared")];
    Grant { names: names.map(|(kind, name)| (kind, [name.parse().unwrap()].into())).into(), ..Grant::default() }
}

fn may_store(state: &Snapshot, object: impl Into<Object>) -> bool {
    Scope::new(state, &grant()).check(Transaction::new(Timestamp(2)).update(object)).is_ok()
}

#[test]
fn volume_with_driver_options_cannot_be_reused_by_name() {
    let volume = |source: &str| Mount { source: source.to_owned(), target: "/data".to_owned(), ..Mount::default() };
    let options = [("type", "nfs"), ("device", ":/")].map(|(key, value)| (key.to_owned(), value.to_owned()));
    let with_options = |source: &str| Mount { volume_driver_opts: options.clone().into(), ..volume(source) };
    let sources = ["shop_nfs1", "shop_slot{{.Task.Slot}}", "shop_shared", "{{.Node.ID}}"];
    let agent = service("shop_agent", |c| c.mounts = sources.map(with_options).into());
    let state = state(vec![agent.clone().into()]);
    for (source, expected) in [
        ("shop_data", true),
        ("shop_data{{.Task.Slot}}", true),
        ("shop_shared", true),
        ("shop_nfs1", false),
        ("shop_nfs{{.Task.Slot}}", false),
        ("shop_slot2", false),
    ] {
        assert_eq!(may_store(&state, service("shop_web", |c| c.mounts.push(volume(source)))), expected, "{source}");
    }
    assert!(Scope::new(&state, &grant()).check(Transaction::new(Timestamp(2)).remove(&agent.id, 1)).is_err());
}

// Promise: access-roles
#[test]
fn volume_name_that_a_plugin_could_interpret_is_denied() {
    let state = state(Vec::new());
    let every_volume = [(GrantedName::Stack, "shop"), (GrantedName::Volume, "*")];
    let names = every_volume.map(|(kind, name)| (kind, [name.parse().unwrap()].into())).into();
    let grants = [grant(), Grant { names, ..Grant::default() }];
    for (source, expected) in [
        ("shop_Data-1.2", true),
        ("{{.Service.Name}}_data.{{ .Task.Slot }}", true),
        ("shop_x/../..", false),
        ("shop_x{{.Task.Slot}}/../blog_data", false),
        ("{{.Service.Name}}/../blog_data", false),
        ("shop_x,name=blog_data", false),
        ("shop_x%2f..", false),
        ("..", false),
    ] {
        let mount = Mount { source: source.to_owned(), target: "/data".to_owned(), ..Mount::default() };
        let mut transaction = Transaction::new(Timestamp(2));
        transaction.update(service("shop_web", |c| c.mounts.push(mount)));
        for grant in &grants {
            assert_eq!(Scope::new(&state, grant).check(&transaction).is_ok(), expected, "{source}");
        }
    }
}

#[test]
fn options_that_the_engine_interprets_are_restricted() {
    let state = state(Vec::new());
    for (option, expected) in [("exec", true), ("noexec", true), ("exec ,dev,bind", false)] {
        let tmpfs_options = vec![option.split(' ').map(str::to_owned).collect()];
        let mount = Mount { kind: MountKind::Tmpfs, tmpfs_options, ..Mount::default() };
        assert_eq!(may_store(&state, service("shop_web", |c| c.mounts.push(mount))), expected, "{option}");
    }
    for (tag, expected) in [("web", true), ("{{.ImageName}}/{{ .ID }}", true), ("{{pad .ID 99999999999 0}}", false)] {
        let (mut web, options) = (service("shop_web", |_| ()), [("tag".to_owned(), tag.to_owned())].into());
        Arc::make_mut(&mut web.spec.task).log_driver = Some(LogDriver { name: "json-file".to_owned(), options });
        assert_eq!(may_store(&state, web), expected, "{tag}");
    }
}

#[test]
fn another_stack_cannot_take_away_the_name_of_a_pushed_image() {
    let blog = |image: &str| Object::from(service("blog_web", |c| c.image = image.to_owned()));
    let state = state(vec![blog("shop-web:none"), image(1, &["shop-web:1"]).into()]);
    assert!(may_store(&state, image(2, &["shop-web:2"])));
    assert!(may_store(&state, running("shop_web", "shop-web:1", 1)));
    assert!(!may_store(&state, running("shop_web", "blog-web:1", 1)));
    assert!(!may_store(&self::state(vec![blog("shop-web:1")]), image(2, &["shop-web:1"])));
}

#[test]
fn shared_image_shows_no_foreign_tag_and_allows_a_rollback() {
    let (earlier, mut web) = (running("shop_web", "shop-web:latest", 1), running("shop_web", "shop-web:latest", 2));
    web.previous_spec = Some(earlier.spec.clone());
    let images = [image(1, &["blog-web:1"]), image(2, &["blog-web:2", "shop-web:latest"])];
    let state = state(images.into_iter().map(Object::from).chain([Object::from(web)]).collect());
    let view = Scope::new(&state, &grant()).view(Purpose::Listing);
    assert_eq!(view.images().flat_map(|image| &image.tags).collect::<Vec<_>>(), ["shop-web:latest"]);
    assert!(may_store(&state, earlier));
    assert!(!may_store(&state, running("shop_api", "shop-web:latest", 1)));
}

#[test]
fn unchanged_secret_can_be_sent_although_another_stack_uses_it() {
    let mut secret = testing::secret("shop_db");
    secret.spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
    let reference = SecretReference {
        secret_id: secret.id.clone(),
        secret_name: secret.spec.name.clone(),
        target: FileTarget { path: "db".parse().unwrap(), uid: 0, gid: 0, mode: FileMode::DEFAULT },
        given: Default::default(),
        variables: Default::default(),
    };
    let blog = service("blog_web", |c| c.secrets.push(reference));
    let state = state(vec![secret.clone().into(), blog.into()]);
    assert!(may_store(&state, secret.clone()));
    let subjects = crate::audit::subjects(&state, Transaction::new(Timestamp(2)).update(secret.clone()));
    assert_eq!(subjects[0].detail, "no change");
    secret.data_version += 1;
    assert!(!may_store(&state, secret));
}
