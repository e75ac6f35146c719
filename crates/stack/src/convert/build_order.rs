//! Orders the builds of a stack. A build can use another service's image as a context (`service:NAME`).

use super::reader::Field;
use super::{Stack, StackScope, StackService};
use std::collections::{BTreeMap, BTreeSet};

impl Stack {
    /// Returns the services in the order in which their images must be built. A service follows those that its build
    /// uses as contexts. Otherwise the order of `depends_on` is kept, because a Dockerfile may name a dependency's
    /// image.
    pub fn build_order(&self) -> Vec<&StackService> {
        sort(&self.services).0.into_iter().map(|at| &self.services[at]).collect()
    }
}

/// Reports contexts that name a service without a build, and cycles. `entries` holds the services' definitions, in the
/// order of `all`.
pub(super) fn check(scope: StackScope<'_>, all: &[StackService], entries: &[(&str, Field<'_>)]) {
    let with_build = entries.iter().filter(|(_, field)| field.node.get("build").is_some());
    let with_build: BTreeSet<String> = with_build.map(|(key, _)| scope.service(key)).collect();
    for (service, (_, field)) in all.iter().zip(entries) {
        for key in bases(service).filter(|name| !with_build.contains(*name)).map(|name| scope.key(name)) {
            field.error(format_args!(
                "`build.additional_contexts` names service `{key}`, which is undefined or has no `build` section: \
                 check its name and profile, or use `docker-image://IMAGE`"
            ));
        }
    }
    if let Some((at, base)) = sort(all).1 {
        let ((own, field), base) = (&entries[at], entries[base].0);
        field.error(format_args!(
            "circular `build.additional_contexts`: the build of `{own}` needs the image of `{base}`, which cannot be \
             built before `{own}`; remove one of the `service:` contexts"
        ));
    }
}

/// Returns the full names of the services whose images a service's build uses as contexts.
fn bases(service: &StackService) -> impl Iterator<Item = &String> {
    service.build.iter().flat_map(|build| build.service_contexts.values())
}

/// Returns the positions of the services in build order. If there is a cycle, also returns a service in it and its
/// base. The search has its own stack, so that a long chain cannot overflow the thread's.
fn sort(all: &[StackService]) -> (Vec<usize>, Option<(usize, usize)>) {
    let positions: BTreeMap<&String, usize> = all.iter().enumerate().map(|(at, s)| (&s.spec.name, at)).collect();
    let bases_of =
        |at: usize| -> Vec<usize> { bases(&all[at]).filter_map(|name| positions.get(name).copied()).collect() };
    let (mut is_seen, mut is_done) = (vec![false; all.len()], vec![false; all.len()]);
    let (mut order, mut cycle) = (Vec::new(), None);
    let mut starts: Vec<usize> = (0..all.len()).rev().collect();
    let mut path: Vec<(usize, Vec<usize>)> = Vec::new();
    loop {
        let (from, next) = match path.last_mut() {
            Some((at, remaining)) => (Some(*at), remaining.pop()),
            None => (None, starts.pop()),
        };
        match (from, next) {
            (_, Some(next)) if !is_seen[next] => {
                is_seen[next] = true;
                path.push((next, bases_of(next)));
            }
            (Some(at), Some(next)) if !is_done[next] => cycle = Some((at, next)),
            (_, Some(_)) => {}
            (Some(at), None) => {
                is_done[at] = true;
                order.push(at);
                path.pop();
            }
            (None, None) => return (order, cycle),
        }
    }
}
