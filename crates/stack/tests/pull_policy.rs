//! Tests of `pull_policy`.

use crate::support::{Project, read_file};
use std::time::Duration;
use swarmlite_stack::{Dialect, PullPolicy};

fn file(keys: &str) -> String {
    format!("services: {{db: {{image: postgres, {keys}}}}}")
}

fn policies(keys: &str) -> Result<Vec<PullPolicy>, String> {
    let (stack, _) = Project::of(&[("compose.yml", &file(keys))]).read_as(Dialect::Compose, &[])?;
    Ok(stack.services.iter().map(|service| service.pull_policy).collect())
}

#[test]
fn every_value_of_compose_is_read() {
    let hours = |count: u64| PullPolicy::Every(Duration::from_secs(count * 3600));
    for (value, expected) in [
        ("''", PullPolicy::Unset),
        ("build", PullPolicy::Unset),
        ("always", PullPolicy::Always),
        ("missing", PullPolicy::Missing),
        ("if_not_present", PullPolicy::Missing),
        ("never", PullPolicy::Never),
        ("daily", hours(24)),
        ("weekly", hours(168)),
        ("every_1d12h", hours(36)),
        ("every_0s", PullPolicy::Always),
        ("refresh, pull_refresh_after: 2h", hours(2)),
        ("refresh", PullPolicy::Missing),
    ] {
        assert_eq!(policies(&format!("pull_policy: {value}")), Ok(vec![expected]), "{value}");
    }
    for (value, error) in [("mising", "unknown policy"), ("every_", "invalid period"), ("every_2y", "invalid period")] {
        assert!(policies(&format!("pull_policy: {value}")).unwrap_err().contains(error), "{value}");
    }
}

#[test]
fn step_has_the_policy_of_its_service_unless_it_has_another_image() {
    let found = policies("pull_policy: missing, pre_start: [{command: a}, {command: b, image: tool}]");
    assert_eq!(found, Ok(vec![PullPolicy::Missing, PullPolicy::Unset, PullPolicy::Missing]));
}

#[test]
fn stack_deploy_ignores_the_policy() {
    let (stack, notes) = read_file(&file("pull_policy: never")).unwrap();
    assert_eq!(stack.services[0].pull_policy, PullPolicy::Unset);
    assert!(notes.contains("only `swarmlite deploy` applies it"), "{notes}");
}
