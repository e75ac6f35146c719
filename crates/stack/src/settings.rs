//! Docker Compose conventions that apply outside a Compose file: default file names, `.env`, and the `COMPOSE_*`
//! variables.

use crate::document::Source;
use crate::environment;
use crate::file_source::PROJECT_NAME;
use crate::loader::{Loader, cannot_read, is_absent};
use crate::tree::{Diagnostic, Location, Node};
use std::collections::{BTreeMap, BTreeSet};

/// The file names to try if the user specifies no Compose file, in order of preference.
pub const DEFAULT_FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"];

/// The override files that `docker compose` merges into the default file. They usually hold development settings, so
/// the loader does not merge them and only tells the user about them.
const OVERRIDE_FILES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];

pub(crate) const FILE: &str = "COMPOSE_FILE";
const ENV_FILES: &str = "COMPOSE_ENV_FILES";
const DISABLE_ENV_FILE: &str = "COMPOSE_DISABLE_ENV_FILE";

const ONLY_FOR_COMPOSE: &str = "it only configures the `docker compose` program";

/// The variables that have no effect here, each with the reason or the alternative.
const IGNORED: &[(&str, &str)] = &[
    ("COMPOSE_ANSI", ONLY_FOR_COMPOSE),
    ("COMPOSE_BAKE", ONLY_FOR_COMPOSE),
    ("COMPOSE_COMPATIBILITY", ONLY_FOR_COMPOSE),
    ("COMPOSE_CONVERT_WINDOWS_PATHS", "write bind mount sources as paths on the nodes"),
    ("COMPOSE_EXPERIMENTAL", ONLY_FOR_COMPOSE),
    ("COMPOSE_IGNORE_ORPHANS", "a deployment always reports services that are no longer in the file"),
    ("COMPOSE_MENU", ONLY_FOR_COMPOSE),
    ("COMPOSE_PARALLEL_LIMIT", ONLY_FOR_COMPOSE),
    ("COMPOSE_PROGRESS", ONLY_FOR_COMPOSE),
    ("COMPOSE_REMOVE_ORPHANS", "use --prune to remove services that are no longer in the file"),
    ("COMPOSE_STATUS_STDOUT", ONLY_FOR_COMPOSE),
];

/// Reads default values for variables from the files listed in `COMPOSE_ENV_FILES`, or else from `.env`.
pub(crate) fn read_defaults(loader: &mut Loader<'_>) {
    let Some(list) = from_environment(loader, ENV_FILES) else { return read_dot_env(loader) };
    let mut defaults = BTreeMap::new();
    for path in split(&list, ",") {
        match loader.read(path, &start_of(path), ENV_FILES) {
            Some(Ok(bytes)) => environment::add_defaults(path.to_owned(), &bytes, &mut defaults, loader),
            Some(Err(reason)) => {
                fail(loader, ENV_FILES, cannot_read(path, &reason, "create it, or unset the variable"))
            }
            None => break,
        }
    }
    loader.variables.defaults = defaults;
}

/// Reads variable defaults from the `.env` in the first Compose file's directory, unless `COMPOSE_ENV_FILES` is set or
/// `COMPOSE_DISABLE_ENV_FILE` is true. Defaults that are already set take precedence.
pub(crate) fn read_dot_env(loader: &mut Loader<'_>) {
    let is_true = |value: String| ["1", "t", "true"].contains(&value.to_ascii_lowercase().as_str());
    if from_environment(loader, ENV_FILES).is_some() || from_environment(loader, DISABLE_ENV_FILE).is_some_and(is_true)
    {
        return;
    }
    let path = loader.path(".env");
    let bytes = match loader.read(&path, &start_of(&path), "") {
        Some(Ok(bytes)) => bytes,
        Some(Err(reason)) => return loader.skip_env_file(&path, &reason),
        None => return,
    };
    let mut defaults = BTreeMap::new();
    environment::add_defaults(path, &bytes, &mut defaults, loader);
    defaults.append(&mut loader.variables.defaults);
    loader.variables.defaults = defaults;
}

/// Returns true if `COMPOSE_FILE` names the files, in the environment or in `.env`.
pub(crate) fn names_files(loader: &Loader<'_>) -> bool {
    setting(loader, FILE).is_some()
}

