//! Replaces values that differ between runs (IDs, times, addresses and versions) with placeholders, so that the CLI
//! output for Docker Swarm and Swarmlite can be compared.

use std::net::Ipv4Addr;

/// The length of a swarm object's ID.
const ID_LEN: usize = 25;
/// The length of a truncated ID in tables.
const SHORT_ID_LEN: usize = 12;
/// The prefix of MAC addresses that are derived from the swarm's address pool.
const POOL_MAC_PREFIX: &str = "02:42:0a:00:";
const CONTAINER_ID_LEN: usize = 64;

/// Masks the output of one command. `known` lists additional values to mask, such as the node's hostname, as `(value,
/// placeholder)` pairs.
pub(crate) fn mask(text: &str, known: &[(String, String)]) -> String {
    let mut text = text.replace('\t', "  ");
    for (word, placeholder) in known.iter().filter(|(word, _)| !word.is_empty()) {
        text = replace_word(&text, word, placeholder);
    }
    let table_of_ids =
        text.lines().next().is_some_and(|head| head.starts_with("ID ") || head.starts_with("NETWORK ID "));
    let lines = text.lines().filter(|line| !is_progress(line));
    let lines = lines.enumerate().map(|(index, line)| {
        let line = if table_of_ids && index > 0 || line.len() == SHORT_ID_LEN && is_id(line) {
            mask_short_id(line)
        } else {
            line.to_string()
        };
        let indent: String = line.chars().take_while(|char| *char == ' ').collect();
        indent + &mask_date(&mask_relative_times(&normalize_gaps(&mask_words(line.trim()))))
    });
    lines.collect::<Vec<_>>().join("\n").trim_end().to_string()
}

/// Returns whether a line is progress output, which depends on timing.
fn is_progress(line: &str) -> bool {
    let line = line.trim();
    let counts = line.split_once(':').is_some_and(|(prefix, _)| {
        let parts: Vec<&str> = prefix.split('/').collect();
        parts.len() == 2 && parts.iter().all(|part| part.trim().parse::<u32>().is_ok())
    });
    let node = line.starts_with("HOST: ");
    counts
        || node
        || line.starts_with("overall progress:")
        || line.starts_with("job progress:")
        || line.starts_with("job complete")
        || line.starts_with("verify: Waiting")
}

/// Masks the truncated ID in the first column of a table row.
fn mask_short_id(line: &str) -> String {
    match line.split_once(' ') {
        None if line.len() == SHORT_ID_LEN => "ID".into(),
        Some((first, rest)) if first.len() == SHORT_ID_LEN => format!("ID  {rest}"),
        _ => line.to_string(),
    }
}

