//! Fuzzes the readers of Docker's swarm state. Every input is parsed four ways: as a key file, a Raft snapshot, a Raft
//! log segment and a task database.

use super::{InputRunner, Target, ensure};
use migrate::{DataKeys, raft::Reader};

const KEYS: &str = include_str!("../../../crates/migrate/tests/data/plain.keys");
const LOG: &[u8] = include_bytes!("../../../crates/migrate/tests/data/plain.wal");
const SNAPSHOT: &[u8] = include_bytes!("../../../crates/migrate/tests/data/locked.snap");
const TASKS: &[u8] = include_bytes!("../../../crates/migrate/tests/data/tasks.db");

pub(super) const TARGET: Target = Target {
    name: "docker-state",
    about: "Docker's Raft log, snapshots, keys and task database: migrate::raft, migrate::task_db",
    corpus,
    dictionary: &[b"raft-dek: ", b"raft-dek-pending: ", b"data", b"status", &[0; 8], &[0xff; 10], b"\x80\x04"],
    bytes_max: 128 << 10,
    start,
};

/// Wraps `value` in nested protobuf fields. `path` lists the field numbers, from the outermost to the innermost.
fn nested(path: &[u32], value: &[u8]) -> Vec<u8> {
    path.iter().rfold(value.to_vec(), |value, field| {
        let mut message = Vec::new();
        prost::encoding::bytes::encode(*field, &value, &mut message);
        message
    })
}

/// Encodes a protobuf message with the checksum of `data` in field number `field`, and `data` in `field + 1`.
fn with_checksum(field: u32, data: &[u8]) -> Vec<u8> {
    let mut message = nested(&[field + 1], data);
    prost::encoding::uint32::encode(field, &crc32c::crc32c(data), &mut message);
    message
}

fn corpus() -> Vec<Vec<u8>> {
    let (service, secret) = (nested(&[3, 2, 1, 10, 64], b"login"), nested(&[3, 2], b"secret"));
    let actions = [nested(&[2, 3], &service), nested(&[2, 7], &secret)].concat();
    let store = nested(&[3], &[nested(&[2], &service), nested(&[6], &secret)].concat());
    let entry = [b"\x18\x01".to_vec(), nested(&[4, 2], &actions)].concat();
    vec![KEYS.into(), LOG.into(), SNAPSHOT.into(), TASKS.into(), entry, nested(&[1, 2], &store)]
}

fn start() -> InputRunner {
    Box::new(|input| {
        let _ = DataKeys::parse(&String::from_utf8_lossy(input), None);
        // A mutated input rarely has a correct checksum. To reach the code after that check, also wrap the input in a
        // snapshot and a log record with valid checksums.
        let record = [b"\x08\x02".to_vec(), with_checksum(2, input)].concat();
        let segment = [&(record.len() as u64).to_le_bytes()[..], &record].concat();
        for (snapshot, segment) in [(input, input), (&with_checksum(1, input)[..], &segment[..])] {
            let mut reader = Reader::new(DataKeys::parse(KEYS, None).map_err(|error| error.to_string())?);
            let _ = (reader.read_snapshot(snapshot), reader.read_segment(segment, true), reader.finish());
        }
        let mut database = input.to_vec();
        let tasks = migrate::task_db::rewind(&mut database).unwrap_or(0);
        let changed = if database == input { 0 } else { database.iter().zip(input).filter(|(a, b)| a != b).count() };
        // `rewind` may overwrite only each task's desired state and observed state. Each state takes two bytes.
        ensure(changed <= 4 * tasks, || format!("{changed} bytes changed for {tasks} tasks"))
    })
}
