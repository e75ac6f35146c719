//! Converts `links`. A link's alias becomes an alias of its target on a network that both services join.

use super::reader::Field;
use super::{DependencyCondition, Dialect, StackScope, StackService};
use std::collections::{BTreeMap, BTreeSet};

/// Applies the links of all services. `entries` holds their definitions, in the order of `all`.
pub(super) fn apply(
    scope: StackScope<'_>,
    all: &mut [StackService],
    entries: &[(&str, Field<'_>)],
    own_networks: &BTreeSet<&String>,
) {
    let positions: BTreeMap<&str, usize> = entries.iter().enumerate().map(|(at, (key, _))| (*key, at)).collect();
    // The services that have each alias.
    let mut holders: BTreeMap<String, BTreeSet<usize>> = BTreeMap::new();
    for (at, service) in all.iter().enumerate() {
        for alias in service.spec.task_template.networks.iter().flat_map(|network| &network.aliases) {
            holders.entry(alias.to_ascii_lowercase()).or_default().insert(at);
        }
    }
    for (at, (_, field)) in entries.iter().enumerate() {
        for link in field.child("links").iter().flat_map(Field::one_or_many) {
            let Some(text) = link.text() else { continue };
            let (key, alias) = text.split_once(':').unwrap_or((&text, &text));
            let Some(&target) = positions.get(key) else {
                link.unsupported(format_args!("service `{key}` is undefined; check its name and profile"));
                continue;
            };
            if scope.dialect == Dialect::Compose && target != at {
                // In Compose, the dependency that a link implies has `restart: true`.
                if !all[at].depends_on.contains_key(&scope.service(key)) {
                    all[at].restarts_with.insert(scope.service(key));
                }
                all[at].depends_on.entry(scope.service(key)).or_insert(DependencyCondition::Started);
            } else if !all[at].depends_on.contains_key(&scope.service(key)) {
                link.note("does not set the start order, unlike with `swarmlite deploy`: add `depends_on`");
            }
            if alias.is_empty() || alias == key {
                continue;
            }
            let holders = holders.entry(alias.to_ascii_lowercase()).or_default();
            if let Some(&other) = holders.iter().find(|holder| **holder != target) {
                link.unsupported(format_args!(
                    "`{alias}` also names service `{}`, and an alias applies to the whole network; choose another one",
                    entries[other].0
                ));
                continue;
            }
            holders.insert(target);
            if link.spend(|| all[at].spec.task_template.networks.len() + all[target].spec.task_template.networks.len())
                && !add_alias(all, (at, target), alias, own_networks)
            {
                link.unsupported(format_args!("service `{key}` is on none of this service's networks; add it to one"));
            }
        }
    }
}

/// Lets one service reach another as `alias`. Returns false if they share no network that has names.
fn add_alias(
    all: &mut [StackService],
    (from, to): (usize, usize),
    alias: &str,
    own_networks: &BTreeSet<&String>,
) -> bool {
    let joined =
        all[from].spec.task_template.networks.iter().map(|network| network.target.clone()).collect::<BTreeSet<_>>();
    let networks = all[to].spec.task_template.networks.iter_mut();
    let shared = networks.filter(|network| joined.contains(&network.target) && !network.aliases.is_empty());
    // On an external network, other stacks would also see the alias.
    let Some(network) = shared.min_by_key(|network| !own_networks.contains(&network.target)) else { return false };
    if !network.aliases.iter().any(|known| known == alias) {
        network.aliases.push(alias.to_owned());
    }
    true
}
