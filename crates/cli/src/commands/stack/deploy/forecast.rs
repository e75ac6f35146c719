//! `stack deploy --plan`: the forecasts of a deployment's steps, as one.

use super::{Deployment, Resolved, Steps, is_same, names, new_objects, ports, remove_references};
use crate::commands::plan;
use crate::commands::service::{self, references};
use crate::error::CliError;
use docker_api::Forecast;
use stack::{DEPENDS_ON_LABEL, Stack};
use std::collections::BTreeSet;

impl Deployment<'_> {
    /// Shows what a deployment would do.
    pub(super) async fn plan(&self, stack: &Stack, steps: Steps<'_>) -> Result<(), CliError> {
        let mut whole = Forecast::default();
        let new = new_objects(&steps.new_networks, &steps.files);
        whole.objects.extend(steps.new_networks.iter().map(|network| format!("network {}: new", network.name)));
        for (kind, object, there) in steps.files {
            let Some(there) = there else {
                whole.objects.push(format!("{kind} {}: new", object.name));
                continue;
            };
            let (path, version) = (format!("/{kind}s/{}/update", there.id), there.version.index.to_string());
            plan::add(&mut whole, plan::ask(self.ctx, &path, &[("version", version)], object, &[]).await?);
        }
        let mut changed = BTreeSet::new();
        // The others are left alone.
        let concerned = &names(stack.services.iter().map(|service| &service.spec)) | &self.gone;
        let holders = ports::PortHolders::of(self.there.values().filter(|s| concerned.contains(&s.spec.name)));
        for (service, Resolved { mut spec, auth, warning, .. }) in stack.services.iter().zip(steps.resolved) {
            // What is still to be made cannot be referred to yet, and changes nothing in where tasks go.
            if remove_references(&mut spec.task_template, &new) {
                references::identify(self.ctx, &mut spec).await?;
                if self.there.contains_key(&spec.name) {
                    whole
                        .objects
                        .push(format!("service {}: gets what is new, so all its tasks are replaced", spec.name));
                }
            }
            // Each is asked about alone, and would wait for what is to come before it.
            if service.after.keys().any(|name| !self.there.contains_key(name)) {
                spec.labels.remove(DEPENDS_ON_LABEL);
            }
            if let Some(first) = service.after.keys().find(|name| changed.contains(*name)) {
                whole.notes.push(format!("{} begins only when {first} has come far enough", spec.name));
            }
            warning.iter().for_each(|warning| self.ctx.note(warning));
            let givers = holders.in_conflict_with(&spec);
            ports::take_as_free(&mut spec, givers.into_iter());
            let forecast = match self.there.get(&spec.name) {
                Some(there) if is_same(&there.spec, &spec) => continue,
                None => plan::ask(self.ctx, "/services/create", &[], &spec, &auth).await?,
                Some(there) => {
                    let query = self.query(&auth);
                    let update = service::Update { service: there, spec: &spec, more: &query, auth: &auth };
                    plan::ask(self.ctx, &update.path(), &update.query(), &spec, &auth).await?
                }
            };
            changed.insert(service.spec.name.clone());
            plan::add(&mut whole, forecast);
        }
        for service in self.gone() {
            plan::add(&mut whole, plan::ask_delete(self.ctx, &format!("/services/{}", service.id), &[]).await?);
        }
        whole.changes |= !whole.objects.is_empty();
        plan::show(self.ctx, &whole)
    }
}
