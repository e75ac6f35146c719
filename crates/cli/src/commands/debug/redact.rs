//! Removes secrets from text that no allowlist can describe: errors, findings and log lines.
//!
//! Such text loses the values that were hidden elsewhere in the bundle, and everything that has the form of a
//! credential. It also loses quotations, because the hidden values are unknown on a worker, while the daemon is down,
//! and after a service has been removed.

use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The replacement for removed text.
pub(super) const REDACTED: &str = "[redacted]";

/// The length of the shortest hidden value that is searched for. Shorter ones would match everywhere.
const MIN_BYTES: usize = 4;
/// A hidden value of this length is also removed from within a word.
const DISTINCT_BYTES: usize = 8;
/// A mix of digits and letters of both cases is taken for an encoded key if it has this length.
const KEY_BYTES: usize = 32;
/// The amount of text that is removed after the start of a PEM block that has no end.
const MAX_PEM_BYTES: usize = 8 << 10;

/// The characters, besides white space, that separate the pieces of a hidden value.
const SEPARATORS: &str = "=:,;&?@/\\'\"`()[]{}<>|";
/// Frequent values of environment variables, and words that messages need.
const COMMON_WORDS: [&str; 12] =
    ["true", "false", "none", "error", "warn", "info", "debug", "trace", "ERROR", "WARN", "INFO", "swarmlite"];
/// The beginnings of the commands that messages suggest in backticks.
const SUGGESTIONS: [&str; 5] = ["swarmlite ", "ssh ", "systemctl ", "journalctl ", "timedatectl "];
/// The prefixes of join tokens, unlock keys, backup keys and dashboard logins.
const TOKEN_PREFIXES: [&str; 4] = ["SWMTKN-", "SWMKEY-", "SWMBAK-", "SWMWEB-"];
/// A name that contains one of these is assumed to name a credential.
const SENSITIVE_NAMES: [&str; 8] = ["pass", "pwd", "secret", "token", "key", "auth", "credential", "signature"];
/// The word after one of these is removed. The last two precede the options of a volume in Docker's mount errors.
const LEAD_INS: [&str; 6] = ["Bearer", "Basic", "password:", "Authorization:", ", data:", "local volume: mount"];
/// The start of an error that ends with the output of an application.
const BACKUP_COMMAND_ERROR: &str = "the backup command in task ";

/// Redacts text, using the values that the bundle hides and keeps.
#[derive(Default)]
pub(super) struct Redactor {
    /// The hidden values, by their first bytes.
    hidden: BTreeMap<[u8; MIN_BYTES], BTreeSet<String>>,
    /// The values that the bundle contains anyway, such as names.
    allowed: BTreeSet<String>,
}

// === impl Redactor ===

impl Redactor {
    /// Records a value that must not appear in text. A message may quote only a piece of it, such as the password in a
    /// URL, so the pieces are recorded too, except for short words.
    pub(super) fn hide(&mut self, value: &str) {
        let is_distinct = |piece: &&str| piece.len() >= DISTINCT_BYTES || !piece.chars().all(char::is_alphabetic);
        let pieces = value.split(|c: char| c.is_whitespace() || SEPARATORS.contains(c)).filter(is_distinct);
        for piece in pieces.chain([value.trim()]) {
            if let Some(start) = piece.as_bytes().first_chunk::<MIN_BYTES>() {
                self.hidden.entry(*start).or_default().insert(piece.to_owned());
            }
        }
    }

    /// Records a value that the bundle contains. It stays in text even if a hidden value is equal to it.
    pub(super) fn allow(&mut self, value: &str) {
        self.allowed.insert(value.to_owned());
    }

    /// Redacts a message.
    pub(super) fn text(&self, text: &str) -> String {
        let mut mask = credential_mask(text);
        self.mask_hidden(text, &mut mask);
        let mut start = 0;
        for line in text.split_inclusive('\n') {
            let line_mask = &mut mask[start..start + line.trim_end().len()];
            self.mask_quotations(line.trim_end(), line_mask);
            if let Some(at) = line.find(BACKUP_COMMAND_ERROR)
                && let Some(colon) = line.trim_end()[at..].find(": ")
            {
                line_mask[at + colon + 2..].fill(true);
            }
            start += line.len();
        }
        apply(text, &mask)
    }

