//! Conversion of placement and resource requirements between Docker's JSON and the model.

use super::node::{generic_out, platform, resources as amounts_out};
use docker_api::{Failure, PlacementPreference, SpreadOver};
use model::{
    Constraint, GenericRequest, GenericResource, Limits, Placement, Platform, Preference, ResourceRequirements,
    Resources, limits,
};

/// Validates and converts a client's placement.
pub(super) fn placement_in(p: docker_api::Placement) -> Result<Placement, Failure> {
    for (field, count) in [("constraints", p.constraints.len()), ("preferences", p.preferences.len())] {
        if count > limits::CONSTRAINTS_MAX {
            return Err(Failure::invalid(format_args!(
                "too many placement {field} ({count}): a service can have at most {}",
                limits::CONSTRAINTS_MAX
            )));
        }
    }
    let constraints: Result<Vec<Constraint>, _> = p.constraints.iter().map(|c| c.parse()).collect();
    let spread = |p: PlacementPreference| p.spread.map(|s| Preference::Spread(s.spread_descriptor));
    Ok(Placement {
        platforms: p.platforms.into_iter().map(|p| Platform { architecture: p.architecture, os: p.os }).collect(),
        constraints: constraints.map_err(Failure::invalid_constraint)?,
        preferences: p.preferences.into_iter().filter_map(spread).collect(),
        max_replicas: p.max_replicas,
    })
}

/// Converts a placement to Docker's JSON.
pub(super) fn placement_out(p: &Placement) -> docker_api::Placement {
    let preference = |Preference::Spread(over): &Preference| PlacementPreference {
        spread: Some(SpreadOver { spread_descriptor: over.clone() }),
    };
    docker_api::Placement {
        constraints: p.constraints.iter().map(ToString::to_string).collect(),
        preferences: p.preferences.iter().map(preference).collect(),
        max_replicas: p.max_replicas,
        platforms: p.platforms.iter().map(platform).collect(),
    }
}

/// Validates and converts a client's resource reservations and limits.
pub(super) fn resources_in(r: docker_api::ResourceRequirements) -> Result<ResourceRequirements, Failure> {
    let limits = r.limits.map(limits_in).transpose()?;
    let (mut reservations, mut generic, mut named) = (None, Vec::new(), Vec::new());
    if let Some(r) = r.reservations {
        check_amounts(r.nano_cpus, r.memory_bytes)?;
        reservations = Some(Resources { nano_cpus: r.nano_cpus, memory_bytes: r.memory_bytes });
        (generic, named) = generic_in(r.generic_resources)?;
    }
    if let Some(swap) = r.swap_bytes {
        let has_limit = limits.is_some_and(|l| l.memory_bytes > 0);
        if swap < -1 {
            return Err(Failure::invalid(format_args!("invalid swap limit {swap}: use -1 for unlimited swap")));
        }
        if swap > 0 && !has_limit {
            return Err(Failure::invalid("a swap limit requires a memory limit: set Limits.MemoryBytes"));
        }
    }
    if let Some(swappiness) = r.memory_swappiness.filter(|s| !(-1..=100).contains(s)) {
        return Err(Failure::invalid(format_args!(
            "invalid value: {swappiness}, valid memory swappiness range is 0-100"
        )));
    }
    let (swap_bytes, memory_swappiness) = (r.swap_bytes, r.memory_swappiness);
    Ok(ResourceRequirements { limits, reservations, generic, named, swap_bytes, memory_swappiness })
}

fn limits_in(l: docker_api::Limit) -> Result<Limits, Failure> {
    check_amounts(l.nano_cpus, l.memory_bytes)?;
    if l.pids < 0 {
        return Err(Failure::invalid(format_args!("invalid pids limit {}: must not be negative", l.pids)));
    }
    Ok(Limits { nano_cpus: l.nano_cpus, memory_bytes: l.memory_bytes, pids: l.pids })
}

/// Splits generic resource requests into counted ones, such as `GPU=2`, and named ones, such as `GPU=UUID1`. Only
/// counted requests can be scheduled. As in SwarmKit, a request for a named resource is accepted, but no node ever
/// satisfies it.
fn generic_in(
    requested: Vec<docker_api::GenericResource>,
) -> Result<(Vec<GenericRequest>, Vec<GenericResource>), Failure> {
    if requested.len() > limits::GENERIC_KINDS_MAX {
        return Err(Failure::invalid(format_args!(
            "too many generic resources ({}): a service can have at most {}",
            requested.len(),
            limits::GENERIC_KINDS_MAX
        )));
    }
    let (mut counted, mut named) = (Vec::new(), Vec::new());
    for resource in requested {
        match (resource.discrete, resource.named) {
            (Some(d), _) if d.kind.is_empty() || d.value < 0 => {
                return Err(Failure::invalid(format_args!(
                    "invalid generic-resource request `{}={}`: it requires a kind and a non-negative amount",
                    d.kind, d.value
                )));
            }
            (Some(d), _) => counted.push(GenericRequest { kind: d.kind, amount: d.value }),
            (None, Some(n)) => named.push(GenericResource::Named { kind: n.kind, value: n.value }),
            (None, None) => return Err(Failure::invalid("empty generic-resource request: set DiscreteResourceSpec")),
        }
    }
    Ok((counted, named))
}

fn check_amounts(nano_cpus: i64, memory_bytes: i64) -> Result<(), Failure> {
    if nano_cpus != 0 && nano_cpus < limits::NANO_CPUS_MIN {
        let cpus = nano_cpus as f64 / 1e9;
        return Err(Failure::invalid(format_args!("invalid cpu value {cpus}: Must be at least 0.001")));
    }
    if memory_bytes != 0 && memory_bytes < limits::MEMORY_BYTES_MIN {
        return Err(Failure::invalid(format_args!("invalid memory value {memory_bytes}: Must be at least 4MiB")));
    }
    Ok(())
}

/// Converts resource reservations and limits to Docker's JSON.
pub(super) fn resources_out(r: &ResourceRequirements) -> docker_api::ResourceRequirements {
    let discrete = |g: &GenericRequest| GenericResource::Discrete { kind: g.kind.clone(), amount: g.amount };
    let generic: Vec<GenericResource> = r.generic.iter().map(discrete).chain(r.named.iter().cloned()).collect();
    docker_api::ResourceRequirements {
        limits: r.limits.map(|l| docker_api::Limit {
            nano_cpus: l.nano_cpus,
            memory_bytes: l.memory_bytes,
            pids: l.pids,
        }),
        reservations: r.reservations.map(|r| amounts_out(r, &generic)),
        swap_bytes: r.swap_bytes,
        memory_swappiness: r.memory_swappiness,
    }
}

/// Converts the generic resources assigned to a task.
pub(super) fn assigned_resources(generic: &[GenericResource]) -> Vec<docker_api::GenericResource> {
    generic.iter().map(generic_out).collect()
}
