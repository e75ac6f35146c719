//! The response body that the proxy sends to a client.

use crate::client_activity::OpenRequest;
use crate::compress::{BodyEncoder, BodyError};
use crate::record::RequestGuards;
use crate::response::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll};

/// A response body with optional compression. Its `guards` count the request as in flight until the body is dropped.
pub(crate) struct ClientBody {
    pub(crate) body: Body,
    pub(crate) encoder: Option<Box<BodyEncoder>>,
    pub(crate) guards: RequestGuards,
    pub(crate) open_request: Option<OpenRequest>,
}

impl From<Body> for ClientBody {
    fn from(body: Body) -> ClientBody {
        ClientBody { body, encoder: None, guards: RequestGuards::default(), open_request: None }
    }
}

impl http_body::Body for ClientBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let ClientBody { body, encoder, .. } = self.get_mut();
        match encoder {
            Some(encoder) => encoder.poll_frame(body, cx),
            None => Pin::new(body).poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.encoder.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.encoder.is_some() { SizeHint::default() } else { self.body.size_hint() }
    }
}
