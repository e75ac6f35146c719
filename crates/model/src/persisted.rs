//! The persisted format: MessagePack with field names (see docs/internals/architecture.md). Nodes also exchange it
//! inside protobuf messages, so the input is untrusted.

pub use msgpack::{DEPTH_MAX, Error, decode, encode, encoded_len};

/// The newest store format that this release can read. The first release used format 1.
pub const FORMAT: u32 = 8;

/// The format of [`PREVIOUS_RELEASE`]. Data of every older format still opens.
pub const PREVIOUS_FORMAT: u32 = 7;

/// The only earlier release that can run beside this one, during a rolling upgrade.
pub const PREVIOUS_RELEASE: &str = "0.6.0";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Constraint, DependencyName, NodeDescription, Schedule, ServiceId, ServiceName, Signal, TargetPath, TaskStatus,
        TimeZoneName,
    };

    /// Encodes a map with one unknown field that nests arrays `depth` levels deep.
    fn nested(depth: usize) -> Vec<u8> {
        let mut bytes = b"\x81\xa5bogus".to_vec();
        bytes.extend(std::iter::repeat_n(0x91, depth));
        bytes.push(0xc0);
        bytes
    }

    /// Covers attack 15 in docs/internals/security.md.
    // Promise: store-nesting
    #[test]
    fn attack_15_deep_nesting_is_rejected() {
        assert!(decode::<NodeDescription>(b"\x80").is_err(), "fields are missing");
        for depth in [DEPTH_MAX, 1000, 20_000] {
            let error = decode::<TaskStatus>(&nested(depth)).expect_err("the nesting is too deep");
            assert!(error.to_string().contains("depth limit"), "{depth}: {error}");
        }
        let valid = encode(&TaskStatus::default()).expect("plain data encodes");
        assert_eq!(decode::<TaskStatus>(&valid).expect("a valid status decodes"), TaskStatus::default());
    }

    /// The types in this test run the same validation for user input and for stored data. Stricter validation would
    /// stop managers from loading their existing state, snapshots and log, so a string that any release accepted must
    /// be accepted forever. Never remove an entry from the lists below. To restrict user input, add a check to the API
    /// instead.
    // Promise: store-old
    #[test]
    fn strings_accepted_by_any_release_still_decode() {
        let long = "v".repeat(1000);
        assert_round_trips::<Constraint>(&[
            "node.labels.disk==ssd",
            "node.labels.disk!=ssd",
            "  node.labels.disk  ==  two words  ",
            "node.labels.a.b-c_d==tab\there",
            "node.labels.x==:-_.*()?+[]\\^$|/",
            "node.id==0123456789abcdefghijklmno",
            "node.hostname!=a.b-c",
            "node.ip==10.0.0.0/8",
            "node.ip!=fe80::1",
            "node.ip==no address",
            "node.role==manager",
            "node.role==nobody",
            "node.platform.os==linux",
            "node.platform.arch!=x86_64",
            "engine.labels.gpu==yes",
            "NODE.Hostname==A",
            "nobody.knows==this",
            "_1==2",
            "ab==c",
            &format!("node.labels.long=={long}"),
        ]);
        assert_round_trips::<Schedule>(&[
            "* * * * *",
            "*/5 * * * *",
            "0-59/7 0-23 1-31 1-12 0-7",
            "5/15 3/2 * * *",
            "1,2,3-5,*/20 0 1,15 * *",
            "0 0 29 2 *",
            "0 0 29 2 1",
            "0 0 31 1,3,5 mon-fri",
            "0 0 * JAN,dec Sun,SAT",
            "0 0 * * 7",
            "00 0004 01 0012 *",
            "30\t2  1 * *",
            "*/1000 * * * *",
            "@yearly",
            "@annually",
            "@monthly",
            "@weekly",
            "@daily",
            "@Midnight",
            "@hourly",
        ]);
        assert_round_trips::<TimeZoneName>(&["UTC", "Europe/Zurich", "Mars/Olympus_Mons"]);
        assert_round_trips::<ServiceName>(&["a", "web-1", "A__b--C", &"x".repeat(63)]);
        assert_round_trips::<DependencyName>(&["a", "db.pass-word_2", "nginx.conf", "0", &"x".repeat(64)]);
        assert_round_trips::<TargetPath>(&["token", "/etc/app/site.conf", "a/b c/.d", "/run/secrets/x"]);
        assert_round_trips::<Signal>(&["SIGHUP", "SIGUSR1", "SIGTERM", "SIGRTMIN", "SIGRTMAX"]);
        assert_round_trips::<ServiceId>(&["0123456789abcdefghijklmno", "zzzzzzzzzzzzzzzzzzzzzzzzz"]);
    }

    /// Asserts that each string decodes and re-encodes unchanged.
    fn assert_round_trips<T: serde::de::DeserializeOwned + serde::Serialize>(texts: &[&str]) {
        for text in texts {
            let bytes = encode(text).expect("a string encodes");
            let value: T =
                decode(&bytes).unwrap_or_else(|e| panic!("{text:?} was accepted by an earlier release: {e}"));
            assert_eq!(encode(&value).expect("it encodes"), bytes, "{text:?} re-encodes unchanged");
        }
    }
}
