//! Hides the values of variables, and the files that Git does not track, from the roles `view` and `plan`.
//!
//! A Compose file puts variables into the environment, into commands, and into the options of log and volume drivers.
//! Each of those texts becomes a placeholder with a keyed hash, so that a client can still tell what differs between two
//! versions. A plan sends the placeholders back, and the manager [reveals](Mask::reveal) them before it compares.

use model::{ContainerSpec, Data, DependencyId, Payload, Service, ServiceSpec, Task, TaskSpec};
use ring::hmac;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::{Object, Snapshot};

/// The fields that hold such texts in Docker's JSON of a service and of a container.
const FIELDS: [&str; 7] = ["Env", "Command", "Args", "Test", "Cmd", "Entrypoint", "Path"];

/// The objects that hold a driver's options there.
const DRIVERS: [&str; 3] = ["LogDriver", "LogConfig", "DriverConfig"];

/// The labels that hold commands.
const COMMAND_LABELS: [&str; 2] = [labels::BACKUP_COMMAND, labels::BACKUP_VERIFY_COMMAND];

/// The first words of a health check, which only say how to run it.
const CHECK_KINDS: [&str; 3] = ["CMD", "CMD-SHELL", "NONE"];

/// Computes the placeholders of one swarm.
pub struct Mask(hmac::Key);

/// Returns false for the options that only say where a volume is.
fn is_private_option(name: &str, value: &str) -> bool {
    !(matches!(name, "type" | "device") || name == "o" && !value.contains('='))
}

fn private_options(options: &mut BTreeMap<String, String>) -> impl Iterator<Item = &mut String> {
    options.iter_mut().filter(|(name, value)| is_private_option(name, value)).map(|(_, value)| value)
}

fn commands(labels: &mut BTreeMap<String, String>) -> impl Iterator<Item = &mut String> {
    labels.iter_mut().filter(|(name, _)| COMMAND_LABELS.contains(&name.as_str())).map(|(_, value)| value)
}

/// Calls `edit` for each text of `json` that is to be hidden, with whether it is a variable.
fn for_each_text(json: &mut Value, field: &str, edit: &mut dyn FnMut(&mut String, bool)) {
    match json {
        Value::String(text) if FIELDS.contains(&field) => edit(text, field == "Env"),
        Value::Array(items) => items.iter_mut().for_each(|item| for_each_text(item, field, edit)),
        Value::Object(labels) if field == "Labels" => {
            let commands = labels.iter_mut().filter(|(name, _)| COMMAND_LABELS.contains(&name.as_str()));
            commands.for_each(|(_, value)| for_each_text(value, "Command", edit));
        }
        Value::Object(driver) if DRIVERS.contains(&field) => {
            for (name, value) in driver.values_mut().filter_map(Value::as_object_mut).flatten() {
                match value {
                    Value::String(text) if is_private_option(name, text) => edit(text, false),
                    _ => {}
                }
            }
        }
        Value::Object(fields) => fields.iter_mut().for_each(|(name, value)| for_each_text(value, name, edit)),
        _ => {}
    }
}

