//! Tests of `network`, with the real binary against a fake daemon. The expected requests and output were recorded from
//! `docker` 28.2.

use crate::support::{FakeDaemon, Reply, finish, interrupt_at_prompt, swarmlite, with_input};
use serde_json::{Value, json};

const BRIDGE: &str = "5fec4ef1ff1d9c3ffc5e53829058077812d5a7e20c4746942639af2e7ad28c5a";
const OVERLAY: &str = "wjcw6md3pnopv58ea8qzwhp3h";

fn network(name: &str, id: &str, driver: &str, more: &Value) -> Value {
    let mut network = json!({"Name": name, "Id": id, "Created": "2026-12-18T15:08:54.162815849Z", "Driver": driver,
        "Scope": if driver == "overlay" { "swarm" } else { "local" }, "EnableIPv4": true, "EnableIPv6": false,
        "IPAM": {"Driver": "default", "Options": null, "Config": [{"Subnet": "10.0.5.0/24", "Gateway": "10.0.5.1"}]},
        "Internal": false, "Attachable": false, "Ingress": false, "ConfigFrom": {"Network": ""}, "ConfigOnly": false,
        "Containers": null, "Options": {}, "Labels": null});
    network.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    network
}

fn overlay() -> Value {
    network("private", OVERLAY, "overlay", &json!({"Labels": {"com.docker.stack.namespace": "portainer"}}))
}

fn ingress() -> Reply {
    Reply::json(network("ingress", OVERLAY, "overlay", &json!({"Ingress": true})))
}

fn done() -> Reply {
    Reply::raw(204, "text/plain", "")
}

#[tokio::test]
async fn create_request_matches_docker() {
    let created = |warning: &str| Reply::json(json!({"Id": OVERLAY, "Warning": warning}));
    let daemon = FakeDaemon::start()
        .on("POST /networks/create", created(""))
        .on("POST /networks/create", created("mind the gap"));
    let run = daemon.run(&["network", "create", "a"]).await;
    assert_eq!((run.stdout, run.stderr.as_str(), run.code), (format!("{OVERLAY}\n"), "", Some(0)));
    let plain = json!({"Name": "a", "Driver": "bridge", "Scope": "", "IPAM": {"Driver": "default", "Options": {}, "Config": []},
        "Internal": false, "Attachable": false, "Ingress": false, "ConfigOnly": false, "ConfigFrom": null, "Options": {},
        "Labels": {}});
    assert_eq!(daemon.body_of("POST /v1.52/networks/create"), plain);

    let flags = "-d overlay --attachable --label a=1 --label b -o encrypted -o x=y --subnet 10.9.0.0/24,10.8.0.0/24 \
        --gateway 10.9.0.1 --ip-range 10.9.0.128/25 --aux-address r=10.9.0.5 --ipam-driver foo --ipam-opt k=v --ipv6 \
        --ipv4=false --internal --ingress --scope swarm --config-only --config-from z";
    let run = daemon.run(&[&["network", "create"], &flags.split(' ').collect::<Vec<_>>()[..], &["a"]].concat()).await;
    assert_eq!((run.stdout, run.stderr.as_str(), run.code), (format!("{OVERLAY}\n"), "mind the gap\n", Some(0)));
    let sent: Value = serde_json::from_str(&daemon.requests()[1].1).unwrap();
    let subnets = json!([{"Subnet": "10.9.0.0/24", "IPRange": "10.9.0.128/25", "Gateway": "10.9.0.1",
        "AuxiliaryAddresses": {"r": "10.9.0.5"}}, {"Subnet": "10.8.0.0/24"}]);
    let full = json!({"Name": "a", "Driver": "overlay", "Scope": "swarm", "EnableIPv4": false, "EnableIPv6": true,
        "IPAM": {"Driver": "foo", "Options": {"k": "v"}, "Config": subnets}, "Internal": true, "Attachable": true,
        "Ingress": true, "ConfigOnly": true, "ConfigFrom": {"Network": "z"}, "Options": {"encrypted": "", "x": "y"},
        "Labels": {"a": "1", "b": ""}});
    assert_eq!(sent, full);
}

