//! Tests that `--plan` and `--wait` report what happens, with a real daemon and the embedded engine.

use crate::stack_copies::Swarm;

const DEPLOY: &str = "stack deploy --resolve-image never -c -";

// Promise: plan-true
#[tokio::test]
async fn plan_counts_the_reservations_of_all_services() {
    let swarm = Swarm::start("127.67.70.1").await;
    swarm.ok("service create --no-resolve-image --quiet --update-monitor 1ms --name first app", "").await;
    let memory = swarm.stdout("node inspect --format {{.Description.Resources.MemoryBytes}} self").await;
    let reserved = memory.trim().parse::<u64>().unwrap() * 6 / 10;
    let file = |replicas: [u8; 2]| {
        let resources = format!("resources: {{reservations: {{memory: '{reserved}'}}}}");
        let [a, b] = replicas.map(|count| format!("{{image: app, deploy: {{replicas: {count}, {resources}}}}}"));
        format!("services: {{a: {a}, b: {b}}}")
    };
    let assert_plan = async |line: &str, file: &str, fits: bool| {
        let plan = swarm.run(line, file).await;
        let outcome = (plan.code, plan.stdout.contains("would converge"), plan.stdout.contains("NO PLACE FOR"));
        assert_eq!(outcome, (Some(2), fits, !fits), "{line}: {plan:?}");
    };
    assert_plan(&format!("{DEPLOY} --plan shop"), &file([1, 1]), false).await;
    assert_plan(&format!("{DEPLOY} --plan --ttl 1h pr"), &file([1, 1]), false).await;
    assert_plan(&format!("{DEPLOY} --plan --ttl 1h pr"), &file([1, 0]), true).await;
    swarm.ok(&format!("{DEPLOY} shop"), &file([0, 0])).await;
    assert_plan("service scale --plan shop_a=1 shop_b=1", "", false).await;
    // One service frees what the other needs.
    swarm.ok("service scale --detach shop_a=1", "").await;
    assert_plan(&format!("{DEPLOY} --plan shop"), &file([0, 1]), true).await;
}

// Promise: plan-true
#[tokio::test]
async fn plan_omits_a_warning_whose_cause_the_deployment_removes() {
    let swarm = Swarm::start("127.67.70.9").await;
    swarm.ok("service create --no-resolve-image --quiet --update-monitor 1ms --name first app", "").await;
    let file =
        |name: &str| format!("services:\n  {name}: {{image: app, volumes: ['rows:/data']}}\nvolumes:\n  rows:\n");
    swarm.ok(&format!("{DEPLOY} shop"), &file("db")).await;
    for (flags, warns) in [("--plan", true), ("--plan --prune", false)] {
        let plan = swarm.run(&format!("{DEPLOY} {flags} shop"), &file("renamed")).await;
        assert_eq!((plan.code, plan.stdout.contains("both mount volume shop_rows")), (Some(2), warns), "{plan:?}");
    }
}

#[tokio::test]
async fn secret_with_a_newline_is_reported_when_it_becomes_a_variable() {
    let swarm = Swarm::start("127.67.70.2").await;
    swarm.ok("service create --no-resolve-image --quiet --update-monitor 1ms --name first app", "").await;
    let file = |value: &str| {
        let web = "{image: app, secrets: [key], deploy: {labels: {swarmlite.secret-env: KEY=shop_key}}}";
        format!("services: {{web: {web}}}\nsecrets: {{key: {{content: \"{value}\"}}}}")
    };
    let notes = async |flags: &str, value: &str| {
        let run = swarm.run(&format!("{DEPLOY} {flags}"), &file(value)).await;
        assert_ne!(run.code, Some(1), "{run:?}");
        (run.stdout + &run.stderr).matches("secret shop_key ends with a newline").count()
    };
    assert_eq!(notes("--plan shop", r"one\n").await, 1);
    assert_eq!(notes("shop", r"one\n").await, 1);
    assert_eq!(notes("shop", "two").await, 0);
    assert_eq!(notes("shop", r"three\n").await, 1);
    assert!(!swarm.ok("service scale --detach shop_web=2", "").await.stderr.contains("newline"));
}

#[tokio::test]
async fn wait_says_that_a_service_was_removed() {
    let swarm = Swarm::start("127.67.70.10").await;
    swarm.ok("service create --no-resolve-image --quiet --update-monitor 1ms --name first app", "").await;
    let file = "services: {web: {image: app, deploy: {placement: {constraints: [node.hostname==none]}}}}";
    let run = swarm.run(&format!("{DEPLOY} --wait --ttl 5s pr"), file).await;
    assert_eq!(run.code, Some(1), "{run:?}");
    assert!(run.stderr.contains("service pr_web was removed") && !run.stderr.contains("log lines"), "{run:?}");
}
