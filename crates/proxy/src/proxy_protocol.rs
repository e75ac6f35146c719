//! PROXY protocol versions 1 and 2, with which a load balancer passes on the client's address.

use proxy_header::{ParseConfig, ProxiedAddress, ProxyHeader};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The signature of a version 2 header.
const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
/// The size of the fixed part of a version 2 header. Its last two bytes hold the length of the variable part.
const FIXED_BYTES: usize = 16;
/// The maximum length of a version 1 header.
const MAX_V1_LINE_BYTES: usize = 107;

/// Reads the header, without consuming any data after it, and returns the client's address. Returns `None` if the
/// header names no client, as in a load balancer's health check.
pub(crate) async fn read_client_address(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<IpAddr>> {
    let mut header = vec![0; SIGNATURE.len()];
    stream.read_exact(&mut header).await?;
    if header == SIGNATURE {
        header.resize(FIXED_BYTES, 0);
        stream.read_exact(&mut header[SIGNATURE.len()..]).await?;
        let more = usize::from(u16::from_be_bytes([header[FIXED_BYTES - 2], header[FIXED_BYTES - 1]]));
        header.resize(FIXED_BYTES + more, 0);
        stream.read_exact(&mut header[FIXED_BYTES..]).await?;
    } else {
        while !header.ends_with(b"\r\n") && header.len() < MAX_V1_LINE_BYTES {
            header.push(stream.read_u8().await?);
        }
    }
    let invalid =
        |_| io::Error::new(io::ErrorKind::InvalidData, "the load balancer did not send a valid PROXY protocol header");
    let (header, _length) = ProxyHeader::parse(&header, ParseConfig::default()).map_err(invalid)?;
    Ok(header.proxied_address().map(|client| client.source.ip()))
}

/// Encodes the header that the proxy sends to a backend. The destination IP address is left unspecified, because the
/// proxy listens on all addresses.
pub(crate) fn header(version: u8, client: SocketAddr, port: u16) -> io::Result<Vec<u8>> {
    let any: IpAddr = if client.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let header = ProxyHeader::with_address(ProxiedAddress::stream(client, SocketAddr::new(any, port)));
    let mut bytes = Vec::new();
    let encoded = if version == 1 { header.encode_v1(&mut bytes) } else { header.encode_v2(&mut bytes) };
    encoded.map(|()| bytes).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::read_client_address;

    #[tokio::test]
    async fn both_versions_yield_client_address() {
        let v2 = |command: u8, family: u8, rest: &[u8]| {
            let head =
                [&b"\r\n\r\n\0\r\nQUIT\n"[..], &[command, family, 0, u8::try_from(rest.len()).unwrap()]].concat();
            [head, rest.to_vec()].concat()
        };
        let v4 = [192, 0, 2, 7, 10, 0, 0, 1, 1, 1, 0, 80];
        for (header, expected) in [
            (b"PROXY TCP4 192.0.2.7 10.0.0.1 257 80\r\n".to_vec(), Some("192.0.2.7")),
            (b"PROXY TCP6 2001:db8::7 ::1 257 80\r\n".to_vec(), Some("2001:db8::7")),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (v2(0x21, 0x11, &v4), Some("192.0.2.7")),
            (v2(0x21, 0x11, &[&v4[..], &[4, 0, 1, 0]].concat()), Some("192.0.2.7")),
            (v2(0x20, 0, &[]), None),
        ] {
            let text = [&header[..], b"GET /"].concat();
            let mut stream = &text[..];
            assert_eq!(
                read_client_address(&mut stream).await.unwrap(),
                expected.map(|ip| ip.parse().unwrap()),
                "{header:?}"
            );
            assert_eq!(stream, b"GET /");
        }
        for invalid in [&b"GET / HTTP/1.1\r\nhost: a.org\r\n"[..], &[b'x'; 200], b"PROXY", b"PROXY TCP4 a b c d\r\n"] {
            read_client_address(&mut &*invalid).await.unwrap_err();
        }
    }
}
