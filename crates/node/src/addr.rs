//! Parses addresses as users write them (`ip`, `ip:port`, `interface`, `interface:port`) and resolves them on this
//! host.

use model::{AddressFamily, is_placeholder_address};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The default control port, the same as Docker's.
pub const CONTROL_PORT: u16 = 2377;
/// The default data path port, the same as Docker's.
pub use model::limits::DATA_PATH_PORT;
/// The default gossip port, the same as Docker's.
pub use model::limits::GOSSIP_PORT;

/// The maximum length of a host name (RFC 1035, section 2.3.4).
const MAX_HOST_NAME_BYTES: usize = 253;

/// Lists this host's addresses. It is a trait so that the simulation can replace it.
pub trait Interfaces: Send + Sync + 'static {
    /// Returns every active address with its interface name, including loopback, in a stable order.
    fn addresses(&self) -> Vec<(String, IpAddr)>;
}

/// An error for an unusable address. It uses Docker's message where one exists, because Docker's clients recognize
/// those messages and append advice.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddrError {
    /// The text is neither an address nor an interface.
    #[error("`{0}` is neither an IP address nor an interface of this host")]
    NotFound(String),
    /// The port is invalid.
    #[error("invalid port in `{0}`: must be a number from 1 to 65535")]
    Port(String),
    /// The host has several addresses to choose from.
    #[error("could not choose an IP address to advertise since this system has multiple addresses{0}")]
    Ambiguous(String),
    /// The host has no usable address.
    #[error("could not find the system's IP address")]
    NoAddress,
    /// The data path address is invalid. It must not have a port, because the whole swarm uses the same data path port
    /// (see moby's daemon/cluster/listen_addr.go).
    #[error(
        "data path address must be a non-zero IP address or a network interface (without a port number), not `{0}`"
    )]
    DataPath(String),
    /// The advertised address is `0.0.0.0` or `::`, so other nodes cannot use it.
    #[error("advertise address must be a non-zero IP address or network interface (with optional port number)")]
    Unspecified,
    /// An IPv6 link-local address is valid only together with an interface, which differs from host to host.
    #[error("other nodes cannot use the link-local address {0}: specify a global or unique local IPv6 address")]
    LinkLocal(IpAddr),
    /// The node would not listen on the address that it advertises.
    #[error(
        "cannot listen on {listen} and advertise {advertise}, because one is IPv4 and the other IPv6: specify \
         addresses of one family for --listen-addr and --advertise-addr"
    )]
    MixedFamilies {
        /// The listen address.
        listen: IpAddr,
        /// The advertised address.
        advertise: IpAddr,
    },
}

/// Orders a host's addresses: those of the `preferred` family come first, and placeholders last.
fn rank(ip: IpAddr, preferred: AddressFamily) -> (bool, bool) {
    (is_placeholder_address(ip), AddressFamily::of(ip) != preferred)
}

/// Resolves `text` on this host, using `default_port` if it has no port. An interface that has addresses of both
/// families yields the `preferred` one.
pub(crate) fn parse(
    text: &str,
    default_port: u16,
    preferred: AddressFamily,
    interfaces: &dyn Interfaces,
) -> Result<SocketAddr, AddrError> {
    if let Ok(mut addr) = text.parse::<SocketAddr>() {
        addr.set_ip(addr.ip().to_canonical());
        return if addr.port() == 0 { Err(AddrError::Port(text.into())) } else { Ok(addr) };
    }
    if let Ok(ip) = text.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip.to_canonical(), default_port));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) => match port.parse::<u16>() {
            Ok(port) if port > 0 => (host, port),
            _ => return Err(AddrError::Port(text.into())),
        },
        None => (text, default_port),
    };
    let of_interface = interfaces.addresses().into_iter().filter(|(name, _)| name == host).map(|(_, ip)| ip);
    let ip = of_interface.min_by_key(|ip| rank(*ip, preferred));
    ip.map(|ip| SocketAddr::new(ip, port)).ok_or_else(|| AddrError::NotFound(text.into()))
}

/// Returns whether an interface is a bridge or veth pair created by an engine or by Swarmlite. Other hosts cannot reach
/// the addresses of such interfaces.
pub(crate) fn is_container_interface(interface: &str) -> bool {
    ["docker", "br-", "veth", "virbr", "slbr", "slw"].iter().any(|prefix| interface.starts_with(prefix))
}

