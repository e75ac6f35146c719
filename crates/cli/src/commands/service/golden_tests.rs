//! Compares the JSON that flags produce with recorded requests of the Docker CLI (`tests/golden`).

use super::spec_tests::{created, updated};
use serde_json::{Map, Value};

/// One line of a recording: the flags and their result.
struct RecordedCase {
    flags: String,
    result: Result<Vec<(String, Value)>, String>,
}

fn recorded(text: &str) -> Vec<RecordedCase> {
    let lines = text.lines().filter(|l| !l.is_empty() && !l.starts_with('#') && !l.starts_with("service =>"));
    lines
        .map(|line| {
            let (flags, result) = line.split_once(" => ").unwrap_or_else(|| panic!("no result in {line}"));
            let result = match result.strip_prefix("! ") {
                Some(error) => Err(error.to_owned()),
                None => Ok(serde_json::from_str(result).unwrap_or_else(|e| panic!("{e} in {line}"))),
            };
            RecordedCase { flags: flags.to_owned(), result }
        })
        .collect()
}

/// Sets the value at a JSON pointer, creating parent objects as needed. `null` removes the value.
fn set_pointer(into: &mut Value, pointer: &str, value: Value) {
    let (parent, key) = pointer.rsplit_once('/').unwrap();
    let mut at = into;
    for part in parent.split('/').skip(1) {
        let map = at.as_object_mut().unwrap();
        at = map.entry(unescaped(part)).or_insert_with(|| Value::Object(Map::new()));
    }
    let map = at.as_object_mut().unwrap();
    if value.is_null() { drop(map.remove(&unescaped(key))) } else { drop(map.insert(unescaped(key), value)) }
}

fn unescaped(part: &str) -> String {
    part.replace("~1", "/").replace("~0", "~")
}

/// Removes `null` fields, which Go treats as absent.
fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(map) => {
            map.into_iter().filter(|(_, v)| !v.is_null()).map(|(k, v)| (k, without_nulls(v))).collect()
        }
        Value::Array(list) => list.into_iter().map(without_nulls).collect(),
        other => other,
    }
}

/// Compares our output with the recording and returns one entry per mismatch.
fn compare(text: &str, before: &Value, ours: impl Fn(&[&str]) -> Result<Value, String>) -> Vec<String> {
    let mut mismatches = Vec::new();
    for case in recorded(text) {
        let words = crate::opts::words(&case.flags).unwrap();
        let got = ours(&words.iter().map(String::as_str).collect::<Vec<_>>()).map(without_nulls);
        let want = case.result.map(|changes| {
            let mut want = before.clone();
            changes.into_iter().for_each(|(pointer, value)| set_pointer(&mut want, &pointer, value));
            without_nulls(want)
        });
        if got != want {
            mismatches.push(format!("{}\n  ours   {got:?}\n  docker {want:?}", case.flags));
        }
    }
    mismatches
}

// Promise: cli-json
#[test]
fn create_matches_docker_recording() {
    let text = include_str!("../../../tests/golden/create.txt");
    let before = created(&["nginx"]).unwrap();
    let mismatches = compare(text, &before, |flags| created(&[flags, &["nginx"]].concat()));
    assert!(recorded(text).len() > 100 && mismatches.is_empty(), "{}", mismatches.join("\n"));
}

// Promise: cli-json
#[test]
fn update_matches_docker_recording() {
    let text = include_str!("../../../tests/golden/update.txt");
    let line = text.lines().find_map(|l| l.strip_prefix("service => ")).unwrap();
    let before: Value = serde_json::from_str(line).unwrap();
    let mismatches = compare(text, &before, |flags| updated(&before, flags));
    assert!(recorded(text).len() > 60 && mismatches.is_empty(), "{}", mismatches.join("\n"));
}
