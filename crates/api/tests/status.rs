//! Tests which problems the status of one stack includes.

use diagnostics::alerts::AlertInputs;
use model::{DiskIncident, Timestamp, testing};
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
    let problems = convert::status::report(&store.snapshot(), Some("shop"), &inputs, now).problems;
    assert!(matches!(&problems[..], [only] if only.contains("`swarmlite volume restore`")), "{problems:?}");
}