fn is_hexadecimal(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns whether `word` is an IP address from the swarm's address pool. These addresses depend on the order of
/// allocation. Excludes the ingress network's subnet and gateway, which are always the same.
fn is_from_pool(word: &str) -> bool {
    word.parse::<Ipv4Addr>().is_ok_and(|address| match address.octets() {
        [10, 0, 0, 0 | 1] => false,
        [10, 0, ..] => true,
        _ => false,
    })
}

fn is_id(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
}

/// Masks words that are IDs or times. A word consists of letters, digits and the punctuation used in times.
fn mask_words(line: &str) -> String {
    let mut masked = String::new();
    let mut word = String::new();
    for char in line.chars().chain(['\n']) {
        if char.is_ascii_alphanumeric() || "+-:.".contains(char) {
            word.push(char);
            continue;
        }
        // Logs name a task as `web.1.SHORTID@node`.
        match word.rsplit_once('.') {
            Some((name, id)) if char == '@' && id.len() == SHORT_ID_LEN => masked.extend([name, ".ID"]),
            // A container's short ID. It is masked only inside a JSON string, because elsewhere it could be a number.
            None if char == '"' && word.len() == SHORT_ID_LEN && is_hexadecimal(&word) => masked.push_str("CONTAINER"),
            _ => masked.push_str(&masked_word(&word)),
        }
        word.clear();
        if char != '\n' {
            masked.push(char);
        }
    }
    masked
}

fn masked_word(word: &str) -> String {
    if is_time(word) {
        return "TIME".into();
    }
    if is_from_pool(word) {
        return "ADDRESS".into();
    }
    if word.starts_with(POOL_MAC_PREFIX) {
        return "MAC".into();
    }
    // An ID may be part of a name, as in `web.1.ID`.
    let part = |part: &str| match part.len() {
        ID_LEN if is_id(part) => "ID".to_string(),
        CONTAINER_ID_LEN if is_hexadecimal(part) => "CONTAINER".to_string(),
        _ => part.to_string(),
    };
    let mut masked = String::new();
    let mut rest = word;
    while let Some(at) = rest.find(['.', ':', '+', '-']) {
        masked.push_str(&part(&rest[..at]));
        masked.push_str(&rest[at..=at]);
        rest = &rest[at + 1..];
    }
    masked + &part(rest)
}

/// Recognizes RFC 3339 times, such as `2026-01-02T03:04:05.678Z`.
fn is_time(word: &str) -> bool {
    let bytes = word.as_bytes();
    bytes.len() >= 20
        && bytes[4] == b'-'
        && bytes[7] == b'-'
        && bytes[10] == b'T'
        && bytes[13] == b':'
        && bytes[..4].iter().all(u8::is_ascii_digit)
}

/// Normalizes the gaps between columns, whose width depends on the content.
fn normalize_gaps(line: &str) -> String {
    let columns: Vec<&str> = line.split("  ").map(str::trim).filter(|column| !column.is_empty()).collect();
    columns.join("  ")
}

/// Masks relative times such as `3 seconds ago`, `About a minute ago` and `Less than a second ago`.
fn mask_relative_times(line: &str) -> String {
    let units = ["second", "seconds", "minute", "minutes", "hour", "hours"];
    let starts = |word: &&str| word.parse::<u32>().is_ok() || ["About", "about", "Less", "less"].contains(word);
    let mut masked: Vec<&str> = Vec::new();
    for word in line.split(' ') {
        let counted = word == "ago" && masked.last().is_some_and(|unit| units.contains(unit));
        if counted && let Some(start) = masked.iter().rposition(starts) {
            masked.truncate(start);
            masked.push("WHILE");
        }
        masked.push(word);
    }
    masked.join(" ")
}

/// Masks a date in the form `2026-01-02 03:04:05.678 +0000 utc`.
fn mask_date(line: &str) -> String {
    match line.strip_suffix(" +0000 utc").and_then(|rest| rest.rsplitn(3, ' ').nth(2)) {
        Some(before) => format!("{before} TIME"),
        None => line.to_string(),
    }
}

/// Replaces whole-word occurrences of `word`.
fn replace_word(text: &str, word: &str, placeholder: &str) -> String {
    let part = |char: Option<char>| char.is_some_and(|char| char.is_ascii_alphanumeric());
    let mut replaced = String::new();
    let mut rest = text;
    while let Some(at) = rest.find(word) {
        let (before, after) = (&rest[..at], &rest[at + word.len()..]);
        let alone = !part(before.chars().next_back()) && !part(after.chars().next());
        replaced.push_str(before);
        replaced.push_str(if alone { placeholder } else { word });
        rest = after;
    }
    replaced + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: cli-compare
    #[test]
    fn run_specific_values_are_masked() {
        let id = "abcdefghijklmnopqrstuvwx1";
        let container = "0123456789abcdef".repeat(4);
        for (text, expected) in [
            (id.to_string(), "ID".to_string()),
            (format!("web.1.{id} runs"), "web.1.ID runs".into()),
            (format!("\"ContainerID\": \"{container}\","), "\"ContainerID\": \"CONTAINER\",".into()),
            ("\"CreatedAt\": \"2026-01-02T03:04:05.123456Z\"".into(), "\"CreatedAt\": \"TIME\"".into()),
            ("r1.1   h1   Running 3 seconds ago".into(), "r1.1  HOST  Running WHILE ago".into()),
            ("Running about a minute ago".into(), "Running WHILE ago".into()),
            ("Running About a minute ago x".into(), "Running WHILE ago x".into()),
            ("Running less than a second ago".into(), "Running WHILE ago".into()),
            ("Created at:  2026-11-22 07:23:34.194240443 +0000 utc".into(), "Created at:  TIME".into()),
            ("  Started:\t4 seconds ago".into(), "  Started:  WHILE ago".into()),
            ("qu8uuguvhopd".into(), "ID".into()),
            ("NETWORK ID     NAME\n3gt3je5sxqbz   nls".into(), "NETWORK ID  NAME\nID  nls".into()),
            ("[\"ec14a431a1b4\"] 600000000000".into(), "[\"CONTAINER\"] 600000000000".into()),
            ("10.0.0.1 10.0.3.7/24 10.91.0.7 02:42:0a:00:03:07".into(), "10.0.0.1 ADDRESS/24 10.91.0.7 MAC".into()),
            ("log.1.qu8uuguvhopd@h1  | a b".into(), "log.1.ID@HOST  | a b".into()),
            ("long ago".into(), "long ago".into()),
            (format!("ID     NAME\n{}   web", &id[..12]), "ID  NAME\nID  web".into()),
            (
                "overall progress: 0 out of 2 tasks\n1/2:  \n1/2: running\nverify: Waiting 5 seconds\nv".into(),
                "v".into(),
            ),
            ("  Env: [A=b]  ".into(), "  Env: [A=b]".into()),
            ("localhost/swarmlite-web:1".into(), "localhost/swarmlite-web:1".into()),
            ("h1 h11 (h1)".into(), "HOST h11 (HOST)".into()),
        ] {
            assert_eq!(mask(&text, &[("h1".into(), "HOST".into())]), expected);
        }
    }
}
