//! Formats log lines as Docker sends them.

use crate::swarm::LogLine;
use bytes::{BufMut as _, Bytes, BytesMut};
use docker_api::logs::REMOVED_SLOT_DETAIL;
use docker_api::{GoTime, stdcopy};
use model::{NodeId, ServiceId, Task, TaskId};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::collections::BTreeMap;

/// The characters that Go percent-encodes in a URL query. The space is not in this set, because Go writes it as `+`.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b' ');

/// The options for formatting log lines.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogFormat {
    /// Whether to write raw output instead of multiplexed frames.
    pub(super) tty: bool,
    /// Whether to prefix each line with its timestamp.
    pub(super) timestamps: bool,
    /// Whether to prefix each line with its node, service and task.
    pub(super) details: bool,
}

/// The task that printed a line.
#[derive(Debug, Clone)]
pub(super) struct Origin {
    pub(super) task: TaskId,
    pub(super) service: ServiceId,
    pub(super) node: Option<NodeId>,
    /// The slot number, if the task history has dropped the task.
    pub(super) removed_slot: Option<u64>,
}

// === impl Origin ===

impl Origin {
    pub(super) fn of(task: &Task) -> Origin {
        Origin {
            task: task.id.clone(),
            service: task.service_id.clone(),
            node: task.node_id.clone(),
            removed_slot: None,
        }
    }
}

// === impl LogFormat ===

impl LogFormat {
    /// Formats one line of a task's output.
    pub(super) fn line(self, origin: &Origin, line: &LogLine) -> Bytes {
        let mut text = BytesMut::new();
        if self.timestamps {
            text.put_slice(fixed_nanos(line.at_unix_ns).as_bytes());
            text.put_u8(b' ');
        }
        if self.details {
            text.put_slice(details(origin, &line.details).as_bytes());
            text.put_u8(b' ');
        }
        text.put_slice(&line.data);
        let stream = if line.stderr { stdcopy::Stream::Stderr } else { stdcopy::Stream::Stdout };
        if self.tty { text.freeze() } else { stdcopy::encode(stream, &text) }
    }

    /// Formats a line of the server that belongs to no task, and does not end the stream.
    pub(super) fn warning(self, at_unix_ns: u64, text: &str) -> Bytes {
        let text = if self.timestamps { format!("{} {text}", fixed_nanos(at_unix_ns)) } else { text.to_owned() };
        if self.tty { Bytes::from(text) } else { stdcopy::encode(stdcopy::Stream::Stderr, text.as_bytes()) }
    }

    /// Formats a server error that ends the stream.
    pub(super) fn error(self, text: &str) -> Bytes {
        if self.tty {
            Bytes::from(format!("{text}\r\n"))
        } else {
            stdcopy::encode(stdcopy::Stream::SystemErr, text.as_bytes())
        }
    }
}

/// Formats a time as RFC 3339 with nine fractional digits, so that lines align.
fn fixed_nanos(unix_ns: u64) -> String {
    format!("{:.9}", GoTime::from_unix_ns(unix_ns).timestamp())
}

/// Formats the details as `KEY=VALUE,…`, sorted by key. The swarm's attributes override the container's.
fn details(origin: &Origin, own: &BTreeMap<String, String>) -> String {
    let node = origin.node.as_ref().map_or("", |n| n.as_str());
    let slot = origin.removed_slot.map(|slot| slot.to_string());
    let mut all: BTreeMap<&str, &str> = own.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
    all.extend([
        ("com.docker.swarm.node.id", node),
        ("com.docker.swarm.service.id", origin.service.as_str()),
        ("com.docker.swarm.task.id", origin.task.as_str()),
    ]);
    all.remove(REMOVED_SLOT_DETAIL);
    all.extend(slot.as_deref().map(|slot| (REMOVED_SLOT_DETAIL, slot)));
    let pairs: Vec<String> = all.into_iter().map(|(k, v)| format!("{}={}", escape(k), escape(v))).collect();
    pairs.join(",")
}

/// Equivalent to Go's `url.QueryEscape`.
fn escape(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string().replace(' ', "+")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaping_matches_go() {
        for (text, escaped) in [
            ("a-b_c.d~e", "a-b_c.d~e"),
            ("a b", "a+b"),
            ("a+b*c", "a%2Bb%2Ac"),
            ("k=v,w", "k%3Dv%2Cw"),
            ("ü", "%C3%BC"),
        ] {
            assert_eq!(escape(text), escaped);
        }
    }

    #[test]
    fn times_have_nine_digits() {
        assert_eq!(fixed_nanos(1_500_000_000_000_000_000), "2017-07-14T02:40:00.000000000Z");
        assert_eq!(fixed_nanos(1_500_000_000_000_000_120), "2017-07-14T02:40:00.000000120Z");
    }
}
