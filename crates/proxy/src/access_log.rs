//! The access log: a bounded buffer in memory with one entry for each request or TCP connection.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

/// The maximum total size of the entries. The oldest entries are evicted first.
const MAX_LOG_BYTES: usize = 8 << 20;
/// A page ends once its entries reach this total size.
const MAX_PAGE_BYTES: usize = 512 << 10;
/// The length to which text from a client is truncated.
const MAX_FIELD_BYTES: usize = 1024;

/// One request, or one connection of a TCP route. The method, host and path are untrusted text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessLogEntry {
    /// The position in the log. Entries are numbered consecutively from 0.
    pub sequence: u64,
    /// The Unix time at which the response started or the TCP connection ended.
    pub time: Duration,
    /// The client's address.
    pub client: IpAddr,
    /// The HTTP method, or `TCP`.
    pub method: String,
    /// The requested host or TLS server name.
    pub host: String,
    /// The request's path. The query is omitted because it may contain credentials. Empty for TCP.
    pub path: String,
    /// The response status. It is 499 if the client disconnected before the response, and 0 for a TCP connection that
    /// reached a task.
    pub status: u16,
    /// The time until the response started or the TCP connection ended.
    pub duration: Duration,
    /// The name of the service. Empty if no route matched.
    pub service: String,
    /// The name of the route. Empty if no route matched.
    pub route: String,
    /// The ingress address of the task that received the request.
    pub backend: Option<IpAddr>,
}

/// A position in the log of one proxy process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AccessLogCursor {
    /// Identifies the proxy process. Nodes that share a proxy report the same ID.
    pub log_id: u64,
    /// The sequence number of the next entry to read.
    pub next: u64,
}

/// Selects entries of the access log.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessLogQuery {
    /// Continues after an earlier page. If the cursor is from another proxy process, reading begins at the start of the
    /// log.
    pub cursor: Option<AccessLogCursor>,
    /// Skips entries older than this Unix time.
    pub since: Option<Duration>,
    /// Selects only the last `tail` matching entries. Ignored if `cursor` is set.
    pub tail: Option<usize>,
    /// Selects only the entries of the service with this name.
    pub service: Option<String>,
}

/// The response to an [`AccessLogQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessLogPage {
    /// The matching entries, oldest first.
    pub entries: Vec<AccessLogEntry>,
    /// The cursor for the next page.
    pub cursor: AccessLogCursor,
    /// Whether more matching entries are available now.
    pub has_more: bool,
    /// The number of unread entries that were evicted, counted from the query's cursor. The count ignores the query's
    /// service filter.
    pub missed: u64,
}

/// The most recent entries.
pub(crate) struct AccessLog {
    id: u64,
    buffer: Mutex<EntryBuffer>,
}

#[derive(Default)]
struct EntryBuffer {
    entries: VecDeque<AccessLogEntry>,
    bytes: usize,
    next_sequence: u64,
}

/// Copies text from a client, up to the length limit.
pub(crate) fn truncated(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_FIELD_BYTES)].to_owned()
}

// === impl AccessLogEntry ===

impl AccessLogEntry {
    fn bytes(&self) -> usize {
        let texts = [&self.method, &self.host, &self.path, &self.service, &self.route];
        size_of::<Self>() + texts.iter().map(|text| text.len()).sum::<usize>()
    }
}

// === impl AccessLog ===

impl AccessLog {
    pub(crate) fn new(id: u64) -> AccessLog {
        AccessLog { id, buffer: Mutex::default() }
    }

    /// Appends an entry and assigns its sequence number.
    pub(crate) fn append(&self, mut entry: AccessLogEntry) {
        let mut buffer = self.buffer.lock();
        entry.sequence = buffer.next_sequence;
        buffer.next_sequence += 1;
        buffer.bytes += entry.bytes();
        buffer.entries.push_back(entry);
        while buffer.bytes > MAX_LOG_BYTES
            && let Some(oldest) = buffer.entries.pop_front()
        {
            buffer.bytes -= oldest.bytes();
        }
    }

    /// Frees all entries. The numbering continues, so that cursors stay valid.
    pub(crate) fn clear(&self) {
        let mut buffer = self.buffer.lock();
        (buffer.entries, buffer.bytes) = (VecDeque::new(), 0);
    }