impl Mask {
    /// Returns the mask of a swarm. Its key is a secret that limited users never see.
    pub fn new(state: &Snapshot) -> Mask {
        let secret = state.cluster().map_or("", |cluster| &cluster.join_tokens.manager);
        Mask(hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()))
    }

    fn hide(&self, text: &mut String, is_variable: bool) {
        let name = match text.split_once('=') {
            Some((name, _)) if is_variable => format!("{name}="),
            _ if is_variable || CHECK_KINDS.contains(&text.as_str()) => return,
            _ => String::new(),
        };
        *text = format!("{name}(hidden {})", hex::encode(&hmac::sign(&self.0, text.as_bytes()).as_ref()[..6]));
    }

    /// Hides the texts in Docker's JSON of containers, services or a stack's record.
    pub fn hide_json(&self, json: &mut Value) {
        for_each_text(json, "", &mut |text, is_variable| self.hide(text, is_variable));
    }

    fn hide_task(&self, spec: &mut Arc<TaskSpec>) {
        let spec = Arc::make_mut(spec);
        let log_options = spec.log_driver.iter_mut().flat_map(|driver| private_options(&mut driver.options));
        log_options.for_each(|text| self.hide(text, false));
        let Some(ContainerSpec { env, command, args, healthcheck, mounts, labels, .. }) = spec.container_mut() else {
            return;
        };
        env.iter_mut().for_each(|text| self.hide(text, true));
        let check = healthcheck.iter_mut().flat_map(|check| &mut check.test);
        let options = mounts.iter_mut().flat_map(|mount| private_options(&mut mount.volume_driver_opts));
        let texts = command.iter_mut().chain(args).chain(check).chain(options).chain(commands(labels));
        texts.for_each(|text| self.hide(text, false));
    }

    fn hide_service(&self, service: &Service) -> Service {
        let mut hidden = service.clone();
        let stable = hidden.progress.canary.as_mut().map(|canary| &mut canary.stable);
        let specs = [Some(&mut hidden.spec), hidden.previous_spec.as_mut(), stable].into_iter().flatten();
        specs.for_each(|spec: &mut ServiceSpec| {
            commands(&mut spec.labels).for_each(|text| self.hide(text, false));
            self.hide_task(&mut spec.task);
        });
        hidden
    }

    fn hide_payload(&self, view: &Snapshot, payload: &Payload) -> Option<Payload> {
        let DependencyId::Config(id) = &payload.id.of else { return None };
        let spec = &view.config(id)?.spec;
        if spec.labels.contains_key(labels::TRACKED_FILES) {
            return Some(payload.clone());
        }
        let data = if spec.name.as_str().starts_with(control::STACK_RECORD_PREFIX) {
            let mut record: Value = serde_json::from_slice(payload.data.expose()).ok()?;
            self.hide_json(&mut record);
            record.to_string()
        } else {
            "(hidden)".to_owned()
        };
        Some(Payload { data: Data::of_config(data.into_bytes()).ok()?, ..payload.clone() })
    }

    /// Returns a limited user's `view` with placeholders.
    pub fn apply(&self, view: &Snapshot) -> Snapshot {
        let objects = view.objects().filter_map(|object| match object {
            Object::Service(service) => Some(self.hide_service(&service).into()),
            Object::Task(task) => {
                let mut hidden = Task::clone(&task);
                self.hide_task(&mut hidden.spec);
                Some(hidden.into())
            }
            Object::Payload(payload) => self.hide_payload(view, &payload).map(Object::from),
            Object::Cluster(_) | Object::Node(_) => None,
            other => Some(other),
        });
        view.restricted_to(objects)
    }

    /// Replaces the placeholders in `sent` with the texts that its service has, or had in a recorded version.
    pub fn reveal(&self, state: &Snapshot, sent: &mut docker_api::ServiceSpec) {
        let live = crate::lookup::service_exact(state, &sent.name).map(|service| crate::service(service));
        let mut known = vec![serde_json::to_value(live).unwrap_or_default()];
        let record = sent.labels.get(model::STACK_LABEL).and_then(|stack| control::stack_record(state, stack));
        let data = record.and_then(|record| state.payload(&record.payload_id()).cloned());
        known.extend(data.and_then(|payload| serde_json::from_slice(payload.data.expose()).ok()));
        let mut texts: BTreeMap<String, String> = BTreeMap::new();
        for_each_text(&mut Value::Array(known), "", &mut |text, is_variable| {
            let plain = text.clone();
            self.hide(text, is_variable);
            texts.insert(text.clone(), plain);
        });
        let reveal = |text: &mut String| texts.get(text).into_iter().for_each(|plain| text.clone_from(plain));
        let log_options = sent.task_template.log_driver.iter_mut().flat_map(|driver| driver.options.values_mut());
        log_options.chain(commands(&mut sent.labels)).for_each(reveal);
        let Some(container) = &mut sent.task_template.container_spec else { return };
        let check = container.healthcheck.iter_mut().flat_map(|check| &mut check.test);
        let drivers = container.mounts.iter_mut().filter_map(|m| m.volume_options.as_mut()?.driver_config.as_mut());
        let others = drivers.flat_map(|driver| driver.options.values_mut()).chain(commands(&mut container.labels));
        container.env.iter_mut().chain(&mut container.command).chain(&mut container.args).chain(check).for_each(reveal);
        others.for_each(reveal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn values_are_hidden_and_names_stay() {
        let container = |password: &str| {
            let mut json = json!({"ContainerSpec": {
                "Image": "redis",
                "Env": [format!("PASSWORD={password}"), "INHERITED"],
                "Args": ["--requirepass", password],
                "Healthcheck": {"Test": ["CMD-SHELL", format!("redis-cli -a {password} ping")]},
                "Labels": {"Path": "/shown", "swarmlite.backup.command": format!("dump -p{password}")},
                "Mounts": [{"VolumeOptions": {"DriverConfig": {
                    "Options": {"type": "cifs", "o": format!("password={password}")},
                }}}],
            }, "LogDriver": {"Name": "splunk", "Options": {"splunk-token": password}}});
            Mask::new(&Snapshot::default()).hide_json(&mut json);
            json.to_string()
        };
        let hidden = container("horse");
        assert!(!hidden.contains("horse"), "{hidden}");
        for shown in ["\"redis\"", "PASSWORD=(hidden ", "INHERITED", "CMD-SHELL", "/shown", "cifs", "splunk"] {
            assert!(hidden.contains(shown), "{hidden}");
        }
        assert!(hidden == container("horse") && hidden != container("staple"));
    }
}
