//! Changes a converted stack so that it cannot affect the stack that it is a copy of, or any other. Does no I/O.

mod route_labels;
#[cfg(test)]
mod tests;

use docker_api::{Mount, ServiceSpec};
use labels::{
    BACKUP_PREFIX, CRON_SCHEDULE, DEPENDS_ON, DEVICES, InCopy, Object, RELATIVE_MOUNT, SECRET_ENV, VOLUME_ON_NODE_LOSS,
};
use model::{StackCopy, familiar_name};
use stack::{IMAGE_LABEL, STACK_LABEL, Stack, StackService};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

const VXLAN_ID_OPTION: &str = "com.docker.network.driver.overlay.vxlanid_list";
/// The engine's own networks, on which services have no names.
const PREDEFINED: [&str; 3] = ["host", "bridge", "none"];
/// The start of the target of a secret that a service receives only as a variable.
const VARIABLE_TARGET_PREFIX: &str = ".swarmlite-env.";

/// New names, by the names in the Compose file.
type Names = BTreeMap<String, String>;

/// The settings of a copy.
#[derive(Clone, Copy)]
pub(super) struct Settings<'a> {
    pub(super) name: &'a str,
    /// The swarm's preview domain, or empty.
    pub(super) domain: &'a str,
    pub(super) shared: &'a [String],
    pub(super) cron: bool,
}

/// The result of [`rewrite`].
pub(super) struct Rewritten {
    /// One sentence for each kind of change.
    pub(super) notes: Vec<String>,
    /// The names of the images to build.
    pub(super) images: Vec<String>,
}

struct Rewriter<'a> {
    settings: Settings<'a>,
    /// The start of the names of the copy's objects.
    prefix: String,
    /// The name in the Compose file of each of the copy's objects, by kind and new name.
    originals: BTreeMap<(&'static str, String), String>,
    /// The subjects of each kind of change.
    notes: BTreeMap<&'static str, BTreeSet<String>>,
    errors: BTreeSet<String>,
}

/// Makes `stack` a copy. Returns all reasons why it cannot be one otherwise.
pub(super) fn rewrite(stack: &mut Stack, settings: Settings<'_>) -> Result<Rewritten, Vec<String>> {
    let mut rewriter = Rewriter {
        settings,
        prefix: format!("{}_", settings.name),
        originals: BTreeMap::new(),
        notes: BTreeMap::new(),
        errors: BTreeSet::new(),
    };
    if !settings.cron {
        rewriter.omit_scheduled_jobs(stack);
    }
    let images = rewriter.rename_images(stack);
    let networks = rewriter.rename_networks(stack);
    let secrets = rewriter.rename_secrets_and_configs(stack);
    // A route may take its port from the published ports, so those are removed afterwards.
    route_labels::rewrite(&mut rewriter, stack, &networks, &secrets);
    for StackService { spec, .. } in &mut stack.services {
        rewriter.isolate_mounts(spec);
        rewriter.isolate_attachments(spec, &networks);
        rewriter.remove_ports(spec);
        rewriter.remove_backups(spec);
        rewriter.remove_declared(Object::Service, &spec.name, &mut spec.labels);
    }
    if !rewriter.errors.is_empty() {
        return Err(rewriter.errors.into_iter().collect());
    }
    let notes = rewriter.notes.into_iter().map(|(text, all)| format!("{text}: {}", Vec::from_iter(all).join(", ")));
    Ok(Rewritten { notes: notes.collect(), images })
}

fn image_of(spec: &ServiceSpec) -> Option<String> {
    spec.task_template.container_spec.as_ref().map(|container| familiar_name(&container.image))
}

fn rename(name: &mut String, names: &Names) {
    if let Some(new) = names.get(name.as_str()) {
        name.clone_from(new);
    }
}

/// Changes or removes the entries of a comma-separated label, and removes the label if none remains.
fn edit_list(labels: &mut BTreeMap<String, String>, label: &str, edit: impl Fn(&str) -> Option<String>) {
    let Some(value) = labels.remove(label) else { return };
    let entries: Vec<String> = value.split(',').map(str::trim).filter(|e| !e.is_empty()).filter_map(edit).collect();
    if !entries.is_empty() {
        labels.insert(label.to_owned(), entries.join(","));
    }
}

