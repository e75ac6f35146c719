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

fn ours() -> Value {
    json!({ "swarmlite.network": "abcdefghijklmnopqrstuvwxy", "swarmlite.vni": "4097" })
}

/// Asks one thing after the other, as the engine does.
fn ask(state: State, method: &str, body: &[u8]) -> (State, Answer, Option<Join>) {
    answer(state, Request::parse(&format!("/{method}"), body).unwrap())
}

fn with_network() -> State {
    let (state, said, joins) = ask(State::default(), "NetworkDriver.CreateNetwork", &create(ours()));
    assert_eq!((said, joins), (Ok(json!({})), None));
    state
}

fn endpoint(interface: Value) -> Vec<u8> {
    json!({ "NetworkID": NETWORK, "EndpointID": ENDPOINT, "Interface": interface, "Options": null }).to_string().into()
}

#[test]
fn a_container_comes_and_goes() {
    let body = endpoint(json!({ "Address": "10.0.1.5/24", "AddressIPv6": "", "MacAddress": "" }));
    let (state, said, _) = ask(with_network(), "NetworkDriver.CreateEndpoint", &body);
    assert_eq!(said, Ok(json!({ "Interface": { "MacAddress": "02:42:0a:00:01:05" } })));
    let join = json!({ "NetworkID": NETWORK, "EndpointID": ENDPOINT, "SandboxKey": "/run/x", "Options": {} });
    let (state, said, joins) = ask(state, "NetworkDriver.Join", join.to_string().as_bytes());
    let source = json!({ "SrcName": "slwc0123456789a", "DstPrefix": "eth" });
    assert_eq!(said, Ok(json!({ "InterfaceName": source, "DisableGatewayService": false })));
    assert!(matches!(joins, Some(Join::Network(Vni(4097), _))), "{joins:?}");
    assert_eq!(state.plugged(Vni(4097)).count(), 1);
    let left = json!({ "NetworkID": NETWORK, "EndpointID": ENDPOINT }).to_string();
    // Asked twice, as after a crash.
    for _ in 0..2 {
        let (state, said, _) = ask(state.clone(), "NetworkDriver.Leave", left.as_bytes());
        assert_eq!((said, state.plugged(Vni(4097)).count()), (Ok(json!({})), 0));
        let (state, said, _) = ask(state, "NetworkDriver.DeleteEndpoint", left.as_bytes());
        assert_eq!((said, state), (Ok(json!({})), with_network()));
    }
    let (state, said, _) = ask(state, "NetworkDriver.DeleteNetwork", left.as_bytes());
    assert_eq!((said, state), (Ok(json!({})), State::default()));
}

#[test]
fn published_ports_are_answered_the_way_they_came() {
    let mut options = ours();
    options["swarmlite.ingress"] = "true".into();
    let (state, ..) = ask(State::default(), "NetworkDriver.CreateNetwork", &create(options));
    let (state, ..) = ask(state, "NetworkDriver.CreateEndpoint", &endpoint(json!({ "Address": "10.0.1.5/24" })));
    let join = json!({ "NetworkID": NETWORK, "EndpointID": ENDPOINT, "SandboxKey": "/run/x" }).to_string();
    let (state, said, joins) = ask(state, "NetworkDriver.Join", join.as_bytes());
    let source = json!({ "SrcName": "slwc0123456789a", "DstPrefix": "eth" });
    let way = json!({ "Destination": "169.254.83.83/32", "RouteType": 1 });
    assert_eq!(said, Ok(json!({ "InterfaceName": source, "Gateway": "169.254.83.83", "StaticRoutes": [way] })));
    assert!(matches!(joins, Some(Join::Ingress(..))), "{joins:?}");
    assert!(state.is_used() && state.sandboxes().is_empty(), "no service is called there");

    // Ports of this node alone: the engine leaves them to whoever has the container's way out.
    let with = |port: u16, at: &str| {
        let port = json!({ "Proto": 6, "IP": "", "Port": 80, "HostIP": at, "HostPort": port, "HostPortEnd": port });
        let options = json!({ "com.docker.network.portmap": [port], "com.docker.network.endpoint.exposedports": [] });
        let body = json!({ "NetworkID": NETWORK, "EndpointID": ENDPOINT, "Options": options }).to_string();
        ask(state.clone(), "NetworkDriver.ProgramExternalConnectivity", body.as_bytes())
    };
    let (open, said, _) = with(8081, "");
    let container = "10.0.1.5".parse().unwrap();
    let port = |host_ips| model::PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target_port: 80,
        published_port: 8081,
        mode: model::PublishMode::Host,
        host_ips,
    };
    assert_eq!((said, open.host_ports().collect()), (Ok(json!({})), vec![(container, vec![port(Vec::new())])]));
    let bound: Vec<_> = with(8081, "127.0.0.1").0.host_ports().collect();
    assert_eq!(bound, [(container, vec![port(vec![[127, 0, 0, 1].into()])])]);
    assert!(matches!(with(0, "").1, Err(Refusal::AnyPort(80))));
    let revoke = json!({ "NetworkID": NETWORK, "EndpointID": ENDPOINT }).to_string();
    let (state, ..) = ask(open, "NetworkDriver.RevokeExternalConnectivity", revoke.as_bytes());
    assert_eq!(state.host_ports().count(), 0);
}

