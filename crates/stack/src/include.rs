//! Resolves a Compose file's `include` section. Each included file has its own base directory and variable defaults
//! (`.env`). The including file's values override those of the files that it includes.

use crate::budget::weight_of_relocation;
use crate::key_path::KeyPath;
use crate::loader::{Loader, cannot_read};
use crate::merge::{apply_resets, merge, merge_cost};
use crate::paths::{add_default_contexts, clean, directory, join, relocate_all};
use crate::tree::{Location, Node, Value};
use crate::yaml::Document;
use crate::{document, environment, extends, include_scope};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The limit on included files, counted transitively.
const MAX_FILES: usize = 500;

/// Merges included files into the file that includes them.
pub(crate) struct Includer<'a, 'b> {
    loader: &'a mut Loader<'b>,
    /// The chain of files that include the current one, outermost first.
    ancestors: Vec<String>,
    /// The number of files read so far.
    files: usize,
}

/// An entry of `include`.
struct IncludeEntry {
    /// The files to merge. Later ones override earlier ones.
    paths: Vec<String>,
    /// The base directory for relative paths in those files. `None` means the first file's directory.
    directory: Option<String>,
    /// The environment files to use instead of the base directory's `.env`.
    env_files: Vec<String>,
}

// === impl Includer ===

impl<'a, 'b> Includer<'a, 'b> {
    /// Creates an includer for the file named `file`.
    pub(crate) fn new(file: &str, loader: &'a mut Loader<'b>) -> Includer<'a, 'b> {
        Includer { loader, ancestors: vec![clean(file)], files: 0 }
    }

    /// Loads the files that `document` includes, and merges `document` on top of them. `project` is the document's base
    /// directory, relative to the directory of the first Compose file.
    pub(crate) fn resolve(&mut self, document: &mut Document, project: &str) {
        let Some(include) = document.tree.take("include") else { return };
        for item in include.items() {
            if self.loader.is_stopped() {
                return;
            }
            self.loader.note_unknown_keys(item, "include", &["path", "project_directory", "env_file"]);
            let Some(entry) = IncludeEntry::of(item) else {
                let text =
                    "invalid entry; use `- other/compose.yml`, or `- {path: other/compose.yml, env_file: other.env}`";
                self.fail(&item.location, text.into());
                continue;
            };
            if let Some(included) = self.read(&entry, project, &item.location) {
                if !self.loader.spend(
                    merge_cost(&included, &document.tree) + document.resets.len(),
                    &item.location,
                    "include",
                ) {
                    return;
                }
                let empty = Node { value: Value::Null, location: document.tree.location.clone() };
                let own = std::mem::replace(&mut document.tree, empty);
                document.tree = merge(apply_resets(included, &document.resets), own, &KeyPath::Root);
            }
        }
    }

    fn fail(&mut self, location: &Location, text: String) {
        self.loader.fail(location, "include".into(), text);
    }

    fn read(&mut self, entry: &IncludeEntry, project: &str, location: &Location) -> Option<Node> {
        let relative = |path: &String| clean(&join(project, path));
        let inner = match &entry.directory {
            Some(other) => relative(other),
            None => directory(&relative(entry.paths.first()?)).to_owned(),
        };
        // The including project's variable defaults take precedence over those of the included files.
        let mut own = self.defaults(entry, project, &inner, location);
        own.retain(|name, _| !self.loader.variables.defaults.contains_key(name));
        self.loader.variables.defaults.extend(own.clone());
        let mut tree = Node { value: Value::Null, location: location.clone() };
        for path in &entry.paths {
            if self.loader.is_stopped() {
                break;
            }
            let Some(document) = self.document(&relative(path), &inner, location) else { continue };
            if self.loader.spend(merge_cost(&tree, &document.tree), location, "include") {
                tree = merge(apply_resets(tree, &document.resets), document.tree, &KeyPath::Root);
            }
        }
        for name in own.keys() {
            self.loader.variables.defaults.remove(name);
        }
        add_default_contexts(&mut tree, &inner);
        Some(tree)
    }

    /// Reads the variable defaults for an include entry.
    fn defaults(
        &mut self,
        entry: &IncludeEntry,
        project: &str,
        inner: &str,
        location: &Location,
    ) -> BTreeMap<String, String> {
        let is_named = !entry.env_files.is_empty();
        let named = entry.env_files.iter().map(|path| join(project, path));
        let files = named.chain((!is_named).then(|| join(inner, ".env")));
        let mut found = BTreeMap::new();
        for file in files {
            let path = self.loader.path(&file);
            let Some(content) = self.loader.read(&path, location, "include") else { break };
            match content {
                Ok(bytes) => environment::add_defaults(path, &bytes, &mut found, self.loader),
                Err(reason) if is_named => {
                    self.fail(location, cannot_read(&path, &reason, "create it, or remove `env_file`"));
                }
                Err(reason) => self.loader.skip_env_file(&path, &reason),
            }
        }
        found
    }

    fn document(&mut self, relative: &str, inner: &str, location: &Location) -> Option<Document> {
        let path = clean(&self.loader.path(relative));
        if self.ancestors.contains(&path) {
            self.fail(
                location,
                format!("circular `include`: `{path}` also includes this file; remove one of the `include` entries"),
            );
            return None;
        }
        self.files += 1;
        if self.files > MAX_FILES {
            self.fail(
                location,
                format!("more than {MAX_FILES} files are included; split the project into several stacks"),
            );
            return None;
        }
        let bytes = match self.loader.read(&path, location, "include")? {
            Ok(bytes) => bytes,
            Err(reason) => {
                let advice = "paths are relative to the file that contains them, and URLs are not supported";
                self.fail(location, cannot_read(&path, &reason, advice));
                return None;
            }
        };
        let mut document = document::read(&Arc::from(path.as_str()), &bytes, self.loader)?;
        let _ = document.tree.take("name");
        if !self.loader.spend(weight_of_relocation(&document.tree, inner), location, "include") {
            return None;
        }
        relocate_all(&mut document.tree, inner);
        self.ancestors.push(path);
        self.resolve(&mut document, inner);
        self.ancestors.pop();
        extends::resolve(&mut document, self.loader);
        environment::inline_variables(&mut document.tree, self.loader);
        include_scope::tag_env_files(&mut document.tree, self.loader);
        Some(document)
    }
}

// === impl IncludeEntry ===

impl IncludeEntry {
    fn of(item: &Node) -> Option<IncludeEntry> {
        let (path, directory, env_file) = match &item.value {
            Value::Map(_) => (item.get("path")?, item.get("project_directory"), item.get("env_file")),
            Value::Text(_) => (item, None, None),
            _ => return None,
        };
        let directory = match directory.map(|node| &node.value) {
            None | Some(Value::Null) => None,
            Some(Value::Text(directory)) => Some(directory.clone()),
            Some(_) => return None,
        };
        let env_files = env_file.map_or(Some(Vec::new()), texts)?;
        texts(path).filter(|paths| !paths.is_empty()).map(|paths| IncludeEntry { paths, directory, env_files })
    }
}

fn texts(node: &Node) -> Option<Vec<String>> {
    let text = |item: &Node| match &item.value {
        Value::Text(text) if !text.is_empty() => Some(text.clone()),
        _ => None,
    };
    node.items().iter().map(text).collect()
}
