//! Tests wildcard certificates: ACME DNS-01 challenges with a Knot DNS server, external account binding, and the import
//! of Traefik's certificates.

use super::acme_server::AcmeSetup;
use super::{TIMEOUT, command_in, curl};
use serde_json::json;
use std::path::Path;
use std::process::Command;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::programs::{self, BackgroundProcess, from_debian};
use swarmlite_tests::{Cli, Cluster, ClusterOptions, Outcome, image, wait};

/// The HMAC key for both DNS updates (TSIG) and ACME external account binding.
const KEY: &str = "c2VjcmV0LWZvci10ZXN0cy1zZWNyZXQtZm9yLXRlc3Rz";
const KNOT_CONFIG: &str = "server:
  rundir: DIRECTORY
  listen: ADDRESS@53
  udp-workers: 1
  tcp-workers: 1
  background-workers: 1
database:
  storage: DIRECTORY
key:
  - id: acme
    algorithm: hmac-sha256
    secret: KEY
acl:
  - id: update
    key: acme
    action: update
zone:
  - domain: example.org
    storage: DIRECTORY
    acl: update
";
/// The DNS zone. Its apex (`@`) points to a host without a web server. An HTTP-01 challenge for the apex would fail, so
/// the swarm must use DNS-01 for the apex as well as for wildcards.
const ZONE: &str = "$TTL 1
@ SOA ns ops 1 60 60 60 1
@ NS ns
@ A ADDRESS
ns A ADDRESS
_acme-challenge TXT unrelated
_acme-challenge.old CNAME delegated
";
/// Writes an `acme.json` with a new RSA certificate and an EC certificate that is due for renewal. The keys have
/// Traefik's formats, PKCS #1 and SEC 1.
const WRITE_ACME_JSON: &str = r#"
openssl genrsa -traditional -out new.key 2048
openssl req -x509 -key new.key -days 90 -subj /CN=new -out new.pem \
    -addext 'subjectAltName=DNS:example.net,DNS:*.example.net'
openssl ecparam -name prime256v1 -genkey -noout -out old.key
openssl req -new -key old.key -subj /CN=old -addext 'subjectAltName=DNS:*.old.example.org' -out old.csr
printf '[own]\ndatabase=index\nserial=serial\ncopy_extensions=copy\npolicy=any\n[any]\ncommonName=supplied\n' >old.cnf
touch index
openssl ca -batch -notext -config old.cnf -name own -md sha256 -rand_serial -outdir . -selfsign -keyfile old.key \
    -startdate 20200101000000Z -days 2 -in old.csr -out old.pem
entry() { printf '{"certificate":"%s","key":"%s"}' $(base64 -w0 $1.pem) $(base64 -w0 $1.key); }
printf '{"le":{"Certificates":[%s,%s]}}' $(entry new) $(entry old) >acme.json
"#;
/// Each routed host, with the root certificate that must verify it at the end of the test. `new.pem` is the imported
/// self-signed certificate, and `root.pem` is the ACME server's root.
const HOSTS: [(&str, &str); 6] = [
    ("example.net", "new.pem"),
    ("a.example.net", "new.pem"),
    ("example.org", "root.pem"),
    ("a.example.org", "root.pem"),
    ("b.example.org", "root.pem"),
    ("a.old.example.org", "root.pem"),
];

// Promise: certificate-wildcard
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn wildcards_are_ordered_imported_and_renewed() -> Outcome<()> {
    let pebble = from_debian("pebble")?;
    let options = ClusterOptions { managers: 1, workers: 0, private_engines: true, ..ClusterOptions::default() };
    let cluster = Cluster::start(options).await?;
    cluster.run_scenario(async |cluster| scenario(cluster, &pebble).await).await
}