// Promise: cli-words
#[tokio::test]
async fn errors_and_exit_codes_match_docker() {
    let daemon = FakeDaemon::start();
    for (line, code, expected) in [
        ("network create", 1, "swarmlite: 'swarmlite network create' requires 1 argument\n"),
        ("network create --gateway 10.9.0.1 a", 1, "every ip-range or gateway must have a corresponding subnet\n"),
        (
            "network create --label =x a",
            125,
            "invalid argument \"=x\" for \"--label\" flag: invalid label '=x': empty name\n",
        ),
        ("network ls x", 1, "swarmlite: 'swarmlite network ls' accepts no arguments\n"),
        ("network inspect", 1, "swarmlite: 'swarmlite network inspect' requires at least 1 argument\n"),
        ("network connect a", 1, "swarmlite: 'swarmlite network connect' requires 2 arguments\n"),
        ("network connect --driver-opt x a b", 1, "invalid key/value pair format in driver options\n"),
        (
            "network connect --link a:b:c a b",
            125,
            "invalid argument \"a:b:c\" for \"--link\" flag: bad format for links: a:b:c\n",
        ),
        ("network disconnect a", 1, "swarmlite: 'swarmlite network disconnect' requires 2 arguments\n"),
        (
            "network prune --filter foo",
            125,
            "invalid argument \"foo\" for \"--filter\" flag: bad format of filter (expected name=value)\n",
        ),
    ] {
        let run = daemon.run(&line.split(' ').collect::<Vec<_>>()).await;
        assert!(run.stderr.starts_with(expected) && run.stdout.is_empty(), "{line}: {run:?}");
        assert_eq!(run.code, Some(code), "{line}");
    }
    assert!(daemon.requests().is_empty());
}

// Promise: cli-format
#[tokio::test]
async fn list_matches_docker() {
    let bridge = network("bridge", BRIDGE, "bridge", &json!({}));
    let daemon = FakeDaemon::start().on("GET /networks", Reply::json(json!([overlay(), bridge])));
    for (flags, want) in [
        (
            &[][..],
            "NETWORK ID     NAME      DRIVER    SCOPE\n5fec4ef1ff1d   bridge    bridge    local\n\
             wjcw6md3pnop   private   overlay   swarm\n",
        ),
        (&["-q"], "5fec4ef1ff1d\nwjcw6md3pnop\n"),
        (&["-q", "--no-trunc"], &format!("{BRIDGE}\n{OVERLAY}\n")),
        (
            &["--format", "raw"],
            "network_id: 5fec4ef1ff1d\nname: bridge\ndriver: bridge\nscope: local\n\n\
             network_id: wjcw6md3pnop\nname: private\ndriver: overlay\nscope: swarm\n\n",
        ),
        (&["--format", "raw", "-q"], "network_id: 5fec4ef1ff1d\nnetwork_id: wjcw6md3pnop\n"),
        (
            &["--format", "table {{.Name}}\\t{{.IPv4}}\\t{{.Label \"com.docker.stack.namespace\"}}"],
            "NAME      IPV4      namespace\nbridge    true      \nprivate   true      portainer\n",
        ),
    ] {
        let run = daemon.run(&[&["network", "ls"], flags].concat()).await;
        assert_eq!((run.stdout.as_str(), run.stderr.as_str(), run.code), (want, "", Some(0)), "{flags:?}");
    }
    let run =
        daemon.run(&["network", "list", "--format", "json", "-f", "driver=overlay", "--filter", "label=a=b"]).await;
    let row = json!({"ID": "wjcw6md3pnop", "Name": "private", "Driver": "overlay", "Scope": "swarm", "IPv4": "true",
        "IPv6": "false", "Internal": "false", "Labels": "com.docker.stack.namespace=portainer",
        "CreatedAt": "2026-12-18 15:08:54.162815849 +0000 UTC"});
    assert_eq!(serde_json::from_str::<Value>(run.stdout.lines().last().unwrap()).unwrap(), row);
    let request = "%7B%22driver%22%3A%7B%22overlay%22%3Atrue%7D%2C%22label%22%3A%7B%22a%3Db%22%3Atrue%7D%7D";
    assert_eq!(daemon.requests().last().unwrap().0, format!("GET /v1.52/networks?filters={request}"));
}

