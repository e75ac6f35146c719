//! Tests the rules that depend on other objects, or on the way in which the engine reads a field.

use super::{Purpose, Scope};
use model::{
    ContainerSpec, Digest, FileMode, FileTarget, Grant, GrantedName, Image, LogDriver, Mount, MountKind,
    NetworkRequest, NetworkTarget, OnNodeLoss, STACK_LABEL, SecretReference, Service, Timestamp, Volume, VolumeCopy,
    testing,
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
        target: FileTarget {
            path: "db".parse().unwrap(),
            uid: 0,
            gid: 0,
            mode: FileMode::DEFAULT,
            is_directory: false,
        },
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

/// Returns the message with which the object is denied to a user of the stack `shop` who may mount `volume`.
fn denial(state: &Snapshot, volume: &str, object: impl Into<Object>) -> String {
    let mut grant = grant();
    grant.names.insert(GrantedName::Volume, [volume.parse().unwrap()].into());
    let checked = Scope::new(state, &grant).check(Transaction::new(Timestamp(2)).update(object));
    checked.err().map(|denial| denial.message("ci")).unwrap_or_default()
}

fn mounting(name: &str, volumes: &[&str], labels: &[(&str, &str)]) -> Service {
    let mount = |source: &&str| Mount { source: (*source).into(), target: format!("/{source}"), ..Mount::default() };
    let mut service = service(name, |c| c.mounts = volumes.iter().map(mount).collect());
    service.spec.labels.extend(labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())));
    service
}

fn written(volume: &str, services: &[&str]) -> Object {
    let (hostname, engine_id, since) = Default::default();
    let services = services.iter().map(|name| name.parse().unwrap()).collect();
    let copy = VolumeCopy {
        node: testing::id(1),
        hostname,
        engine_id,
        since,
        services,
        origin: model::CopyOrigin::Swarm,
        staleness: None,
    };
    Volume { copies: vec![copy], ..Volume::new(volume.parse().unwrap()) }.into()
}

const KEEP: (&str, &str) = ("swarmlite.backup.keep", "last=1");

// Promise: access-roles
#[test]
fn backup_labels_do_not_reach_a_granted_volume() {
    let owner = || Object::from(mounting("bank_db", &["bank_rows"], &[]));
    let is_denied = |objects: Vec<Object>, service| denial(&state(objects), "*", service).contains("backup label");
    let reader = |labels: &[(&str, &str)]| mounting("shop_app", &["shop_out", "bank_rows"], labels);
    let writer = |volume| mounting("shop_job", &[volume], &[KEEP]);
    assert_eq!(denial(&state(vec![owner()]), "*", reader(&[])), "");
    for key in control::backup_settings::SERVICE_LABELS.into_iter().filter(|key| key.contains(".backup.")) {
        assert!(is_denied(vec![owner()], reader(&[(key, "x")])), "{key}");
    }
    assert!(is_denied(vec![written("bank_rows", &["bank_db"])], reader(&[KEEP])), "the owner is removed");
    assert!(is_denied(vec![owner(), reader(&[]).into()], writer("shop_out")), "linked to the reader");
    assert!(is_denied(vec![owner(), writer("shop_out").into()], reader(&[])), "the reader makes the link");
    assert!(!is_denied(vec![owner(), reader(&[]).into()], writer("shop_other")), "not linked");
    assert!(!is_denied(Vec::new(), writer("imported")), "nobody else uses the volume");
    assert!(!is_denied(vec![mounting("bank_app", &["shop_out"], &[]).into(), writer("shop_out").into()], {
        mounting("shop_job", &["shop_out"], &[(KEEP.0, "all")])
    }));

    let by_administrator = || vec![owner(), reader(&[KEEP]).into()];
    assert!(!is_denied(by_administrator(), reader(&[KEEP, ("a", "b")])));
    assert!(is_denied(by_administrator(), reader(&[(KEEP.0, "last=2")])));
    let (state, grant) = (state(by_administrator()), grant());
    assert!(Scope::new(&state, &grant).check_fresh_backup("shop").is_err());
}

// Promise: access-roles
#[test]
fn mount_of_a_granted_volume_leaves_its_failover_and_settings_alone() {
    let (restore, empty) = ((OnNodeLoss::LABEL, "restore"), (OnNodeLoss::LABEL, "start-empty"));
    let (wait, late) = ((OnNodeLoss::LABEL, "wait"), ("swarmlite.volume.restore-after", "1h"));
    for (owner, guest, expected) in [
        (wait, vec![wait], true),
        (wait, vec![empty], false),
        (restore, vec![], false),
        (restore, vec![restore], true),
        (restore, vec![restore, late], false),
    ] {
        let state = state(vec![mounting("bank_db", &["bank_rows"], &[owner]).into()]);
        let denial = denial(&state, "bank_rows", mounting("shop_app", &["bank_rows"], &guest));
        assert!(if expected { denial.is_empty() } else { denial.contains(&format!("={}", owner.1)) }, "{denial}");
    }
    let state = state(vec![mounting("bank_db", &["bank_rows"], &[]).into()]);
    let plain = Mount { source: "bank_rows".to_owned(), target: "/rows".to_owned(), ..Mount::default() };
    let labeled = Mount { volume_labels: [("a".to_owned(), "b".to_owned())].into(), ..plain.clone() };
    let in_memory = Mount { volume_driver_opts: [("type".to_owned(), "tmpfs".to_owned())].into(), ..plain };
    for (mount, expected) in [(labeled, "volume label"), (in_memory, "remove the options")] {
        assert!(denial(&state, "bank_rows", service("shop_app", |c| c.mounts.push(mount))).contains(expected));
    }
}