/// Resolves the settings for a node's listen and advertised addresses. Where they leave a choice, the addresses have
/// the `preferred` family.
pub(crate) fn listen_and_advertise(
    listen: &str,
    advertised: &str,
    preferred: AddressFamily,
    interfaces: &dyn Interfaces,
) -> Result<(SocketAddr, SocketAddr), AddrError> {
    let first = parse(listen, CONTROL_PORT, preferred, interfaces)?;
    let preferred = if first.ip().is_unspecified() { preferred } else { AddressFamily::of(first.ip()) };
    let advertised = advertise(advertised, first, preferred, interfaces)?;
    check_not_link_local(advertised.ip())?;
    let family = AddressFamily::of(advertised.ip());
    let listen = widened(parse(listen, CONTROL_PORT, family, interfaces)?, advertised.ip());
    if !listen.ip().is_unspecified() && AddressFamily::of(listen.ip()) != family {
        return Err(AddrError::MixedFamilies { listen: listen.ip(), advertise: advertised.ip() });
    }
    Ok((listen, advertised))
}

/// Returns `[::]` in place of `0.0.0.0` for a node that advertises an IPv6 address. Clients send `0.0.0.0` by default,
/// and for Docker it means all addresses of both families.
pub(crate) fn widened(listen: SocketAddr, advertised: IpAddr) -> SocketAddr {
    let is_too_narrow = listen.ip() == Ipv4Addr::UNSPECIFIED && advertised.is_ipv6();
    if is_too_narrow { (Ipv6Addr::UNSPECIFIED, listen.port()).into() } else { listen }
}

fn check_not_link_local(ip: IpAddr) -> Result<(), AddrError> {
    if matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local()) { Err(AddrError::LinkLocal(ip)) } else { Ok(()) }
}

/// Returns the address to advertise for a node that listens on `listen`. Uses the user's setting, `text`, if it is not
/// empty. The fallback is `listen`, or the host's only usable address if `listen` is a wildcard.
fn advertise(
    text: &str,
    listen: SocketAddr,
    preferred: AddressFamily,
    interfaces: &dyn Interfaces,
) -> Result<SocketAddr, AddrError> {
    if !text.is_empty() {
        let addr = parse(text, listen.port(), preferred, interfaces)?;
        return if addr.ip().is_unspecified() { Err(AddrError::Unspecified) } else { Ok(addr) };
    }
    if !listen.ip().is_unspecified() {
        return Ok(listen);
    }
    let mut candidates = interfaces.addresses();
    candidates.retain(|(name, ip)| {
        let local = ip.is_loopback() || matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local());
        !local && !is_container_interface(name)
    });
    let best = candidates.iter().map(|(_, ip)| rank(*ip, preferred)).min();
    candidates.retain(|(_, ip)| Some(rank(*ip, preferred)) == best);
    match candidates.as_slice() {
        [] => Err(AddrError::NoAddress),
        [(_, ip)] => Ok(SocketAddr::new(*ip, listen.port())),
        [(a_name, a), (b_name, b), ..] => {
            let how = if a_name == b_name {
                format!(" on interface {a_name} ({a} and {b})")
            } else {
                format!(" on different interfaces ({a} on {a_name} and {b} on {b_name})")
            };
            Err(AddrError::Ambiguous(how))
        }
    }
}

/// Returns the interface that has the address `ip`, unless it is a container interface.
pub(crate) fn interface_of(ip: IpAddr, interfaces: &dyn Interfaces) -> Option<String> {
    interfaces
        .addresses()
        .into_iter()
        .find(|(name, known)| *known == ip && !is_container_interface(name))
        .map(|(name, _)| name)
}

/// Returns the interface named in an address setting, if any.
pub(crate) fn interface_in(setting: &str) -> Option<&str> {
    let interface = setting.rsplit_once(':').map_or(setting, |(interface, _)| interface);
    let is_address =
        setting.parse::<SocketAddr>().is_ok() || setting.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    (!is_address && !interface.is_empty()).then_some(interface)
}

/// Returns the interface's new address if it has lost the address `known`, for example after a new DHCP lease. Returns
/// `None` if `known` is still there or there is no replacement yet.
pub(crate) fn replacement_addr(known: SocketAddr, interface: &str, interfaces: &dyn Interfaces) -> Option<SocketAddr> {
    // Skip link-local addresses, which other hosts cannot reach. An interface assigns itself such an address when DHCP
    // does not respond.
    let is_routable = |ip: &IpAddr| match ip {
        IpAddr::V4(v4) => !v4.is_link_local() && v4.is_loopback() == known.ip().is_loopback(),
        IpAddr::V6(v6) => !v6.is_unicast_link_local() && !v6.is_loopback(),
    };
    let on_interface = interfaces.addresses().into_iter().filter(|(name, ip)| name == interface && is_routable(ip));
    let current: Vec<IpAddr> = on_interface.map(|(_, ip)| ip).collect();
    let same_family = |ip: &&IpAddr| ip.is_ipv4() == known.is_ipv4();
    let other = current.iter().find(same_family).filter(|_| !current.contains(&known.ip()));
    other.map(|ip| SocketAddr::new(*ip, known.port()))
}

