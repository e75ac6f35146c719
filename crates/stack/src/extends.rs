//! Resolves `extends`, which bases a service on another one from the same file or a different file.

use crate::budget::{weight, weight_of_relocation, weight_of_text};
use crate::document;
use crate::key_path::{KeyPath, shortened};
use crate::loader::{Loader, cannot_read};
use crate::merge::{apply_resets, merge};
use crate::paths::{clean, directory, join, relocate};
use crate::tree::{Location, Node, Value};
use crate::yaml::Document;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

/// The maximum length of an `extends` chain.
const MAX_CHAIN_LEN: usize = 32;

/// Resolves `extends` for all services of a file.
pub(crate) fn resolve(document: &mut Document, loader: &mut Loader<'_>) {
    let Some(Value::Map(services)) = document.tree.get("services").map(|node| &node.value) else { return };
    let extends = |service: &Node| service.get("extends").is_some();
    if !services.iter().any(|service| extends(&service.node)) {
        return;
    }
    let own = Rc::new(ServiceIndex::of(document.clone()));
    let mut resolver = ExtendsResolver { known: BTreeMap::from([(String::new(), Some(own))]), loader };
    let Some(Value::Map(services)) = document.tree.get_mut("services").map(|node| &mut node.value) else { return };
    for service in services.iter_mut().filter(|service| extends(&service.node)) {
        if resolver.loader.is_stopped() {
            return;
        }
        if let Some(complete) = resolver.service("", &service.key, &mut Vec::new()) {
            service.node = complete;
        }
    }
}

struct ExtendsResolver<'a, 'b> {
    /// The loaded files, by path relative to the file being resolved. That file's own key is the empty string. The
    /// value is `None` if a file could not be read.
    known: BTreeMap<String, Option<Rc<ServiceIndex>>>,
    loader: &'a mut Loader<'b>,
}

/// The services of one file, by name.
struct ServiceIndex {
    file: Arc<str>,
    /// Each service's definition, and the paths of its keys tagged `!reset` or `!override`. Those keys are not
    /// inherited from the base service.
    services: BTreeMap<String, (Node, Vec<Vec<String>>)>,
}

// === impl ServiceIndex ===

impl ServiceIndex {
    fn of(mut document: Document) -> ServiceIndex {
        let mut services = BTreeMap::new();
        if let Some(Value::Map(entries)) = document.tree.take("services").map(|node| node.value) {
            services.extend(entries.into_iter().map(|entry| (entry.key, (entry.node, Vec::new()))));
        }
        for keys in document.resets {
            if let [section, name, rest @ ..] = keys.as_slice()
                && section == "services"
                && !rest.is_empty()
                && let Some((_, resets)) = services.get_mut(name)
            {
                resets.push(rest.to_vec());
            }
        }
        ServiceIndex { file: document.tree.location.file, services }
    }
}

// === impl ExtendsResolver ===

impl ExtendsResolver<'_, '_> {
    /// Returns the service `name` merged on top of its base services. `chain` lists the (file, service) pairs visited
    /// on the way to `name`, to detect cycles.
    fn service(&mut self, file: &str, name: &str, chain: &mut Vec<(String, String)>) -> Option<Node> {
        let index = self.known.get(file)?.clone()?;
        let (service, resets) = index.services.get(name)?;
        let mut service = service.clone();
        relocate(&mut service, directory(file));
        let Some(extends) = service.take("extends") else { return Some(service) };

        let key = format!("services.{}.extends", shortened(name));
        if chain.is_empty() {
            self.loader.note_unknown_keys(&extends, &key, &["service", "file"]);
        }
        let Some((base_file, base_name)) = target(&extends) else {
            let text = "missing service name or invalid `file`; use `extends: {service: name}`, and add \
                        `file: other.yml` if the service is in another file";
            self.loader.fail(&extends.location, key, text.to_string());
            return None;
        };
        let base_file = base_file.map_or(file.to_string(), |path| clean(&join(directory(file), &path)));
        chain.push((file.to_string(), name.to_string()));
        if chain.contains(&(base_file.clone(), base_name.clone())) {
            let text = format!(
                "circular `extends`: `{base_name}` also extends this service; remove `extends` from one of the services"
            );
            self.loader.fail(&extends.location, key, text);
            return None;
        }
        if chain.len() > MAX_CHAIN_LEN {
            let text = format!(
                "the `extends` chain is longer than {MAX_CHAIN_LEN} services; extend the base service directly"
            );
            self.loader.fail(&extends.location, key, text);
            return None;
        }
        if !self.read(&base_file, &extends.location, &key) {
            return None;
        }
        let known = self.known.get(&base_file)?.as_ref()?;
        let Some((found, found_resets)) = known.services.get(&base_name) else {
            let text = format!("service `{base_name}` not found in {}", known.file);
            self.loader.fail(&extends.location, key, text);
            return None;
        };
        let resets_weight: usize = found_resets.iter().flatten().map(|key| weight_of_text(key)).sum();
        let cost = weight(found) + weight_of_relocation(found, directory(&base_file)) + resets_weight;
        if !self.loader.spend(cost, &extends.location, &key) {
            return None;
        }
        let base = self.service(&base_file, &base_name, chain)?;
        chain.pop();
        Some(merge(apply_resets(base, resets), service, &KeyPath::Key(&KeyPath::Key(&KeyPath::Root, "services"), name)))
    }

    /// Loads a file unless it is cached, and returns whether it could be read.
    fn read(&mut self, file: &str, location: &Location, key: &str) -> bool {
        if let Some(known) = self.known.get(file) {
            return known.is_some();
        }
        let path = self.loader.path(file);
        let Some(content) = self.loader.read(&path, location, key) else { return false };
        let document = match content {
            Ok(bytes) => document::read(&Arc::from(path), &bytes, self.loader),
            Err(reason) => {
                let text = cannot_read(&path, &reason, "paths are relative to the file that contains them");
                self.loader.fail(location, key.to_string(), text);
                None
            }
        };
        let is_known = document.is_some();
        self.known.insert(file.to_string(), document.map(ServiceIndex::of).map(Rc::new));
        is_known
    }
}

/// Parses `extends: name` or `extends: {service: name, file: path}`.
fn target(extends: &Node) -> Option<(Option<String>, String)> {
    match &extends.value {
        Value::Text(name) => Some((None, name.clone())),
        Value::Map(_) => {
            let file = match extends.get("file").map(|node| &node.value) {
                None | Some(Value::Null) => None,
                Some(Value::Text(path)) => Some(path.clone()),
                Some(_) => return None,
            };
            Some((file, extends.get("service")?.value.text()?))
        }
        _ => None,
    }
}
