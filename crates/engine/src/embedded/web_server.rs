//! The web server of the image `http:STATUS`.

use std::io::{self, Cursor};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(super) const PORT: u16 = 80;

/// A connection that responds once it has received anything, and then ends.
pub(super) struct WebConnection {
    response: Cursor<String>,
    has_request: bool,
    reader: Option<Waker>,
}

impl WebConnection {
    pub(super) fn new(status: u16) -> WebConnection {
        let response = format!("HTTP/1.1 {status} Simulated\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        WebConnection { response: Cursor::new(response), has_request: false, reader: None }
    }
}

impl AsyncRead for WebConnection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.has_request {
            return Pin::new(&mut self.response).poll_read(cx, buf);
        }
        self.reader = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl AsyncWrite for WebConnection {
    fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.has_request = true;
        self.reader.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_write(cx, &[]).map_ok(drop)
    }
}
