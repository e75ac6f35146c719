//! Tests of the meaning that `deploy` gives to relative mounts, with a real Git repository.

use super::*;
use docker_api::{HostPath, ProjectContainer};

/// Git's ID of a file with the line `hello`.
const HELLO: &str = "ce013625030ba8dba906f756967f9e9ca394464a";
const KEY: &str = "-----BEGIN PRIVATE KEY-----";

impl Project {
    fn tracking(files: &[(&str, &str)]) -> Project {
        let project = Project { dialect: Dialect::Compose, ..Project::with(files) };
        project.write("compose.yml", "");
        project.commit();
        project
    }

    fn commit(&self) {
        for command in ["init -q", "add -A", "-c user.name=a -c user.email=a@example.org commit -qm change"] {
            let mut git = std::process::Command::new("git");
            git.args(command.split(' ')).current_dir(self.directory.path()).env("GIT_CONFIG_GLOBAL", "/dev/null");
            assert!(git.output().unwrap().status.success(), "git {command}");
        }
    }

    /// Gives a node a path with one file, whose name is empty if the path is that file.
    fn put_on_node(&mut self, path: &str, name: &str, id: &str) {
        let files = Some([(name.to_owned(), vec![id.to_owned()])].into());
        self.on_nodes.found.insert(path.into(), vec!["one".into()]);
        self.on_nodes
            .details
            .insert(path.into(), HostPath { is_file: name.is_empty(), has_data: true, is_shared: false, files });
    }

    fn has_sent(&self, text: &str) -> bool {
        self.configs.iter().any(|config| String::from_utf8_lossy(&config.data.0).contains(text))
    }

    /// Returns the source, subpath and target of each running mount.
    fn volumes(&self) -> Vec<String> {
        let describe = |m: &Mount| format!("{}/{} {}", m.source, m.volume_options.as_ref().unwrap().subpath, m.target);
        mounts_of(&self.running[0]).map(describe).collect()
    }
}

// Promise: relative-mounts
#[test]
fn git_tells_the_project_from_data() {
    let sample = format!("# {KEY}");
    for (mounts, tracked, untracked, expected) in [
        ("./a.conf:/app/a.conf", &[("a.conf", "x")][..], None, "sent"),
        ("./a.conf:/etc/a.conf", &[("a.conf", "")], None, "volume shop_a.conf"),
        ("./a.conf:/etc/a.conf:ro", &[("a.conf", "")], None, "sent"),
        ("./a.conf:/etc/a.conf:rw", &[("a.conf", "x")], None, "volume shop_a.conf"),
        ("./a:/etc/a", &[("a/b", sample.as_str())], Some("a/key"), "sent"),
        ("./a:/etc/a:rw", &[("a/b", "x")], None, "volume shop_a"),
        ("./a:/etc/a", &[("a/b", "x"), (".gitignore", "/a/key")], Some("a/key"), "volume shop_a"),
        ("./a:/a", &[("a/b", "x")], Some("a/key"), "volume shop_a"),
        ("./a:/a:ro", &[("a/b", "x")], Some("a/key"), "add it to `secrets`"),
        ("./a:/a", &[], Some("a/key"), "volume shop_a"),
        ("./a:/etc/letsencrypt", &[], None, "volume shop_a"),
        ("./a:/a:ro", &[], None, "sent"),
        ("~/.app/web:/config", &[], None, "volume shop_home-app-web"),
        ("~/.ssh:/ssh:ro", &[], None, "sent"),
        ("./a:/a:ro", &[("a/key.example", "x")], Some("a/key"), "add it to `secrets`"),
        ("~/a.conf:/a.conf:ro", &[], None, "nothing is sent from your home"),
        ("./a:/a:ro", &[], Some("a/key"), "that Git does not track"),
        ("./a:/a", &[("a/key", KEY)], None, "belongs in `secrets`"),
        ("./a.conf:/etc/a.conf", &[], None, "does not exist"),
    ] {
        let mut project = Project::tracking(tracked);
        untracked.iter().for_each(|name| project.write(name, &format!("untracked {KEY}")));
        let outcome = project.outcome(mounts);
        assert!(
            if expected == "sent" { outcome == expected } else { outcome.contains(expected) },
            "{mounts}: {outcome}"
        );
        if let Some(running) = project.running.first().cloned() {
            for dialect in [Dialect::Compose, Dialect::Swarm] {
                project.dialect = dialect;
                assert_eq!(project.deploy(mounts).unwrap().services[0].spec, running, "{mounts}");
            }
        }
        assert!(!project.has_sent("untracked"), "{mounts}");
    }
}

#[test]
fn database_file_is_a_volume_whatever_the_checkout_has() {
    const DATABASE: &str = "SQLite format 3\0rows";
    let without_git = |files: &[(&str, &str)]| Project { dialect: Dialect::Compose, ..Project::with(files) };
    let untracked = Project::tracking(&[]);
    untracked.write("app.db", DATABASE);
    for (mut project, is_delivered) in [
        (without_git(&[]), false),
        (without_git(&[("app.db", "")]), false),
        (without_git(&[("app.db", DATABASE)]), false),
        (Project::tracking(&[]), false),
        (untracked, false),
        (Project::tracking(&[("app.db", DATABASE)]), true),
    ] {
        let first = project.deploy("./app.db:/app/app.db").unwrap().services;
        assert_eq!(project.volumes(), ["shop_app.db/swarmlite-file /app/app.db"]);
        assert_eq!(project.deploy("./app.db:/app/app.db").unwrap().services, first);
        assert_eq!(project.has_sent("rows"), is_delivered);
    }
}

