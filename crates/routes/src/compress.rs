//! Traefik's `compress` middleware.

use crate::values::split_list;

/// Traefik's default for `minresponsebodybytes`.
const DEFAULT_MIN_BYTES: u64 = 1024;

/// The settings of a `compress` middleware.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Compression {
    /// The size of the smallest response body to compress.
    pub min_bytes: u64,
    /// The allowed encodings, most preferred first.
    pub encodings: Vec<Encoding>,
    /// The encoding for a request whose `Accept-Encoding` is missing or `*`.
    pub default_encoding: Option<Encoding>,
    /// The only media types to compress. An empty list allows all.
    pub included_types: Vec<String>,
    /// The media types never to compress.
    pub excluded_types: Vec<String>,
}

/// A content coding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// `gzip`.
    Gzip,
    /// `br`.
    Brotli,
    /// `zstd`.
    Zstd,
}

impl Default for Compression {
    fn default() -> Self {
        Compression {
            min_bytes: DEFAULT_MIN_BYTES,
            encodings: vec![Encoding::Gzip, Encoding::Brotli, Encoding::Zstd],
            default_encoding: None,
            included_types: Vec::new(),
            excluded_types: Vec::new(),
        }
    }
}

impl Compression {
    /// Returns true if a response with this `Content-Type` may be compressed.
    pub fn applies_to(&self, content_type: &str) -> bool {
        let media_type = media_type(content_type);
        !media_type.starts_with("application/grpc")
            && !self.excluded_types.contains(&media_type)
            && (self.included_types.is_empty() || self.included_types.contains(&media_type))
    }

    /// Sets an option. Unknown options and values are ignored, so that routes that worked in earlier releases keep
    /// working. Ignoring them is safe, because no compression option restricts access.
    pub(crate) fn set(&mut self, option: &str, value: &str) {
        match option {
            "minresponsebodybytes" => {
                self.min_bytes = value.parse().ok().filter(|bytes| *bytes > 0).unwrap_or(DEFAULT_MIN_BYTES);
            }
            "encodings" => self.encodings = split_list(value).filter_map(parse_encoding).collect(),
            "defaultencoding" => self.default_encoding = parse_encoding(value),
            "includedcontenttypes" => self.included_types = split_list(value).map(media_type).collect(),
            "excludedcontenttypes" => self.excluded_types = split_list(value).map(media_type).collect(),
            _ => {}
        }
    }
}

fn parse_encoding(name: &str) -> Option<Encoding> {
    match name {
        "gzip" => Some(Encoding::Gzip),
        "br" => Some(Encoding::Brotli),
        "zstd" => Some(Encoding::Zstd),
        _ => None,
    }
}

fn media_type(content_type: &str) -> String {
    content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}
