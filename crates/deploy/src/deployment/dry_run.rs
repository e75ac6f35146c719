//! The plan of a deployment that is applied in sequence, which merges the dry runs of its steps.

use super::{DeploySteps, Deployment, ResolvedService, is_equivalent, names, new_objects, ports, remove_references};
use crate::error::CommandError;
use crate::report::merge;
use crate::update::ServiceUpdate;
use crate::{plan, references, secrets};
use convert::validate::summarize_service;
use docker_api::{DryRunReport, StackChanges};
use stack::{DEPENDS_ON_LABEL, Stack};

impl Deployment<'_> {
    /// Returns the plan for a deployment.
    pub(super) async fn plan_steps(
        &self,
        stack: &Stack,
        steps: DeploySteps<'_>,
        changes: &StackChanges,
    ) -> Result<DryRunReport, CommandError> {
        let mut merged = DryRunReport::default();
        let mut needs_new_record = false;
        if let Some(copy) = &self.copy {
            needs_new_record = copy.needs_new_record(self.ctx).await?;
            merged.objects.extend(copy.record_change());
        }
        let new = new_objects(&steps.new_networks, &steps.files);
        merged.objects.extend(steps.new_networks.iter().map(|network| format!("network {}: new", network.name)));
        for (kind, object, existing) in steps.files {
            let Some(existing) = existing else {
                merged.objects.push(format!("{kind} {}: new", object.name));
                continue;
            };
            let (path, version) = (format!("/{kind}s/{}/update", existing.id), existing.version.index.to_string());
            merge(&mut merged, plan::request(self.ctx, &path, &[("version", version)], object, &[]).await?);
        }
        // A service may take over another service's published port, but only if this deployment updates or removes that
        // other service.
        let affected = &names(stack.services.iter().map(|service| &service.spec)) | &self.to_remove;
        let holders = ports::PortHolders::of(self.existing.values().filter(|s| affected.contains(&s.spec.name)));
        for (service, ResolvedService { mut spec, auth, .. }) in stack.services.iter().zip(steps.resolved) {
            // A dry run cannot refer to networks, secrets or configs that do not exist yet. Removing these references
            // does not affect placement.
            if remove_references(&mut spec.task_template, &new) {
                secrets::remove_unreferenced_variables(&mut spec);
                references::resolve_ids(self.ctx, &mut spec).await?;
                if self.existing.contains_key(&spec.name) {
                    merged.objects.push(format!(
                        "service {}: uses a new network, secret or config, so all its tasks are replaced",
                        spec.name
                    ));
                }
            }
            // A dry run covers only one service. If a dependency does not exist yet, remove the dependency label, or
            // the dry run would show the service waiting indefinitely.
            if service.depends_on.keys().any(|name| !self.existing.contains_key(name)) {
                spec.labels.remove(DEPENDS_ON_LABEL);
            }
            let conflicting = holders.in_conflict_with(&spec);
            ports::unpin_released_ports(&mut spec, conflicting.into_iter());
            let dry_run = match self.existing.get(&spec.name) {
                Some(existing) if is_equivalent(&existing.spec, &spec) => {
                    merged.objects.extend(self.renew_registry_auth(existing, &auth).await?);
                    continue;
                }
                // The dry run of one service sees the copy's stored record. Only the validation and the plan of all
                // changes see the new one.
                existing if needs_new_record => {
                    let change = match existing {
                        Some(_) => "changed (no details with a new --share or --cron)".to_owned(),
                        None => summarize_service(&spec).map_or("new".to_owned(), |summary| format!("new: {summary}")),
                    };
                    let object = format!("service {}: {change}", spec.name);
                    DryRunReport { objects: vec![object], ..DryRunReport::default() }
                }
                None => plan::request(self.ctx, "/services/create", &[], &spec, &auth).await?,
                Some(existing) => {
                    let query = self.query(existing, &spec, &auth);
                    ServiceUpdate { service: existing, spec: &spec, extra_query: &query, auth: &auth }
                        .plan(self.ctx)
                        .await?
                }
            };
            merge(&mut merged, dry_run);
        }
        for service in self.services_to_remove() {
            merge(&mut merged, plan::request_delete(self.ctx, &format!("/services/{}", service.id), &[]).await?);
        }
        merged.changes |= !merged.objects.is_empty();
        plan::combine(self.ctx, [merged], changes).await
    }
}
