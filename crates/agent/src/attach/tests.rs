//! Tests of how swarm networks map to engine networks and container endpoints.

use super::*;
use crate::testing::test_task;
use model::{NetworkRequest, TaskSpec};
use network::testing::{id, network};

fn node() -> NodeId {
    test_task(1).node_id.unwrap()
}

#[test]
fn endpoints_follow_spec_order_and_attachments() {
    let known = [network(1, "front", "10.0.1.0/24"), network(2, "ingress", "10.0.2.0/24")].map(Arc::new);
    let request = |network| NetworkRequest { network, aliases: Vec::new(), options: Default::default() };
    let at = |number, address: &str| Attachment {
        network: id(number),
        addresses: vec![address.parse().unwrap()],
        aliases: vec!["db".into()],
    };
    let mut task = test_task(1);
    task.attachments = vec![at(2, "10.0.2.7/24"), at(1, "10.0.1.7/24")];
    let networks = vec![request(NetworkTarget::Bridge), request(NetworkTarget::Swarm(id(1)))];
    task.spec = Arc::new(TaskSpec { networks, ..TaskSpec::default() });
    let resolve = |task: &Task| {
        let named = |network: &Network| network.spec.name.to_string();
        let resolve = endpoints(task, &known, named)?.into_iter().map(|(endpoint, _)| endpoint);
        Ok::<_, EngineError>(resolve.map(|endpoint| (endpoint.network, endpoint.addresses)).collect::<Vec<_>>())
    };
    let at = |name: &str, address: &str| (name.to_owned(), vec![address.parse().unwrap()]);
    let expected = vec![("bridge".to_owned(), vec![]), at("front", "10.0.1.7"), at("ingress", "10.0.2.7")];
    assert_eq!(resolve(&task), Ok(expected));
    task.attachments.clear();
    assert!(
        matches!(resolve(&task), Err(EngineError::Rejected(reason)) if reason.starts_with("the task has no address"))
    );
}

#[test]
fn only_own_engine_networks_are_replaced() {
    let front = network(1, "front", "10.0.1.0/24");
    let found =
        |id: &str, name: &str, labels| NetworkState { id: id.into(), name: name.into(), labels, internal: false };
    let ours = |number| engine_network_for(&network(number, "front", "10.0.1.0/24"), &node()).labels;
    let other_nodes_labels = engine_network_for(&front, &id(9)).labels;
    let mut config = AgentConfig::new(node(), "/state".into());
    for (existing, expected) in [
        (vec![], NetworkAction::Create),
        (vec![found("a", "bridge", Default::default())], NetworkAction::Create),
        (vec![found("a", "front", ours(1))], NetworkAction::Nothing),
        (vec![found("a", "front", ours(2))], NetworkAction::Replace("a".into())),
        (vec![found("a", "front", Default::default())], NetworkAction::NameConflict),
        (vec![found("a", "front", other_nodes_labels)], NetworkAction::NameConflict),
        // An older engine allows duplicate names.
        (vec![found("a", "front", Default::default()), found("b", "front", ours(1))], NetworkAction::Nothing),
    ] {
        assert_eq!(required_action(&front, &config, &existing), expected, "{existing:?}");
    }
    // Nodes on the same host share one engine, so a network that another node created is not a conflict.
    (config.hostname, config.data_path) = (Some("worker1".into()), "127.0.77.1:4789".parse().ok());
    assert_eq!(
        required_action(&front, &config, &[found("a", "front", engine_network_for(&front, &id(9)).labels)]),
        NetworkAction::Nothing
    );
}
