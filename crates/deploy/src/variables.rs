//! Finds the unset variable because of which a deployment takes something away.
//!
//! A variable can act through `.env`, `extends`, `include`, a profile or the choice of files. Its effect is therefore
//! observed: the files are loaded again with a value for it, and the two results are compared.

#[cfg(test)]
mod tests;

use crate::record::Inputs;
use docker_api::{Hazard, ServiceSpec};
use stack::{Dialect, Entry, FileSource, LoadOptions, Node, Source, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;

/// The value that stands for the one that a variable had. As the path of a file, it names an empty one.
const TRIAL_VALUE: &str = "swarmlite-trial-value";

/// The variables of a project, with all that it takes to load its files again.
#[derive(Clone)]
pub struct ProjectVariables {
    pub(crate) inputs: Inputs,
    /// See [`stack::LoadedProject::empty_variables`].
    pub(crate) empty: BTreeSet<String>,
    pub(crate) stack: String,
    pub(crate) dialect: Dialect,
    pub(crate) sources: Vec<Source>,
    pub(crate) profiles: Vec<String>,
    pub(crate) files: Rc<dyn FileSource>,
}

/// A hazard, with the specs of its service before and after the deployment.
pub(crate) struct Loss<'a> {
    pub(crate) hazard: &'a Hazard,
    /// The service's name in the files.
    pub(crate) name: &'a str,
    pub(crate) old: &'a ServiceSpec,
    pub(crate) new: Option<&'a ServiceSpec>,
}

/// The user's files and variables, with a value for one more variable.
struct Trial<'a> {
    files: &'a dyn FileSource,
    variable: &'a str,
}

/// Returns [`Inputs::files`]. A pipe has no name that a later command could repeat.
pub(crate) fn files_to_record(mut files: Vec<String>) -> Vec<String> {
    files.retain(|file| file != "-" && !Path::new(file).starts_with("/dev") && !Path::new(file).starts_with("/proc"));
    let is_default = |file: &str| stack::DEFAULT_FILES.iter().any(|name| Path::new(file).ends_with(name));
    if matches!(&files[..], [only] if is_default(only)) { Vec::new() } else { files }
}

impl FileSource for Trial<'_> {
    fn read(&self, path: &str) -> std::io::Result<Vec<u8>> {
        if path.contains(TRIAL_VALUE) { Ok(Vec::new()) } else { self.files.read(path) }
    }

    fn variable(&self, name: &str) -> Option<String> {
        match name {
            _ if name != self.variable => self.files.variable(name),
            "COMPOSE_PROFILES" => Some("*".to_owned()),
            _ => Some(TRIAL_VALUE.to_owned()),
        }
    }
}

impl ProjectVariables {
    /// Takes the variables from a project that was `loaded` from these sources.
    pub(crate) fn new(
        stack: &str,
        dialect: Dialect,
        loaded: stack::LoadedProject,
        sources: &[Source],
        profiles: &[String],
        files: Rc<dyn FileSource>,
    ) -> ProjectVariables {
        let inputs = Inputs { variables: loaded.set_variables, files: files_to_record(loaded.files) };
        let (sources, profiles) = (sources.to_vec(), profiles.to_vec());
        ProjectVariables {
            inputs,
            empty: loaded.empty_variables,
            stack: stack.to_owned(),
            dialect,
            sources,
            profiles,
            files,
        }
    }

    /// Returns the `losses` that happen because one of the variables `had` is now unset, each with that variable.
    pub(crate) fn omissions<'a>(&self, had: &BTreeSet<String>, losses: &[Loss<'a>]) -> Vec<(&'a Hazard, String)> {
        let unset = had - &self.inputs.variables;
        if losses.is_empty() || unset.is_empty() {
            return Vec::new();
        }
        let Some(actual) = self.load(&*self.files) else { return Vec::new() };
        let mut found = Vec::new();
        for variable in unset {
            let trial = self.load(&Trial { files: &*self.files, variable: &variable });
            for loss in losses {
                // A trial fails if the variable chooses a file that a service extends.
                if trial.as_ref().is_none_or(|trial| is_cause(loss, &actual, trial)) {
                    found.push((loss.hazard, variable.clone()));
                }
            }
        }
        found
    }

    /// Returns true if the command or `COMPOSE_FILE` names the files.
    pub(crate) fn has_chosen_files(&self) -> bool {
        stack::has_chosen_files(&self.sources, &*self.files)
    }

    fn load(&self, files: &dyn FileSource) -> Option<Node> {
        let options = LoadOptions {
            services: &[],
            profiles: &self.profiles,
            stack_name: Some(&self.stack),
            dialect: self.dialect,
        };
        stack::load_with(&self.sources, options, files).ok().map(|loaded| loaded.tree)
    }
}

