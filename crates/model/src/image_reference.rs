//! Image references, with the grammar and the normalization of Docker's `distribution/reference`.
//!
//! Specs store a reference as the client wrote it, because clients compare that text.

/// The names of Docker Hub in a reference.
const DOCKER_HUB: [&str; 2] = ["docker.io", "index.docker.io"];
/// The namespace of Docker Hub's official images.
const OFFICIAL_PREFIX: &str = "library/";
const DEFAULT_TAG: &str = "latest";

/// The parts of `[REGISTRY/]PATH[:TAG][@DIGEST]`.
///
/// Any text has parts, because engines also report image IDs, and grants have patterns. Check input with
/// [`Self::is_valid`].
#[derive(Debug, Clone, Copy)]
pub struct ImageReference<'a> {
    text: &'a str,
    without_digest: &'a str,
    name: &'a str,
    /// The registry as it is written, which may be Docker Hub.
    domain: Option<&'a str>,
    path: &'a str,
    tag: Option<&'a str>,
    digest: Option<&'a str>,
}

impl<'a> ImageReference<'a> {
    /// Splits a reference into its parts.
    pub fn new(text: &'a str) -> ImageReference<'a> {
        let (without_digest, digest) = text.split_once('@').map_or((text, None), |(rest, digest)| (rest, Some(digest)));
        // A colon before the last slash introduces the registry's port.
        let tagged = without_digest.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
        let (name, tag) = tagged.map_or((without_digest, None), |(name, tag)| (name, Some(tag)));
        let in_domain = name.split_once('/').filter(|(first, _)| names_registry(first));
        let (domain, path) = in_domain.map_or((None, name), |(domain, path)| (Some(domain), path));
        ImageReference { text, without_digest, name, domain, path, tag, digest }
    }

    /// Returns whether the text follows the grammar. An image ID without `sha256:` does not.
    pub fn is_valid(&self) -> bool {
        let is_name_valid = self.name.len() <= 255
            && !is_id(self.name)
            && self.domain.is_none_or(is_domain)
            && self.path.split('/').all(is_component);
        is_name_valid && self.tag.is_none_or(is_tag) && self.digest.is_none_or(is_digest) && self.text.len() <= 1024
    }

    /// Returns whether the text is an engine's image ID, with or without `sha256:`. No registry has such an image.
    pub fn is_image_id(&self) -> bool {
        is_id(self.text.strip_prefix("sha256:").unwrap_or(self.text))
    }

    /// Returns the registry's host and port, or `None` for Docker Hub.
    pub fn registry(&self) -> Option<&'a str> {
        self.domain.filter(|domain| !DOCKER_HUB.contains(domain))
    }

    /// Returns the repository's name in its registry, such as `library/nginx`.
    pub fn repository(&self) -> String {
        let is_official = self.registry().is_none() && !self.path.contains('/');
        format!("{}{}", if is_official { OFFICIAL_PREFIX } else { "" }, self.path)
    }

    /// Returns the tag, if one is written.
    pub fn tag(&self) -> Option<&'a str> {
        self.tag
    }

    /// Returns the digest, with its algorithm.
    pub fn digest(&self) -> Option<&'a str> {
        self.digest
    }

    /// Returns whether the reference has a digest, and therefore names immutable content.
    pub fn is_pinned(&self) -> bool {
        self.digest.is_some()
    }

    /// Returns the part that selects the image in its repository: the digest, or else the tag, or else `latest`.
    pub fn version(&self) -> &'a str {
        self.digest.or(self.tag).unwrap_or(DEFAULT_TAG)
    }

    /// Returns whether both references select the same image in the same repository.
    pub fn is_equivalent_to(&self, other: &ImageReference<'_>) -> bool {
        (self.registry(), self.repository(), self.version()) == (other.registry(), other.repository(), other.version())
    }

    /// Returns the text without its digest.
    pub fn without_digest(&self) -> &'a str {
        self.without_digest
    }

    /// Returns the text without its tag and digest.
    pub fn name(&self) -> &'a str {
        self.name
    }

    /// Returns the text without its registry, tag and digest.
    pub fn path(&self) -> &'a str {
        self.path
    }

    /// Returns the last component of the path, such as `app` for `team/app:1`.
    pub fn base_name(&self) -> &'a str {
        self.path.rsplit_once('/').map_or(self.path, |(_, last)| last)
    }

    /// Returns the text, with the tag `latest` unless it has a tag or a digest, or is an image ID.
    pub fn with_default_tag(&self) -> String {
        let is_complete = self.tag.is_some() || self.is_pinned() || self.is_image_id();
        if is_complete { self.text.to_owned() } else { format!("{}:{DEFAULT_TAG}", self.text) }
    }

    /// Returns the name as the Docker CLI shows it, without `docker.io/` and `library/`.
    pub fn short_name(&self) -> &'a str {
        if self.registry().is_some() {
            return self.name;
        }
        self.path.strip_prefix(OFFICIAL_PREFIX).filter(|rest| !rest.contains('/')).unwrap_or(self.path)
    }

    /// Returns the short name with the tag or `latest`, and without the digest.
    pub fn short_tagged(&self) -> String {
        format!("{}:{}", self.short_name(), self.tag.unwrap_or(DEFAULT_TAG))
    }

    /// Returns the short name with the [`Self::version`]. A digest thus replaces the tag.
    pub fn normalized(&self) -> String {
        self.digest.map_or_else(|| self.short_tagged(), |digest| format!("{}@{digest}", self.short_name()))
    }
}