    /// Redacts a log. A line in the format `json` is converted to plain text, because all its values are quotations.
    pub(super) fn log(&self, log: &str) -> String {
        let mut plain = String::new();
        for line in log.lines() {
            let (prefix, rest) = line.split_at(line.find("{\"").unwrap_or(line.len()));
            plain.push_str(prefix);
            match serde_json::from_str::<Value>(rest) {
                Ok(record) => flatten("", &record, &mut plain),
                Err(_) => plain.push_str(rest),
            }
            plain.push('\n');
        }
        self.text(&plain)
    }

    fn is_allowed(&self, value: &str) -> bool {
        self.allowed.contains(value) || COMMON_WORDS.contains(&value)
    }

    fn mask_hidden(&self, text: &str, mask: &mut [bool]) {
        let bytes = text.as_bytes();
        for (start, _) in text.char_indices() {
            let Some(values) = bytes[start..].first_chunk::<MIN_BYTES>().and_then(|key| self.hidden.get(key)) else {
                continue;
            };
            for value in values.iter().filter(|value| bytes[start..].starts_with(value.as_bytes())) {
                let end = start + value.len();
                let is_in_word = bytes[..start].last().is_some_and(u8::is_ascii_alphanumeric)
                    || bytes.get(end).is_some_and(u8::is_ascii_alphanumeric);
                if (value.len() >= DISTINCT_BYTES || !is_in_word) && !self.is_allowed(value) {
                    mask[start..end].fill(true);
                }
            }
        }
    }

    /// Masks the text in double quotes or backticks, unless it is an allowed value or a suggested command. A quotation
    /// without an end extends to the end of the line.
    fn mask_quotations(&self, line: &str, mask: &mut [bool]) {
        let bytes = line.as_bytes();
        let mut next = 0;
        while let Some(offset) = line[next..].find(['"', '`']) {
            let (quote, start) = (bytes[next + offset], next + offset + 1);
            let is_end = |at: &usize| bytes[*at] == quote && bytes[*at - 1] != b'\\';
            let end = (start..bytes.len()).find(is_end).unwrap_or(bytes.len());
            let quoted = &line[start..end];
            let is_suggestion = quote == b'`' && SUGGESTIONS.iter().any(|command| quoted.starts_with(*command));
            if !is_suggestion && !self.is_allowed(quoted) {
                mask[start..end].fill(true);
            }
            next = (end + 1).min(bytes.len());
        }
    }
}

/// Appends the values of a JSON log record as `name=value`.
fn flatten(name: &str, value: &Value, out: &mut String) {
    match value {
        Value::Object(fields) => fields.iter().for_each(|(name, field)| flatten(name, field, out)),
        Value::String(text) => out.push_str(&format!("{name}={} ", text.replace('\n', " "))),
        other => out.push_str(&format!("{name}={other} ")),
    }
}

/// Removes everything that has the form of a credential.
pub(super) fn credentials(text: &str) -> String {
    apply(text, &credential_mask(text))
}

/// Returns for each byte of `text` whether it belongs to a credential.
fn credential_mask(text: &str) -> Vec<bool> {
    let mut mask = vec![false; text.len()];
    for (start, _) in text.match_indices("-----BEGIN") {
        let length = text[start..].find("-----END").unwrap_or(MAX_PEM_BYTES);
        mask[start..text.len().min(start + length)].fill(true);
    }
    let (mut start, mut previous) = (0, "");
    for piece in text.split_inclusive(char::is_whitespace) {
        let word = piece.trim_end();
        let word_mask = &mut mask[start..start + word.len()];
        let follows_flag = previous.starts_with("--") && !previous.contains('=') && is_sensitive(previous);
        if !word.is_empty() {
            let before = text[..start].trim_end();
            if follows_flag || LEAD_INS.iter().any(|lead_in| before.ends_with(*lead_in)) {
                word_mask.fill(true);
            }
            mask_address(word, word_mask);
            mask_keys(word, word_mask);
            previous = word;
        }
        start += piece.len();
    }
    mask
}

/// Masks the user info, path and query of a URL, and the start of `USER:PASSWORD@HOST`.
fn mask_address(word: &str, mask: &mut [bool]) {
    if let Some((scheme, rest)) = word.split_once("://").filter(|(scheme, _)| !scheme.ends_with("unix")) {
        let mask = &mut mask[scheme.len() + "://".len()..];
        let host = rest.rfind('@').unwrap_or(0);
        let path = rest.find(['/', '?', '#']).map_or(rest.len(), |at| at + 1);
        // If an `@` follows the start of the path, the host is ambiguous, and these two ranges cover it.
        mask[..host].fill(true);
        mask[path..].fill(true);
    } else if let Some((user, host)) = word.rsplit_once('@')
        && user.contains(':')
        && !host.starts_with("sha256:")
    {
        mask[..user.len()].fill(true);
    }
}