/// Resolves `--data-path-addr`: an address or an interface, without a port.
pub(crate) fn data_path(
    text: &str,
    preferred: AddressFamily,
    interfaces: &dyn Interfaces,
) -> Result<IpAddr, AddrError> {
    let invalid = || AddrError::DataPath(text.into());
    let bare = text.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    let ip = match bare {
        Ok(ip) => ip.to_canonical(),
        // The text is not a bare IP address, and interface names contain no colon. The colon therefore introduces a
        // port, which is not allowed.
        Err(_) if text.contains(':') => return Err(invalid()),
        Err(_) => parse(text, CONTROL_PORT, preferred, interfaces).map_err(|_| invalid())?.ip(),
    };
    check_not_link_local(ip)?;
    if ip.is_unspecified() { Err(invalid()) } else { Ok(ip) }
}

/// Splits `text` into a host name and a port. Returns `None` if either is malformed. Used for text that is neither an
/// address nor a local interface.
pub(crate) fn host_name(text: &str, default_port: u16) -> Option<(&str, u16)> {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) => (host, port.parse().ok().filter(|port| *port > 0)?),
        None => (text, default_port),
    };
    // RFC 1123, plus the underscore that many resolvers accept.
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    let name = !host.is_empty() && host.len() <= MAX_HOST_NAME_BYTES && host.bytes().all(is_name_byte);
    // A name of only digits and dots is a mistyped address.
    let meant_as_address = host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    (name && !meant_as_address).then_some((host, port))
}

