//! Tests of the Route 53 provider against a scripted server.

use super::*;

const ZONES: (u16, &str) = (
    200,
    "<HostedZone><Id>/hostedzone/P</Id><Name>a.org.</Name>
     <Config><PrivateZone>true</PrivateZone></Config></HostedZone>
     <HostedZone><Id>/hostedzone/Z</Id><Name>a.org.</Name>
     <Config><PrivateZone>false</PrivateZone></Config></HostedZone>",
);
const PENDING: (u16, &str) = (200, "<ChangeInfo><Id>/change/C</Id><Status>PENDING</Status></ChangeInfo>");
const IN_SYNC: (u16, &str) = (200, "<Status>INSYNC</Status>");
const WILDCARD: &str = "\\052.a.org";
const OWN_VALUE: &str = "\"own\"";
const OTHER_VALUE: &str = "&quot;other&quot;";

fn set(name: &str, kind: &str, ttl: u32, values: &[&str]) -> String {
    let values: String =
        values.iter().flat_map(|&value| ["<ResourceRecord><Value>", value, "</Value></ResourceRecord>"]).collect();
    let head = format!("<Name>{name}.</Name><Type>{kind}</Type><TTL>{ttl}</TTL>");
    format!("<ResourceRecordSet>{head}<ResourceRecords>{values}</ResourceRecords></ResourceRecordSet>")
}

fn text_set(values: &[&str]) -> String {
    set(NAME, "TXT", 9, values)
}

/// Adds the elements of a routing policy to a record set.
fn routed(set: &str, id: &str, policy: &str) -> String {
    set.replace("</Type>", &format!("</Type><SetIdentifier>{id}</SetIdentifier>{policy}"))
}

/// Asserts that the last request submitted exactly these actions and record sets to the public zone.
fn assert_batch(servers: &Servers, changes: &[(&str, &str)]) {
    let request = servers.requests().pop().unwrap();
    let changes: String =
        changes.iter().flat_map(|&(action, set)| ["<Change><Action>", action, "</Action>", set, "</Change>"]).collect();
    assert!(request.starts_with("POST /2013-04-01/hostedzone/Z/rrset/ [AWS4-HMAC-SHA256 "), "{request}");
    assert!(request.contains(&format!("<Changes>{changes}</Changes>")), "{request}");
}

// Promise: certificate-dns
#[tokio::test(start_paused = true)]
async fn route53_changes_only_its_own_value() {
    let servers = Servers::new();
    for (change, before, action, after) in [
        (Change::Add, set("next.a.org", "TXT", 9, &[OTHER_VALUE]), "UPSERT", set(NAME, "TXT", 120, &[OWN_VALUE])),
        (Change::Add, text_set(&[OTHER_VALUE]), "UPSERT", text_set(&[OTHER_VALUE, OWN_VALUE])),
        (Change::Remove, text_set(&[OWN_VALUE, OTHER_VALUE]), "UPSERT", text_set(&[OTHER_VALUE])),
        (Change::Remove, text_set(&[OWN_VALUE]), "DELETE", text_set(&[OWN_VALUE])),
    ] {
        servers.script(&[ZONES, (200, &before), (400, "<Code>Throttling</Code>"), (200, &before), PENDING]);
        servers.client(ProviderKind::Route53, AWS).await.apply(change, &record()).await.unwrap();
        assert_batch(&servers, &[(action, &after)]);
    }
    let client = servers.client(ProviderKind::Route53, AWS).await;
    servers.0.lock().records.push((NAME, TYPE::TXT, b"\x03own".to_vec()));
    servers.script(&[ZONES, (200, ""), PENDING, (429, ""), PENDING, IN_SYNC]);
    client.publish(&record(), &Mutex::new(())).await.unwrap();
    assert!(servers.requests()[5].starts_with("GET /2013-04-01/change/C "));
    servers.script(&[(403, "<Code>SignatureDoesNotMatch</Code><Message>x-amz-security-token:hunter2</Message>")]);
    assert!(!client.remove(&record()).await.unwrap_err().contains("hunter2"));
}

#[tokio::test(start_paused = true)]
async fn private_zone_is_used_on_request() {
    let servers = Servers::new();
    let client = servers.client(ProviderKind::Route53, &format!("{AWS}\nAWS_PRIVATE_ZONE=true")).await;
    // The public name server never gets the record.
    servers.script(&[ZONES, (200, ""), PENDING, IN_SYNC]);
    client.publish(&record(), &Mutex::new(())).await.unwrap();
    assert!(servers.requests()[2].starts_with("POST /2013-04-01/hostedzone/P/rrset/ "));
    servers.script(&[ZONES]);
    assert!(client.addresses("b.org", "b.org").await.unwrap_err().contains("no private hosted zone b.org"));
}

