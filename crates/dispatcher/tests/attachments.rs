//! Tests of standalone containers on swarm networks, from address allocation to the records that other nodes receive.

use crate::common::{Client, Manager, Session, id};
use model::{Network, NodeDescription, ReportedAttachment, StandaloneContainer, testing};
use rpc::proto::dispatcher::session_request::Body;
use rpc::proto::dispatcher::{
    AssignmentsRequest, GiveAddressRequest, KnownNetworks, ReportPlacesRequest, SessionRequest,
};
use store::{Change, StoreClient as _, Transaction};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

/// Opens a session for a node that has a data path address, which overlay networks require.
async fn open(manager: &Manager, n: u8) -> (Client, Session) {
    let data_path = Some([10, 0, 0, n].into());
    let description =
        NodeDescription { data_path, reads_format: model::persisted::FORMAT, ..NodeDescription::default() };
    let description = model::persisted::encode(&description).expect("encodes");
    let (requests, receiver) = mpsc::channel(16);
    let first = SessionRequest { body: Some(Body::Description(description)), ..Default::default() };
    requests.send(first).await.expect("the channel has capacity");
    let mut client = manager.client(n.into());
    let mut messages = client.session(ReceiverStream::new(receiver)).await.expect("a session").into_inner();
    let first = messages.message().await.expect("no error").expect("a message");
    let session = Session { id: first.session_id.clone(), first, messages, requests };
    session.keep_alive(&manager.tasks);
    (client, session)
}

/// Returns a two-node swarm with the attachable network `open` and the non-attachable network `closed`.
async fn swarm() -> (Manager, [(Client, Session); 2]) {
    let manager = Manager::start().await;
    let nodes = [open(&manager, 1).await, open(&manager, 2).await];
    manager.until(|s| [1, 2].iter().all(|n| s.node(&id(*n)).is_some_and(|n| n.data_path().is_some()))).await;
    let mut open = testing::network("open");
    open.spec.attachable = true;
    let mut tx = Transaction::new(model::Timestamp(2));
    tx.changes = vec![Change::Put(open.into()), Change::Put(testing::network("closed").into())];
    manager.store.propose(tx).await.expect("the transaction commits");
    (manager, nodes)
}

fn network(name: &str) -> Network {
    testing::network(name)
}

async fn allocate(client: &mut Client, session: &Session, network: &str, address: &str) -> (String, String) {
    let request = GiveAddressRequest {
        session_id: session.id.clone(),
        network_id: self::network(network).id.to_string(),
        address: address.into(),
        ipv6: false,
    };
    let response = client.give_address(request).await.expect("an answer").into_inner();
    (response.address, response.refusal)
}

fn report(session: &Session, address: &str, names: &[&str]) -> ReportPlacesRequest {
    let attachment = ReportedAttachment {
        network: network("open").id,
        addresses: vec![address.parse().expect("an address")],
        aliases: names[1..].iter().map(|name| (*name).to_owned()).collect(),
        container: Some(StandaloneContainer { id: "c0ffee".into(), name: names[0].into() }),
    };
    let attachments = vec![model::persisted::encode(&attachment).expect("encodes")];
    ReportPlacesRequest { session_id: session.id.clone(), places: attachments }
}

// Promise: network-plain
#[tokio::test(start_paused = true)]
async fn standalone_container_is_announced_until_removed() {
    let (manager, [(mut first_node, session), (mut second_node, other)]) = swarm().await;
    let (address, _) = allocate(&mut first_node, &session, "open", "").await;
    let address = address.strip_suffix("/24").expect("the address ends in /24").to_owned();

    let networks = Some(KnownNetworks::default());
    let request = AssignmentsRequest { session_id: other.id.clone(), networks, ..Default::default() };
    let mut updates = second_node.assignments(request).await.expect("assignments").into_inner();
    let first = updates.message().await.expect("no error").expect("a message");
    let attachable = first.networks.iter().find(|n| n.network_id == network("open").id.as_str());
    assert_eq!(attachable.expect("every node receives the attachable network").endpoints.len(), 1);
    assert!(first.networks.iter().all(|n| n.network_id != network("closed").id.as_str()));

    first_node.report_places(report(&session, &address, &["db", "postgres"])).await.expect("the report is accepted");
    let next = updates.message().await.expect("no error").expect("a message");
    let record: model::EndpointRecord = model::persisted::decode(&next.networks[0].endpoints[0]).expect("a record");
    assert_eq!((record.name.as_str(), record.aliases.as_slice()), ("db", &["postgres".to_owned()][..]));
    assert!(
        record.is_standalone && record.is_ready && record.addresses == [address.parse::<std::net::IpAddr>().unwrap()]
    );

    let nothing = ReportPlacesRequest { session_id: session.id.clone(), places: Vec::new() };
    first_node.report_places(nothing).await.expect("the report is accepted");
    let last = updates.message().await.expect("no error").expect("a message");
    assert_eq!(last.networks[0].gone, [record.task.to_string()]);
    assert_eq!(manager.store.local().attachments().len(), 0);
}

// Promise: network-plain
#[tokio::test(start_paused = true)]
async fn node_can_report_only_its_own_containers() {
    let (manager, [(mut first_node, session), (mut second_node, other)]) = swarm().await;
    assert_eq!(allocate(&mut first_node, &session, "closed", "").await.1, "network closed not manually attachable");
    assert_eq!(allocate(&mut first_node, &session, "open", "10.0.1.9").await.0, "10.0.1.9/24");
    let rejection = allocate(&mut second_node, &other, "open", "10.0.1.9").await.1;
    assert!(rejection.starts_with("Address already in use"), "{rejection}");
    // The node reports an address that belongs to another node.
    second_node.report_places(report(&other, "10.0.1.9", &["thief"])).await.expect("the report is ignored");
    let state = manager.store.local();
    let nodes: Vec<model::NodeId> = state.attachments().map(|a| a.node.clone()).collect();
    assert_eq!(nodes, [id(1)]);

    let long = "x".repeat(254);
    for (case, request, code) in [
        ("another node's session", report(&session, "10.0.1.8", &["a"]), Code::FailedPrecondition),
        ("a name that is too long", report(&other, "10.0.1.8", &["a", &long]), Code::InvalidArgument),
        ("a name with a newline", report(&other, "10.0.1.8", &["a\nb"]), Code::InvalidArgument),
    ] {
        assert_eq!(second_node.report_places(request).await.expect_err(case).code(), code, "{case}");
    }
}
