//! Tells the host names of the internet from those that are reserved for private use.

/// RFC 6761, RFC 6762 and RFC 8375, and names that home routers use.
const PRIVATE_SUFFIXES: [&str; 8] =
    [".localhost", ".local", ".internal", ".test", ".invalid", ".example", ".home.arpa", ".lan"];

/// Returns whether public DNS cannot have the name, so that no public CA issues a certificate for it.
pub fn is_private_host(host: &str) -> bool {
    !host.contains('.') || PRIVATE_SUFFIXES.iter().any(|end| host.ends_with(end))
}
