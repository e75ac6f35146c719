//! The scenario commands that create, update, scale, roll back and remove services, as the API does.

use super::{Script, flags, number};
use model::{Mode, Runtime, ServiceSpec, Timestamp};
use store::{Snapshot, Transaction};
use swarmlite_control::change::service::ServiceUpdate;
use swarmlite_control::change::{self, Rejection};

impl Script {
    /// `service create --name NAME FLAGS IMAGE`. With `--plugin NAME`, the service runs an engine plugin, and IMAGE is
    /// the plugin's registry reference.
    pub(super) fn create(&mut self, words: &[&str]) -> Result<String, String> {
        let mut spec = flags::minimal_spec("unnamed", "nginx")?;
        let rest = flags::parse_flags(words, |flag, value| flags::set(&mut spec, flag, value))?;
        let [image] = rest.as_slice() else { return Err("one image is needed".into()) };
        match &mut std::sync::Arc::make_mut(&mut spec.task).runtime {
            Runtime::Container(container) => container.image = (*image).to_owned(),
            Runtime::Plugin(plugin) => plugin.remote = (*image).to_owned(),
        }
        let id = self.world.id().parse().expect("a valid service ID");
        self.change(|state, now| change::service::create(state, id, spec, now))
    }

    /// `service update FLAGS NAME`
    pub(super) fn update(&mut self, words: &[&str]) -> Result<String, String> {
        let mut changes: Vec<(String, String)> = Vec::new();
        let rest = flags::parse_flags(words, |flag, value| {
            changes.push((flag.to_owned(), value.to_owned()));
            Ok(())
        })?;
        let [name] = rest.as_slice() else { return Err("one service is needed".into()) };
        let mut spec = self.world.service(&self.service_id(name)?).spec;
        changes.iter().try_for_each(|(flag, value)| flags::set(&mut spec, flag, value))?;
        self.put(name, spec)
    }

    /// `service scale NAME=N`
    pub(super) fn scale(&mut self, words: &[&str]) -> Result<String, String> {
        for word in words {
            let (name, n) = word.split_once('=').ok_or("NAME=NUMBER is needed")?;
            let mut spec = self.world.service(&self.service_id(name)?).spec;
            spec.mode = match spec.mode {
                Mode::Replicated { .. } => Mode::Replicated { replicas: number(n)? },
                Mode::ReplicatedJob { .. } => {
                    Mode::ReplicatedJob { max_concurrent: number(n)?, total_completions: number(n)? }
                }
                _ => return Err("scale can only be used with replicated or replicated-job mode".into()),
            };
            self.put(name, spec)?;
        }
        Ok(String::new())
    }

    fn put(&mut self, name: &str, spec: ServiceSpec) -> Result<String, String> {
        let service = self.world.service(&self.service_id(name)?);
        let update = ServiceUpdate { version: service.meta.version, spec, rollback: false };
        self.change(|state, now| change::service::update(state, &service, update, now))
    }

    /// Rolls a service back, as the API does for `rollback=previous`.
    pub(super) fn roll_back(&mut self, name: &str) -> Result<String, String> {
        let service = self.world.service(&self.service_id(name)?);
        if service.previous_spec.is_none() {
            return Err(format!("service {name} does not have a previous spec"));
        }
        let update = ServiceUpdate { version: service.meta.version, spec: service.spec.clone(), rollback: true };
        self.change(|state, now| change::service::update(state, &service, update, now))
    }

    fn change(
        &mut self,
        change: impl FnOnce(&Snapshot, Timestamp) -> Result<Transaction, Rejection>,
    ) -> Result<String, String> {
        let transaction =
            change(&self.world.snapshot(), self.world.now).map_err(|rejection| format!("{rejection:?}"))?;
        self.world.commit(|t| *t = transaction);
        Ok(String::new())
    }

    pub(super) fn remove(&mut self, name: &str) -> Result<String, String> {
        let id = self.service_id(name)?;
        self.world.remove_service(&id);
        Ok(String::new())
    }
}