fn entries(node: Option<&Node>) -> &[Entry] {
    match node.map(|node| &node.value) {
        Some(Value::Map(entries)) => entries,
        _ => &[],
    }
}

fn items(node: Option<&Node>) -> &[Node] {
    match node.map(|node| &node.value) {
        Some(Value::List(items)) => items,
        _ => &[],
    }
}

fn service<'a>(tree: &'a Node, name: &str) -> Option<&'a Node> {
    tree.get("services")?.get(name)
}

/// Returns true if the variable by which the two trees differ decides about the loss.
fn is_cause(loss: &Loss<'_>, actual: &Node, trial: &Node) -> bool {
    match (service(actual, loss.name), service(trial, loss.name)) {
        (Some(actual), Some(trial)) if loss.hazard.kind == Hazard::REMOVED_PORT => changes_ports(loss, actual, trial),
        (Some(actual), Some(trial)) => changes_labels(loss, &labels_of(actual), &labels_of(trial)),
        // The service may be in the files that the variable chooses.
        (None, None) => entries(actual.get("services")).iter().any(|other| service(trial, &other.key).is_none()),
        (Some(_), None) | (None, Some(_)) => true,
    }
}

/// Returns true if a port depends on the variable, unless its default is a port that the service has already.
fn changes_ports(loss: &Loss<'_>, actual: &Node, trial: &Node) -> bool {
    let [actual, trial] = [actual, trial].map(|service| items(service.get("ports")));
    let [old, new] = [Some(loss.old), loss.new]
        .map(|spec| Vec::from_iter(spec.iter().flat_map(|spec| &spec.endpoint_spec).flat_map(|all| &all.ports)));
    // A shorter range adds no port either.
    let is_range = |port: &Node| port.get("published").unwrap_or(port).value.text().is_some_and(|t| t.contains('-'));
    let has_range = actual.iter().any(|port| !trial.contains(port) && is_range(port));
    let addresses = [Some(loss.old), loss.new].map(|spec| spec?.labels.get(labels::PUBLISH_HOST_IP));
    let has_other_ports = new.iter().any(|port| !old.contains(port)) || addresses[0] != addresses[1];
    actual != trial && (actual.len() != trial.len() || has_range || has_other_ports)
}

fn labels_of(service: &Node) -> BTreeMap<&str, String> {
    let labels = entries(service.get("deploy").and_then(|deploy| deploy.get("labels")));
    labels.iter().map(|label| (label.key.as_str(), label.node.value.text().unwrap_or_default())).collect()
}

/// Returns true if the label can give a service what the hazard takes away.
fn provides(label: &str, hazard: &Hazard) -> bool {
    let is_traefik_route = label == "traefik.enable" || label.starts_with("traefik.") && label.ends_with(".rule");
    match hazard.kind.as_str() {
        _ if label == TRIAL_VALUE => true,
        Hazard::REMOVED_ROUTE => label == labels::ROUTE || is_traefik_route,
        _ => label == labels::BACKUP_SCHEDULE,
    }
}

/// Returns the parts of a label that can be lost separately.
fn parts<'a>(label: &str, value: Option<&'a String>) -> BTreeSet<&'a str> {
    let parts = value.into_iter().flat_map(|value| value.split(move |c| c == ',' && label == labels::ROUTE));
    parts.map(str::trim).filter(|part| !part.is_empty()).collect()
}

/// Returns true if a label for the loss depends on the variable, unless its default is what the service has already.
fn changes_labels(loss: &Loss<'_>, actual: &BTreeMap<&str, String>, trial: &BTreeMap<&str, String>) -> bool {
    actual.keys().chain(trial.keys()).filter(|label| provides(label, loss.hazard)).any(|label| {
        let [actual, trial, old] =
            [actual.get(label), trial.get(label), loss.old.labels.get(*label)].map(|value| parts(label, value));
        let is_whole_label = *label == TRIAL_VALUE;
        is_whole_label || trial.len() > actual.len() || !(&actual - &trial).is_subset(&old)
    })
}
