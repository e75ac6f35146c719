//! Path normalization for route matching: `/%61dmin`, `//admin` and `/x/../admin` all become `/admin`.

/// Normalizes a request path, given without its query. Returns `None` if the path is invalid.
pub fn normal_path(path: &str) -> Option<String> {
    if is_plain(path) { Some(path.to_owned()) } else { normalize(path) }
}

/// Returns true for an absolute path that has nothing to encode or decode, and no segment that is empty or starts with
/// a dot. Such a path is already normal.
fn is_plain(path: &str) -> bool {
    path.starts_with('/')
        && path.bytes().all(|byte| is_unreserved(byte) || is_reserved(byte))
        && !path.as_bytes().windows(2).any(|pair| matches!(pair, [b'/', b'/' | b'.']))
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)
}

fn is_reserved(byte: u8) -> bool {
    b"/!$&'()*+,;=:@".contains(&byte)
}

fn normalize(path: &str) -> Option<String> {
    let is_absolute = path.starts_with('/');
    let encoded = normalize_encoding(path)?;
    let mut parts: Vec<&str> = Vec::new();
    let mut ends_in_dot_segment = false;
    for part in encoded.split('/').filter(|part| !part.is_empty()) {
        ends_in_dot_segment = matches!(part, "." | "..");
        match part {
            "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let slash = if (ends_in_dot_segment || encoded.ends_with('/')) && !parts.is_empty() { "/" } else { "" };
    is_absolute.then(|| format!("/{}{slash}", parts.join("/")))
}

/// Normalizes percent-encoding (RFC 3986, 6.2.2).
fn normalize_encoding(path: &str) -> Option<String> {
    let mut encoded = String::with_capacity(path.len());
    let mut bytes = path.bytes();
    while let Some(byte) = bytes.next() {
        let (byte, was_encoded) = match byte {
            b'%' => (hex_digit(bytes.next()?)? << 4 | hex_digit(bytes.next()?)?, true),
            byte => (byte, false),
        };
        // Keep a reserved character in the form that the client sent, because encoding or decoding it changes its
        // meaning.
        if is_unreserved(byte) || is_reserved(byte) && !was_encoded {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    Some(encoded)
}

/// Decodes percent-escapes, except those of the bytes in `kept`. Returns `None` if an escape is invalid.
pub fn percent_decode(text: &str, kept: &[u8]) -> Option<Vec<u8>> {
    let (mut decoded, mut bytes) = (Vec::with_capacity(text.len()), text.bytes());
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            decoded.push(byte);
            continue;
        }
        let (high, low) = (bytes.next()?, bytes.next()?);
        match hex_digit(high)? << 4 | hex_digit(low)? {
            byte if kept.contains(&byte) => decoded.extend([b'%', high, low]),
            byte => decoded.push(byte),
        }
    }
    Some(decoded)
}

fn hex_digit(character: u8) -> Option<u8> {
    char::from(character).to_digit(16).and_then(|digit| u8::try_from(digit).ok())
}

#[cfg(test)]
mod tests {
    use super::{normal_path, normalize};
    use proptest::prelude::*;

    #[test]
    fn equivalent_paths_normalize_equally() {
        for (path, expected) in [
            ("/", "/"),
            ("/%61dmin", "/admin"),
            ("//admin///x/", "/admin/x/"),
            ("/x/../admin/.", "/admin/"),
            ("/x/%2e%2E/admin", "/admin"),
            ("/../..", "/"),
            ("/a%2fb", "/a%2Fb"),
            ("/a b/ü", "/a%20b/%C3%BC"),
            ("/a%20b", "/a%20b"),
            ("/a%25", "/a%25"),
            ("/a%", ""),
            ("/a%+1", ""),
            ("a", ""),
            ("*", ""),
        ] {
            assert_eq!(normal_path(path).unwrap_or_default(), expected, "{path}");
        }
    }

    proptest! {
        #[test]
        fn shortcut_for_plain_paths_changes_no_result(path in "/?[a./;%4 ]{0,6}") {
            prop_assert_eq!(normal_path(&path), normalize(&path));
        }

        #[test]
        fn normalization_is_idempotent(path in "/([a./%]|%2[eEfF5]|%[0-9a-f]{2}|ü){0,12}") {
            if let Some(normal) = normal_path(&path) {
                prop_assert_eq!(normal_path(&normal), Some(normal.clone()));
                prop_assert!(!normal.split('/').any(|part| matches!(part, "." | "..")) && !normal.contains("//"));
            }
        }
    }
}