#[test]
fn addresses_are_the_managers() {
    let asked = |address: &str, options: Value| {
        let body = json!({ "PoolID": "10.0.1.0/24", "Address": address, "Options": options }).to_string();
        ask(State::default(), "IpamDriver.RequestAddress", body.as_bytes()).1
    };
    let given = |address: &str| Ok(json!({ "Address": address, "Data": {} }));
    assert_eq!(asked("10.0.1.7", Value::Null), given("10.0.1.7/24"));
    assert_eq!(asked("", json!({ "RequestAddressType": "com.docker.network.gateway" })), given("10.0.1.1/24"));
    assert_eq!(asked("", Value::Null), Err(Refusal::NoAddress));
    assert!(matches!(asked("10.0.2.7", Value::Null), Err(Refusal::OutOfPool(..))));
}

#[test]
fn a_link_layer_address_of_ones_own_is_refused() {
    let with = |mac: &str| {
        let body = endpoint(json!({ "Address": "10.0.1.5/24", "MacAddress": mac }));
        ask(with_network(), "NetworkDriver.CreateEndpoint", &body).1
    };
    assert_eq!(with("02:42:0a:00:01:05"), Ok(json!({ "Interface": {} })));
    assert!(matches!(with("02:42:0a:00:01:06"), Err(Refusal::OtherMac(..))));
}

#[test]
fn what_is_not_known_is_said_by_name() {
    let join = json!({ "NetworkID": NETWORK, "EndpointID": ENDPOINT, "SandboxKey": "/run/x" }).to_string();
    let (_, said, joins) = ask(with_network(), "NetworkDriver.Join", join.as_bytes());
    assert_eq!((said, joins), (Err(Refusal::NoEndpoint(ENDPOINT.into())), None));
    let body = endpoint(json!({ "Address": "10.0.1.5/24" }));
    let (_, said, _) = ask(State::default(), "NetworkDriver.CreateEndpoint", &body);
    assert_eq!(said, Err(Refusal::NoNetwork(NETWORK.into())));
}

#[test]
fn only_the_swarm_makes_networks() {
    let parse = |options: Value| Request::parse("/NetworkDriver.CreateNetwork", &create(options));
    assert!(matches!(parse(ours()), Ok(Request::CreateNetwork(..))));
    for options in [Value::Null, json!({}), json!({ "swarmlite.network": "x", "swarmlite.vni": "1" })] {
        assert_eq!(parse(options), Err(InvalidRequest::NotOurs));
    }
    let with = |name: &str, value: &str| {
        let mut options = ours();
        options[name] = value.into();
        parse(options)
    };
    assert!(matches!(with("swarmlite.vni", "16777216"), Err(InvalidRequest::Option(..))));
    assert!(matches!(with("com.docker.network.driver.mtu", "68"), Err(InvalidRequest::Option(..))));
    let is_encrypted = |request| matches!(request, Ok(Request::CreateNetwork(_, known)) if known.is_encrypted);
    assert!(is_encrypted(with("encrypted", "")) && !is_encrypted(parse(ours())));
}

#[test]
fn what_cannot_be_read_is_no_panic() {
    for method in
        ["IpamDriver.RequestPool", "IpamDriver.RequestAddress", "NetworkDriver.Join", "NetworkDriver.CreateNetwork"]
    {
        for body in ["", "null", "[]", "{}", r#"{"PoolID":"é","NetworkID":"","EndpointID":"é"}"#] {
            if let Ok(request) = Request::parse(method, body.as_bytes()) {
                assert!(answer(State::default(), request).1.is_err(), "{method} {body}");
            }
        }
    }
    assert_eq!(Request::parse("/NetworkDriver.New", b"{}"), Err(InvalidRequest::NoMethod("NetworkDriver.New".into())));
}
