//! Tests that the client of `doctor` notices what breaks the connections of real clients.

use super::*;
use model::TrafficOutcome;
use swarmlite_network::linux::TestClient;
use tokio::runtime::Runtime;

#[test]
#[ignore = "requires root"]
fn test_client_fails_if_a_real_client_does() {
    let (fixture, node) = (MeshFixture::new("doc"), NODES[2]);
    let visit = || {
        let connection = || async {
            let client = TestClient::attach(address(node)).await.unwrap();
            client.socket().await.unwrap().open_and_close(SocketAddr::new(client.host_address(), 8080)).await
        };
        fixture.lab.inside(node, || Runtime::new().unwrap().block_on(connection()))
    };
    assert_eq!(visit(), TrafficOutcome::Answered);
    for (rule, expected) in [
        ("drop", TrafficOutcome::Failed("no answer".into())),
        ("meta l4proto tcp reject", TrafficOutcome::Refused),
        (
            "ct state established ct direction original drop",
            TrafficOutcome::Failed("it opens, but later packets are lost".into()),
        ),
    ] {
        let chain = format!("chain c {{ type filter hook forward priority 0; {rule}; }}");
        fixture.shell(node, &format!("nft 'table ip other {{ {chain}; }}'"));
        assert_eq!(visit(), expected, "{rule}");
        fixture.shell(node, "nft delete table ip other");
    }
}