/// Returns a reference as the Docker CLI shows it: without the default registry, and with a tag unless it has a digest.
pub fn familiar_name(reference: &str) -> String {
    let reference = ImageReference::new(reference);
    match reference.tag.and(reference.digest) {
        Some(digest) => format!("{}@{digest}", reference.short_tagged()),
        None => reference.normalized(),
    }
}

/// Returns whether the first component of a name is a registry. A namespace of Docker Hub has no uppercase letters.
fn names_registry(component: &str) -> bool {
    component == "localhost" || component.contains(|c: char| c == '.' || c == ':' || c.is_ascii_uppercase())
}

fn is_id(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|c| c.is_ascii_hexdigit())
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
    use super::*;

    #[test]
    fn reference_has_the_parts_that_docker_finds() {
        for (text, registry, repository, version, familiar) in [
            ("nginx", None, "library/nginx", "latest", "nginx:latest"),
            ("docker.io/nginx:1", None, "library/nginx", "1", "nginx:1"),
            ("docker.io/library/nginx", None, "library/nginx", "latest", "nginx:latest"),
            ("index.docker.io/team/app", None, "team/app", "latest", "team/app:latest"),
            ("library/a/b:1", None, "library/a/b", "1", "library/a/b:1"),
            ("example.org:5000", None, "library/example.org", "5000", "example.org:5000"),
            ("a/b@sha256:0", None, "a/b", "sha256:0", "a/b@sha256:0"),
            ("library/b:1@sha256:0", None, "library/b", "sha256:0", "b:1@sha256:0"),
            ("localhost/a", Some("localhost"), "a", "latest", "localhost/a:latest"),
            ("r:5000/library/a", Some("r:5000"), "library/a", "latest", "r:5000/library/a:latest"),
            ("[fd00::1]:5000/a:1", Some("[fd00::1]:5000"), "a", "1", "[fd00::1]:5000/a:1"),
            ("Host/a", Some("Host"), "a", "latest", "Host/a:latest"),
        ] {
            let parsed = ImageReference::new(text);
            assert_eq!((parsed.registry(), &*parsed.repository(), parsed.version()), (registry, repository, version));
            assert_eq!(familiar_name(text), familiar);
        }
    }

    #[test]
    fn written_parts_keep_their_spelling() {
        let parsed = ImageReference::new("docker.io/library/app:1@sha256:0");
        assert_eq!(
            [parsed.without_digest(), parsed.name(), parsed.path(), parsed.base_name()],
            ["docker.io/library/app:1", "docker.io/library/app", "library/app", "app"]
        );
    }

    #[test]
    fn only_a_bare_name_gets_the_default_tag() {
        for bare in ["web", "host:5000/web", "docker.io/library/web"] {
            assert_eq!(ImageReference::new(bare).with_default_tag(), format!("{bare}:latest"));
        }
        let id = format!("sha256:{}", "b".repeat(64));
        for complete in ["web:1", "host:5000/a/web:2", "web@sha256:0", &id, &id[7..]] {
            let parsed = ImageReference::new(complete);
            assert_eq!((&*parsed.with_default_tag(), parsed.is_image_id()), (complete, complete.len() >= 64));
        }
    }

    #[test]
    fn spellings_of_one_image_are_equivalent() {
        for (a, b, is_same) in [
            ("nginx", "nginx:latest", true),
            ("nginx:1", "docker.io/library/nginx:1", true),
            ("index.docker.io/a/b", "a/b:latest", true),
            ("localhost:5000/a", "localhost:5000/a:latest", true),
            ("nginx:1@sha256:00", "nginx@sha256:00", true),
            ("library/a/b", "a/b", false),
            ("nginx:1", "nginx:1@sha256:00", false),
        ] {
            let [first, second] = [a, b].map(ImageReference::new);
            assert_eq!(first.is_equivalent_to(&second), is_same, "{a} {b}");
            assert_eq!(first.normalized() == second.normalized(), is_same, "{a} {b}");
        }
    }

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
            assert!(ImageReference::new(good).is_valid(), "{good}");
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
            assert!(!ImageReference::new(bad).is_valid(), "{bad}");
        }
    }
}