async fn scenario(cluster: &mut Cluster, pebble: &Path) -> Outcome<()> {
    let temporary = tempfile::tempdir().map_err(|error| error.to_string())?;
    let (dir, path) = (temporary.path(), temporary.path().display().to_string());
    let (outside, address) = (cluster.network().namespace_path(cluster.nodes.len()), cluster.external_address());
    let put = |name: &str, text: &str| std::fs::write(dir.join(name), text).map_err(|error| error.to_string());
    let read = |name: &str| std::fs::read_to_string(dir.join(name)).map_err(|error| error.to_string());
    put("knot.conf", &KNOT_CONFIG.replace("KEY", KEY).replace("ADDRESS", &address).replace("DIRECTORY", &path))?;
    put("example.org.zone", &ZONE.replace("ADDRESS", &address))?;
    let knot = BackgroundProcess::start("knot", dir, command_in(&outside, Path::new("knotd")).arg("-cknot.conf"))?;
    wait::until("Knot DNS (Debian package knot) has started", TIMEOUT, || async {
        if read("knot.log")?.contains("server started") { Ok(()) } else { Err(knot.log_tail()) }
    })
    .await?;
    let setup = AcmeSetup { namespace: &outside, address: &address, host_address: &address, ports: [80, 443] };
    let eab = json!({"externalAccountBindingRequired": true, "externalAccountMACKeys": {"kid": KEY}});
    let _pebble = setup.start_pebble(dir, pebble, 14000, &format!("{address}:53"), eab).await?;

    log_step("import twice, before the proxy is enabled");
    let (cli, node) = (Cli::swarmlite(), &cluster.nodes[0]);
    let run = async |line: &str| cli.ok(node, &line.split_whitespace().collect::<Vec<_>>()).await;
    programs::run(Command::new("sh").args(["-ec", WRITE_ACME_JSON]).current_dir(dir))?;
    for expected in ["imported as", "already imported"] {
        let output = run(&format!("route import-acme {path}/acme.json")).await?;
        if output.matches(expected).count() != 2 {
            return Err(format!("expected {expected:?} twice: {output}"));
        }
    }

    log_step("a wrong TSIG key is reported");
    let credentials = format!(
        "LEGO_EAB_KID=kid\nLEGO_EAB_HMAC={KEY}\nRFC2136_NAMESERVER={address}\nRFC2136_TSIG_KEY=acme\n\
         RFC2136_TSIG_ALGORITHM=hmac-sha256.\nRFC2136_TSIG_SECRET="
    );
    put("wrong.env", &format!("{credentials}d3Jvbmcg"))?;
    put("right.env", &format!("{credentials}{KEY}"))?;
    run(&format!("secret create acme {path}/wrong.env")).await?;
    run(&format!(
        "swarm update --route-nodes managers --acme-server https://{address}:14000/dir --acme-ca {path}/ca.pem \
         --acme-eab-secret acme --acme-dns-provider rfc2136 --acme-dns-secret acme --acme-dns-resolvers {address}"
    ))
    .await?;
    let rule = HOSTS.map(|(host, _)| format!("Host(`{host}`)")).join("||");
    let router = "--label traefik.http.routers.web";
    run(&format!(
        "service create --detach --name web {router}.rule={rule} {router}.tls.domains[0].main=example.org \
         {router}.tls.domains[0].sans=*.example.org {}",
        image::WEB_1
    ))
    .await?;
    cli.until(node, &["service", "why", "web"], "the order fails", |why| why.contains("check the TSIG key")).await?;
    cli.fails(node, &["secret", "rm", "acme"], 1, "--acme-dns-secret").await?;
    cli.fails(node, &["secret", "update", "acme", &format!("{path}/knot.conf")], 1, "invalid ACME credentials").await?;

    log_step("correct the key; every host gets a certificate, and the records are removed");
    run(&format!("secret update acme {path}/right.env")).await?;
    for (host, root) in HOSTS {
        let (resolved, url) = (format!("{host}:443:{}", cluster.network().address(0)), format!("https://{host}/"));
        let args = ["--cacert", root, "--resolve", &resolved, &url];
        wait::until(&format!("{host} serves HTTPS"), TIMEOUT, || async { curl(&outside, dir, &args) }).await?;
    }
    wait::until("only the unrelated TXT record remains", TIMEOUT, || async {
        let zone = read("example.org.zone")?;
        let texts: Vec<&str> = zone.split('"').skip(1).step_by(2).collect();
        if texts == ["unrelated"] { Ok(()) } else { Err(format!("{texts:?}")) }
    })
    .await?;
    let (issued, why) = (read("pebble.log")?.matches("Issued certificate").count(), run("service why web").await?);
    if issued != 3 || why.contains("certificate for") {
        return Err(format!("expected orders for only the apex and two wildcards, but {issued} were issued: {why}"));
    }
    Ok(())
}
