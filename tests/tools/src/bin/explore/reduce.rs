//! Reduces a failing scenario: it leaves out parts for as long as the same check still fails.

use crate::features::Scope;
use crate::scenario::{Scenario, SwarmSize, original_name};
use tokio::time::Instant;

/// Calls `fails` with smaller and smaller scenarios until the deadline. If one still fails, `fails` returns the number
/// of steps that it needed. Each attempt takes a swarm and about a minute, so large cuts come first.
pub(crate) async fn reduce(
    mut scenario: Scenario,
    deadline: Instant,
    mut fails: impl AsyncFnMut(&Scenario) -> Option<usize>,
) {
    for cuts in [without_stacks, without_steps, without_services, without_features, with_fewer_nodes] {
        let mut rejected = Vec::new();
        while let Some(mut candidate) = cuts(&scenario).into_iter().find(|c| *c != scenario && !rejected.contains(c)) {
            if Instant::now() >= deadline {
                return;
            }
            match fails(&candidate).await {
                Some(steps) => {
                    candidate.steps.truncate(steps);
                    scenario = candidate;
                }
                None => rejected.push(candidate),
            }
        }
    }
}

fn changed(scenario: &Scenario, change: impl FnOnce(&mut Scenario)) -> Scenario {
    let mut candidate = scenario.clone();
    change(&mut candidate);
    candidate
}

/// Returns the ranges of a list's halves, quarters and so on, starting at its end.
fn chunks(length: usize) -> impl Iterator<Item = std::ops::Range<usize>> {
    let sizes = std::iter::successors(Some(length.div_ceil(2).max(1)), |size| (*size > 1).then(|| size.div_ceil(2)));
    sizes.flat_map(move |size| (0..length).step_by(size).rev().map(move |start| start..length.min(start + size)))
}

fn without_stacks(scenario: &Scenario) -> Vec<Scenario> {
    let last = scenario.steps.last().map(|step| original_name(&step.action.stack));
    let others = scenario.stacks.iter().map(|stack| &stack.name).filter(|name| Some(name.as_str()) != last);
    let without = |name: &String| {
        changed(scenario, |candidate| {
            candidate.stacks.retain(|stack| stack.name != *name);
            candidate.steps.retain(|step| {
                step.action.kind.scope() != Scope::StackStep || original_name(&step.action.stack) != name
            });
        })
    };
    others.map(without).collect()
}

/// Keeps the first step, which deploys a stack, and the last one, after which the check failed.
fn without_steps(scenario: &Scenario) -> Vec<Scenario> {
    let ranges = chunks(scenario.steps.len().saturating_sub(2)).map(|range| range.start + 1..range.end + 1);
    let shorter = ranges.map(|range| changed(scenario, |candidate| drop(candidate.steps.drain(range))));
    let simpler = (0..scenario.steps.len()).map(|index| changed(scenario, |c| c.steps[index].timing = None));
    shorter.chain(simpler).collect()
}

fn without_services(scenario: &Scenario) -> Vec<Scenario> {
    let stacks = scenario.stacks.iter().enumerate().filter(|(_, stack)| stack.services.len() > 1);
    let services = stacks.flat_map(|(index, stack)| (0..stack.services.len()).map(move |service| (index, service)));
    services.map(|(stack, service)| changed(scenario, |c| drop(c.stacks[stack].services.remove(service)))).collect()
}

fn without_features(scenario: &Scenario) -> Vec<Scenario> {
    let mut all = scenario.settings.clone();
    all.extend(scenario.stacks.iter().flat_map(|stack| stack.all_features()));
    let all: Vec<_> = all.into_iter().collect();
    let without = |range: std::ops::Range<usize>| {
        changed(scenario, |candidate| {
            for feature in &all[range] {
                feature.remove_from(&mut candidate.settings);
                for stack in &mut candidate.stacks {
                    feature.remove_from(&mut stack.features);
                    stack.services.iter_mut().for_each(|service| feature.remove_from(&mut service.features));
                }
            }
        })
    };
    chunks(all.len()).map(without).collect()
}

fn with_fewer_nodes(scenario: &Scenario) -> Vec<Scenario> {
    let sizes = [0, 1].map(|workers| SwarmSize { managers: 1, workers });
    let smaller = sizes.into_iter().filter(|size| size.nodes() < scenario.size.nodes());
    smaller.map(|size| changed(scenario, |candidate| candidate.size = size)).collect()
}
