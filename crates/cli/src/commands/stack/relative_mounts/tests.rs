//! Tests of the conversion, with real files and given answers of the nodes.

#![allow(clippy::disallowed_methods)] // the tests write the user's files

mod compose;

use super::*;
use bytes::Bytes;
use deploy::{CommandError, Context, CopyFlags};
use docker_api::client::{ClientError, Transport};
use docker_api::{HostPaths, Mount, SecretOrConfig, SecretOrConfigSpec, Service, ServiceSpec, StackState};
use serde_json::json;
use stack::{BuildMode, Dialect, Stack};
use std::os::unix::fs::PermissionsExt as _;
use std::rc::Rc;
use std::sync::Mutex;
use std::time::Duration;

struct NoFiles;

impl stack::FileSource for NoFiles {
    fn read(&self, _path: &str) -> std::io::Result<Vec<u8>> {
        Err(std::io::ErrorKind::NotFound.into())
    }

    fn variable(&self, _name: &str) -> Option<String> {
        None
    }
}

struct Project {
    directory: tempfile::TempDir,
    running: Vec<ServiceSpec>,
    configs: Vec<SecretOrConfigSpec>,
    notes: Mutex<String>,
    on_nodes: HostPaths,
    dialect: Dialect,
    /// The stack that the deployments copy. Its services are `running`.
    original: Option<String>,
}

fn mounts_of(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.task_template.container_spec.iter().flat_map(|container| &container.mounts)
}

#[async_trait]
impl Transport for Project {
    async fn exchange(
        &self,
        operation: &str,
        _: http::request::Builder,
        _: Bytes,
        _: Duration,
    ) -> Result<http::Response<Bytes>, ClientError> {
        let body = match (operation, self.configs.iter().find(|config| operation.ends_with(&config.name))) {
            ("POST /swarmlite/host-paths", _) => json!(self.on_nodes),
            ("GET /services", _) => json!([{"Spec": self.running[0]}]),
            (_, Some(config)) => json!({"Spec": config}),
            _ => return Err(ClientError::Daemon { status: 404, message: operation.into() }),
        };
        Ok(http::Response::new(body.to_string().into()))
    }
}

impl Context for Project {
    fn client(&self) -> &dyn Transport {
        self
    }

    fn unix_now(&self) -> Duration {
        Duration::ZERO
    }

    fn step(&self, _text: &str) -> Result<(), CommandError> {
        Ok(())
    }

    fn warn(&self, text: &str) {
        self.notes.lock().unwrap().push_str(text);
    }

    fn state(&self) -> Option<Rc<StackState>> {
        let own = self.running.iter().filter(|_| self.original.is_none());
        Some(Rc::new(StackState {
            services: own.map(|spec| Service { spec: spec.clone(), ..Service::default() }).collect(),
            configs: self
                .configs
                .iter()
                .map(|spec| SecretOrConfig { spec: spec.clone(), ..Default::default() })
                .collect(),
            delivers_files: true,
            adopts_files: true,
            ..StackState::default()
        }))
    }
}

