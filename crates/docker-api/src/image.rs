//! Validation of image references, following the grammar of distribution/reference.

/// Returns whether `text` has the form `[domain/]path[:tag][@digest]`.
pub fn is_reference(text: &str) -> bool {
    let (name, digest) = text.split_once('@').map_or((text, None), |(n, d)| (n, Some(d)));
    if !digest.is_none_or(is_digest) {
        return false;
    }
    let (name, tag) = match name.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
        _ => (name, None),
    };
    tag.is_none_or(is_tag) && is_name(name) && text.len() <= 1024
}

fn is_tag(tag: &str) -> bool {
    let is_word_char = |c: u8| c.is_ascii_alphanumeric() || c == b'_';
    let mut bytes = tag.bytes();
    tag.len() <= 128
        && bytes.next().is_some_and(is_word_char)
        && bytes.all(|c| is_word_char(c) || c == b'.' || c == b'-')
}

fn is_digest(digest: &str) -> bool {
    digest.split_once(':').is_some_and(|(algorithm, hex)| {
        let algorithm_ok = algorithm.bytes().all(|c| c.is_ascii_alphanumeric() || b"+.-_".contains(&c));
        algorithm.bytes().next().is_some_and(|c| c.is_ascii_alphabetic())
            && algorithm_ok
            && hex.len() >= 32
            && hex.bytes().all(|c| c.is_ascii_hexdigit())
    })
}

fn is_name(name: &str) -> bool {
    let path = match name.split_once('/') {
        Some((domain, path)) if domain.contains(['.', ':']) || domain == "localhost" || has_upper(domain) => {
            if !is_domain(domain) {
                return false;
            }
            path
        }
        _ => name,
    };
    // 64 hexadecimal digits are a local image ID, which other nodes cannot resolve.
    let is_id = name.len() == 64 && name.bytes().all(|c| c.is_ascii_hexdigit());
    name.len() <= 255 && !is_id && path.split('/').all(is_component)
}

fn has_upper(s: &str) -> bool {
    s.bytes().any(|c| c.is_ascii_uppercase())
}

fn is_domain(domain: &str) -> bool {
    let (host, port) =
        domain.rsplit_once(':').filter(|_| !domain.ends_with(']')).map_or((domain, None), |(h, p)| (h, Some(p)));
    let label = |l: &str| {
        !l.is_empty()
            && l.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-')
            && !l.starts_with('-')
            && !l.ends_with('-')
    };
    let is_host = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(ipv6) => !ipv6.is_empty() && ipv6.bytes().all(|c| c.is_ascii_hexdigit() || c == b':'),
        None => host.split('.').all(label),
    };
    is_host && port.is_none_or(|p| !p.is_empty() && p.bytes().all(|c| c.is_ascii_digit()))
}

/// Checks a path component: lowercase letters and digits, separated by `.`, `_`, `__` or dashes.
fn is_component(component: &str) -> bool {
    let is_alphanumeric = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit();
    let bytes = component.as_bytes();
    let (Some(first), Some(last)) = (bytes.first(), bytes.last()) else { return false };
    if !is_alphanumeric(*first) || !is_alphanumeric(*last) {
        return false;
    }
    bytes.split(|c| is_alphanumeric(*c)).all(|s| matches!(s, b"" | b"." | b"_" | b"__") || s.iter().all(|c| *c == b'-'))
}

#[cfg(test)]
mod tests {
    use super::is_reference;

    #[test]
    fn accepts_only_valid_references() {
        for good in [
            "nginx",
            "nginx:1.25-alpine",
            "library/nginx",
            "localhost:5000/a/b_c:v1",
            "registry.example.com/team/app@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
            "[fd00::1]/app",
            "[fd00::1]:5000/app:1",
            "a__b/c--d.e",
            "app:latest@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
        ] {
            assert!(is_reference(good), "{good}");
        }
        for bad in [
            "",
            "Nginx",
            "nginx:",
            "nginx:-a",
            ":tag",
            "a//b",
            "/a",
            "a/",
            "-a",
            "a..b",
            "fd00::1/app",
            "[]:5000/app",
            "[fe80::1%eth0]/app",
            "a b",
            "nginx@sha256:12",
            "a:b/c:d:e",
            "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
        ] {
            assert!(!is_reference(bad), "{bad}");
        }
    }
}