/// Returns the files to load when the command line names none: those in `COMPOSE_FILE`, or else the first existing file
/// in [`DEFAULT_FILES`].
pub(crate) fn find_sources(loader: &mut Loader<'_>) -> Vec<Source> {
    let Some(list) = setting(loader, FILE) else { return find_default_file(loader).into_iter().collect() };
    let separator = setting(loader, "COMPOSE_PATH_SEPARATOR").unwrap_or_else(|| ":".to_owned());
    let mut sources = Vec::new();
    for name in split(&list, &separator) {
        match loader.read(name, &start_of(name), FILE) {
            Some(Ok(text)) => sources.push(Source { name: name.to_owned(), text }),
            Some(Err(reason)) => fail(
                loader,
                FILE,
                format!("cannot read `{name}`: {reason}; correct the variable, or use --compose-file"),
            ),
            None => break,
        }
    }
    let names: Vec<&str> = sources.iter().map(|source| source.name.as_str()).collect();
    loader.note(None, FILE, format_args!("using {}", names.join(", ")));
    sources
}

fn find_default_file(loader: &mut Loader<'_>) -> Option<Source> {
    let file_source = loader.variables.file_source;
    let files = DEFAULT_FILES.into_iter().map(|name| (name, file_source.read(name)));
    let mut found = files.filter(|(_, content)| !content.as_ref().is_err_and(is_absent));
    let Some((name, content)) = found.next() else {
        fail(
            loader,
            "",
            "no compose.yaml found in this directory: specify a Compose file with --compose-file".to_owned(),
        );
        return None;
    };
    let text = content.map_err(|reason| fail(loader, "", format!("cannot read `{name}`: {reason}"))).ok()?;
    for (other, _) in found {
        loader.note(None, other, format_args!("is ignored because {name} exists; use `-c {other}` to read it instead"));
    }
    for other in OVERRIDE_FILES.into_iter().filter(|name| !file_source.read(name).is_err_and(|error| is_absent(&error)))
    {
        let text = format_args!("is not merged automatically; use `-c {name} -c {other}` to apply it");
        loader.note(None, other, text);
    }
    Some(Source { name: name.to_owned(), text })
}

/// Returns the active profiles. As in Compose, `--profile` replaces `COMPOSE_PROFILES`.
pub(crate) fn profiles(flags: &[String], loader: &Loader<'_>) -> BTreeSet<String> {
    match setting(loader, "COMPOSE_PROFILES") {
        Some(list) if flags.is_empty() => split(&list, ",").map(str::to_owned).collect::<BTreeSet<_>>(),
        _ => flags.iter().cloned().collect::<BTreeSet<_>>(),
    }
}

/// Adds a note for each setting that has no effect.
pub(crate) fn note_ignored(tree: &Node, loader: &mut Loader<'_>) {
    for (name, reason) in IGNORED {
        if setting(loader, name).is_some() {
            loader.note(None, name, format_args!("is ignored: {reason}"));
        }
    }
    for name in [ENV_FILES, DISABLE_ENV_FILE] {
        if from_environment(loader, name).is_none() && setting(loader, name).is_some() {
            loader.note(None, name, "is ignored in `.env`: set it in the environment");
        }
    }
    let Some(stack) = loader.stack_name else { return };
    let is_other = |name: &String| name != stack && normalized_name(name) != stack;
    if setting(loader, PROJECT_NAME).as_ref().is_some_and(is_other) {
        loader.note(
            None,
            PROJECT_NAME,
            format_args!("does not set the stack's name: the command line names the stack `{stack}`"),
        );
    }
    if let Some(name) = tree.get("name").filter(|name| name.value.text().as_ref().is_some_and(is_other)) {
        loader.note(
            Some(&name.location),
            "name",
            format_args!("is ignored: the command line or {PROJECT_NAME} names the stack `{stack}`"),
        );
    }
}

/// Reduces a project's name to the characters that Docker Compose allows.
pub(crate) fn normalized_name(name: &str) -> String {
    let name = name.to_lowercase().replace(|c: char| !c.is_ascii_alphanumeric() && !"_-".contains(c), "");
    name.trim_start_matches(['_', '-']).to_owned()
}

/// Returns a variable from the environment or `.env`, unless it is empty.
fn setting(loader: &Loader<'_>, name: &str) -> Option<String> {
    loader.variables.get(name).filter(|value| !value.is_empty())
}

fn from_environment(loader: &Loader<'_>, name: &str) -> Option<String> {
    loader.variables.file_source.variable(name).filter(|value| !value.is_empty())
}

fn split<'a>(list: &'a str, separator: &'a str) -> impl Iterator<Item = &'a str> {
    list.split(separator).map(str::trim).filter(|item| !item.is_empty())
}

fn start_of(file: &str) -> Location {
    Location { file: file.into(), line: 1 }
}

fn fail(loader: &mut Loader<'_>, key: &str, text: String) {
    loader.errors.push(Diagnostic { location: None, key: key.to_owned(), text });
}