/// Masks tokens, encoded keys, and the values of environment variables and of sensitive names.
fn mask_keys(word: &str, mask: &mut [bool]) {
    if let Some(at) = TOKEN_PREFIXES.iter().filter_map(|prefix| word.find(*prefix)).min() {
        mask[at..].fill(true);
    }
    for (at, _) in word.match_indices('=') {
        let name = word[..at].rsplit(|c: char| !c.is_ascii_alphanumeric() && !"_-.".contains(c)).next().unwrap_or("");
        let is_variable = name.contains(|c: char| c.is_ascii_uppercase()) && !name.contains(char::is_lowercase);
        if is_variable || is_sensitive(name) {
            mask[at + 1..].fill(true);
            break;
        }
    }
    let mut start = 0;
    for run in word.as_bytes().split(|byte| !byte.is_ascii_alphanumeric() && !b"+/_-".contains(byte)) {
        if run.len() >= KEY_BYTES
            && run.iter().any(u8::is_ascii_digit)
            && run.iter().any(u8::is_ascii_lowercase)
            && run.iter().any(u8::is_ascii_uppercase)
        {
            mask[start..start + run.len()].fill(true);
        }
        start += run.len() + 1;
    }
}

fn is_sensitive(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SENSITIVE_NAMES.iter().any(|part| name.contains(*part))
}

/// Replaces each masked range with [`REDACTED`], and drops the characters that control a terminal.
fn apply(text: &str, mask: &[bool]) -> String {
    let (mut out, mut was_masked) = (String::new(), false);
    for (at, c) in text.char_indices() {
        if mask[at] && !was_masked {
            out.push_str(REDACTED);
        } else if !mask[at] && (!c.is_control() || matches!(c, '\n' | '\t')) {
            out.push(c);
        }
        was_masked = mask[at];
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_removed_without_knowing_them() {
        for (text, expected) in [
            ("join with SWMTKN-1-a-b failed", "join with * failed"),
            ("POST https://me:pw@example.org/hook?a=b failed", "POST https://*@example.org/* failed"),
            ("https://me:p/w@example.org", "https://*"),
            ("me:pw@tcp(db)", "*@tcp(db)"),
            ("run --password pw DB=pw api_key=pw task=1", "run --password * DB=* api_key=* task=1"),
            ("Bearer pw", "Bearer *"),
            ("local volume: mount //nas/a:/b, data: user=me: denied", "local volume: mount * data: * denied"),
            (r#"exec: "run \"pw\" now": not found"#, r#"exec: "*": not found"#),
            ("invalid `pw\nnext line", "invalid `*\nnext line"),
            ("-----BEGIN KEY-----\npw\n-----END KEY-----", "*-----END KEY-----"),
            ("got MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE7Ucus0X.", "got *."),
            (
                "the backup command in task t exited with code 1: pw",
                "the backup command in task t exited with code 1: *",
            ),
        ] {
            assert_eq!(Redactor::default().text(text), expected.replace('*', REDACTED));
        }
    }

    #[test]
    fn useful_text_is_kept() {
        let mut redactor = Redactor::default();
        redactor.allow("web");
        for value in ["web", "1", "error", "port"] {
            redactor.hide(value);
        }
        for text in [
            "service \"web\" has 0/1 replicas: see `swarmlite service why web`",
            "No such image: example.org:5000/shop:1@sha256:0123456789abcdef0123456789abcdef",
            "transport error at unix:///run/swarmlite.sock",
        ] {
            assert_eq!(redactor.text(text), text);
        }
    }

    #[test]
    fn pieces_of_hidden_values_are_removed() {
        let mut redactor = Redactor::default();
        redactor.hide("postgres://shop:swordfish@db/shop?pin=4711");
        assert_eq!(redactor.text("xswordfishx 4711 shop"), "x[redacted]x [redacted] shop");
    }

    #[test]
    fn json_logs_stay_readable() {
        let line = r#"node1 swarmlite[7]: {"fields":{"message":"cannot run \"pw\" here"}}"#;
        assert_eq!(Redactor::default().log(line), "node1 swarmlite[7]: message=cannot run \"[redacted]\" here \n");
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_accepted(text in "(://|-----BEGIN|SWMKEY-|the backup command in task |[a-cé\u{a0}A1@:/=\"`\\\\{ \n]){0,40}") {
            let mut redactor = Redactor::default();
            redactor.hide(&text);
            redactor.text(&text);
            redactor.log(&text);
        }
    }
}