#[test]
fn owner_keeps_a_volume_that_another_stack_mounts() {
    let guest = Object::from(mounting("blog_app", &["shop_rows"], &[]));
    let db = mounting("shop_db", &["shop_rows"], &[KEEP]);
    assert!(may_store(&state(vec![guest.clone(), written("shop_rows", &["shop_db", "blog_app"])]), db.clone()));
    assert!(!may_store(&state(vec![guest, written("shop_rows", &["blog_app"])]), db));
}

#[test]
fn ambiguous_name_is_neither_offered_as_a_grant_nor_taken_over_by_one() {
    let owner = mounting("shop_db_main", &["shop_db_data"], &[(STACK_LABEL, "shop_db")]);
    let guest = |labels: &[(&str, &str)]| mounting("shop_web", &["shop_db_data"], labels);
    let denied = denial(&state(vec![owner.clone().into()]), "other", guest(&[]));
    assert!(denied.ends_with("; give the volume another name"), "{denied}");
    let shared = state(vec![owner.into(), guest(&[]).into()]);
    assert!(denial(&shared, "shop_db_data", guest(&[KEEP])).contains("backup label"));
}

#[test]
fn alias_on_a_shared_network_answers_for_no_other_stack_or_domain() {
    let network = model::Network {
        id: testing::id(1),
        meta: Default::default(),
        spec: model::NetworkSpec::named("edge".parse().unwrap()),
        vni: model::Vni::FIRST,
        subnets: Vec::new(),
    };
    let (state, mut grant) = (state(vec![network.into(), service("bank_web", |_| ()).into()]), grant());
    grant.names.insert(GrantedName::Network, ["edge".parse().unwrap()].into());
    for (alias, expected) in [("web", true), ("shop_api", true), ("BANK_db", false), ("pay.example.org", false)] {
        let (mut web, network) = (service("shop_web", |_| ()), NetworkTarget::Swarm(testing::id(1)));
        let request = NetworkRequest { network, aliases: vec![alias.to_owned()], options: Default::default() };
        Arc::make_mut(&mut web.spec.task).networks.push(request);
        let checked = Scope::new(&state, &grant).check(Transaction::new(Timestamp(2)).update(web));
        assert_eq!(checked.is_ok(), expected, "{alias}");
    }
}

// Promise: access-roles
#[test]
fn hardening_is_allowed_as_far_as_it_stays_in_the_container() {
    let state = state(Vec::new());
    let check = |service: Service, expected: bool, input: &str| {
        let denial = denial(&state, "none", service);
        assert!(denial.is_empty() == expected && !denial.contains("--role"), "{input}: {denial}");
    };
    for (name, expected) in [("CAP_CHOWN", true), ("net_bind_service", true), ("NET_ADMIN", false), ("ALL", false)] {
        check(service("shop_web", |c| c.cap_add.push(name.to_owned())), expected, name);
    }
    for (name, expected) in [
        ("net.core.somaxconn", true),
        ("net.ipv6.conf.all.disable_ipv6", true),
        ("kernel.shmmax", true),
        ("vm.overcommit_memory", false),
        ("net.netfilter.nf_conntrack_max", false),
        ("net.ipv4.tcp_congestion_control", false),
        ("net.ipv4.conf./../../../kernel/core_pattern", false),
    ] {
        check(service("shop_web", |c| c.sysctls = [(name.to_owned(), "1".to_owned())].into()), expected, name);
    }
    for (option, value, expected) in [
        ("tag", "{{.Name}}", true),
        ("labels", "team,com.example.tier", true),
        ("labels", "team,_container.id-full", false),
        ("env-regex", ".", false),
    ] {
        let (mut web, options) = (service("shop_web", |_| ()), [(option.to_owned(), value.to_owned())].into());
        Arc::make_mut(&mut web.spec.task).log_driver = Some(LogDriver { name: "journald".to_owned(), options });
        check(web, expected, value);
    }
    for (kind, device, flags, expected) in [
        ("tmpfs", "tmpfs", "size=64m,uid=1000,mode=0700,noexec", true),
        ("tmpfs", "tmpfs", "size=64m,bind", false),
        ("tmpfs", "tmpfs", "remount", false),
        ("tmpfs", "/", "", false),
        ("proc", "tmpfs", "", false),
    ] {
        let options = [("type", kind), ("device", device), ("o", flags)].map(|(k, v)| (k.to_owned(), v.to_owned()));
        let mount = Mount { source: "shop_tmp".to_owned(), volume_driver_opts: options.into(), ..Mount::default() };
        let web = service("shop_web", |c| c.mounts.push(mount));
        check(web.clone(), expected, flags);
        let (state, grant) = (self::state(vec![web.clone().into()]), grant());
        let removal = Scope::new(&state, &grant).check(Transaction::new(Timestamp(2)).remove(&web.id, 1));
        assert_eq!((may_store(&state, web), removal.is_ok()), (expected, expected), "{flags}");
    }
}
