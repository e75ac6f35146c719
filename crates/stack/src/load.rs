//! Loads Compose files into one tree: parses them, interpolates variables and merges them.
//!
//! Values are interpreted as the `docker` command interprets them. Where `docker stack` lacks a feature or behaves
//! surprisingly, the loader follows `docker compose`:
//!
//! - `.env`, `include`, `extends`, `profiles`, `!reset`, `!override`, nested defaults and `${NAME:+value}` are
//!   supported.
//! - Files merge by Compose's rules: `false` and `0` override earlier values, and a health check's `test` is replaced.
//! - In `app:$TAG-alpine`, `-alpine` is literal text. `docker stack` treats it as a default value for `TAG`.
//! - `env_file` supports quotes, comments and variables.
//! - A date is kept as written.

use crate::document::Source;
use crate::file_source::{FileSource, PROJECT_NAME, Variables};
use crate::include::Includer;
use crate::key_path::{KeyPath, shortened};
use crate::loader::{Loader, is_absent};
use crate::merge::{apply_resets, merge, merge_cost};
use crate::paths::directory;
use crate::secret_use::{build_secrets, container_secrets};
use crate::tree::{Diagnostic, Location, Node, Value};
use crate::used_variables::UsedVariables;
use crate::{document, environment, extends, settings};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path};
use std::sync::Arc;

/// The command-line options that affect loading.
#[derive(Debug, Clone, Copy, Default)]
pub struct LoadOptions<'a> {
    /// The meaning of the files.
    pub dialect: crate::Dialect,
    /// The profiles to enable. If empty, `COMPOSE_PROFILES` applies.
    pub profiles: &'a [String],
    /// The services that the command names. Their profiles are enabled too.
    pub services: &'a [String],
    /// The name under which the files are deployed, if known.
    pub stack_name: Option<&'a str>,
}

/// The merged content of the Compose files.
#[derive(Debug, Clone, PartialEq)]
pub struct LoadedProject {
    /// All values, with variables replaced.
    pub tree: Node,
    /// Warnings that do not prevent deployment.
    pub notes: Vec<Diagnostic>,
    /// The name of the first file. Relative paths start in its directory.
    pub first_file: String,
    /// The names of the variables that the files use, and that are not empty.
    pub set_variables: BTreeSet<String>,
    /// The names of the variables that are unset or empty in a place where no default applies.
    pub empty_variables: BTreeSet<String>,
    /// The names of the merged files, in order.
    pub files: Vec<String>,
    /// The variable defaults from `.env`.
    pub(crate) defaults: BTreeMap<String, String>,
}

impl LoadedProject {
    /// Returns the variables from `.env`, which the environment overrides.
    pub fn default_variables(&self) -> &BTreeMap<String, String> {
        &self.defaults
    }
}

/// Merges several files into one tree. Later files override earlier ones.
///
/// A service that lists profiles is kept only if one of them is enabled. `profiles`, `extends` and `env_file` are
/// resolved and then removed. `version` and `x-` extension keys are dropped, except for a secret's `x-command`. Keys
/// that accept a `name=value` list or a map (`environment`, `labels`, `sysctls`) become maps, as do `networks` and
/// `depends_on`. `extra_hosts` becomes a list. Paths remain relative to the first file. Invalid values are left for
/// `convert` to report.
pub fn load(
    sources: &[Source],
    profiles: &[String],
    file_source: &dyn FileSource,
) -> Result<LoadedProject, Vec<Diagnostic>> {
    load_with(sources, LoadOptions { profiles, dialect: crate::Dialect::Swarm, ..LoadOptions::default() }, file_source)
}

