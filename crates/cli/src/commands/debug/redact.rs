//! Removes secrets from text that no allowlist can describe: errors, findings and log lines.
//!
//! Such text loses the values that were hidden elsewhere in the bundle, and everything that has the form of a
//! credential. It also loses quotations, because the hidden values are unknown on a worker, while the daemon is down,
//! and after a service has been removed.

use model::BackupCommandFailure;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};

/// The replacement for removed text.
pub(super) const REDACTED: &str = "[redacted]";

/// The length of the shortest hidden value that is searched for. Shorter ones would match everywhere.
const MIN_BYTES: usize = 4;
/// A hidden value of this length is also removed from within a word.
const DISTINCT_BYTES: usize = 8;
/// A mix of digits and letters of both cases is taken for an encoded key if it has this length.
const KEY_BYTES: usize = 32;
/// How far the name around a hidden value is followed in each direction.
const MAX_NAME_BYTES: usize = 255;
/// The amount of text that is removed after the start of a PEM block that has no end.
const MAX_PEM_BYTES: usize = 8 << 10;

/// The characters, besides white space, that separate the pieces of a hidden value.
const SEPARATORS: &str = "=:,;&?@/\\'\"`()[]{}<>|";
/// Frequent values of environment variables, and words that messages need.
const COMMON_WORDS: &str = "true false none error warn info debug trace ERROR WARN INFO DEBUG swarmlite docker swarm \
    container connection default disabled enabled failed localhost network node service task timeout unhealthy";
/// The fields of the daemon's log lines that hold messages, names or keywords. The format `text` puts them in quotes.
const LOG_FIELDS: &str = "reason why error err message cause step duty kind trigger phase volumes host addr record \
    container network image plugin service task method path caller signal version from until expires";
/// The beginnings of the commands that messages suggest in backticks.
const SUGGESTIONS: [&str; 5] = ["swarmlite ", "ssh ", "systemctl ", "journalctl ", "timedatectl "];
/// The prefixes of join tokens, unlock keys, backup keys and dashboard logins.
const TOKEN_PREFIXES: [&str; 4] = ["SWMTKN-", "SWMKEY-", "SWMBAK-", "SWMWEB-"];
/// A name that contains one of these is assumed to name a credential.
const SENSITIVE_NAMES: [&str; 8] = ["pass", "pwd", "secret", "token", "key", "auth", "credential", "signature"];
/// The word after one of these is removed. The last two precede the options of a volume in Docker's mount errors.
const LEAD_INS: [&str; 6] = ["Bearer", "Basic", "password:", "Authorization:", ", data:", "local volume: mount"];

/// Redacts text, using the values that the bundle hides and keeps.
#[derive(Default)]
pub(super) struct Redactor {
    /// The hidden values, by their first bytes.
    hidden: BTreeMap<[u8; MIN_BYTES], BTreeSet<Vec<u8>>>,
    /// The values that the bundle contains anyway, such as names.
    allowed: BTreeSet<String>,
}

// === impl Redactor ===

impl Redactor {
    /// Records a value that must not appear in text. A message may quote only a piece of it, such as the password in a
    /// URL, so the pieces are recorded too, except for short words.
    pub(super) fn hide(&mut self, value: &str) {
        let is_distinct = |piece: &&str| piece.len() >= DISTINCT_BYTES || !piece.chars().all(char::is_alphabetic);
        let pieces = value.split(is_separator).filter(is_distinct);
        for piece in pieces.chain([value.trim()]) {
            if let Some(start) = piece.as_bytes().first_chunk::<MIN_BYTES>() {
                self.hidden.entry(*start).or_default().insert(piece.as_bytes().to_vec());
            }
        }
    }

    /// Records a value that the bundle contains. It and its pieces stay in text even if they contain a hidden value,
    /// because a gap in a known name would reveal that value.
    pub(super) fn allow(&mut self, value: &str) {
        if self.allowed.contains(value) {
            return;
        }
        let value = credentials(value);
        let pieces = value.split(is_separator).chain([value.as_str()]);
        self.allowed.extend(pieces.filter(|piece| !piece.is_empty()).map(str::to_owned));
    }

    /// Redacts a message.
    pub(super) fn text(&self, text: &str) -> String {
        let mut mask = credential_mask(text);
        self.mask_hidden(text, &mut mask);
        let mut start = 0;
        for whole in text.split_inclusive('\n') {
            let line = whole.trim_end();
            let line_mask = &mut mask[start..start + line.len()];
            self.mask_quotations(line, line_mask);
            if let Some(at) = BackupCommandFailure::private_start(line) {
                line_mask[at..].fill(true);
            }
            // An error in `daemon.toml` shows the line of the file as `NUMBER | TEXT`.
            if let Some((before, _)) = line.split_once(" | ")
                && before.ends_with(|c: char| c.is_ascii_digit())
            {
                line_mask[before.len() + " | ".len()..].fill(true);
            }
            start += whole.len();
        }
        apply(text, &mask)
    }