    pub(crate) fn read(&self, query: &AccessLogQuery) -> AccessLogPage {
        let matches = |entry: &&AccessLogEntry| {
            query.since.is_none_or(|since| entry.time >= since)
                && query.service.as_ref().is_none_or(|service| entry.service == *service)
        };
        let buffer = self.buffer.lock();
        let end = buffer.next_sequence;
        let first = end - buffer.entries.len() as u64;
        let start = match (query.cursor, query.tail) {
            (Some(cursor), _) if cursor.log_id == self.id => cursor.next.min(end),
            (Some(_), _) => 0,
            (None, Some(tail)) => {
                buffer.entries.iter().rev().filter(matches).take(tail).last().map_or(end, |entry| entry.sequence)
            }
            (None, None) => first,
        };
        let cursor = AccessLogCursor { log_id: self.id, next: end };
        let mut page = AccessLogPage { cursor, missed: first.saturating_sub(start), ..AccessLogPage::default() };
        let mut bytes = 0;
        for entry in buffer.entries.range(start.saturating_sub(first) as usize..).filter(matches) {
            if bytes >= MAX_PAGE_BYTES {
                (page.cursor.next, page.has_more) = (entry.sequence, true);
                break;
            }
            bytes += entry.bytes();
            page.entries.push(entry.clone());
        }
        page
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_with(count: u64, path: &str) -> AccessLog {
        let log = AccessLog::new(7);
        for second in 0..count {
            log.append(AccessLogEntry {
                sequence: 0,
                time: Duration::from_secs(second),
                client: [192, 0, 2, 7].into(),
                method: "GET".into(),
                host: "a.org".into(),
                path: truncated(path),
                status: 200,
                duration: Duration::ZERO,
                service: if second % 2 == 0 { "even" } else { "odd" }.into(),
                route: "a.org".into(),
                backend: None,
            });
        }
        log
    }

    #[test]
    fn cleared_entries_count_as_missed() {
        let log = log_with(5, "/");
        log.clear();
        let cursor = Some(AccessLogCursor { log_id: 7, next: 3 });
        let page = log.read(&AccessLogQuery { cursor, ..AccessLogQuery::default() });
        assert_eq!((page.entries.len(), page.missed, page.cursor.next), (0, 2, 5));
    }

    #[test]
    fn query_selects_by_time_tail_service_and_cursor() {
        let (log, all) = (log_with(5, "/"), AccessLogQuery::default);
        let cursor = |log_id, next| Some(AccessLogCursor { log_id, next });
        for (query, expected) in [
            (AccessLogQuery { since: Some(Duration::from_secs(3)), ..all() }, &[3, 4][..]),
            (AccessLogQuery { tail: Some(2), service: Some("even".into()), ..all() }, &[2, 4]),
            (AccessLogQuery { tail: Some(0), ..all() }, &[]),
            (AccessLogQuery { tail: Some(0), cursor: cursor(7, 4), ..all() }, &[4]),
            (AccessLogQuery { cursor: cursor(7, u64::MAX), ..all() }, &[]),
            (AccessLogQuery { cursor: cursor(8, 4), ..all() }, &[0, 1, 2, 3, 4]),
        ] {
            let page = log.read(&query);
            let found: Vec<u64> = page.entries.iter().map(|entry| entry.sequence).collect();
            assert_eq!((&found[..], page.cursor.next), (expected, 5), "{query:?}");
        }
    }

    #[test]
    fn slow_reader_learns_how_many_entries_it_missed() {
        let log = log_with(10_000, &"€".repeat(MAX_FIELD_BYTES));
        assert!(log.buffer.lock().bytes <= MAX_LOG_BYTES);
        let (mut cursor, mut has_more, mut read, mut missed) = (AccessLogCursor { log_id: 7, next: 0 }, true, 0, 0);
        while has_more {
            let page = log.read(&AccessLogQuery { cursor: Some(cursor), ..AccessLogQuery::default() });
            (read, missed) = (read + page.entries.len() as u64, missed + page.missed);
            (cursor, has_more) = (page.cursor, page.has_more);
        }
        assert!(missed > 0);
        assert_eq!(read + missed, 10_000);
    }
}