/// Removes the labels whose lowercase key is selected, and returns whether there were any.
fn remove_labels(labels: &mut BTreeMap<String, String>, is_selected: impl Fn(&str) -> bool) -> bool {
    let before = labels.len();
    labels.retain(|label, _| !is_selected(&label.to_ascii_lowercase()));
    labels.len() < before
}

/// Returns whether a label belongs to backups. That includes unknown labels with their prefix.
fn is_backup(name: &str) -> bool {
    name.starts_with(BACKUP_PREFIX)
        || labels::find(name).is_some_and(|label| label.in_copy == InCopy::RemovedWithBackups)
}

// === impl Rewriter ===

impl Rewriter<'_> {
    fn note(&mut self, text: &'static str, subject: &str) {
        self.notes.entry(text).or_default().insert(subject.to_owned());
    }

    /// Removes the labels that are declared as [`InCopy::Removed`] from the object with this name.
    fn remove_declared(&mut self, object: Object, name: &str, given: &mut BTreeMap<String, String>) {
        for label in labels::of(object) {
            if let InCopy::Removed(consequence) = label.in_copy
                && given.remove(label.name).is_some()
                && let Some(text) = consequence
            {
                self.note(text, name);
            }
        }
    }

    fn is_shared(&self, name: &str) -> bool {
        self.settings.shared.iter().any(|shared| shared.trim_end_matches('/') == name.trim_end_matches('/'))
    }

    /// Returns whether the user shares an object that the Compose file defines under a fixed name.
    fn is_shared_definition(&self, name: &str) -> bool {
        self.is_shared(name) && !name.starts_with(&self.prefix)
    }

    fn require_shared(&mut self, service: &str, kind: &str, name: &str) {
        if name.starts_with(&self.prefix) {
            self.errors.insert(format!(
                "service {service} uses the {kind} {name}, which has a name of the copy: remove `external`, so that \
                 the copy creates it"
            ));
        } else if !self.is_shared(name) {
            self.errors.insert(format!(
                "service {service} uses the {kind} {name}, which is outside the copy: remove it from the Compose file, \
                 or allow it with --share {}",
                text::shell_word(name)
            ));
        }
    }

    fn prefixed(&self, name: &str) -> String {
        if name.starts_with(&self.prefix) { name.to_owned() } else { format!("{}{name}", self.prefix) }
    }

    /// Returns the name that an object of the stack has in the copy.
    fn own_name(&mut self, kind: &'static str, name: &str) -> String {
        let new = self.prefixed(name);
        let first = self.originals.entry((kind, new.clone())).or_insert_with(|| name.to_owned()).clone();
        if first != name {
            self.errors.insert(format!("the {kind}s {first} and {name} would both be named {new}: rename one of them"));
        }
        if new != name {
            self.note("the copy has its own objects instead of those with a fixed name", &format!("{kind} {new}"));
        }
        new
    }

    /// Renames an object, and keeps the location of its definition for error messages.
    fn rename_object(&mut self, kind: &'static str, name: &mut String, stack: &mut Stack, names: &mut Names) {
        let new = self.own_name(kind, name);
        if let Some(origin) = stack.origins.remove(&(kind.to_owned(), name.clone())) {
            stack.origins.insert((kind.to_owned(), new.clone()), origin);
        }
        names.insert(std::mem::replace(name, new.clone()), new);
    }

    /// Leaves out the scheduled jobs, and the files that only they mount. Without only its schedule, a job would run
    /// at once.
    fn omit_scheduled_jobs(&mut self, stack: &mut Stack) {
        let is_scheduled = |service: &StackService| service.spec.labels.contains_key(CRON_SCHEDULE);
        let (jobs, others): (Vec<_>, Vec<_>) = take(&mut stack.services).into_iter().partition(is_scheduled);
        stack.services = others;
        for job in jobs {
            let name = job.spec.name.as_str();
            self.note("the copy omits scheduled jobs, unless you add --cron", name);
            for service in &mut stack.services {
                if service.build.is_none() && image_of(&service.spec) == image_of(&job.spec) {
                    service.build.clone_from(&job.build);
                }
                service.depends_on.remove(name);
                let keep = |entry: &str| (entry.split(':').next() != Some(name)).then(|| entry.to_owned());
                edit_list(&mut service.spec.labels, DEPENDS_ON, keep);
            }
        }
        let containers = || stack.services.iter().flat_map(|service| &service.spec.task_template.container_spec);
        let is_mounted = |name: &str| containers().flat_map(|c| &c.configs).any(|used| used.config_name == name);
        stack.configs.retain(|config| !config.labels.contains_key(RELATIVE_MOUNT) || is_mounted(&config.name));
    }

    /// Names each built image after its service, because a push replaces the image that has the same name. Returns the
    /// new names.
    fn rename_images(&mut self, stack: &mut Stack) -> Vec<String> {
        let mut names = Names::new();
        for StackService { spec, build, .. } in &mut stack.services {
            let (Some(build), Some(old)) = (build.as_mut(), image_of(spec)) else { continue };
            // The leader removes a copy, and cannot reach the engine that built its images.
            build.is_temporary = true;
            let key = spec.name.strip_prefix(&self.prefix).unwrap_or(&spec.name);
            let own = format!("{}-{key}", self.settings.name).to_lowercase();
            let new = names.entry(old.clone()).or_insert(own).clone();
            if familiar_name(&new) != old {
                self.note("the copy builds its images under its own names", &new);
                build.original_name = Some(old);
            }
        }
        for StackService { spec, .. } in &mut stack.services {
            let Some(container) = &mut spec.task_template.container_spec else { continue };
            if let Some(new) = names.get(&familiar_name(&container.image)) {
                container.image.clone_from(new);
                spec.labels.insert(IMAGE_LABEL.to_owned(), new.clone());
            }
        }
        names.values().map(|name| familiar_name(name)).collect()
    }

    /// Gives the copy its own networks, and returns their names.
    fn rename_networks(&mut self, stack: &mut Stack) -> Names {
        let mut names = Names::new();
        for mut network in take(&mut stack.networks) {
            if self.is_shared_definition(&network.name) {
                stack.external_networks.push(network.name);
                continue;
            }
            self.rename_object("network", &mut network.name, stack, &mut names);
            let has_subnet = network.ipam.take().is_some_and(|ipam| !ipam.config.is_empty());
            let has_vxlan_id = network.options.remove(VXLAN_ID_OPTION).is_some();
            if has_subnet || has_vxlan_id {
                self.note("the swarm chooses the subnets and VXLAN IDs of the copy's networks", &network.name);
            }
            stack.networks.push(network);
        }
        names
    }

    /// Gives the copy its own secrets and configs, and returns the names of the secrets.
    fn rename_secrets_and_configs(&mut self, stack: &mut Stack) -> Names {
        let (mut secrets, mut configs) = (Names::new(), Names::new());
        for mut secret in take(&mut stack.secrets) {
            self.rename_object("secret", &mut secret.name, stack, &mut secrets);
            self.remove_declared(Object::Secret, &secret.name, &mut secret.labels);
            stack.secrets.push(secret);
        }
        for mut config in take(&mut stack.configs) {
            self.rename_object("config", &mut config.name, stack, &mut configs);
            self.remove_declared(Object::Config, &config.name, &mut config.labels);
            stack.configs.push(config);
        }
        for (mut name, command) in take(&mut stack.secret_commands) {
            rename(&mut name, &secrets);
            stack.secret_commands.insert(name, command);
        }
        for StackService { spec, .. } in &mut stack.services {
            edit_list(&mut spec.labels, SECRET_ENV, |entry| {
                let renamed =
                    entry.split_once('=').and_then(|(variable, name)| Some((variable, secrets.get(name.trim())?)));
                Some(renamed.map_or_else(|| entry.to_owned(), |(variable, name)| format!("{variable}={name}")))
            });
            let Some(container) = &mut spec.task_template.container_spec else { continue };
            for reference in &mut container.secrets {
                let variable_target = format!("{VARIABLE_TARGET_PREFIX}{}", reference.secret_name);
                rename(&mut reference.secret_name, &secrets);
                if let Some(file) = reference.file.as_mut().filter(|file| file.name == variable_target) {
                    file.name = format!("{VARIABLE_TARGET_PREFIX}{}", reference.secret_name);
                }
            }
            for reference in &mut container.configs {
                rename(&mut reference.config_name, &configs);
            }
        }
        secrets
    }

    fn isolate_mounts(&mut self, spec: &mut ServiceSpec) {
        let service = spec.name.as_str();
        let devices = spec.labels.get(DEVICES).map_or("", String::as_str).split(',');
        for path in devices.filter_map(|device| device.trim().split(':').next()).filter(|path| !path.is_empty()) {
            self.require_shared(service, "device", path);
        }
        let Some(container) = &mut spec.task_template.container_spec else { return };
        for mount in container.mounts.iter_mut().filter(|mount| !mount.source.is_empty()) {
            match mount.kind.as_str() {
                "volume" => self.isolate_volume(service, mount),
                "tmpfs" | "image" => {}
                "bind" => self.require_shared(service, "host path", &mount.source),
                _ => self.require_shared(service, "volume", &mount.source),
            }
        }
    }

    fn isolate_volume(&mut self, service: &str, mount: &mut Mount) {
        // Only the volumes that the Compose file defines have the stack's label.
        let Some(options) = mount.volume_options.as_mut().filter(|options| options.labels.contains_key(STACK_LABEL))
        else {
            self.require_shared(service, "external volume", &mount.source);
            return;
        };
        if self.is_shared_definition(&mount.source) {
            options.labels.remove(STACK_LABEL);
            return;
        }
        mount.source = self.own_name("volume", &mount.source.replace("{{.Service.Name}}", service));
        options.labels.insert(StackCopy::VOLUME_LABEL.to_owned(), self.settings.name.to_owned());
        // A driver or its options can lead to the same data under any name.
        let driver = options.driver_config.take().unwrap_or_default();
        if !driver.options.is_empty() || !matches!(driver.name.as_str(), "" | "local") {
            self.note("the copy's volumes are local, without their drivers and options", &mount.source);
        }
    }

    /// On a shared network, the name `db` would receive a part of the connections to the original, so it becomes
    /// `STACK_db`. Inside the copy, `db` resolves to that name.
    fn isolate_attachments(&mut self, spec: &mut ServiceSpec, networks: &Names) {
        let task = &mut spec.task_template;
        let is_shared = |target: &String| !networks.contains_key(target) && !PREDEFINED.contains(&target.as_str());
        let mut former_hostname = None;
        // A container's host name resolves on all its networks.
        if let Some(container) = task.container_spec.as_mut().filter(|container| !container.hostname.is_empty())
            && task.networks.iter().any(|attachment| is_shared(&attachment.target))
            && !StackCopy::is_own_hostname(self.settings.name, &container.hostname)
        {
            self.note("on a shared network, the copy's containers do not keep their `hostname`", &spec.name);
            if container.hostname.contains("{{") {
                container.hostname.insert_str(0, &self.prefix);
            } else {
                // Some programs reject a host name with an underscore.
                former_hostname = Some(take(&mut container.hostname));
            }
        }
        for attachment in &mut task.networks {
            let lacks =
                |name: &String| !attachment.aliases.contains(name) && !PREDEFINED.contains(&&*attachment.target);
            let hostname = former_hostname.clone().filter(lacks);
            attachment.aliases.extend(hostname);
            if is_shared(&attachment.target) {
                let prefixed = attachment.aliases.iter().map(|alias| self.prefixed(alias));
                attachment.aliases = prefixed.filter(|alias| *alias != spec.name).collect();
            }
            if let Some(own) = networks.get(&attachment.target) {
                attachment.target.clone_from(own);
            } else if attachment.target != "none" {
                self.require_shared(&spec.name, "network", &attachment.target);
            }
        }
    }

    /// Removes all published ports. A port that the swarm assigned could expose what the file binds to one address.
    fn remove_ports(&mut self, spec: &mut ServiceSpec) {
        if spec.endpoint_spec.as_mut().is_some_and(|endpoint| !take(&mut endpoint.ports).is_empty()) {
            self.note("the copy publishes no ports, so use `swarmlite service port-forward`", &spec.name);
        }
    }

    fn remove_backups(&mut self, spec: &mut ServiceSpec) {
        let mut had_backups = remove_labels(&mut spec.labels, is_backup);
        if let Some(policy) = spec.labels.get_mut(VOLUME_ON_NODE_LOSS).filter(|policy| policy.trim() == "restore") {
            "wait".clone_into(policy);
            had_backups = true;
        }
        if let Some(container) = &mut spec.task_template.container_spec {
            remove_labels(&mut container.labels, is_backup);
        }
        if had_backups {
            self.note("the copy has no backups, restore drills or automatic restores", &spec.name);
        }
    }
}