/// Returns whether a listen address is the default that clients send when the user specified none.
pub(crate) fn is_default_listen(text: &str) -> bool {
    text.is_empty() || text == SocketAddr::from((Ipv4Addr::UNSPECIFIED, CONTROL_PORT)).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use AddressFamily::{Ipv4, Ipv6};

    struct FakeInterfaces(&'static [(&'static str, &'static str)]);
    impl Interfaces for FakeInterfaces {
        fn addresses(&self) -> Vec<(String, IpAddr)> {
            self.0.iter().map(|(n, ip)| ((*n).to_owned(), ip.parse().unwrap())).collect()
        }
    }
    const ONE: FakeInterfaces =
        FakeInterfaces(&[("lo", "127.0.0.1"), ("eth0", "10.0.0.5"), ("eth0", "fe80::1"), ("docker0", "172.17.0.1")]);
    const TWO: FakeInterfaces = FakeInterfaces(&[("eth0", "10.0.0.5"), ("eth1", "192.168.0.9")]);

    /// Docker's CLI and that of every release recognize these errors by their text.
    #[test]
    fn errors_without_an_address_have_dockers_wording() {
        let ambiguous = AddrError::Ambiguous(String::new()).to_string();
        assert!(ambiguous.starts_with("could not choose an IP address to advertise"), "{ambiguous}");
        assert_eq!(AddrError::NoAddress.to_string(), "could not find the system's IP address");
    }

    #[test]
    fn parses_addresses_and_interfaces() {
        for (text, expected) in [
            ("10.1.1.1", Ok("10.1.1.1:2377")),
            ("10.1.1.1:99", Ok("10.1.1.1:99")),
            ("eth0", Ok("10.0.0.5:2377")),
            ("eth0:99", Ok("10.0.0.5:99")),
            ("::1", Ok("[::1]:2377")),
            ("eth7", Err(AddrError::NotFound("eth7".into()))),
            ("10.1.1.1:0", Err(AddrError::Port("10.1.1.1:0".into()))),
            ("eth0:x", Err(AddrError::Port("eth0:x".into()))),
        ] {
            assert_eq!(parse(text, CONTROL_PORT, Ipv4, &ONE), expected.map(|a| a.parse().unwrap()), "{text}");
        }
    }

    #[test]
    fn lost_address_is_replaced_from_its_interface() {
        const MOVED: FakeInterfaces =
            FakeInterfaces(&[("eth0", "10.0.0.6"), ("slwmesh", "10.0.0.5"), ("wg0", "10.9.0.1")]);
        const LATE: FakeInterfaces =
            FakeInterfaces(&[("eth0", "169.254.7.7"), ("eth0", "2001:db8::5"), ("wg0", "10.9.0.1")]);
        let known = "10.0.0.5:2377".parse().unwrap();
        let found = |interfaces| replacement_addr(known, "eth0", interfaces);
        assert_eq!((found(&ONE), found(&LATE)), (None, None));
        assert_eq!(found(&MOVED), Some("10.0.0.6:2377".parse().unwrap()));
        assert_eq!(replacement_addr(known, "lo", &FakeInterfaces(&[("lo", "127.0.0.1")])), None);
        assert_eq!(interface_of(known.ip(), &MOVED), None);
        assert_eq!(
            ["eth0", "eth0:99", "10.0.0.5:99", "::1", ""].map(interface_in),
            [Some("eth0"), Some("eth0"), None, None, None]
        );
    }

    #[test]
    fn data_path_addr_rejects_a_port() {
        let invalid = |text: &str| Err(AddrError::DataPath(text.into()));
        for (text, expected) in [
            ("10.1.1.1", Ok("10.1.1.1".parse().unwrap())),
            ("eth0", Ok("10.0.0.5".parse().unwrap())),
            ("::1", Ok("::1".parse().unwrap())),
            ("[::1]", Ok("::1".parse().unwrap())),
            ("eth7", invalid("eth7")),
            ("eth0:4789", invalid("eth0:4789")),
            ("10.1.1.1:4789", invalid("10.1.1.1:4789")),
            ("0.0.0.0", invalid("0.0.0.0")),
            ("::", invalid("::")),
        ] {
            assert_eq!(data_path(text, Ipv4, &ONE), expected, "{text}");
        }
    }

    // Promise: join-host
    #[test]
    fn host_name_syntax_is_validated() {
        let long = "a".repeat(MAX_HOST_NAME_BYTES + 1);
        for (text, expected) in [
            ("m1.example.org", Some(("m1.example.org", 2377))),
            ("m1:99", Some(("m1", 99))),
            ("node_1", Some(("node_1", 2377))),
            ("m1:0", None),
            ("m1:x", None),
            ("m1:99999", None),
            (":2377", None),
            ("", None),
            ("10.0.0.256", None),
            ("http://m1", None),
            ("m 1", None),
            (&long, None),
        ] {
            assert_eq!(host_name(text, CONTROL_PORT), expected, "{text}");
        }
    }

    #[test]
    fn advertise_picks_an_unambiguous_address() {
        let any: SocketAddr = "0.0.0.0:2377".parse().unwrap();
        assert_eq!(advertise("", any, Ipv4, &ONE), Ok("10.0.0.5:2377".parse().unwrap()));
        assert_eq!(advertise("", "127.0.0.3:2377".parse().unwrap(), Ipv4, &TWO), Ok("127.0.0.3:2377".parse().unwrap()));
        assert_eq!(advertise("eth1", any, Ipv4, &TWO), Ok("192.168.0.9:2377".parse().unwrap()));
        assert_eq!(advertise("0.0.0.0", any, Ipv4, &TWO), Err(AddrError::Unspecified));
        assert!(matches!(advertise("", any, Ipv4, &TWO), Err(AddrError::Ambiguous(_))));
        assert_eq!(advertise("", any, Ipv4, &FakeInterfaces(&[])), Err(AddrError::NoAddress));
    }

    #[test]
    fn listen_and_advertised_addresses_have_one_family() {
        const BOTH: FakeInterfaces = FakeInterfaces(&[("eth0", "10.0.0.5"), ("eth0", "fd00::5")]);
        const SIX: FakeInterfaces =
            FakeInterfaces(&[("clat", "192.0.0.1"), ("eth0", "169.254.7.7"), ("eth0", "fd00::5"), ("eth0", "fe80::1")]);
        for (host, listen, advertised, preferred, expected) in [
            (&SIX, "0.0.0.0:2377", "", Ipv4, "[::]:2377 [fd00::5]:2377"),
            (&SIX, "0.0.0.0:99", "eth0", Ipv4, "[::]:99 [fd00::5]:99"),
            (&BOTH, "0.0.0.0:2377", "", Ipv4, "0.0.0.0:2377 10.0.0.5:2377"),
            (&BOTH, "0.0.0.0:2377", "", Ipv6, "[::]:2377 [fd00::5]:2377"),
            (&BOTH, "0.0.0.0:2377", "::ffff:10.0.0.5", Ipv6, "0.0.0.0:2377 10.0.0.5:2377"),
            (&BOTH, "[::]:2377", "10.0.0.5", Ipv4, "[::]:2377 10.0.0.5:2377"),
            (&BOTH, "eth0", "fd00::5", Ipv4, "[fd00::5]:2377 [fd00::5]:2377"),
            (&BOTH, "fd00::5", "eth0", Ipv4, "[fd00::5]:2377 [fd00::5]:2377"),
            (&BOTH, "10.0.0.5", "fd00::5", Ipv4, "cannot listen on 10.0.0.5 and advertise fd00::5"),
            (&BOTH, "fd00::5", "10.0.0.5", Ipv4, "cannot listen on fd00::5 and advertise 10.0.0.5"),
            (&SIX, "0.0.0.0:2377", "fe80::1", Ipv4, "other nodes cannot use the link-local address"),
        ] {
            let found = listen_and_advertise(listen, advertised, preferred, host);
            let found = found.map_or_else(|error| error.to_string(), |(listen, own)| format!("{listen} {own}"));
            assert!(found.starts_with(expected), "{listen} and {advertised:?}: {found}");
        }
    }
}