    /// Redacts a log. The quotes that the log format adds are removed first, so that the messages in them are kept.
    pub(super) fn log(&self, log: &str) -> String {
        let mut plain = String::new();
        for line in log.lines() {
            let (prefix, rest) = line.split_at(line.find("{\"").unwrap_or(line.len()));
            match serde_json::from_str::<Value>(rest) {
                // Other JSON is part of a message, and keeps its quotes.
                Ok(record) if record["fields"].is_object() => {
                    plain.push_str(prefix);
                    flatten("", &record, &mut plain);
                }
                _ => unquote_fields(line, &mut plain),
            }
            plain.push('\n');
        }
        self.text(&plain)
    }

    fn is_allowed(&self, value: &str) -> bool {
        self.allowed.contains(value) || COMMON_WORDS.split(' ').any(|word| word == value)
    }

    /// Returns whether a match of a hidden value is an allowed value or a part of one, such as `shop` in `shop_web`.
    fn is_within_allowed(&self, text: &str, found: Range<usize>) -> bool {
        let is_name = |byte: &&u8| byte.is_ascii_alphanumeric() || b"_-.".contains(byte);
        let bytes = text.as_bytes();
        let start = found.start - bytes[..found.start].iter().rev().take(MAX_NAME_BYTES).take_while(is_name).count();
        let after = bytes[found.end..].iter().take(MAX_NAME_BYTES).take_while(is_name).count();
        // A dot may end the sentence, or the service's name in the name of a task.
        let to_dot = bytes[found.end..found.end + after].iter().take_while(|byte| **byte != b'.').count();
        let names = [start..found.end + after, start..found.end + to_dot, found];
        names.into_iter().any(|name| self.is_allowed(text[name].trim_end_matches('.')))
    }

    fn mask_hidden(&self, text: &str, mask: &mut [bool]) {
        let bytes = text.as_bytes();
        for (start, _) in text.char_indices() {
            let mut rest = &bytes[start..];
            let Some(values) = rest.first_chunk::<MIN_BYTES>().and_then(|key| self.hidden.get(key)) else { continue };
            // Many values can have the same first bytes. A value with which `rest` starts is also a prefix of the last
            // value that sorts before `rest`, so each step shortens `rest` to what these two have in common.
            while let Some(value) = values.range::<[u8], _>((Bound::Unbounded, Bound::Included(rest))).next_back() {
                let common = value.iter().zip(rest).take_while(|(a, b)| a == b).count();
                if common < value.len() {
                    rest = &rest[..common];
                    continue;
                }
                let end = start + common;
                let is_in_word = bytes[..start].last().is_some_and(u8::is_ascii_alphanumeric)
                    || bytes.get(end).is_some_and(u8::is_ascii_alphanumeric);
                if (common >= DISTINCT_BYTES || !is_in_word) && !self.is_within_allowed(text, start..end) {
                    mask[start..end].fill(true);
                    break;
                }
                rest = &rest[..common - 1];
            }
        }
    }

    /// Masks the text in quotes, unless it is an allowed value, a suggested command or a misspelled setting.
    fn mask_quotations(&self, line: &str, mask: &mut [bool]) {
        let mut next = 0;
        while let Some(Range { start, end }) = next_quotation(line, next) {
            next = end + 1;
            let (before, quoted) = (&line[..start], &line[start..end]);
            let is_suggestion = before.ends_with('`') && SUGGESTIONS.iter().any(|command| quoted.starts_with(*command));
            if is_suggestion || before.ends_with("unknown field `") || self.is_allowed(quoted) {
                continue;
            }
            // If text follows directly, the second quote has opened an inner quotation, so the end is unknown.
            if line.as_bytes().get(next).is_some_and(|byte| !b" ,.:;)]}".contains(byte)) {
                mask[start..].fill(true);
                return;
            }
            mask[start..end].fill(true);
        }
    }
}

fn is_separator(c: char) -> bool {
    c.is_whitespace() || SEPARATORS.contains(c)
}

/// Returns the text within the first pair of double quotes, single quotes or backticks from the offset `from` on. A
/// quotation without an end extends to the end of the line.
fn next_quotation(line: &str, from: usize) -> Option<Range<usize>> {
    let bytes = line.as_bytes();
    let open = (from..bytes.len()).find(|at| match bytes[*at] {
        b'"' | b'`' => true,
        // An apostrophe follows a word.
        b'\'' => bytes[..*at].last().is_none_or(|before| b" =([".contains(before)),
        _ => false,
    })?;
    let mut end = open + 1;
    while end < bytes.len() && bytes[end] != bytes[open] {
        end += if bytes[end] == b'\\' { 2 } else { 1 };
    }
    Some(open + 1..end.min(bytes.len()))
}