#[tokio::test]
async fn inspect_continues_after_unknown_network() {
    let daemon = FakeDaemon::start()
        .on("GET /networks/private", Reply::json(overlay()))
        .on("GET /networks/bridge", Reply::json(network("bridge", BRIDGE, "bridge", &json!({}))));
    let missing = "Error response from daemon: GET /networks/gone not found\n";
    let run = daemon.run(&["network", "inspect", "-f", "{{.Name}} {{.ID}}", "private", "gone", "bridge"]).await;
    let want = format!("private {OVERLAY}\nbridge {BRIDGE}\n");
    assert_eq!((run.stdout, run.stderr.as_str(), run.code), (want, missing, Some(1)));
    let run = daemon.run(&["network", "inspect", "-v", "private"]).await;
    assert_eq!(serde_json::from_str::<Value>(&run.stdout).unwrap(), json!([overlay()]));
    assert_eq!(daemon.requests().last().unwrap().0, "GET /v1.52/networks/private?verbose=true");
    let format = "{{range .IPAM.Config}}{{.Subnet}} {{.Gateway}}{{end}} {{json .Labels}}";
    let run = daemon.run(&["network", "inspect", "--format", format, "private"]).await;
    assert_eq!(run.stdout, "10.0.5.0/24 10.0.5.1 {\"com.docker.stack.namespace\":\"portainer\"}\n");
}

#[tokio::test]
async fn rm_continues_after_failure() {
    let in_use = "error while removing network: network used has active endpoints";
    let daemon = FakeDaemon::start()
        .on("GET /networks/private", Reply::json(overlay()))
        .on("DELETE /networks/private", done())
        .on("DELETE /networks/used", Reply::error(403, in_use));
    let missing = "Error response from daemon: DELETE /networks/gone not found\n";
    let in_use = format!("Error response from daemon: {in_use}\n");
    let run = daemon.run(&["network", "rm", "gone", "used", "private"]).await;
    assert_eq!((run.stdout.as_str(), run.stderr, run.code), ("private\n", format!("{missing}{in_use}"), Some(1)));
    let run = daemon.run(&["network", "rm", "-f", "gone", "used", "private"]).await;
    assert_eq!((run.stdout.as_str(), run.stderr, run.code), ("private\n", in_use, Some(1)));
    let run = daemon.run(&["network", "rm", "--force", "gone"]).await;
    assert_eq!((run.stdout.as_str(), run.stderr.as_str(), run.code), ("", "", Some(0)));
}

#[tokio::test]
async fn ingress_removal_requires_confirmation() {
    let daemon = FakeDaemon::start().on("GET /networks/ingress", ingress()).on("DELETE /networks/ingress", done());
    let removals = || daemon.requests().iter().filter(|(line, _)| line.starts_with("DELETE")).count();
    for no in ["", "\n", "n\n", "yes\n"] {
        let run = with_input(&daemon, &["network", "rm", "ingress"], no.as_bytes()).await;
        assert!(run.stdout.starts_with("WARNING! Before removing the routing-mesh network, make sure"), "{run:?}");
        assert!(run.stdout.ends_with("\nAre you sure you want to continue? [y/N] "), "{run:?}");
        assert_eq!((run.code, removals()), (Some(0), 0), "{no:?}");
    }
    let run = with_input(&daemon, &["network", "rm", "ingress"], b"y\n").await;
    assert!(run.stdout.ends_with("[y/N] ingress\n") && run.code == Some(0), "{run:?}");
    assert_eq!(removals(), 1);
}

