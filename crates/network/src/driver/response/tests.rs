//! Tests the network driver's responses to the Docker engine's JSON requests.

use super::*;
use crate::driver::InvalidRequest;
use model::Protocol;

const NETWORK: &str = "a1b2c3d4e5f60718293a4b5c6d7e8f90a1b2c3d4e5f60718293a4b5c6d7e8f90";
const ENDPOINT: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

fn create(options: Value) -> Vec<u8> {
    let generic = json!({ "com.docker.network.enable_ipv6": false, "com.docker.network.generic": options });
    let v4 = json!([{ "AddressSpace": "swarmlite", "Pool": "10.0.1.0/24", "Gateway": "10.0.1.1/24" }]);
    json!({ "NetworkID": NETWORK, "Options": generic, "IPv4Data": v4, "IPv6Data": null }).to_string().into()
}

fn swarm_options() -> Value {
    json!({ "swarmlite.network": "abcdefghijklmnopqrstuvwxy", "swarmlite.vni": "4097" })
}

/// Parses and handles one request.
fn call(state: DriverState, method: &str, body: &[u8]) -> (DriverState, DriverResponse, Option<Join>) {
    handle_request(state, DriverRequest::parse(&format!("/{method}"), body).unwrap())
}

fn with_network() -> DriverState {
    let (state, response, joins) =
        call(DriverState::default(), "NetworkDriver.CreateNetwork", &create(swarm_options()));
    assert_eq!((response, joins), (Ok(json!({})), None));
    state
}

fn endpoint(interface: Value) -> Vec<u8> {
    json!({ "NetworkID": NETWORK, "EndpointID": ENDPOINT, "Interface": interface, "Options": null }).to_string().into()
}

#[test]
fn endpoint_lifecycle_updates_state() {
    let body = endpoint(json!({ "Address": "10.0.1.5/24", "AddressIPv6": "", "MacAddress": "" }));
    let (state, response, _) = call(with_network(), "NetworkDriver.CreateEndpoint", &body);
    assert_eq!(response, Ok(json!({ "Interface": { "MacAddress": "02:42:0a:00:01:05" } })));
    let join = json!({ "NetworkID": NETWORK, "EndpointID": ENDPOINT, "SandboxKey": "/run/x", "Options": {} });
    let (state, response, joins) = call(state, "NetworkDriver.Join", join.to_string().as_bytes());
    let source = json!({ "SrcName": "slwc0123456789a", "DstPrefix": "eth" });
    assert_eq!(response, Ok(json!({ "InterfaceName": source, "DisableGatewayService": false })));
    assert!(matches!(joins, Some(Join::Network(Vni(4097), _))), "{joins:?}");
    assert_eq!(state.attached(Vni(4097)).count(), 1);
    let left = json!({ "NetworkID": NETWORK, "EndpointID": ENDPOINT }).to_string();
    // The engine repeats these requests after a crash.
    for _ in 0..2 {
        let (state, response, _) = call(state.clone(), "NetworkDriver.Leave", left.as_bytes());
        assert_eq!((response, state.attached(Vni(4097)).count()), (Ok(json!({})), 0));
        let (state, response, _) = call(state, "NetworkDriver.DeleteEndpoint", left.as_bytes());
        assert_eq!((response, state), (Ok(json!({})), with_network()));
    }
    let (state, response, _) = call(state, "NetworkDriver.DeleteNetwork", left.as_bytes());
    assert_eq!((response, state), (Ok(json!({})), DriverState::default()));
}

#[test]
fn ingress_join_sets_gateway_and_host_ports() {
    let mut options = swarm_options();
    options["swarmlite.ingress"] = "true".into();
    let (state, ..) = call(DriverState::default(), "NetworkDriver.CreateNetwork", &create(options));
    let (state, ..) = call(state, "NetworkDriver.CreateEndpoint", &endpoint(json!({ "Address": "10.0.1.5/24" })));
    let join = json!({ "NetworkID": NETWORK, "EndpointID": ENDPOINT, "SandboxKey": "/run/x" }).to_string();
    let (state, response, joins) = call(state, "NetworkDriver.Join", join.as_bytes());
    let source = json!({ "SrcName": "slwc0123456789a", "DstPrefix": "eth" });
    let route = json!({ "Destination": "169.254.83.83/32", "RouteType": 1 });
    assert_eq!(response, Ok(json!({ "InterfaceName": source, "Gateway": "169.254.83.83", "StaticRoutes": [route] })));
    assert!(matches!(joins, Some(Join::Ingress(..))), "{joins:?}");
    assert!(state.is_used() && state.sandboxes().is_empty(), "`sandboxes` must skip the ingress network");

    // The engine delegates host-mode ports to the driver that provides the container's gateway.
    let with = |port: u16, at: &str| {
        let port = json!({ "Proto": 6, "IP": "", "Port": 80, "HostIP": at, "HostPort": port, "HostPortEnd": port });
        let options = json!({ "com.docker.network.portmap": [port], "com.docker.network.endpoint.exposedports": [] });
        let body = json!({ "NetworkID": NETWORK, "EndpointID": ENDPOINT, "Options": options }).to_string();
        call(state.clone(), "NetworkDriver.ProgramExternalConnectivity", body.as_bytes())
    };
    let (open, response, _) = with(8081, "");
    let container = "10.0.1.5".parse().unwrap();
    let port = |host_ips| model::PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target_port: 80,
        published_port: 8081,
        mode: model::PublishMode::Host,
        host_ips,
        allow_from: Vec::new(),
    };
    assert_eq!((response, open.host_ports().collect()), (Ok(json!({})), vec![(container, vec![port(Vec::new())])]));
    let bound: Vec<_> = with(8081, "127.0.0.1").0.host_ports().collect();
    assert_eq!(bound, [(container, vec![port(vec![[127, 0, 0, 1].into()])])]);
    assert!(matches!(with(0, "").1, Err(DriverError::EphemeralPort(80))));
    let revoke = json!({ "NetworkID": NETWORK, "EndpointID": ENDPOINT }).to_string();
    let (state, ..) = call(open, "NetworkDriver.RevokeExternalConnectivity", revoke.as_bytes());
    assert_eq!(state.host_ports().count(), 0);
}

