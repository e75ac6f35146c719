//! A TCP listener with keepalive, which detects clients that disappear without closing their connection.

use async_trait::async_trait;
use seams::{BoxStream, DetachedStream, Listener};
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};

/// A listening TCP port.
#[derive(Debug, Clone)]
pub struct TcpPort(pub Arc<TcpListener>);

impl TcpPort {
    /// Wraps a listener and enables TCP keepalive for its connections.
    ///
    /// # Errors
    /// Fails if the kernel rejects the option.
    pub fn new(listener: TcpListener, keepalive: &TcpKeepalive) -> io::Result<TcpPort> {
        // Accepted sockets inherit the option from the listener (tcp(7)).
        SockRef::from(&listener).set_tcp_keepalive(keepalive)?;
        Ok(TcpPort(Arc::new(listener)))
    }
}

#[async_trait]
impl Listener for TcpPort {
    async fn accept(&self) -> io::Result<(BoxStream, SocketAddr)> {
        let (stream, remote) = self.0.accept().await?;
        // Ignore the error: if the connection is already closed, its first read reports that.
        let _gone = stream.set_nodelay(true);
        Ok((Box::new(stream), remote))
    }

    async fn accept_detached(&self) -> io::Result<(DetachedStream, SocketAddr)> {
        let (stream, remote) = self.0.accept().await?;
        let _gone = stream.set_nodelay(true);
        let stream = stream.into_std()?;
        Ok((Box::new(move || Ok(Box::new(TcpStream::from_std(stream)?))), remote))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    #[allow(clippy::disallowed_methods)] // needs a real client socket, and a thread for a second runtime
    async fn detached_stream_works_on_another_runtime() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = TcpPort::new(listener, &TcpKeepalive::new()).unwrap();
        let mut client = TcpStream::connect(port.local_addr().unwrap()).await.unwrap();
        let (open, _) = port.accept_detached().await.unwrap();
        let serving = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let mut stream = open().unwrap();
                let received = stream.read_u8().await.unwrap();
                stream.write_u8(received + 1).await.unwrap();
            });
        });
        client.write_u8(1).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 2);
        serving.join().unwrap();
    }
}
