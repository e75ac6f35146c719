//! Tests which problems the status of one stack includes.

use diagnostics::alerts::AlertInputs;
use docker_api::StatusReport;
use model::{Cluster, DiskIncident, Node, NodeState, Role, Timestamp, testing};
use store::{Store, Transaction};

#[test]
fn stack_status_names_a_restored_disk() {
    let (mut node, now) = (testing::node("h1"), Timestamp(1));
    node.status.disk_incident = Some((DiskIncident::Healed { cause: "its disk was restored".into() }, now));
    let (store, mut tx) = (Store::new(), Transaction::new(now));
    tx.create(testing::cluster());
    tx.create(node);
    store.apply(1, &tx).unwrap();
    let (managers, load) = Default::default();
    let inputs = AlertInputs { managers, load, parse_certificate: convert::secrets::certificate_scope };
    let problems = convert::status::report(&store.snapshot(), Some("shop"), &inputs, false, now).problems;
    assert!(matches!(&problems[..], [only] if only.contains("`swarmlite volume restore`")), "{problems:?}");
}

/// The stack `shop` with a task on the worker `h1`, the managers `h2` and `h3`, and the idle worker `h4`.
struct Site {
    cluster: Cluster,
    nodes: [Node; 4],
}

type Change = fn(&mut Site);

/// Returns the status of `shop`. With `is_limited`, the user sees only that stack.
fn status(change: Change, is_limited: bool) -> StatusReport {
    let mut site = Site { cluster: testing::cluster(), nodes: ["h1", "h2", "h3", "h4"].map(testing::node) };
    for (node, role) in site.nodes.iter_mut().zip([Role::Worker, Role::Manager, Role::Manager, Role::Worker]) {
        node.spec.role = role;
    }
    for (label, value) in [("backup-repository", "/backups"), ("backup-secret", "backup")] {
        site.cluster.spec.labels.insert(format!("swarmlite.policy.{label}"), value.into());
    }
    change(&mut site);
    let (mut service, task) = (testing::service("web"), testing::task());
    service.spec.labels.insert(model::STACK_LABEL.into(), "shop".into());
    let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(1)));
    tx.create(site.cluster).create(service.clone()).create(task.clone());
    site.nodes.into_iter().for_each(|node| _ = tx.create(node));
    store.apply(1, &tx).unwrap();
    let state = store.snapshot();
    let state = if is_limited { state.restricted_to([service.into(), task.into()]) } else { state };
    convert::status::report(&state, Some("shop"), &AlertInputs::default(), false, Timestamp(1))
}

fn fill_disk(node: &mut Node) {
    node.description.as_mut().unwrap().is_disk_full = true;
}

fn fail_state_backup(site: &mut Site) {
    site.cluster.state_backup.last_failure = Some((Timestamp(1), "image blog is missing".into()));
}

#[test]
fn stack_status_names_its_threats_and_is_not_down() {
    let cases: &[(Change, &str)] = &[
        (|_| {}, ""),
        (|site| site.nodes[2].status.state = NodeState::Down, "node h3 is down"),
        (|site| site.nodes[3].status.state = NodeState::Down, ""),
        (|site| fill_disk(&mut site.nodes[0]), "the disk of node h1 is nearly full; free"),
        (|site| fill_disk(&mut site.nodes[3]), ""),
        (fail_state_backup, "run `swarmlite backup upload`"),
        (|site| site.cluster.repository_check.last_failure = Some(Default::default()), "`swarmlite backup check`"),
        (
            |site| _ = site.cluster.spec.labels.insert("swarmlite.alert.secret".into(), "x".into()),
            "not being delivered",
        ),
    ];
    for (change, expected) in cases {
        let StatusReport { is_down, problems, .. } = status(*change, false);
        assert_eq!((is_down, problems.len()), (false, usize::from(!expected.is_empty())), "{expected}: {problems:?}");
        assert!(problems.concat().contains(expected), "{expected}: {problems:?}");
    }
}

#[test]
fn limited_user_gets_no_error_text_of_the_swarm() {
    let problems = status(fail_state_backup, true).problems.concat();
    assert!(problems.contains("the swarm's state") && !problems.contains("blog"), "{problems}");
}

#[test]
fn rehearsal_has_no_advice_about_backups_or_alerts() {
    assert!(status(|_| {}, false).warnings.concat().contains("--alert-secret"));
    let rehearse = |site: &mut Site| {
        fail_state_backup(site);
        site.cluster.is_rehearsal = true;
    };
    let report = status(rehearse, false);
    assert!(report.is_rehearsal && report.problems.is_empty() && report.warnings.is_empty(), "{report:?}");
}
