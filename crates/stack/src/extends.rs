//! `extends`: a service that begins as another one, of the same file or of another.

use crate::budget::{weight, weight_of_relocation, weight_of_text};
use crate::document;
use crate::merge::{merge, uncover};
use crate::paths::{clean, directory, join, relocate};
use crate::reading::Reading;
use crate::tree::{Node, Place, Value};
use crate::way::{Way, shortened};
use crate::yaml::Document;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

/// How many services may stand on each other.
const CHAIN_MAX: usize = 32;

/// Completes all services of a file that extend others.
pub(crate) fn resolve(document: &mut Document, reading: &mut Reading<'_>) {
    let Some(Value::Map(services)) = document.tree.get("services").map(|node| &node.value) else { return };
    let extends = |service: &Node| service.get("extends").is_some();
    if !services.iter().any(|service| extends(&service.node)) {
        return;
    }
    let own = Rc::new(ServiceIndex::of(document.clone()));
    let mut files = Files { known: BTreeMap::from([(String::new(), Some(own))]), reading };
    let Some(Value::Map(services)) = document.tree.get_mut("services").map(|node| &mut node.value) else { return };
    for service in services.iter_mut().filter(|service| extends(&service.node)) {
        if files.reading.is_stopped() {
            return;
        }
        if let Some(complete) = files.service("", &service.key, &mut Vec::new()) {
            service.node = complete;
        }
    }
}

struct Files<'a, 'b> {
    /// By path from the file where it began, which itself has none. Those that cannot be read are `None`.
    known: BTreeMap<String, Option<Rc<ServiceIndex>>>,
    reading: &'a mut Reading<'b>,
}

/// The services of one file, by name.
struct ServiceIndex {
    file: Arc<str>,
    /// Each service with the keys that its `!reset` and `!override` tags remove.
    services: BTreeMap<String, (Node, Vec<Vec<String>>)>,
}

// === impl ServiceIndex ===

impl ServiceIndex {
    fn of(mut document: Document) -> ServiceIndex {
        let mut services = BTreeMap::new();
        if let Some(Value::Map(entries)) = document.tree.take("services").map(|node| node.value) {
            services.extend(entries.into_iter().map(|entry| (entry.key, (entry.node, Vec::new()))));
        }
        for keys in document.cuts {
            if let [section, name, rest @ ..] = keys.as_slice()
                && section == "services"
                && !rest.is_empty()
                && let Some((_, cuts)) = services.get_mut(name)
            {
                cuts.push(rest.to_vec());
            }
        }
        ServiceIndex { file: document.tree.place.file, services }
    }
}

// === impl Files ===

impl Files<'_, '_> {
    /// A service with everything that it extends. `chain` is what extends it.
    fn service(&mut self, file: &str, name: &str, chain: &mut Vec<(String, String)>) -> Option<Node> {
        let index = self.known.get(file)?.clone()?;
        let (service, cuts) = index.services.get(name)?;
        let mut service = service.clone();
        relocate(&mut service, directory(file));
        let Some(extends) = service.take("extends") else { return Some(service) };

        let key = format!("services.{}.extends", shortened(name));
        if chain.is_empty() {
            self.reading.note_unknown_keys(&extends, &key, &["service", "file"]);
        }
        let Some((base_file, base_name)) = target(&extends) else {
            let text = "this names no service; write `extends: {service: name}`, with `file: other.yml` if it is in another file";
            self.reading.fail(&extends.place, key, text.to_string());
            return None;
        };
        let base_file = base_file.map_or(file.to_string(), |path| clean(&join(directory(file), &path)));
        chain.push((file.to_string(), name.to_string()));
        if chain.contains(&(base_file.clone(), base_name.clone())) {
            let text = format!("`{base_name}` extends this service in turn; take one `extends` away");
            self.reading.fail(&extends.place, key, text);
            return None;
        }
        if chain.len() > CHAIN_MAX {
            let text =
                format!("more than {CHAIN_MAX} services extend each other; let this one extend the last directly");
            self.reading.fail(&extends.place, key, text);
            return None;
        }
        if !self.read(&base_file, &extends.place, &key) {
            return None;
        }
        let known = self.known.get(&base_file)?.as_ref()?;
        let Some((found, found_cuts)) = known.services.get(&base_name) else {
            let text = format!("there is no service `{base_name}` in {}; check the name", known.file);
            self.reading.fail(&extends.place, key, text);
            return None;
        };
        let cuts_weight: usize = found_cuts.iter().flatten().map(|key| weight_of_text(key)).sum();
        let cost = weight(found) + weight_of_relocation(found, directory(&base_file)) + cuts_weight;
        if !self.reading.spend(cost, &extends.place, &key) {
            return None;
        }
        let base = self.service(&base_file, &base_name, chain)?;
        chain.pop();
        Some(merge(uncover(base, cuts), service, &Way::Key(&Way::Key(&Way::Top, "services"), name)))
    }

    /// Sees to it that a file is known, and says whether it could be read.
    fn read(&mut self, file: &str, place: &Place, key: &str) -> bool {
        if let Some(known) = self.known.get(file) {
            return known.is_some();
        }
        let path = self.reading.path(file);
        let Some(content) = self.reading.read(&path, place, key) else { return false };
        let document = match content {
            Ok(bytes) => document::read(&Arc::from(path), &bytes, self.reading),
            Err(why) => {
                let text = format!("cannot read `{path}`: {why}; paths start at the file that names them");
                self.reading.fail(place, key.to_string(), text);
                None
            }
        };
        let is_known = document.is_some();
        self.known.insert(file.to_string(), document.map(ServiceIndex::of).map(Rc::new));
        is_known
    }
}

/// `extends: name`, or `extends: {service: name, file: path}`.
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