#[tokio::test(start_paused = true)]
async fn challenge_keeps_the_routing_policy_of_every_set() {
    let servers = Servers::new();
    let client = servers.client(ProviderKind::Route53, AWS).await;
    let weighted = |values: &[&str]| ["a", "b &amp; c"].map(|id| routed(&text_set(values), id, "<Weight>1</Weight>"));
    let (before, after) = (weighted(&[OTHER_VALUE]), weighted(&[OTHER_VALUE, OWN_VALUE]));
    let first_page = format!(
        "{}<IsTruncated>true</IsTruncated><NextRecordName>{NAME}.</NextRecordName><NextRecordType>TXT</NextRecordType>\
         <NextRecordIdentifier>b &amp; c</NextRecordIdentifier>",
        before[0]
    );
    servers.script(&[ZONES, (200, &first_page), (200, &before[1]), PENDING]);
    client.apply(Change::Add, &record()).await.unwrap();
    assert!(servers.requests()[2].contains("&name=_acme-challenge.a.org.&type=TXT&identifier=b%20%26%20c "));
    assert_batch(&servers, &[("UPSERT", &after[0]), ("UPSERT", &after[1])]);

    servers.script(&[(200, &after.concat()), PENDING]);
    client.remove(&record()).await.unwrap();
    assert_batch(&servers, &[("UPSERT", &before[0]), ("UPSERT", &before[1])]);

    servers.script(&[(200, &routed(&text_set(&[OTHER_VALUE]), "a", "<MultiValueAnswer>true</MultiValueAnswer>"))]);
    assert!(client.apply(Change::Add, &record()).await.unwrap_err().contains("cannot add a value"));
}

#[tokio::test(start_paused = true)]
async fn address_change_does_not_overwrite_a_concurrent_one() {
    let servers = Servers::new();
    let client = servers.client(ProviderKind::Route53, AWS).await;
    let before = set(WILDCARD, "A", 300, &["192.0.2.1", "192.0.2.2"]);
    servers.script(&[ZONES, (200, &[before.clone(), set("b.a.org", "A", 9, &["192.0.2.7"])].concat())]);
    assert_eq!(client.addresses("a.org", "*.a.org").await, Ok(ips(&["192.0.2.1", "192.0.2.2"])));
    assert!(servers.requests()[1].contains("?maxitems=10&name=%5C052.a.org. "));

    let change = address_change(&["192.0.2.2", "2001:db8::1"], &["192.0.2.1"]);
    let conflict = "<InvalidChangeBatch xmlns=\"x\"><Messages><Message>m</Message></Messages></InvalidChangeBatch>";
    let current = set(WILDCARD, "A", 300, &["192.0.2.1", "192.0.2.2", "192.0.2.9"]);
    servers.script(&[(200, &before), (400, conflict), (200, &current), PENDING]);
    client.change_addresses("a.org", "*.a.org", &change).await.unwrap();
    let (v4, v6) = (set(WILDCARD, "A", 60, &["192.0.2.2", "192.0.2.9"]), set(WILDCARD, "AAAA", 60, &["2001:db8::1"]));
    assert_batch(&servers, &[("DELETE", &current), ("CREATE", &v4), ("CREATE", &v6)]);

    let done = format!("{v4}{v6}");
    servers.script(&[(200, &done)]);
    client.change_addresses("a.org", "*.a.org", &change).await.unwrap();
    assert_eq!(servers.requests().len(), 1);

    // Only a set with a kept address gets the new TTL.
    let change = AddressChange { ttl: Duration::from_secs(5), ..address_change(&["2001:db8::1"], &["192.0.2.2"]) };
    servers.script(&[(200, &done), PENDING]);
    client.change_addresses("a.org", "*.a.org", &change).await.unwrap();
    let (foreign, faster) = (set(WILDCARD, "A", 60, &["192.0.2.9"]), set(WILDCARD, "AAAA", 5, &["2001:db8::1"]));
    assert_batch(&servers, &[("DELETE", &v4), ("CREATE", &foreign), ("DELETE", &v6), ("CREATE", &faster)]);

    servers.script(&[(200, &done), PENDING]);
    client.change_addresses("a.org", "*.a.org", &address_change(&["192.0.2.2"], &["2001:db8::1"])).await.unwrap();
    assert_batch(&servers, &[("DELETE", &v6)]);
}

#[tokio::test(start_paused = true)]
async fn aliases_and_routed_addresses_are_refused() {
    let servers = Servers::new();
    let client = servers.client(ProviderKind::Route53, &format!("{AWS}\nAWS_HOSTED_ZONE_ID=Z")).await;
    let alias = "<ResourceRecordSet><Name>x.a.org.</Name><Type>A</Type>\
                 <AliasTarget><DNSName>b.org.</DNSName></AliasTarget></ResourceRecordSet>";
    let change = address_change(&["192.0.2.2"], &[]);
    for (listed, expected) in [
        (alias.to_owned(), "has an alias record"),
        (set("x.a.org", "CNAME", 9, &["b.org"]), "has a CNAME record"),
        (routed(&set("x.a.org", "A", 9, &["192.0.2.1"]), "a", "<Weight>1</Weight>"), "routing policy"),
    ] {
        servers.script(&[(200, &listed), (200, &listed)]);
        assert!(client.addresses("a.org", "x.a.org").await.unwrap_err().contains(expected));
        assert!(client.change_addresses("a.org", "x.a.org", &change).await.unwrap_err().contains(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn clients_of_many_names_share_the_rate_limit() {
    let (servers, pacer, secret) = (Servers::new(), Pacer::default(), format!("{AWS}\nAWS_HOSTED_ZONE_ID=Z"));
    let mut clients = Vec::new();
    for _ in 0..20 {
        clients.push(servers.client(ProviderKind::Route53, &secret).await.with_pacer(pacer.clone()));
    }
    servers.script(&[(200, ""); 20]);
    let reads = futures::future::join_all(clients.iter().map(|client| client.addresses("a.org", "a.org")));
    let first_second = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        servers.requests().len()
    };
    let (results, sent) = tokio::join!(reads, first_second);
    assert_eq!(sent, 5);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}
