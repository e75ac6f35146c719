//! Output formatting: tables, Go templates, durations, sizes and JSON.

pub(crate) mod duration;
pub(crate) mod json;
pub(crate) mod screen;
pub(crate) mod stale_copy;
pub(crate) mod template;
pub(crate) mod view;

pub(crate) use text::{count, size, table};

/// The width of a progress bar between its brackets.
const BAR_WIDTH: u64 = 50;

/// Returns the first twelve characters of an ID, as Docker shows it in tables.
pub(crate) fn short_id(id: &str) -> &str {
    id.get(..12).unwrap_or(id)
}

/// Shortens each image digest in a text, so that `nginx@sha256:…` becomes `nginx@0123456789ab`.
pub(crate) fn short_digests(text: &str) -> String {
    let mut parts = text.split("@sha256:");
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (digest, rest) = part.split_at(part.bytes().take_while(u8::is_ascii_hexdigit).count());
        out.extend(["@", short_id(digest), rest]);
    }
    out
}

/// Formats a bar such as `[=====>     ]`, with a leading space.
pub(crate) fn progress_bar(done: u64, total: u64) -> String {
    let filled = BAR_WIDTH.saturating_mul(done).checked_div(total).map_or(BAR_WIDTH, |filled| filled.min(BAR_WIDTH));
    let arrow = if filled < BAR_WIDTH { ">" } else { "" };
    let width = BAR_WIDTH as usize;
    format!(" [{:width$}]", format!("{}{arrow}", "=".repeat(filled as usize)))
}

/// Uppercases the first letter, as Docker does for enum values.
pub(crate) fn capitalized(word: &str) -> String {
    let mut chars = word.chars();
    chars.next().map(|c| c.to_uppercase().chain(chars).collect()).unwrap_or_default()
}

/// Compares in natural order, so that `web.2` sorts before `web.10`.
pub(crate) fn natural_cmp(a: &str, b: &str) -> std::cmp::Ordering {
    use std::cmp::Ordering;
    let (mut a, mut b) = (a, b);
    loop {
        let (x, y) = match (a.chars().next(), b.chars().next()) {
            (None, None) => return Ordering::Equal,
            (None, _) => return Ordering::Less,
            (_, None) => return Ordering::Greater,
            (Some(x), Some(y)) => (x, y),
        };
        let order = if x.is_ascii_digit() && y.is_ascii_digit() {
            let (na, nb) = (digits(a), digits(b));
            let (da, db) = (a[..na].trim_start_matches('0'), b[..nb].trim_start_matches('0'));
            let order = da.len().cmp(&db.len()).then_with(|| da.cmp(db)).then_with(|| na.cmp(&nb));
            (a, b) = (&a[na..], &b[nb..]);
            order
        } else {
            (a, b) = (&a[x.len_utf8()..], &b[y.len_utf8()..]);
            x.cmp(&y)
        };
        if order != Ordering::Equal {
            return order;
        }
    }
}

fn digits(s: &str) -> usize {
    s.bytes().take_while(u8::is_ascii_digit).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_sort_in_natural_order() {
        let mut names = vec!["web.10", "web.2", "api.1", "web.1", "web", "web.02"];
        names.sort_by(|a, b| natural_cmp(a, b));
        assert_eq!(names, ["api.1", "web", "web.1", "web.2", "web.02", "web.10"]);
    }

    #[test]
    fn every_digest_is_shortened() {
        let text = format!("image a:1@sha256:{} -> b@sha256:{}, mounts", "1".repeat(64), "f".repeat(64));
        assert_eq!(short_digests(&text), "image a:1@111111111111 -> b@ffffffffffff, mounts");
    }

    #[test]
    fn short_id_and_capitalized_handle_short_input() {
        assert_eq!(short_id("0123456789abcdef"), "0123456789ab");
        assert_eq!(short_id("web"), "web");
        assert_eq!(capitalized("ready"), "Ready");
        assert_eq!(capitalized(""), "");
    }
}
