//! Path handling for Compose files. A relative path starts at the directory of the file that contains it. Paths in an
//! included or extended file are *rebased* by prepending that file's directory. This makes them relative to the stack's
//! first Compose file.

use crate::tree::{Entry, Node, Value};

/// Returns a file's directory, or an empty string for the working directory.
pub(crate) fn directory(path: &str) -> &str {
    match path.rfind(['/', '\\']) {
        Some(0) => "/",
        Some(at) => &path[..at],
        None => "",
    }
}

/// Joins `path` to `directory`, unless `path` is absolute.
pub(crate) fn join(directory: &str, path: &str) -> String {
    let is_absolute = path.starts_with(['/', '\\']) || path.get(1..2) == Some(":");
    if directory.is_empty() || is_absolute {
        return path.to_string();
    }
    let path = path.strip_prefix("./").unwrap_or(path);
    format!("{}/{path}", directory.trim_end_matches('/'))
}

/// Normalizes a path by removing `.` and `a/..`. The current directory becomes an empty string.
pub(crate) fn clean(path: &str) -> String {
    if path.contains("://") {
        return path.to_string();
    }
    let mut parts: Vec<&str> = Vec::new();
    let root = if path.starts_with('/') { "/" } else { "" };
    for part in path.split('/').filter(|part| !part.is_empty() && *part != ".") {
        match (part, parts.last()) {
            ("..", Some(last)) if *last != ".." => drop(parts.pop()),
            ("..", None) if !root.is_empty() => {}
            _ => parts.push(part),
        }
    }
    format!("{root}{}", parts.join("/"))
}

/// Returns a copy of the tree with absolute paths, for use in another directory.
pub fn with_absolute_paths(tree: &Node, directory: &ProjectDirectory) -> Node {
    let mut tree = tree.clone();
    relocate_all(&mut tree, &directory.path);
    add_default_contexts(&mut tree, &directory.path);
    tree
}

/// Rebases all paths of a file onto `directory`.
pub(crate) fn relocate_all(tree: &mut Node, directory: &str) {
    for section in ["services", "secrets", "configs"] {
        let Some(Value::Map(objects)) = tree.get_mut(section).map(|node| &mut node.value) else { continue };
        for object in objects {
            let file = if section == "services" {
                relocate(&mut object.node, directory);
                object.node.get_mut("extends").and_then(|extends| extends.get_mut("file"))
            } else {
                object.node.get_mut("file")
            };
            if let Some(Value::Text(path)) = file.map(|node| &mut node.value) {
                *path = rebase(directory, path);
            }
        }
    }
}

/// Returns whether a build context is a URL or a Git address, and not a path.
pub(crate) fn is_remote_context(context: &str) -> bool {
    context.contains("://") || context.starts_with("git@") || context.starts_with("github.com/")
}

/// Applies `resolve` to a value of `build.additional_contexts`, unless it names an image, a URL or a service.
pub(crate) fn map_context_path(context: &str, resolve: impl Fn(&str) -> String) -> String {
    let is_path = !context.is_empty() && !is_remote_context(context) && !context.starts_with("service:");
    if is_path { resolve(context) } else { context.to_owned() }
}

/// Adds the default `context` to each `build` section that has none. Call this after merging, because the default must
/// not override the context from an earlier file.
pub(crate) fn add_default_contexts(tree: &mut Node, directory: &str) {
    let Some(Value::Map(services)) = tree.get_mut("services").map(|node| &mut node.value) else { return };
    for service in services {
        if let Some(Node { value: Value::Map(entries), location }) = service.node.get_mut("build")
            && entries.iter().all(|entry| entry.key != "context")
        {
            let node = Node { value: Value::Text(rebase(directory, ".")), location: location.clone() };
            entries.push(Entry { key: "context".to_owned(), node });
        }
    }
}

/// Applies `resolve` to each path in an entry of `build.ssh`, which has the form `ID[=PATH[,PATH…]]`.
pub(crate) fn map_ssh_paths(entry: &str, resolve: impl Fn(&str) -> String) -> String {
    entry.split_once('=').map_or_else(|| entry.to_owned(), |(id, paths)| format!("{id}={}", map_paths(paths, resolve)))
}

fn map_paths(paths: &str, resolve: impl Fn(&str) -> String) -> String {
    paths
        .split(',')
        .map(|path| if path.is_empty() { String::new() } else { resolve(path) })
        .collect::<Vec<_>>()
        .join(",")
}

/// Applies `resolve` to the directory in an entry of `build.cache_from` or `build.cache_to`. Only a cache of the type
/// `local` has one.
pub(crate) fn map_cache_path(entry: &str, resolve: impl Fn(&str) -> String) -> String {
    let is_local = entry.split(',').any(|field| field == "type=local");
    let map_field = |field: &str| match field.split_once('=') {
        Some((key @ ("src" | "dest"), path)) if is_local && !path.is_empty() => format!("{key}={}", resolve(path)),
        _ => field.to_owned(),
    };
    entry.split(',').map(map_field).collect::<Vec<_>>().join(",")
}