#[test]
fn only_specific_addresses_are_granted() {
    let request_address = |address: &str, options: Value| {
        let body = json!({ "PoolID": "10.0.1.0/24", "Address": address, "Options": options }).to_string();
        call(DriverState::default(), "IpamDriver.RequestAddress", body.as_bytes()).1
    };
    let granted = |address: &str| Ok(json!({ "Address": address, "Data": {} }));
    assert_eq!(request_address("10.0.1.7", Value::Null), granted("10.0.1.7/24"));
    assert_eq!(
        request_address("", json!({ "RequestAddressType": "com.docker.network.gateway" })),
        granted("10.0.1.1/24")
    );
    assert_eq!(request_address("", Value::Null), Err(DriverError::NoAddress));
    assert!(matches!(request_address("10.0.2.7", Value::Null), Err(DriverError::OutOfPool(..))));
}

#[test]
fn custom_mac_address_is_rejected() {
    let with = |mac: &str| {
        let body = endpoint(json!({ "Address": "10.0.1.5/24", "MacAddress": mac }));
        call(with_network(), "NetworkDriver.CreateEndpoint", &body).1
    };
    assert_eq!(with("02:42:0a:00:01:05"), Ok(json!({ "Interface": {} })));
    assert!(matches!(with("02:42:0a:00:01:06"), Err(DriverError::MacMismatch(..))));
}

#[test]
fn unknown_ids_are_named_in_errors() {
    let join = json!({ "NetworkID": NETWORK, "EndpointID": ENDPOINT, "SandboxKey": "/run/x" }).to_string();
    let (_, response, joins) = call(with_network(), "NetworkDriver.Join", join.as_bytes());
    assert_eq!((response, joins), (Err(DriverError::UnknownEndpoint(ENDPOINT.into())), None));
    let body = endpoint(json!({ "Address": "10.0.1.5/24" }));
    let (_, response, _) = call(DriverState::default(), "NetworkDriver.CreateEndpoint", &body);
    assert_eq!(response, Err(DriverError::UnknownNetwork(NETWORK.into())));
}

#[test]
fn network_without_swarm_options_is_rejected() {
    let parse = |options: Value| DriverRequest::parse("/NetworkDriver.CreateNetwork", &create(options));
    assert!(matches!(parse(swarm_options()), Ok(DriverRequest::CreateNetwork(..))));
    for options in [Value::Null, json!({}), json!({ "swarmlite.network": "x", "swarmlite.vni": "1" })] {
        assert_eq!(parse(options), Err(InvalidRequest::NotSwarmNetwork));
    }
    let with = |name: &str, value: &str| {
        let mut options = swarm_options();
        options[name] = value.into();
        parse(options)
    };
    assert!(matches!(with("swarmlite.vni", "16777216"), Err(InvalidRequest::Option(..))));
    assert!(matches!(with("com.docker.network.driver.mtu", "68"), Err(InvalidRequest::Option(..))));
    let is_encrypted = |request| matches!(request, Ok(DriverRequest::CreateNetwork(_, known)) if known.is_encrypted);
    assert!(is_encrypted(with("encrypted", "")) && !is_encrypted(parse(swarm_options())));
}

#[test]
fn malformed_requests_do_not_panic() {
    for method in
        ["IpamDriver.RequestPool", "IpamDriver.RequestAddress", "NetworkDriver.Join", "NetworkDriver.CreateNetwork"]
    {
        for body in ["", "null", "[]", "{}", r#"{"PoolID":"é","NetworkID":"","EndpointID":"é"}"#] {
            if let Ok(request) = DriverRequest::parse(method, body.as_bytes()) {
                assert!(handle_request(DriverState::default(), request).1.is_err(), "{method} {body}");
            }
        }
    }
    assert_eq!(
        DriverRequest::parse("/NetworkDriver.New", b"{}"),
        Err(InvalidRequest::UnknownMethod("NetworkDriver.New".into()))
    );
}