impl Project {
    fn with(files: &[(&str, &str)]) -> Project {
        let (running, configs, notes, on_nodes, original) = Default::default();
        let (directory, dialect) = (tempfile::tempdir().unwrap(), Dialect::Swarm);
        let project = Project { directory, running, configs, notes, on_nodes, dialect, original };
        files.iter().for_each(|(name, text)| project.write(name, text));
        project
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(Path::new(&self.path(name)).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn deploy(&mut self, mounts: &str) -> Result<Stack, String> {
        let text = format!("services: {{web: {{image: web, volumes: [{mounts}]}}}}\nvolumes: {{named: }}").into_bytes();
        let loaded = stack::load(&[stack::Source { name: "compose.yml".into(), text }], &[], &NoFiles).unwrap();
        let directory = stack::ProjectDirectory { path: self.path(""), home: "/user".into() };
        let name = if self.original.is_some() { "copy" } else { "shop" };
        let (mut stack, _) =
            stack::convert_with(name, &loaded, &directory, &NoFiles, BuildMode::Never, self.dialect).unwrap();
        let copy = CopyFlags { data_from: self.original.clone(), ..CopyFlags::default() };
        let checkout = DiskCheckout::new(self.directory.path());
        let replace = deploy::relative_mounts::replace(self, name, &mut stack, self.dialect, &copy, &checkout, true);
        let errors =
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(replace).unwrap();
        if !errors.is_empty() {
            return Err(CommandError::from(errors).to_string());
        }
        self.configs.extend(stack.configs.clone());
        self.running = vec![stack.services[0].spec.clone()];
        Ok(stack)
    }

    /// Returns `sent`, the kind and source of the first mount, or the error.
    fn outcome(&mut self, mounts: &str) -> String {
        self.deploy(mounts).map_or_else(
            |error| error,
            |stack| {
                mounts_of(&stack.services[0].spec).next().map_or("sent".into(), |m| format!("{} {}", m.kind, m.source))
            },
        )
    }
}

// Promise: relative-mounts
#[test]
fn configuration_is_sent_and_data_never_is() {
    let large = "x".repeat(CONFIG_BYTES_LIMIT);
    for (mounts, file, expected) in [
        ("./nginx.conf:/etc/nginx/nginx.conf", Some(("nginx.conf", "x")), "sent"),
        ("./database.yml:/app/database.yml", Some(("database.yml", "x")), "sent"),
        ("./db:/docker-entrypoint-initdb.d", Some(("db/data.sql", "x")), "sent"),
        ("./prometheus:/etc/prometheus/", Some(("prometheus/rules.yml", "x")), "sent"),
        ("./site:/usr/share/nginx/html", Some(("site/logo.png", "\0")), "sent"),
        ("./data:/data:ro", Some(("data/cities.db", "\0")), "sent"),
        ("./pgdata:/var/lib/postgresql/data", None, "volume shop_pgdata"),
        ("./app/uploads/:/uploads", Some(("app/uploads/.gitkeep", "")), "volume shop_app-uploads"),
        ("./data:/backup:ro, ./data:/data", None, "volume shop_data"),
        ("./pgdata:/var/lib/postgresql/data", Some(("pgdata/PG_VERSION", "15")), "may be configuration or data"),
        ("./notes:/notes", Some(("notes/diary.md", "x")), "may be configuration or data"),
        ("./config:/config", Some(("config/app.bin", "\0")), "contains app.bin"),
        ("./www:/var/www/html", Some(("www/uploads/a.png", "x")), "contains uploads"),
        ("./app.sqlite:/app/app.sqlite", Some(("app.sqlite", "x")), "may be a file with data"),
        ("./acme.json:/acme.json", Some(("acme.json", "{}")), "may be a file with data"),
        ("./app.conf:/app.conf", Some(("app.conf", "")), "is an empty file"),
        ("./app.conf:/app.conf:ro", Some(("app.conf", &large)), "sent"),
        ("./app.conf:/app.conf:rw", Some(("app.conf", "x")), "is declared writable"),
        ("{type: bind, source: ./a.conf, target: /a, read_only: false}", Some(("a.conf", "x")), "is declared writable"),
        ("./data:/data:rw", None, "volume shop_data"),
        ("./nginx.conf:/nginx.conf", None, "does not exist"),
        ("./certs:/certs:ro", None, "does not exist"),
        ("./odoo:/etc/odoo", None, "has no files"),
        ("./data:/a, ./data/inner:/b", None, "their volumes would be separate"),
        ("./data:/backup:ro, ./data/pg:/pg", Some(("data/pg/.gitkeep", "")), "their volumes would be separate"),
        ("./data:/data, ./data/public:/www:ro", Some(("data/public/.gitkeep", "")), "their volumes would be separate"),
        ("./certs:/certs", Some(("certs/a.pem", "-----BEGIN PRIVATE KEY-----")), "belongs in `secrets`"),
        (".:/code", Some((".env", "TOKEN=x")), "belongs in `secrets`"),
        ("./named:/a, named:/b", None, "which another mount uses"),
        ("~/data:/data", None, "bind /user/data"),
        ("{type: bind, source: ./data, target: /data, bind: {create_host_path: true}}", None, "bind /"),
    ] {
        let outcome = Project::with(file.as_slice()).outcome(mounts);
        assert!(
            if expected == "sent" { outcome == expected } else { outcome.contains(expected) },
            "{mounts}: {outcome}"
        );
    }
}

// Promise: relative-mounts
#[test]
fn path_on_a_node_stays_a_bind_mount_and_is_never_replaced_silently() {
    let mut on_node = Project::with(&[]);
    let path = on_node.path("data");
    on_node.on_nodes.found.insert(path.clone(), vec!["one".into()]);
    assert_eq!(on_node.outcome("./data:/data"), format!("bind {path}"));

    let mut laptop =
        Project { running: on_node.running.clone(), on_nodes: on_node.on_nodes.clone(), ..Project::with(&[]) };
    assert!(laptop.outcome("./data:/data").contains(&format!("\n  - {path}:/data")));
    for project in [&mut on_node, &mut laptop] {
        project.on_nodes = HostPaths { unsearched: vec!["one".into()], ..HostPaths::default() };
    }
    assert_eq!(on_node.outcome("./data:/data"), format!("bind {path}"));
    assert!(laptop.outcome("./data:/data").contains("would replace"));
    assert!(laptop.outcome("./new:/new").contains("may have data on node one"));
}

#[test]
fn source_keeps_its_meaning_in_a_running_stack() {
    let mut project = Project::with(&[("config/app.yml", "x")]);
    let mounts = "./data:/data, ./config:/config";
    let first = project.deploy(mounts).unwrap();
    project.write("data/rows", &"x".repeat(CONFIG_BYTES_LIMIT));
    project.on_nodes.found = ["data", "config"].map(|name| (project.path(name), vec!["one".to_owned()])).into();
    assert_eq!(project.deploy(mounts).unwrap().services, first.services);
    assert!(project.notes.lock().unwrap().contains("`./data` stays a volume"));
    project.write("data/rows", "from docker compose");
    assert_eq!(project.outcome("./data:/backup:ro, ./config:/config"), "volume shop_data");
    project.deploy(mounts).unwrap();
    project.on_nodes.found.clear();
    assert_eq!(project.outcome("./data:/data:ro, ./config:/config"), "sent");
    fs::remove_dir_all(project.path("config")).unwrap();
    assert!(project.outcome("./config:/config").contains("was sent earlier"));
}

#[test]
fn plan_names_the_rule_of_each_source() {
    let mut project = Project::with(&[("a.conf", "x")]);
    assert!(project.deploy("./a.conf:/a.conf:ro, ./data:/data, ./b.conf:/b.conf").is_err());
    for expected in [
        "`./a.conf` matches the rule `read-only`: sent, read-only",
        "`./data` matches the rule `no-files`: volume shop_data",
        "`./b.conf` matches the rule `unclear`: an error",
    ] {
        assert!(project.notes.lock().unwrap().contains(expected), "{expected}");
    }
}

#[test]
fn umask_changes_no_service() {
    let mut project = Project::with(&[("init.sql", "x"), ("conf/a", "x")]);
    let mounts = "./init.sql:/init.sql:ro, ./conf:/conf:ro";
    let specs = [0o664, 0o644, 0o755].map(|mode| {
        for name in ["init.sql", "conf/a"] {
            fs::set_permissions(project.path(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        project.deploy(mounts).unwrap().services
    });
    assert!(specs[0] == specs[1] && specs[1] != specs[2]);

    // Release 0.4.0 sent the group's write permission.
    let (mut archive, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
    header.set_mode(0o775);
    header.set_size(1);
    archive.append_data(&mut header, "a", &b"x"[..]).unwrap();
    let (name, data) = ("shop_conf-old".to_owned(), docker_api::Data(archive.into_inner().unwrap()));
    let references = &mut project.running[0].task_template.container_spec.as_mut().unwrap().configs;
    references.iter_mut().flat_map(|reference| &mut reference.file).for_each(|file| file.mode |= 0o020);
    references[0].config_name.clone_from(&name);
    project.configs.push(SecretOrConfigSpec { name, data, ..project.configs[0].clone() });
    let running = project.running[0].clone();
    assert_eq!(project.deploy(mounts).unwrap().services[0].spec, running);
}

#[test]
fn copy_has_the_volumes_of_its_original() {
    let mut project = Project::with(&[]);
    project.deploy("./pgdata:/data").unwrap();
    project.write("pgdata/table", "local");
    project.original = Some("shop".into());
    assert_eq!(project.outcome("./pgdata:/data"), "volume copy_pgdata");
}

#[test]
fn archive_has_modes_links_and_mount_points_but_no_data() {
    let mut project = Project::with(&[("app/bin/run", "x"), ("app/.git/HEAD", "x"), ("outside", "private")]);
    fs::set_permissions(project.path("app/bin/run"), fs::Permissions::from_mode(0o751)).unwrap();
    std::os::unix::fs::symlink("../outside", project.path("app/link")).unwrap();
    let mounts = "./app:/app:ro, ./app/data:/data, /app/var/tmp";
    let first = project.deploy(mounts).unwrap().configs.remove(0);
    let mut archive = tar::Archive::new(&first.data.0[..]);
    let entries: Vec<_> = archive.entries().unwrap().map(|entry| entry.unwrap().header().clone()).collect();
    let names: Vec<String> = entries.iter().map(|header| header.path().unwrap().display().to_string()).collect();
    assert_eq!(names, ["bin", "bin/run", "link", "var", "var/tmp"]);
    assert_eq!((entries[1].mode().unwrap(), entries[2].entry_type()), (0o751, tar::EntryType::Symlink));

    project.write("app/data/rows", "x");
    assert_eq!(project.deploy(mounts).unwrap().configs[0], first);
    project.write("app/bin/run", "y");
    assert_ne!(project.deploy(mounts).unwrap().configs[0].name, first.name);
}