/// Like [`load`], with all options. If `sources` is empty, loads the files in `COMPOSE_FILE` or the default file.
pub fn load_with(
    sources: &[Source],
    options: LoadOptions<'_>,
    file_source: &dyn FileSource,
) -> Result<LoadedProject, Vec<Diagnostic>> {
    let used = UsedVariables::new(file_source);
    let (mut loader, sources) = open(sources, options.stack_name, &used);
    let first_file = first_of(&sources);
    let mut tree = Node { value: Value::Null, location: Location { file: Arc::from(first_file.as_str()), line: 1 } };
    for source in &*sources {
        if loader.is_stopped() {
            break;
        }
        let name: Arc<str> = Arc::from(source.name.as_str());
        let Some(mut document) = document::read(&name, &source.text, &mut loader) else { continue };
        Includer::new(&source.name, &mut loader).resolve(&mut document, "");
        extends::resolve(&mut document, &mut loader);
        if loader.spend(merge_cost(&tree, &document.tree), &document.tree.location, "") {
            tree = merge(apply_resets(tree, &document.resets), document.tree, &KeyPath::Root);
        }
    }
    if loader.errors.is_empty() {
        settings::note_ignored(&tree, &mut loader);
        let of_all_builds = &build_secrets(&tree) - &container_secrets(&tree);
        apply_profiles(&mut tree, settings::profiles(options.profiles, &loader), options.services);
        if let Some(Value::Map(services)) = tree.get_mut("services").map(|node| &mut node.value) {
            for service in services {
                let key = format!("services.{}", shortened(&service.key));
                environment::resolve(&mut service.node, &key, options.dialect, &mut loader);
            }
        }
        remove_unused_secrets(&mut tree, &of_all_builds);
    }
    if !loader.errors.is_empty() {
        return Err(loader.errors);
    }
    let set_variables = used.with_value(&loader.with_default);
    Ok(LoadedProject {
        tree,
        notes: loader.notes,
        first_file,
        set_variables,
        empty_variables: loader.empty_variables,
        files: sources.iter().map(|source| source.name.clone()).collect(),
        defaults: loader.variables.defaults,
    })
}

fn first_of(sources: &[Source]) -> String {
    sources.first().map(|source| source.name.clone()).unwrap_or_default()
}

/// Reads the default variables, and finds the files if `sources` is empty.
fn open<'a>(
    sources: &'a [Source],
    stack_name: Option<&'a str>,
    file_source: &'a dyn FileSource,
) -> (Loader<'a>, Cow<'a, [Source]>) {
    let variables = Variables { file_source, defaults: BTreeMap::new() };
    let mut loader = Loader::new(variables, directory(&first_of(sources)));
    loader.stack_name = stack_name;
    settings::read_defaults(&mut loader);
    let sources =
        if sources.is_empty() { Cow::Owned(settings::find_sources(&mut loader)) } else { Cow::Borrowed(sources) };
    let first_file = first_of(&sources);
    if directory(&first_file) != loader.directory {
        loader.directory = directory(&first_file).to_owned();
        settings::read_dot_env(&mut loader);
    }
    (loader, sources)
}

/// Returns true if [`load`] would read files that the user has chosen, instead of the directory's default file.
pub fn has_chosen_files(sources: &[Source], file_source: &dyn FileSource) -> bool {
    !sources.is_empty() || settings::names_files(&open(sources, None, file_source).0)
}

/// Returns the project's name as Docker Compose chooses it: `COMPOSE_PROJECT_NAME`, the last top-level `name`, or the
/// name of the first file's directory. Returns `None` if there is no Compose file.
///
/// Fails if an error may hide the name, because a command would then act on another stack. Other errors do not matter,
/// so that a user can read the logs without the variables of a deployment.
pub fn project_name(
    sources: &[Source],
    working_directory: &str,
    file_source: &dyn FileSource,
) -> Result<Option<String>, Vec<Diagnostic>> {
    let used = UsedVariables::new(file_source);
    let (mut loader, sources) = open(sources, None, &used);
    let Some(first) = sources.first() else {
        let exists = |name| !file_source.read(name).is_err_and(|error| is_absent(&error));
        return if settings::DEFAULT_FILES.into_iter().any(exists) { Err(loader.errors) } else { Ok(None) };
    };
    let setting_errors = std::mem::take(&mut loader.errors);
    let chooses_files = used.take_unset().take(settings::FILE);
    let mut name = loader.variables.get(PROJECT_NAME).filter(|name| !name.is_empty());
    for source in sources.iter().rev() {
        if name.is_some() {
            break;
        }
        name = document::read_name(&Arc::from(source.name.as_str()), &source.text, &mut loader);
        if !loader.errors.is_empty() {
            return Err(loader.errors);
        }
    }
    // An error without a location is about a file that could not be read at all.
    let is_hidden = setting_errors.iter().any(|error| error.location.is_none())
        || used.take_unset().iter().chain(&chooses_files).any(|name| loader.skipped_assignments.contains(name));
    if is_hidden && file_source.variable(PROJECT_NAME).is_none_or(|name| name.is_empty()) {
        return Err(setting_errors);
    }
    let name = name.unwrap_or_else(|| {
        let (path, mut parts) = (Path::new(working_directory).join(directory(&first.name)), Vec::new());
        for part in path.components() {
            if part == Component::ParentDir { _ = parts.pop() } else { parts.push(part) }
        }
        parts.last().map(|part| part.as_os_str().to_string_lossy().into_owned()).unwrap_or_default()
    });
    Ok(Some(settings::normalized_name(&name)))
}

