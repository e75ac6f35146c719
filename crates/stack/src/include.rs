//! `include`: Compose files that are a part of this one, each with paths, and defaults of variables, of its own. What a file says itself
//! is worth more than what it includes.

use crate::budget::weight_of_relocation;
use crate::merge::{merge, merge_cost, uncover};
use crate::paths::{clean, directory, join, relocate_all};
use crate::reading::Reading;
use crate::tree::{Node, Place, Value};
use crate::way::Way;
use crate::yaml::Document;
use crate::{document, environment, extends, parts};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How many files a file may include, with what those include, and so on.
const FILES_MAX: usize = 500;

/// Brings the files together that are one application.
pub(crate) struct Includer<'a, 'b> {
    reading: &'a mut Reading<'b>,
    /// The files that include what is being read, the outermost first.
    within: Vec<String>,
    /// How many were read.
    files: usize,
}

/// An item of `include`.
struct Wanted {
    /// Several are one, the later ones over the earlier.
    paths: Vec<String>,
    /// Where their paths start, unless that is where the first one is.
    directory: Option<String>,
    /// Instead of the `.env` there.
    env_files: Vec<String>,
}

// === impl Includer ===

impl<'a, 'b> Includer<'a, 'b> {
    /// For what the file of this name includes.
    pub(crate) fn new(file: &str, reading: &'a mut Reading<'b>) -> Includer<'a, 'b> {
        Includer { reading, within: vec![clean(file)], files: 0 }
    }

    /// Puts a file over what it includes. `project` is where its paths start, from the first file's directory.
    pub(crate) fn resolve(&mut self, document: &mut Document, project: &str) {
        let Some(include) = document.tree.take("include") else { return };
        for item in include.items() {
            if self.reading.is_stopped() {
                return;
            }
            self.reading.note_unknown_keys(item, "include", &["path", "project_directory", "env_file"]);
            let Some(wanted) = Wanted::of(item) else {
                let text = "this names no file; write `- other/compose.yml`, or `- {path: other/compose.yml, env_file: other.env}`";
                self.fail(&item.place, text.into());
                continue;
            };
            if let Some(included) = self.read(&wanted, project, &item.place) {
                if !self.reading.spend(
                    merge_cost(&included, &document.tree) + document.cuts.len(),
                    &item.place,
                    "include",
                ) {
                    return;
                }
                let empty = Node { value: Value::Null, place: document.tree.place.clone() };
                let own = std::mem::replace(&mut document.tree, empty);
                document.tree = merge(uncover(included, &document.cuts), own, &Way::Top);
            }
        }
    }

    fn fail(&mut self, place: &Place, text: String) {
        self.reading.fail(place, "include".into(), text);
    }

    fn read(&mut self, wanted: &Wanted, project: &str, place: &Place) -> Option<Node> {
        let relative = |path: &String| clean(&join(project, path));
        let inner = match &wanted.directory {
            Some(other) => relative(other),
            None => directory(&relative(wanted.paths.first()?)).to_owned(),
        };
        // The application's own variables are worth more than those of its parts.
        let mut own = self.defaults(wanted, project, &inner, place);
        own.retain(|name, _| !self.reading.variables.defaults.contains_key(name));
        self.reading.variables.defaults.extend(own.clone());
        let mut tree = Node { value: Value::Null, place: place.clone() };
        for path in &wanted.paths {
            if self.reading.is_stopped() {
                break;
            }
            let Some(document) = self.document(&relative(path), &inner, place) else { continue };
            if self.reading.spend(merge_cost(&tree, &document.tree), place, "include") {
                tree = merge(uncover(tree, &document.cuts), document.tree, &Way::Top);
            }
        }
        for name in own.keys() {
            self.reading.variables.defaults.remove(name);
        }
        Some(tree)
    }

    /// What the files of variables say that are for this part.
    fn defaults(&mut self, wanted: &Wanted, project: &str, inner: &str, place: &Place) -> BTreeMap<String, String> {
        let is_named = !wanted.env_files.is_empty();
        let named = wanted.env_files.iter().map(|path| join(project, path));
        let files = named.chain((!is_named).then(|| join(inner, ".env")));
        let mut found = BTreeMap::new();
        for file in files {
            let path = self.reading.path(&file);
            let Some(content) = self.reading.read(&path, place, "include") else { break };
            match content {
                Ok(bytes) => environment::add_defaults(path, &bytes, &mut found, self.reading),
                Err(why) if is_named => {
                    self.fail(place, format!("cannot read `{path}`: {why}; create it, or take `env_file` out"));
                }
                Err(_) => {}
            }
        }
        found
    }

    fn document(&mut self, relative: &str, inner: &str, place: &Place) -> Option<Document> {
        let path = clean(&self.reading.path(relative));
        if self.within.contains(&path) {
            self.fail(place, format!("`{path}` includes this file in turn; take one `include` away"));
            return None;
        }
        self.files += 1;
        if self.files > FILES_MAX {
            self.fail(place, format!("this includes more than {FILES_MAX} files; make several stacks"));
            return None;
        }
        let bytes = match self.reading.read(&path, place, "include")? {
            Ok(bytes) => bytes,
            Err(why) => {
                let advice = "paths start at the file that names them, and none is on the web";
                self.fail(place, format!("cannot read `{path}`: {why}; {advice}"));
                return None;
            }
        };
        let mut document = document::read(&Arc::from(path.as_str()), &bytes, self.reading)?;
        let _ = document.tree.take("name");
        if !self.reading.spend(weight_of_relocation(&document.tree, inner), place, "include") {
            return None;
        }
        relocate_all(&mut document.tree, inner);
        self.within.push(path);
        self.resolve(&mut document, inner);
        self.within.pop();
        extends::resolve(&mut document, self.reading);
        environment::pass_on(&mut document.tree, self.reading);
        parts::mark(&mut document.tree, self.reading);
        Some(document)
    }
}

// === impl Wanted ===

impl Wanted {
    fn of(item: &Node) -> Option<Wanted> {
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
        texts(path).filter(|paths| !paths.is_empty()).map(|paths| Wanted { paths, directory, env_files })
    }
}

fn texts(node: &Node) -> Option<Vec<String>> {
    let text = |item: &Node| match &item.value {
        Value::Text(text) if !text.is_empty() => Some(text.clone()),
        _ => None,
    };
    node.items().iter().map(text).collect()
}