#[tokio::test]
async fn prune_confirms_and_lists_deleted_networks() {
    let daemon = FakeDaemon::start()
        .on("POST /networks/prune", Reply::json(json!({"NetworksDeleted": ["a", "b"]})))
        .on("POST /networks/prune", Reply::json(json!({"NetworksDeleted": null})));
    let question = "WARNING! This will remove all custom networks not used by at least one container.\n\
        Are you sure you want to continue? [y/N] ";
    let run = with_input(&daemon, &["network", "prune"], b"no\n").await;
    assert_eq!((run.stdout.as_str(), run.stderr.as_str(), run.code), (question, "", Some(0)));
    assert!(daemon.requests().is_empty());
    let run = with_input(&daemon, &["network", "prune"], b" Y \n").await;
    assert_eq!((run.stdout, run.code), (format!("{question}Deleted Networks:\na\nb\n\n"), Some(0)));
    let run = daemon.run(&["network", "prune", "-f", "--filter", "until=24h"]).await;
    assert_eq!((run.stdout.as_str(), run.stderr.as_str(), run.code), ("", "", Some(0)));
    let request = "POST /v1.52/networks/prune?filters=%7B%22until%22%3A%7B%2224h%22%3Atrue%7D%7D";
    assert_eq!(daemon.requests().last().unwrap().0, request);
}

#[tokio::test]
async fn ctrl_c_at_prompt_changes_nothing() {
    let daemon = FakeDaemon::start();
    assert_eq!(interrupt_at_prompt(daemon.command(&["network", "prune"])).await, Some(0));
    assert!(daemon.requests().is_empty());
}

#[tokio::test]
async fn containers_are_connected_and_disconnected() {
    let daemon = FakeDaemon::start()
        .on("POST /networks/a/connect", Reply::raw(200, "text/plain", ""))
        .on("POST /networks/a/disconnect", Reply::raw(200, "text/plain", ""));
    let flags = "--ip 10.9.0.9 --ip6 fd00::9 --alias x,y --alias z --link c:d --link-local-ip 169.254.1.1 \
        --driver-opt a=b,c=d --gw-priority -5";
    let run =
        daemon.run(&[&["network", "connect"], &flags.split(' ').collect::<Vec<_>>()[..], &["a", "b"]].concat()).await;
    assert_eq!((run.stdout.as_str(), run.stderr.as_str(), run.code), ("", "", Some(0)));
    let addresses = json!({"IPv4Address": "10.9.0.9", "IPv6Address": "fd00::9", "LinkLocalIPs": ["169.254.1.1"]});
    let settings = json!({"IPAMConfig": addresses, "Links": ["c:d"], "Aliases": ["x", "y", "z"], "MacAddress": "",
        "DriverOpts": {"a": "b", "c": "d"}, "GwPriority": -5});
    assert_eq!(daemon.body_of("POST /v1.52/networks/a/connect"), json!({"Container": "b", "EndpointConfig": settings}));
    let run = daemon.run(&["network", "disconnect", "-f", "a", "b"]).await;
    assert_eq!((run.stdout.as_str(), run.stderr.as_str(), run.code), ("", "", Some(0)));
    assert_eq!(daemon.body_of("POST /v1.52/networks/a/disconnect"), json!({"Container": "b", "Force": true}));
    let run = daemon.run(&["network", "disconnect", "gone", "b"]).await;
    let missing = "Error response from daemon: POST /networks/gone/disconnect not found\n";
    assert_eq!((run.stderr.as_str(), run.code), (missing, Some(1)));
}

#[tokio::test]
async fn completion_includes_network_commands() {
    let run = finish(swarmlite(&["completion", "bash"])).await;
    for word in ["network__subcmd__connect", "network__subcmd__prune", "--ipam-driver"] {
        assert!(run.stdout.contains(word), "{word}");
    }
}