#[test]
fn project_without_git_deploys_again_as_it_did_first() {
    for (mounts, file, text, expected) in [
        ("./nginx.conf:/etc/nginx/nginx.conf", "nginx.conf", "x", "sent"),
        ("./data.json:/app/data.json", "data.json", "x", "sent"),
        ("./rules:/etc/rules", "rules/db", "x", "sent"),
        ("./site:/site", "site/index.html", "x", "is in no Git repository"),
        ("./wireguard:/etc/wireguard", "wireguard/wg0.conf", "PrivateKey = x", "belongs in `secrets`"),
    ] {
        let mut project = Project { dialect: Dialect::Compose, ..Project::with(&[(file, text)]) };
        for outcome in [project.outcome(mounts), project.outcome(mounts)] {
            assert!(outcome == expected || expected != "sent" && outcome.contains(expected), "{mounts}: {outcome}");
        }
    }
}

#[test]
fn writable_text_file_starts_with_the_local_content_once() {
    let mut project = Project { dialect: Dialect::Compose, ..Project::with(&[("a.json", "first")]) };
    assert_eq!(project.outcome("./a.json:/a.json"), "sent");
    project.write("a.json", "second");
    let first = project.deploy("./a.json:/a.json:rw").unwrap().services;
    assert_eq!(project.volumes(), ["shop_a.json/swarmlite-file /a.json"]);
    project.write("a.json", "third");
    assert_eq!(project.deploy("./a.json:/a.json:rw").unwrap().services, first);
    assert!(project.has_sent("second") && !project.has_sent("third"));
    project.original = Some("shop".into());
    assert_eq!(project.outcome("./a.json:/a.json:rw"), "volume copy_a.json");
    assert!(project.has_sent("third"));
}

#[test]
fn deploy_keeps_the_mounts_of_stack_deploy() {
    let mut project = Project::tracking(&[("config/a.yml", "x"), ("storage/views/.gitignore", "")]);
    project.write("config/local.yml", "x");
    let specs = [Dialect::Swarm, Dialect::Compose].map(|dialect| {
        project.dialect = dialect;
        project.deploy("./config:/config, ./storage:/storage, ./data:/data").unwrap();
        project.running[0].task_template.container_spec.clone()
    });
    assert_eq!(specs[0], specs[1]);
}

#[test]
fn configuration_includes_the_files_made_from_its_templates() {
    let mut project = Project::tracking(&[("caddy/Caddyfile.example", "x"), (".gitignore", "caddy/Caddyfile")]);
    project.write("caddy/Caddyfile", "filled");
    project.write("caddy/notes", "private");
    assert_eq!(project.outcome("./caddy:/etc/caddy"), "sent");
    assert!(project.has_sent("filled") && !project.has_sent("private"));
}

#[test]
fn server_keeps_what_only_it_has() {
    for (mounts, on_server, name, id, expected) in [
        ("./conf:/conf:ro", "conf", "a", HELLO, "sent"),
        ("./conf:/conf:ro", "conf", "htpasswd", "other", "volume shop_conf"),
        ("./conf/a:/etc/a", "conf/a", "", "edited", "bind /srv/shop/conf/a"),
        ("./certs:/certs:ro", "certs", "key", "other", "bind /srv/shop/certs"),
        ("./app.db:/app.db", "app.db", "", "other", "volume shop_app.db"),
        ("./data/rows:/rows", "data/rows", "", "other", "volume shop_data-rows"),
        ("./data:/data", "data", "rows", "other", "volume shop_data"),
    ] {
        let mut laptop = Project::tracking(&[("conf/a", "hello\n")]);
        laptop.write("conf/a", "newer");
        laptop.commit();
        laptop.write("data/rows", "stale");
        let path = format!("/srv/shop/{on_server}");
        laptop.put_on_node(&path, name, id);
        laptop.on_nodes.containers = vec![ProjectContainer { directory: "/srv/shop".into(), ..Default::default() }];
        let directories = laptop.deploy(mounts).unwrap().directories;
        assert_eq!(directories.into_values().next(), expected.starts_with("volume").then(|| vec![path]), "{mounts}");
        laptop.on_nodes.containers.clear();
        assert_eq!(laptop.outcome(mounts), expected);
        assert!(!laptop.has_sent("stale"));
    }
}

#[test]
fn changes_in_a_checkout_on_a_node_are_data() {
    let mut server = Project::tracking(&[("app/settings", "committed")]);
    server.write("app/settings", "generated");
    server.put_on_node(&server.path("app"), "settings", "other");
    for _ in 0..2 {
        assert_eq!(server.outcome("./app:/app"), "volume shop_app");
        assert!(server.has_sent("committed") && !server.has_sent("generated"));
    }
}

#[test]
fn silent_node_blocks_only_its_own_project() {
    let mut project = Project::tracking(&[]);
    project.on_nodes.unsearched = vec!["one".into()];
    project.on_nodes.unsearched_with_project = vec!["one".into()];
    assert!(project.outcome("./data:/data").contains("does not answer"));
    project.on_nodes.unsearched_with_project.clear();
    assert_eq!(project.outcome("./data:/data"), "volume shop_data");
}

#[test]
fn nested_sources_share_their_data_while_mounts_come_and_go() {
    let mut project = Project::tracking(&[]);
    project.deploy("./data:/all, ./data/a:/a").unwrap();
    assert_eq!(project.volumes(), ["shop_data/ /all", "shop_data-a/ /a", "shop_data-a/ /all/a"]);
    for _ in 0..2 {
        project.deploy("./data:/all, ./data/b:/b").unwrap();
        assert_eq!(project.volumes(), ["shop_data/ /all", "shop_data/b /b", "shop_data-a/ /all/a"]);
    }
}
