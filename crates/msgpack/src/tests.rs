//! Compares this crate with `rmp_serde`, on a type that uses every part of serde's data model that the product does.

use super::*;
use proptest::prelude::*;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Value {
    Unit,
    UnitStruct(Empty),
    Scalars { flag: bool, letter: char, small: (i8, i16, i32, u8, u16, u32), wide: Wide },
    Floats(f32, f64),
    Text(Name),
    Bytes(#[serde(with = "binary")] Vec<u8>),
    Address(IpAddr),
    Outcome(Result<(), Duration>),
    Optional(Option<Box<Value>>),
    List(Vec<Value>),
    Map(BTreeMap<String, Value>),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Empty;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Wide(i64, u64);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Name(String);

mod binary {
    pub(super) fn serialize<S: serde::Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub(super) fn deserialize<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        <&[u8] as serde::Deserialize>::deserialize(deserializer).map(<[u8]>::to_vec)
    }
}

fn values() -> impl Strategy<Value = Value> {
    let wide = (any::<i64>(), any::<u64>(), 0..64).prop_map(|(a, b, shift)| Wide(a >> shift, b >> shift));
    let leaf = prop_oneof![
        Just(Value::Unit),
        Just(Value::UnitStruct(Empty)),
        (any::<(bool, char, (i8, i16, i32, u8, u16, u32))>(), wide)
            .prop_map(|((flag, letter, small), wide)| Value::Scalars { flag, letter, small, wide }),
        (-1e30f32..1e30, -1e300f64..1e300).prop_map(|(a, b)| Value::Floats(a, b)),
        any::<String>().prop_map(|text| Value::Text(Name(text))),
        any::<Vec<u8>>().prop_map(Value::Bytes),
        any::<IpAddr>().prop_map(Value::Address),
        any::<Option<Duration>>().prop_map(|error| Value::Outcome(error.map_or(Ok(()), Err))),
    ];
    leaf.prop_recursive(3, 60, 20, |inner| {
        prop_oneof![
            prop::option::of(inner.clone().prop_map(Box::new)).prop_map(Value::Optional),
            prop::collection::vec(inner.clone(), 0..20).prop_map(Value::List),
            prop::collection::btree_map(any::<String>(), inner, 0..20).prop_map(Value::Map),
        ]
    })
}

fn assert_compatible(value: &Value) {
    let bytes = rmp_serde::to_vec_named(value).unwrap();
    assert!(encode(value).unwrap() == bytes);
    assert_eq!(encoded_len(value), Ok(bytes.len()));
    assert!(decode::<Value>(&bytes).unwrap() == *value);
    decode::<IgnoredAny>(&bytes).unwrap();
}

proptest! {
    #[test]
    fn values_have_the_bytes_of_earlier_releases(value in values()) {
        assert_compatible(&value);
    }

    #[test]
    fn damaged_input_fails_or_means_what_it_meant_before(value in values(), at: prop::sample::Index, byte: u8) {
        let mut bytes = encode(&value).unwrap();
        let at = at.index(bytes.len());
        prop_assert!(decode::<Value>(&bytes[..at]).is_err());
        bytes[at] = byte;
        if let Ok(read) = decode::<Value>(&bytes) {
            // The comparison is of bytes, because a float may have become NaN.
            prop_assert_eq!(encode(&rmp_serde::from_slice::<Value>(&bytes).unwrap()), encode(&read));
        }
    }
}

#[test]
fn each_width_of_a_length_is_compatible() {
    for length in [0, 15, 16, 31, 32, 255, 256, 65_535, 65_536] {
        assert_compatible(&Value::Text(Name("x".repeat(length))));
        assert_compatible(&Value::Bytes(vec![7; length]));
        assert_compatible(&Value::List(vec![Value::Unit; length]));
        assert_compatible(&Value::Map((0..length).map(|key| (key.to_string(), Value::Unit)).collect()));
    }
}

#[test]
fn collection_of_unknown_length_gets_its_header() {
    struct Filtered(u32);
    impl Serialize for Filtered {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            let even = (0..self.0).filter(|n| n % 2 == 0);
            if self.0 > 3 {
                serializer.collect_map(even.map(|n| (n, Filtered(3))))
            } else {
                serializer.collect_seq(even)
            }
        }
    }
    let value = ("before", Filtered(40), "after");
    assert_eq!(encode(&value).unwrap(), rmp_serde::to_vec_named(&value).unwrap());
}

#[test]
fn count_includes_the_header_of_a_collection_of_unknown_length() {
    struct Names(usize);
    impl Serialize for Names {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_seq((0..self.0).filter(|n| n % 2 == 0).map(|n| n.to_string()))
        }
    }
    for limit in [0, 1, 30, 32] {
        let value = (u64::MAX, Names(limit), 7u8);
        assert_eq!(encoded_len(&value), Ok(encode(&value).unwrap().len()), "{limit}");
    }
}

#[test]
fn fields_and_variants_of_other_releases_are_tolerated() {
    #[derive(Debug, PartialEq, Deserialize)]
    enum Kind {
        Known,
        #[serde(other)]
        Unknown,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct Record {
        kind: Kind,
        #[serde(default)]
        count: u32,
    }
    let bytes = encode(&BTreeMap::from([("added", Value::List(vec![Value::Unit])), ("kind", Value::Unit)])).unwrap();
    assert_eq!(decode(&bytes), Ok(Record { kind: Kind::Unknown, count: 0 }));
}

#[test]
fn errors_name_the_fault_without_the_value() {
    let nested = [vec![0x91; DEPTH_MAX], vec![0xc0]].concat();
    assert!(decode::<IgnoredAny>(&nested[1..]).is_ok());
    for (error, expected) in [
        (decode::<IgnoredAny>(&nested).unwrap_err(), "depth limit exceeded"),
        (decode::<Vec<u8>>(b"\xdd\xff\xff\xff\xff").unwrap_err(), "the data ends too early"),
        (decode::<(u8,)>(b"\x92\x01\x02").unwrap_err(), "a collection is too long by 1"),
        (decode::<Vec<u8>>(b"\xa6secret").unwrap_err(), "invalid type: string, expected a sequence"),
        (decode::<u8>(b"\xc1").unwrap_err(), "unsupported MessagePack marker 0xc1"),
    ] {
        assert_eq!(error.to_string(), expected);
    }
}
