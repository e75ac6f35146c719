//! Tests of the Cloudflare provider against a scripted server.

use super::*;
use serde_json::{Value, json};

const SECRET: &str = "CLOUDFLARE_BASE_URL=http://127.0.0.1\nCF_DNS_API_TOKEN=dns\nCF_ZONE_API_TOKEN=zone";
const ZONES: (u16, &str) =
    (200, r#"{"success":true,"result":[{"id":"x","status":"moved"},{"id":"z","status":"active"}]}"#);
const EMPTY: (u16, &str) = (200, r#"{"success":true,"result":[]}"#);
const OTHER: (u16, &str) = (200, r#"{"success":true,"result":[{"id":"1","content":"other"}]}"#);
const BOTH: (u16, &str) =
    (200, r#"{"success":true,"result":[{"id":"1","content":"other"},{"id":"2","content":"\"own\""}]}"#);
const DONE: (u16, &str) = (200, r#"{"result":{"id":"2"}}"#);

fn methods(servers: &Servers) -> Vec<String> {
    servers.requests().iter().map(|request| request.split(' ').next().unwrap().to_owned()).collect()
}

fn listed(id: &str, kind: &str, content: &str, ttl: u32) -> Value {
    json!({"id": id, "name": "*.a.org", "type": kind, "content": content, "ttl": ttl, "proxied": ttl == 1})
}

fn page(records: &[Value], total_pages: u32) -> String {
    json!({"success": true, "result": records, "result_info": {"total_pages": total_pages}}).to_string()
}

// Promise: certificate-dns
#[tokio::test(start_paused = true)]
async fn cloudflare_changes_only_its_own_value() {
    let servers = Servers::new();
    let lookups = [
        "GET /zones?name=a.org&per_page=50&page=1 [Bearer zone]",
        "GET /zones/z/dns_records?type=TXT&name=_acme-challenge.a.org&per_page=50&page=1 [Bearer dns]",
    ];
    let create = concat!(
        "POST /zones/z/dns_records [Bearer dns]",
        r#"{"content":"\"own\"","name":"_acme-challenge.a.org","ttl":120,"type":"TXT"}"#
    );
    for (change, responses, expected) in [
        (Change::Add, &[ZONES, OTHER, DONE][..], Some(create)),
        (Change::Add, &[ZONES, BOTH], None),
        (Change::Remove, &[ZONES, BOTH, DONE], Some("DELETE /zones/z/dns_records/2 [Bearer dns]")),
        (Change::Remove, &[ZONES, OTHER], None),
    ] {
        servers.script(responses);
        servers.client(ProviderKind::Cloudflare, SECRET).await.apply(change, &record()).await.unwrap();
        assert_eq!(servers.requests(), [&lookups[..], expected.as_slice()].concat());
    }
}

#[tokio::test(start_paused = true)]
async fn errors_include_their_chain_and_are_not_retried() {
    let servers = Servers::new();
    let client = servers.client(ProviderKind::Cloudflare, SECRET).await;
    servers.script(&[EMPTY]);
    assert!(client.remove(&record()).await.unwrap_err().contains("--acme-dns-resolvers"));
    let errors = r#"{"success":false,"errors":[
        {"code":6003,"message":"Invalid request headers","error_chain":[{"code":6111,"message":"Invalid format"}]}]}"#;
    servers.script(&[ZONES, (400, errors)]);
    assert_eq!(
        client.remove(&record()).await.unwrap_err(),
        "Cloudflare responded with 400 Bad Request: Invalid request headers (code 6003): Invalid format (code 6111)"
    );
    // The error discards the zone's ID.
    servers.script(&[ZONES, OTHER]);
    client.remove(&record()).await.unwrap();
    assert_eq!(methods(&servers), ["GET"; 2]);
}

#[tokio::test(start_paused = true)]
async fn retry_does_not_repeat_a_write_that_took_effect() {
    let servers = Servers::new();
    let exists = r#"{"success":false,"errors":[{"code":81058,"message":"An identical record already exists."}]}"#;
    for failure in [(502, "<html>"), (NO_RESPONSE, ""), (400, exists)] {
        let client = servers.client(ProviderKind::Cloudflare, SECRET).await;
        servers.script(&[ZONES, OTHER, failure, BOTH]);
        client.apply(Change::Add, &record()).await.unwrap();
        assert_eq!(methods(&servers), ["GET", "GET", "POST", "GET"]);
        servers.script(&[OTHER, failure, OTHER, DONE]);
        client.apply(Change::Add, &record()).await.unwrap();
        assert_eq!(methods(&servers), ["GET", "POST", "GET", "POST"]);
    }
}

#[tokio::test(start_paused = true)]
async fn retries_are_bounded_and_honor_retry_after() {
    let servers = Servers::new();
    let client = servers.client(ProviderKind::Cloudflare, SECRET).await;
    servers.script(&[(503, ""); 5]);
    assert!(client.remove(&record()).await.unwrap_err().contains("503"));

    servers.0.lock().retry_after = Some(15);
    servers.script(&[(429, ""), ZONES, OTHER]);
    let began = Instant::now();
    client.remove(&record()).await.unwrap();
    assert!(began.elapsed() >= Duration::from_secs(15));

    // A long pause fails this operation and the next one, which sends no request.
    servers.0.lock().retry_after = Some(u64::MAX);
    servers.script(&[(429, "")]);
    for _ in 0..2 {
        assert!(client.remove(&record()).await.unwrap_err().contains("accepts the next request in"));
    }
    assert_eq!(methods(&servers), ["GET"]);
    tokio::time::sleep(Duration::from_secs(600)).await;
    servers.script(&[ZONES, OTHER]);
    client.remove(&record()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn only_the_listed_addresses_change() {
    let servers = Servers::new();
    let client = servers.client(ProviderKind::Cloudflare, SECRET).await;
    let first = [listed("dead", "A", "192.0.2.1", 60), listed("slow", "A", "192.0.2.2", 300)];
    let second = [
        listed("proxied", "A", "192.0.2.3", 1),
        listed("foreign", "AAAA", "2001:db8:0::9", 300),
        listed("text", "TXT", "192.0.2.4", 300),
    ];
    let (first, second) = (page(&first, 2), page(&second, 2));
    servers.script(&[ZONES, (200, &first), (200, &second)]);
    let expected = ips(&["192.0.2.1", "192.0.2.2", "192.0.2.3", "2001:db8::9"]);
    assert_eq!(client.addresses("a.org", "*.a.org").await, Ok(expected));

    let change = address_change(&["192.0.2.2", "192.0.2.3", "2001:db8::1"], &["192.0.2.1", "192.0.2.2", "192.0.2.8"]);
    servers.script(&[(200, &first), (200, &second), DONE, DONE, DONE]);
    client.change_addresses("a.org", "*.a.org", &change).await.unwrap();
    let expected = [
        "GET /zones/z/dns_records?name=%2A.a.org&per_page=50&page=1 [Bearer dns]",
        "GET /zones/z/dns_records?name=%2A.a.org&per_page=50&page=2 [Bearer dns]",
        "DELETE /zones/z/dns_records/dead [Bearer dns]",
        concat!(
            "POST /zones/z/dns_records [Bearer dns]",
            r#"{"content":"2001:db8::1","name":"*.a.org","proxied":true,"ttl":1,"type":"AAAA"}"#
        ),
        r#"PATCH /zones/z/dns_records/slow [Bearer dns]{"ttl":60}"#,
    ];
    assert_eq!(servers.requests(), expected);

    servers.script(&[(200, &first), (200, &second), (403, "")]);
    assert!(client.change_addresses("a.org", "*.a.org", &change).await.unwrap_err().contains("403"));
    assert_eq!(methods(&servers), ["GET", "GET", "DELETE"]);

    servers.script(&[ZONES, (200, &page(&[listed("alias", "CNAME", "b.org", 60)], 1))]);
    assert!(client.addresses("a.org", "*.a.org").await.unwrap_err().contains("has a CNAME record"));
}

#[tokio::test(start_paused = true)]
async fn refused_record_delays_only_the_removals_that_depend_on_it() {
    let servers = Servers::new();
    let client = servers.client(ProviderKind::Cloudflare, SECRET).await;
    let full = (400, r#"{"success":false,"errors":[{"code":81045,"message":"Record quota exceeded."}]}"#);
    let change = address_change(&["192.0.2.2", "192.0.2.3", "2001:db8::2"], &["192.0.2.1"]);
    for (dead_ttl, kept, is_removed) in [
        (60, listed("kept", "A", "192.0.2.2", 60), true),
        (60, listed("other-family", "AAAA", "2001:db8::2", 60), false),
        (60, listed("foreign", "A", "192.0.2.9", 60), false),
        // The dead record is the only proxied one.
        (1, listed("kept", "A", "192.0.2.2", 60), false),
    ] {
        let records = page(&[listed("dead", "A", "192.0.2.1", dead_ttl), kept], 1);
        let mut responses = vec![ZONES, (200, records.as_str())];
        responses.extend(is_removed.then_some(DONE));
        responses.push(full);
        servers.script(&responses);
        assert!(client.change_addresses("a.org", "*.a.org", &change).await.unwrap_err().contains("quota"));
        assert_eq!(methods(&servers)[2], if is_removed { "DELETE" } else { "POST" }, "{records}");
    }
}

#[tokio::test(start_paused = true)]
async fn new_record_is_proxied_if_its_name_is() {
    let servers = Servers::new();
    for (old_ttl, address, expected) in [
        (1, "192.0.2.2", r#""proxied":true,"ttl":1,"#),
        (1, "10.0.0.2", r#""proxied":false,"ttl":60,"#),
        (60, "192.0.2.2", r#""proxied":false,"ttl":60,"#),
    ] {
        let client = servers.client(ProviderKind::Cloudflare, SECRET).await;
        servers.script(&[ZONES, (200, &page(&[listed("old", "A", "192.0.2.1", old_ttl)], 1)), DONE, DONE]);
        client.change_addresses("a.org", "*.a.org", &address_change(&[address], &["192.0.2.1"])).await.unwrap();
        assert_eq!(methods(&servers), ["GET", "GET", "POST", "DELETE"]);
        assert!(servers.requests()[2].contains(expected), "{:?}", servers.requests());
    }
}

#[tokio::test(start_paused = true)]
async fn internationalized_zone_is_found_by_its_unicode_name() {
    let (servers, zone) = (Servers::new(), "xn--bcher-kva.org");
    servers.script(&[EMPTY, ZONES, EMPTY]);
    let client = servers.client(ProviderKind::Cloudflare, SECRET).await;
    assert_eq!(client.addresses(zone, zone).await, Ok(ips(&[])));
    let expected = [
        "GET /zones?name=xn--bcher-kva.org&per_page=50&page=1 [Bearer zone]",
        "GET /zones?name=b%C3%BCcher.org&per_page=50&page=1 [Bearer zone]",
        "GET /zones/z/dns_records?name=xn--bcher-kva.org&per_page=50&page=1 [Bearer dns]",
    ];
    assert_eq!(servers.requests(), expected);
}
