//! The values of sticky-session cookies.
//!
//! A value has the form `TASK-PERCENTILE`. `TASK` is an HMAC of the task's address. Its key consists of the
//! random IDs of the service and the task, which every proxy knows and clients do not. `PERCENTILE` is a random number
//! below 100 that the session keeps. The session uses a canary while that number is below the canaries' share.

use model::{ServiceId, TaskId};
use ring::hmac;
use std::net::SocketAddr;

/// The length of a task's ID in a cookie.
const ID_BYTES: usize = 8;

/// The session that a client's cookie describes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Session<'a> {
    pub(crate) task: Option<&'a str>,
    pub(crate) percentile: Option<u8>,
}

impl<'a> Session<'a> {
    pub(crate) fn parse(cookie: &'a str) -> Session<'a> {
        let (task, percentile) = cookie.split_once('-').unwrap_or((cookie, ""));
        Session { task: Some(task), percentile: percentile.parse().ok().filter(|percentile| *percentile < 100) }
    }
}

pub(crate) fn keyed_id(service: &ServiceId, task: &TaskId, address: SocketAddr) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, format!("{service}{task}").as_bytes());
    hex::encode(&hmac::sign(&key, address.to_string().as_bytes()).as_ref()[..ID_BYTES])
}
