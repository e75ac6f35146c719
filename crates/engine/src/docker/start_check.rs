//! Finds out whether a container could start, without creating it.
//!
//! The engine validates a create request before it looks up the image (moby daemon/create.go). A request for an image
//! that cannot exist is therefore a dry run: it checks bind sources, resource limits and other options on the engine's
//! host, even if this process has another view of the file system.

use super::{DockerEngine, Endpoint};
use crate::{EngineError, NewContainer};
use model::{ContainerSpec, Mount, MountKind, PortConfig, Protocol};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, TcpListener, UdpSocket};

/// No image has this digest.
const NO_IMAGE: &str = "swarmlite.invalid/none@sha256:0000000000000000000000000000000000000000000000000000000000000000";

pub(super) async fn obstacle(engine: &DockerEngine, container: &NewContainer) -> Result<Option<String>, EngineError> {
    if let Some(reason) = rejection(engine, container.clone()).await? {
        return Ok(Some(reason));
    }
    // The engine opens devices only at the start, so present each as a bind source. It ignores missing devices of a
    // privileged container.
    let access = &container.spec.host_access;
    let devices = access.devices.iter().map(|device| &device.on_host);
    for path in devices.filter(|path| !access.privileged && path.starts_with('/')) {
        let mount = Mount { kind: MountKind::Bind, source: path.clone(), target: "/device".into(), ..Mount::default() };
        let spec = ContainerSpec { mounts: vec![mount], ..ContainerSpec::default() };
        let probe = NewContainer { name: container.name.clone(), spec, ..NewContainer::default() };
        if rejection(engine, probe).await?.is_some() {
            return Ok(Some(format!("device {path} does not exist")));
        }
    }
    let is_local = matches!(engine.endpoint, Endpoint::Unix(_));
    Ok(container.ports.iter().filter(|_| is_local).find_map(port_obstacle))
}

/// Returns the reason why the engine rejects the container's options.
async fn rejection(engine: &DockerEngine, mut container: NewContainer) -> Result<Option<String>, EngineError> {
    container.spec.image = NO_IMAGE.into();
    match engine.create_container(&container).await {
        Ok(_) | Err(EngineError::NotFound(_)) => Ok(None),
        Err(EngineError::Rejected(reason)) => Ok(Some(reason)),
        Err(error) => Err(error),
    }
}

/// Binds a host port for a moment. The engine keeps the published ports of its containers bound, so this finds those
/// as well as the ports of other programs.
#[allow(clippy::disallowed_methods)] // this asks the host's kernel, and carries no traffic
fn port_obstacle(port: &PortConfig) -> Option<String> {
    let (protocol, number) = port.fixed()?;
    type Bind = fn((IpAddr, u16)) -> io::Result<()>;
    let (name, bind): (_, Bind) = match protocol {
        Protocol::Tcp => ("tcp", |address| TcpListener::bind(address).map(drop)),
        Protocol::Udp => ("udp", |address| UdpSocket::bind(address).map(drop)),
        Protocol::Sctp => return None,
    };
    let any = port.host_ips.is_empty().then_some(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let is_in_use = |ip| bind((ip, number)).is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    let mut addresses = port.host_ips.iter().copied().chain(any);
    addresses.any(is_in_use).then(|| format!("host port {number}/{name} is already in use"))
}