/// Appends a log line in the format `text`, without the quotes and escapes in the values of [`LOG_FIELDS`].
fn unquote_fields(line: &str, out: &mut String) {
    let (mut copied, mut next) = (0, 0);
    while let Some(Range { start, end }) = next_quotation(line, next) {
        next = end + 1;
        let Some(before) = line[..start].strip_suffix("=\"") else { continue };
        if !LOG_FIELDS.split(' ').any(|name| before.strip_suffix(name).is_some_and(|rest| rest.ends_with(' '))) {
            continue;
        }
        out.push_str(&line[copied..start - 1]);
        let mut is_escaped = false;
        for c in line[start..end].chars() {
            match (is_escaped, c) {
                (false, '\\') => {}
                (true, 'n' | 'r' | 't') => out.push(' '),
                _ => out.push(c),
            }
            is_escaped = !is_escaped && c == '\\';
        }
        copied = next.min(line.len());
    }
    out.push_str(&line[copied..]);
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
    let (mut ends, mut masked) = (text.match_indices("-----END").map(|(at, _)| at).peekable(), 0_usize);
    for (start, _) in text.match_indices("-----BEGIN") {
        while ends.next_if(|end| *end < start).is_some() {}
        let end = ends.peek().copied().unwrap_or(text.len().min(start + MAX_PEM_BYTES));
        mask[masked.clamp(start, end)..end].fill(true);
        masked = end;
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
            (r#"copy "a\\" to "pw" failed"#, r#"copy "*" to "*" failed"#),
            ("invalid `Header(`a`,`pw`)`", "invalid `*"),
            ("the node's driver rejects 'pw'", "the node's driver rejects '*'"),
            ("swarmlite[7]: 3 | token = pw # pw", "swarmlite[7]: 3 | *"),
            ("-----END a -----BEGIN pw -----BEGIN pw", "-----END a *"),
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
    fn output_of_a_backup_command_is_removed() {
        let task: model::TaskId = "a".repeat(25).parse().unwrap();
        let cause = model::BackupCommandCause::ExitCode(1);
        let message = BackupCommandFailure { task: &task, cause, private: "hunter" }.to_string();
        assert_eq!(Redactor::default().text(&message), message.replace("hunter", REDACTED));
    }

    #[test]
    fn unlock_and_backup_keys_are_removed() {
        for format in [seal::KeyFormat::Unlock, seal::KeyFormat::Backup] {
            assert_eq!(credentials(&format!("{}hunter", format.prefix())), REDACTED);
        }
    }

    #[cfg(daemon)]
    #[test]
    fn error_of_the_toml_parser_loses_the_quoted_line() {
        let error = toml::from_str::<toml::Table>("name = hunter").unwrap_err().to_string();
        assert!(error.contains("hunter") && !Redactor::default().text(&error).contains("hunter"), "{error}");
    }

    #[test]
    fn useful_text_is_kept() {
        let mut redactor = Redactor::default();
        for value in ["web", "shop_db", "postgres:16", "10.0.0.12:2377"] {
            redactor.allow(value);
        }
        for value in ["web", "1", "error", "port", "true", "shop", "postgres", "10.0.0.1", "echo container"] {
            redactor.hide(value);
        }
        for text in [
            "service \"web\" has 0/1 replicas: see `swarmlite service why web`",
            "No such image: example.org:5000/app:1@sha256:0123456789abcdef0123456789abcdef",
            "container shop_db.1.abc of shop_db on 10.0.0.12 needs postgres:16",
            "unknown field `gosip`",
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
    fn many_hidden_values_can_have_the_same_start() {
        let mut redactor = Redactor::default();
        for number in 0..20_000 {
            redactor.hide(&format!("value-{number}-a"));
        }
        redactor.hide("value-77");
        let text: String = (0..20_000).map(|number| format!("value-{number}-a ")).collect();
        assert_eq!(redactor.text(&text), "[redacted] ".repeat(20_000));
        assert_eq!(redactor.text("value-77-b value-8-b"), "[redacted]-b value-8-b");
    }

    #[test]
    fn text_logs_keep_their_fields() {
        for (line, expected) in [
            (
                r#"WARN failed reason="cannot run \"pw\":\nnot found" addr="10.0.0.1:2377" other="pw""#,
                r#"WARN failed reason=cannot run "*": not found addr=10.0.0.1:2377 other="*""#,
            ),
            (r#"WARN failed error="run DB=pw" kind="move""#, "WARN failed error=run DB=* kind=move"),
            (r#"WARN rejected {"data":"pw"}"#, r#"WARN rejected {"*":"*"}"#),
        ] {
            assert_eq!(Redactor::default().log(line).trim_end(), expected.replace('*', REDACTED));
        }
    }

    #[test]
    fn json_logs_stay_readable() {
        let line = r#"node1 swarmlite[7]: {"fields":{"message":"cannot run \"pw\" here"}}"#;
        assert_eq!(Redactor::default().log(line), "node1 swarmlite[7]: message=cannot run \"[redacted]\" here \n");
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_accepted(text in "(://|-----BEGIN|SWMKEY-|the backup command in task | err=\"|1 \\| |-----END|[a-cé\u{a0}A1@:/=.'\"`\\\\{ \n]){0,40}") {
            let mut redactor = Redactor::default();
            redactor.hide(&text);
            redactor.allow("abca");
            redactor.text(&text);
            redactor.log(&text);
        }
    }
}
