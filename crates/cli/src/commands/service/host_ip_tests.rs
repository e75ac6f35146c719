//! Tests of `--publish` with a host IP.

use super::spec_tests::{created, updated};
use docker_api::HOST_IP_LABEL;
use serde_json::Value;

/// Returns the host IP label and the number of ports.
fn binding(spec: &Value) -> (&str, usize) {
    assert!(!spec.to_string().contains("HostIPs"), "an older daemon would ignore that field");
    let ports = spec["EndpointSpec"]["Ports"].as_array().map_or(0, Vec::len);
    (spec["Labels"][HOST_IP_LABEL].as_str().unwrap_or_default(), ports)
}

// Promise: network-host-ip
#[test]
fn publish_flags_keep_the_host_ip_label_consistent() {
    let ports = ["127.0.0.1:8080:80", "published=8080,target=80,host_ip=::1", "9090:90"];
    let spec = created(&["-p", ports[0], "-p", ports[1], "-p", ports[2], "nginx"]).unwrap();
    let both = "127.0.0.1:8080/tcp,[::1]:8080/tcp";
    assert_eq!(binding(&spec), (both, 2));
    for (args, expected) in [
        ("--env-add A=1", (both, 2)),
        ("--publish-add 7070:70", (both, 3)),
        ("--publish-add 127.0.0.1:9090:90", ("127.0.0.1:8080/tcp,127.0.0.1:9090/tcp,[::1]:8080/tcp", 2)),
        ("--publish-rm [::1]:8080:80", ("127.0.0.1:8080/tcp", 2)),
        ("--publish-rm [::1]:8080:80 --publish-rm 127.0.0.1:8080:80", ("", 1)),
        ("--publish-rm 80", ("", 1)),
        ("--publish-rm 8080:80 --publish-add 8080:80", ("", 2)),
    ] {
        let args: Vec<&str> = args.split(' ').collect();
        assert_eq!(binding(&updated(&spec, &args).unwrap()), expected, "{args:?}");
    }
    let ipv4 = created(&["-p", "0.0.0.0:8080:80", "nginx"]).unwrap();
    assert_eq!(binding(&updated(&ipv4, &["--publish-add", ports[0]]).unwrap()), ("127.0.0.1:8080/tcp", 1));
    let error = updated(&spec, &["--publish-add", "8080:80"]).unwrap_err();
    assert!(error.contains("the port is already bound to 127.0.0.1, [::1]"), "{error}");
}