/// Returns the variables from `.env`, without reading the Compose files.
pub fn default_variables(sources: &[Source], file_source: &dyn FileSource) -> BTreeMap<String, String> {
    open(sources, None, file_source).0.variables.defaults
}

fn profiles_of(service: &Node) -> Vec<String> {
    match service.get("profiles").map(|node| &node.value) {
        Some(Value::List(items)) => items.iter().filter_map(|item| item.value.text()).collect(),
        other => other.and_then(Value::text).into_iter().collect(),
    }
}

/// Removes the services whose profiles are neither enabled nor those of a `named` service.
fn apply_profiles(tree: &mut Node, mut profiles: BTreeSet<String>, named: &[String]) {
    let Some(Value::Map(services)) = tree.get_mut("services").map(|node| &mut node.value) else { return };
    let is_named = |key: &str| named.iter().any(|name| name == key);
    profiles.extend(services.iter().filter(|service| is_named(&service.key)).flat_map(|own| profiles_of(&own.node)));
    services.retain_mut(|service| {
        let own = profiles_of(&service.node);
        service.node.take("profiles");
        own.is_empty() || profiles.contains("*") || own.iter().any(|profile| profiles.contains(profile))
    });
}

/// Removes the secrets that only the builds of disabled services use. `of_all_builds` has the secrets that only builds
/// used before the profiles were applied.
fn remove_unused_secrets(tree: &mut Node, of_all_builds: &BTreeSet<String>) {
    let unused = of_all_builds - &(&build_secrets(tree) | &container_secrets(tree));
    if let Some(Value::Map(secrets)) = tree.get_mut("secrets").map(|node| &mut node.value) {
        secrets.retain(|secret| !unused.contains(&secret.key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// In-memory files and environment variables, as (name, content) pairs. A variable's name starts with `$`.
    struct FakeFiles(&'static [(&'static str, &'static str)]);

    impl FileSource for FakeFiles {
        fn read(&self, path: &str) -> std::io::Result<Vec<u8>> {
            let found = self.0.iter().find(|(name, _)| *name == path);
            found
                .map(|(_, text)| text.as_bytes().to_vec())
                .ok_or_else(|| std::io::Error::new(std::io::ErrorKind::NotFound, "no such file"))
        }

        fn variable(&self, name: &str) -> Option<String> {
            self.0.iter().find(|(key, _)| key.strip_prefix('$') == Some(name)).map(|(_, value)| value.to_string())
        }
    }

    fn source(name: &str, text: &str) -> Source {
        Source { name: name.to_string(), text: text.as_bytes().to_vec() }
    }

    /// Loads one file and summarizes its scalar values as `service.field=value`.
    fn fields(files: &'static [(&'static str, &'static str)], text: &str, profiles: &[&str]) -> String {
        let profiles: Vec<String> = profiles.iter().map(|name| name.to_string()).collect();
        let loaded = load(&[source("dir/stack.yml", text)], &profiles, &FakeFiles(files)).unwrap();
        let mut lines = Vec::new();
        walk(&loaded.tree, "", &mut lines);
        lines.join("; ")
    }

    fn walk(node: &Node, key_path: &str, lines: &mut Vec<String>) {
        match &node.value {
            Value::Map(entries) => {
                for entry in entries {
                    let key_path = if key_path == "services" || key_path.is_empty() {
                        String::new()
                    } else {
                        format!("{key_path}.")
                    };
                    walk(&entry.node, &format!("{key_path}{}", entry.key), lines);
                }
            }
            Value::List(items) => items.iter().for_each(|item| walk(item, key_path, lines)),
            value => lines.push(format!("{key_path}={}", value.text().unwrap_or("null".to_string()))),
        }
    }

    fn load_errors(files: &'static [(&'static str, &'static str)], text: &str) -> String {
        let errors = load(&[source("stack.yml", text)], &[], &FakeFiles(files)).unwrap_err();
        errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn environment_overrides_dot_env() {
        let files = &[("dir/.env", "A=file\nB=file"), ("$A", "shell"), ("$RO", "yes"), ("$MODE", "0440")];
        let text = "services: {web: {image: '$A-$B-$C', read_only: $RO, secrets: [{mode: $MODE}], hostname: $RO}}";
        let expected = "web.image=shell-file-; web.read_only=true; web.secrets.mode=288; web.hostname=yes";
        assert_eq!(fields(files, text, &[]), expected);
        let notes = load(&[source("stack.yml", text)], &[], &FakeFiles(&[])).unwrap().notes;
        assert!(notes[0].to_string().starts_with("stack.yml:1: services.web.image: `A` is not set"), "{}", notes[0]);
        assert_eq!(notes.len(), 5);
    }

    #[test]
    fn variables_that_yield_nothing_are_listed() {
        let text =
            "services: {a: {command: '$A ${B} ${C:-} ${D:-d} ${E:+e} ${F:-$G} ${SET:+} $SET', environment: [H, SET]}}";
        let loaded =
            load(&[source("a.yml", text)], &[], &FakeFiles(&[("$B", ""), ("$G", "g"), ("$SET", "1")])).unwrap();
        assert_eq!(Vec::from_iter(loaded.empty_variables), ["A", "B", "C", "E", "H"]);
    }

    #[test]
    fn unreadable_file_is_an_error_with_its_cause() {
        struct Denied(&'static str);
        impl FileSource for Denied {
            fn read(&self, path: &str) -> std::io::Result<Vec<u8>> {
                match path {
                    _ if path == self.0 => Err(std::io::ErrorKind::PermissionDenied.into()),
                    "compose.yaml" => Ok(b"services: {a: {env_file: [{path: a.env, required: false}]}}".to_vec()),
                    _ => Err(std::io::ErrorKind::NotFound.into()),
                }
            }

            fn variable(&self, _name: &str) -> Option<String> {
                None
            }
        }
        for name in [".env", "a.env", "compose.yaml"] {
            let errors =
                project_name(&[], "/shop", &Denied(name)).and_then(|_| load(&[], &[], &Denied(name))).unwrap_err();
            assert!(errors[0].text.contains(&format!("`{name}`: permission denied")), "{errors:?}");
        }
    }

    #[test]
    fn environment_overrides_env_file() {
        let files = &[
            ("dir/a.env", "A=a\nB=a\nE"),
            ("dir/b.env", "B=\"b\"\nC='$x'\n"),
            ("dir/raw.env", "R=\"r\""),
            ("$D", "shell"),
            ("$E", "shell"),
        ];
        let text = "services: {web: {env_file: [a.env, {path: ./b.env}, {path: none, required: false}, {path: raw.env, format: raw}],
            environment: [A=own, D, F]}}";
        let expected = "A=own; B=b; E=shell; C=$x; R=\"r\"; D=shell; F=null";
        assert_eq!(fields(files, text, &[]).replace("web.environment.", ""), expected);
    }

    #[test]
    fn env_file_can_use_earlier_variables() {
        let files = &[
            ("dir/.env", "HOST=command"),
            ("dir/common.env", "export DB_HOST=db\r\nHOST=file\r\nUSER=file\r\nPORT=1\r\n"),
            ("dir/raw.env", "RAW='$x'"),
            ("dir/a.yml", "services: {a: {image: $URL}}"),
            ("dir/web.env", "PORT=2\nURL=\"$USER@$DB_HOST:$PORT/${NONE:-$RAW}\"\nWHERE=$HOST\nDB_HOST=${DB_HOST}2"),
        ];
        let text = "services:
  web: {env_file: [common.env, {path: raw.env, format: raw}, web.env], environment: {USER: own}}
  other: {env_file: web.env}";
        let web = "DB_HOST=db2; HOST=file; USER=own; PORT=2; RAW='$x'; URL=own@db:2/'$x'; WHERE=command";
        // Variables do not leak between services.
        let other = "PORT=2; URL=@:2/; WHERE=command; DB_HOST=2";
        let found = fields(files, text, &[]).replace("web.environment.", "").replace("other.environment.", "");
        assert_eq!(found, format!("{web}; {other}"));
        let text = "include: {path: a.yml, env_file: [common.env, web.env]}";
        assert_eq!(fields(files, text, &[]), "a.image=file@db:2/");
    }

    #[test]
    fn dollar_sign_in_password_gets_a_note() {
        let files = FakeFiles(&[("a.env", "A=1\nPASSWORD=s3$cret\n")]);
        let notes = load(&[source("a.yml", "services: {a: {env_file: a.env}}")], &[], &files).unwrap().notes;
        assert!(notes[0].to_string().starts_with("a.env:2: PASSWORD: `cret` is not set"), "{}", notes[0]);
    }

    #[test]
    fn services_extend_others() {
        let files = &[
            (
                "dir/common/base.yml",
                "services: {base: {extends: root, env_file: x.env, volumes: ['./d:/d', 'n:/n']}, root: {image: a}}",
            ),
            ("dir/common/x.env", "X=1"),
        ];
        let text = "services:
  one: {extends: {file: common/base.yml, service: base}, tty: true}
  two: {extends: one, image: b, volumes: !override ['e:/e']}";
        let one = "one.image=a; one.volumes=./common/d:/d; one.volumes=n:/n; one.tty=true; one.environment.X=1";
        let two = "two.image=b; two.tty=true; two.volumes=e:/e; two.environment.X=1";
        assert_eq!(fields(files, text, &[]), format!("{one}; {two}"));
    }

    #[test]
    fn included_files_keep_own_paths_and_defaults() {
        let files = &[
            ("dir/.env", "A=outer"),
            (
                "dir/db/compose.yml",
                "{name: db, include: [../log.yml], services: {db: {image: '$A-$B', env_file: db.env, environment: [B],
                volumes: ['./data:/data', 'named:/n']}, debug: {image: x, profiles: [debug], env_file: none}},
                secrets: {key: {file: key.txt}, all: {file: /all}}, networks: {front: }}",
            ),
            ("dir/db/.env", "A=inner\nB=inner"),
            ("dir/db/db.env", "C=1"),
            ("dir/log.yml", "services: {log: {image: 'log$B'}}"),
            ("dir/some.env", "B=some"),
            ("dir/over.yml", "services: {log: {tty: true}}"),
        ];
        let text = "{include: [db/compose.yml], services: {web: {image: 'web$B'}}, networks: {front: }}";
        let log = "log.image=loginner";
        let db = "db.image=outer-inner; db.environment.C=1; db.environment.B=inner; db.volumes=./db/data:/data; db.volumes=named:/n";
        let rest = "networks.front=null; secrets.key.file=./db/key.txt; secrets.all.file=/all";
        let expected = format!("{log}; {db}; web.image=web; {rest}");
        let sorted = |text: &str| text.split("; ").map(String::from).collect::<std::collections::BTreeSet<_>>();
        assert_eq!(sorted(&fields(files, text, &[])), sorted(&expected));
        let text = "include: {path: [log.yml, over.yml], env_file: some.env}";
        assert_eq!(fields(files, text, &[]), "log.image=logsome; log.tty=true");
        let text = "include: [{path: log.yml, project_directory: db}, {path: log.yml, project_directory: ./db/}]";
        assert_eq!(fields(files, text, &[]), log);
    }

    #[test]
    fn included_env_files_use_their_own_defaults() {
        let files = &[
            ("dir/.env", "A=outer"),
            ("dir/db/compose.yml", "{include: [log/compose.yml], services: {db: {env_file: [db.env, ../common.env]}}}"),
            ("dir/db/.env", "A=db\nB=db\nPASSED=db"),
            ("dir/db/db.env", "DB=$A-$B-$C\nPASSED"),
            ("dir/db/log/compose.yml", "services: {log: {env_file: {path: ../../common.env}}}"),
            ("dir/db/log/.env", "B=log\nC=log"),
            ("dir/common.env", "COMMON=$A-$B-$C"),
            ("dir/named.env", "B=named"),
            ("dir/own.env", "OWN=$A-$B"),
        ];
        let text = "{include: [db/compose.yml], services: {db: {env_file: own.env}, web: {env_file: common.env}}}";
        let log = "log.environment.COMMON=outer-db-log";
        let db = "DB=outer-db-; PASSED=db; COMMON=outer-db-; OWN=outer-".replace("; ", "; db.environment.");
        assert_eq!(fields(files, text, &[]), format!("{log}; db.environment.{db}; web.environment.COMMON=outer--"));
        let text = "include: {path: db/log/compose.yml, env_file: named.env}";
        assert_eq!(fields(files, text, &[]), "log.environment.COMMON=outer-named-");
    }

    #[test]
    fn all_line_endings_are_accepted() {
        let text = "services:\n  web:\n    image: a\n    hostname: b\n";
        for end in ["\r\n", "\r"] {
            assert_eq!(fields(&[], &text.replace('\n', end), &[]), "web.image=a; web.hostname=b");
        }
    }

    #[test]
    fn included_secrets_use_their_own_defaults() {
        let files = &[
            ("dir/a/a.yml", "secrets: {a: {environment: PASSWORD}, home: {environment: HOME}}"),
            ("dir/a/.env", "PASSWORD=a\nHOME=a"),
            ("dir/b/b.yml", "{secrets: {b: {environment: PASSWORD}, c: {environment: PASSWORD}}}"),
            ("dir/b/.env", "PASSWORD=$$b"),
            ("$HOME", "/h"),
        ];
        let text = "{include: [a/a.yml, b/b.yml], secrets: {c: {file: c.txt}, d: {environment: PASSWORD}}}";
        assert_eq!(
            fields(files, text, &[]),
            "secrets.b.content=$b; secrets.c.file=c.txt; secrets.a.content=a; secrets.home.environment=HOME; \
             secrets.d.environment=PASSWORD"
        );
    }

    #[test]
    fn including_file_overrides_included_one() {
        let files = &[
            ("dir/a/a.yml", "include: [../common/c.yml]"),
            ("dir/b/b.yml", "include: [../common/c.yml]"),
            (
                "dir/common/c.yml",
                "services: {c: {image: c, volumes: ['./d:/d', '../e:/e'], env_file: ~/x.env, ports: [80]}}",
            ),
            ("$HOME", "/h"),
            ("/h/x.env", "X=1"),
        ];
        let text = "{include: [a/a.yml, b/b.yml], services: {c: {ports: !override [81]}, own: {extends: c}}}";
        let c = |name: &str| {
            ["image=c", "volumes=./common/d:/d", "volumes=./e:/e", "ports=81", "environment.X=1"]
                .map(|field| format!("{name}.{field}"))
                .join("; ")
        };
        assert_eq!(fields(files, text, &[]), format!("{}; {}", c("c"), c("own")));
        // A file can be given on the command line and also be included.
        let sources = [source("dir/x.yml", "include: y.yml"), source("dir/y.yml", "services: {y: {image: y}}")];
        assert!(load(&sources, &[], &FakeFiles(&[("dir/y.yml", "services: {y: {image: y}}")])).is_ok());
    }

    #[test]
    fn include_errors_are_reported() {
        let files = &[
            ("a.yml", "include: ./x/../b.yml"),
            ("b.yml", "include: a.yml"),
            ("1", "include: ['2', '2']"),
            ("2", "include: ['3', '3', '3', '3']"),
            ("3", "include: ['4', '4', '4', '4', '4', '4', '4', '4']"),
            ("4", "include: ['5', '5', '5', '5', '5', '5', '5', '5']"),
            ("5", ""),
        ];
        for (text, expected) in [
            ("include: a.yml", "b.yml:1: include: circular `include`: `a.yml` also includes this file"),
            ("include: stack.yml", "stack.yml:1: include: circular `include`: `stack.yml` also includes this file"),
            ("include: [[a]]", "stack.yml:1: include: invalid entry; use `- other/compose.yml`"),
            ("include:\n- https://example.com/a.yml", "stack.yml:2: include: cannot read `https://example.com/a.yml`"),
            ("include: {path: '5', env_file: x.env}", "include: cannot read `x.env`: no such file; create it"),
            ("include: '1'", "more than 500 files are included"),
        ] {
            let found = load_errors(files, text);
            assert!(found.contains(expected), "{text}: {found}");
        }
    }

    #[test]
    fn profiles_select_services() {
        let text = "services: {a: {image: a}, b: {image: b, profiles: [debug]}, c: {image: c, profiles: [x, y]}}";
        assert_eq!(fields(&[], text, &[]), "a.image=a");
        assert_eq!(fields(&[], text, &["y"]), "a.image=a; c.image=c");
        assert_eq!(fields(&[], text, &["*"]), "a.image=a; b.image=b; c.image=c");
    }

    #[test]
    fn later_files_can_reset_and_override() {
        let base = source("a.yml", "services: {web: {image: a, ports: [80, 81], dns: [1.1.1.1]}}");
        let over = source("b.yml", "services: {web: {ports: !override [82], dns: !reset }}");
        let tree = load(&[base, over], &[], &FakeFiles(&[])).unwrap().tree;
        let mut lines = Vec::new();
        walk(&tree, "", &mut lines);
        assert_eq!(lines, ["web.image=a", "web.ports=82"]);
    }

    #[test]
    fn version_and_extension_keys_are_dropped() {
        let text = "{version: '3.8', x-a: $b, services: {x-b: {x-c: 1, image: a, labels: {x-d: 2}}}}";
        assert_eq!(fields(&[], text, &[]), "x-b.image=a; x-b.labels.x-d=2");
        let notes = load(&[source("a", "version: 2.4")], &[], &FakeFiles(&[])).unwrap().notes;
        assert!(notes[0].text.contains("`2.4` is ignored"));
    }

    #[test]
    fn errors_give_location_and_advice() {
        for (text, expected) in [
            ("services", "stack.yml:1: not a Compose file"),
            (
                "services:\n  a: {image: '${B:?no image}'}",
                "stack.yml:2: services.a.image: `B` is not set, or empty: no image",
            ),
            (
                "services:\n  a: {env_file: a.env}",
                "stack.yml:2: services.a.env_file: cannot read `a.env`: no such file; create it",
            ),
            ("services:\n  a: {env_file: bad.env}", "bad.env:2: invalid character ` ` in variable name"),
            ("services:\n  a: {extends: b}", "services.a.extends: service `b` not found in stack.yml"),
            ("services:\n  a: {extends: {file: b.yml, service: b}}", "cannot read `b.yml`: no such file"),
            ("services:\n  a: {extends: b}\n  b: {extends: a}", "circular `extends`"),
            ("services:\n  a: {extends: [b]}", "missing service name"),
        ] {
            let found = load_errors(&[("bad.env", "A=1\nno name=2")], text);
            assert!(found.contains(expected), "{text}: {found}");
        }
    }

    #[test]
    fn repeated_extends_hits_the_size_limit() {
        let mut text = format!("services:\n  a: {{labels: {{a: {}}}}}\n", "x".repeat(1 << 20));
        for at in 0..200 {
            text.push_str(&format!("  b{at}: {{extends: a}}\n"));
        }
        assert!(load_errors(&[], &text).contains("the stack is too large"));
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic(bytes in any::<Vec<u8>>()) {
            let _ = load(&[Source { name: "a".to_string(), text: bytes }], &[], &FakeFiles(&[]));
        }

        #[test]
        fn random_services_never_panic(
            text in "((extends|env_file|environment|profiles|ports|volumes|networks|labels|service|file|path|x-a): |a|b|[$]A|[\\[\\]{},]|:|'|!reset |\n  )*"
        ) {
            let text = format!("services: {{a: {{{text}}}, b: {{image: b}}}}");
            let _ = load(&[source("a", &text), source("b", &text)], &[], &FakeFiles(&[("a", "services: {a: 1}")]));
        }
    }
}