/// Replaces a string, or each string of a list.
fn replace_texts(node: &mut Node, replace: &impl Fn(&str) -> String) {
    match &mut node.value {
        Value::Text(text) => *text = replace(text),
        Value::List(items) => items.iter_mut().for_each(|item| replace_texts(item, replace)),
        _ => {}
    }
}

/// Rebases the paths of a `build` section. The Dockerfile is relative to the context, so it needs no change.
fn relocate_build(build: &mut Node, directory: &str) {
    let Value::Map(entries) = &mut build.value else { return };
    let resolve = |path: &str| rebase(directory, path);
    for Entry { key, node } in entries {
        match (key.as_str(), &mut node.value) {
            ("context", Value::Text(context)) if !is_remote_context(context) => *context = resolve(context),
            ("additional_contexts", Value::Map(contexts)) => {
                for context in contexts {
                    replace_texts(&mut context.node, &|value| map_context_path(value, resolve));
                }
            }
            ("ssh", Value::Map(keys)) => {
                keys.iter_mut().for_each(|key| replace_texts(&mut key.node, &|paths| map_paths(paths, resolve)));
            }
            ("ssh", _) => replace_texts(node, &|entry| map_ssh_paths(entry, resolve)),
            ("cache_from" | "cache_to", _) => replace_texts(node, &|entry| map_cache_path(entry, resolve)),
            _ => {}
        }
    }
}

/// Rebases a service's paths onto `directory`.
pub(crate) fn relocate(service: &mut Node, directory: &str) {
    if let Some(build) = service.get_mut("build") {
        relocate_build(build, directory);
    }
    if let Some(files) = service.get_mut("env_file") {
        let files = match &mut files.value {
            Value::List(items) => items.as_mut_slice(),
            _ => std::slice::from_mut(files),
        };
        for file in files {
            let path = if matches!(file.value, Value::Map(_)) { file.get_mut("path") } else { Some(file) };
            if let Some(Value::Text(path)) = path.map(|node| &mut node.value) {
                *path = rebase(directory, path);
            }
        }
    }
    let Some(Value::List(volumes)) = service.get_mut("volumes").map(|node| &mut node.value) else { return };
    for volume in volumes {
        let is_bind = volume.get("type").is_some_and(|kind| kind.value == Value::Text("bind".to_string()));
        let source = if is_bind { volume.get_mut("source") } else { Some(volume) };
        if let Some(Value::Text(text)) = source.map(|node| &mut node.value) {
            // In the long syntax, the source of a bind mount is always a path. In the short syntax, a source is a
            // relative path only if it starts with a dot.
            if is_bind {
                *text = rebase(directory, text);
            } else if text.starts_with('.') {
                let (path, rest) = text.split_at(text.find(':').unwrap_or(text.len()));
                *text = format!("{}{rest}", rebase(directory, path));
            }
        }
    }
}

/// Rebases a path, and starts the result with `./` if it could be mistaken for a volume name.
fn rebase(directory: &str, path: &str) -> String {
    if path.starts_with('~') || directory.is_empty() {
        return path.to_string();
    }
    let path = clean(&join(directory, path));
    if path.starts_with(['/', '.']) { path } else { format!("./{path}") }
}

/// The directories against which a Compose file's paths are resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectDirectory {
    /// The absolute path of the first file's directory.
    pub path: String,
    /// The home directory, for `~`.
    pub home: String,
}

// === impl ProjectDirectory ===

impl ProjectDirectory {
    /// No directory, for text that does not come from a file. Relative paths stay relative.
    pub const NONE: ProjectDirectory = ProjectDirectory { path: String::new(), home: String::new() };

    /// Resolves a path from a Compose file to an absolute path.
    pub fn absolute(&self, path: &str) -> String {
        let joined = match path.strip_prefix('~') {
            _ if self.path.is_empty() => return path.to_owned(),
            Some(rest) if rest.is_empty() || rest.starts_with('/') => format!("{}{rest}", self.home),
            _ if path.starts_with('/') => return path.to_owned(),
            _ => format!("{}/{path}", self.path),
        };
        let mut parts: Vec<&str> = Vec::new();
        for part in joined.split('/') {
            match part {
                "" | "." => {}
                ".." => drop(parts.pop()),
                part => parts.push(part),
            }
        }
        format!("/{}", parts.join("/"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clean_normalizes_paths() {
        for (path, expected) in [
            ("a/b", "a/b"),
            ("./a//b/.", "a/b"),
            ("a/../b", "b"),
            ("a/..", ""),
            ("../a/../../b", "../../b"),
            ("/../a/./b/..", "/a"),
            ("https://example.com/a/../b", "https://example.com/a/../b"),
        ] {
            assert_eq!(clean(path), expected, "{path}");
        }
    }

    #[test]
    fn paths_are_rebased_onto_their_file() {
        for (path, expected) in
            [("./b", "./a/b"), ("b", "./a/b"), ("../b", "./b"), ("../../b", "../b"), ("/b", "/b"), ("~/b", "~/b")]
        {
            assert_eq!(rebase("a", path), expected, "{path}");
        }
    }
}
