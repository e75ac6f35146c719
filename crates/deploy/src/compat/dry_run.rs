//! The plan of a deployment that is applied in sequence, which merges the dry runs of its steps.

use super::registry_auth;
use super::sequence::update_query;
use crate::change_set::{ChangeSet, CopyPlan, remove_references};
use crate::compare::is_equivalent;
use crate::context::Context;
use crate::error::CommandError;
use crate::report::merge;
use crate::update::ServiceUpdate;
use crate::version::names;
use crate::{plan, ports, references, secrets};
use convert::validate::summarize_service;
use docker_api::DryRunReport;
use stack::DEPENDS_ON_LABEL;

/// Returns the plan for a deployment.
pub(super) async fn plan(ctx: &dyn Context, set: &ChangeSet<'_>, copy: CopyPlan) -> Result<DryRunReport, CommandError> {
    let mut merged = DryRunReport::default();
    merged.objects.extend(copy.change);
    merged.objects.extend(set.changes.networks.iter().map(|network| format!("network {}: new", network.name)));
    for (kind, object, existing) in set.files() {
        let Some(existing) = existing else {
            merged.objects.push(format!("{kind} {}: new", object.name));
            continue;
        };
        let (path, version) = (format!("/{kind}s/{}/update", existing.id), existing.version.index.to_string());
        merge(&mut merged, plan::request(ctx, &path, &[("version", version)], object, &[]).await?);
    }
    // A service may take over another service's published port, but only if this deployment updates or removes that
    // other service.
    let affected = &names(set.stack.services.iter().map(|service| &service.spec)) | &set.version.removed;
    let holders = ports::PortHolders::of(set.existing.values().filter(|s| affected.contains(&s.spec.name)));
    let changed = set.changed_services();
    for service in &set.stack.services {
        let name = service.spec.name.as_str();
        let (existing, auth) = (set.existing.get(name), set.auth_of(name));
        let Some(mut spec) = changed.get(name).copied().cloned() else {
            if let Some(existing) = existing.filter(|_| !auth.is_empty()) {
                merged.objects.extend(registry_auth::plan(ctx, existing, auth).await?);
            }
            continue;
        };
        // A dry run cannot refer to networks, secrets or configs that do not exist yet. Removing these references
        // does not affect placement.
        if remove_references(&mut spec.task_template, &set.new_objects) {
            secrets::remove_unreferenced_variables(&mut spec);
            references::resolve_ids(ctx, &mut spec).await?;
            if existing.is_some() {
                merged.objects.push(format!(
                    "service {}: uses a new network, secret or config, so all its tasks are replaced",
                    spec.name
                ));
            }
        }
        // A dry run covers only one service. If a dependency does not exist yet, remove the dependency label, or
        // the dry run would show the service waiting indefinitely.
        if service.depends_on.keys().any(|name| !set.existing.contains_key(name)) {
            spec.labels.remove(DEPENDS_ON_LABEL);
        }
        let conflicting = holders.in_conflict_with(&spec);
        ports::unpin_released_ports(&mut spec, conflicting.into_iter());
        let dry_run = match existing {
            // The dry run lacks the only changes, which refer to new objects.
            Some(existing) if is_equivalent(&existing.spec, &spec) => continue,
            // The dry run of one service sees the copy's stored record. Only the validation and the plan of all
            // changes see the new one.
            _ if copy.is_needed_first => {
                let change = match existing {
                    Some(_) => "changed (no details with a new --share or --cron)".to_owned(),
                    None => summarize_service(&spec).map_or("new".to_owned(), |summary| format!("new: {summary}")),
                };
                let object = format!("service {}: {change}", spec.name);
                DryRunReport { objects: vec![object], ..DryRunReport::default() }
            }
            None => plan::request(ctx, "/services/create", &[], &spec, auth).await?,
            Some(existing) => {
                let query = update_query(set, existing, &spec, auth);
                ServiceUpdate { service: existing, spec: &spec, extra_query: &query, auth }.plan(ctx).await?
            }
        };
        merge(&mut merged, dry_run);
    }
    for service in set.changes.removed_services.iter().filter_map(|name| set.existing.get(name)) {
        merge(&mut merged, plan::request_delete(ctx, &format!("/services/{}", service.id), &[]).await?);
    }
    merged.changes |= !merged.objects.is_empty();
    plan::combine(ctx, [merged], &set.changes).await
}
