//! Size-limited PEM parsing, PEM encoding and base-36 encoding.

use rustls_pki_types::CertificateDer;

/// The maximum size of a PEM text, checked before parsing. A node's chain has about 1.5 KiB.
pub(crate) const PEM_BYTES_MAX: usize = 64 * 1024;

const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// An error from parsing a PEM text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PemError {
    #[error("it has {0} bytes, more than {PEM_BYTES_MAX}")]
    TooLong(usize),
    #[error("it has no complete PEM block")]
    NotPem,
    #[error("it has a damaged PEM block")]
    Damaged,
    #[error("it has too many PEM blocks ({0})")]
    TooManyBlocks(usize),
    #[error("it contains a PEM block of an unexpected type")]
    OtherKind,
    #[error("there is text before or after the PEM block")]
    SurroundingText,
}

/// Parses all PEM blocks of a text. Each must have the given tag.
pub(crate) fn parse_blocks(text: &str, tag: &str) -> Result<Vec<Vec<u8>>, PemError> {
    if text.len() > PEM_BYTES_MAX {
        return Err(PemError::TooLong(text.len()));
    }
    let blocks = pem::parse_many(text).map_err(|_| PemError::Damaged)?;
    if blocks.iter().any(|b| b.tag() != tag) {
        return Err(PemError::OtherKind);
    }
    Ok(blocks.into_iter().map(pem::Pem::into_contents).collect())
}

/// Parses a text that holds exactly one PEM block and nothing else.
pub(crate) fn parse_single_block(text: &str, tag: &str) -> Result<Vec<u8>, PemError> {
    let mut found = parse_blocks(text, tag)?;
    let trimmed = text.trim();
    if found.is_empty() {
        return Err(PemError::NotPem);
    }
    if found.len() > 1 {
        return Err(PemError::TooManyBlocks(found.len()));
    }
    if !trimmed.starts_with("-----BEGIN ") || !trimmed.ends_with(&format!("-----END {tag}-----")) {
        return Err(PemError::SurroundingText);
    }
    Ok(found.remove(0))
}

/// Parses a non-empty certificate chain, leaf first.
pub(crate) fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let found = parse_blocks(text, "CERTIFICATE")?;
    if found.is_empty() {
        return Err(PemError::NotPem);
    }
    if found.len() > 4 {
        return Err(PemError::TooManyBlocks(found.len()));
    }
    Ok(found.into_iter().map(CertificateDer::from).collect())
}

/// Encodes a big-endian number in base 36, zero-padded to `width` digits.
pub(crate) fn base36(bytes: &[u8], width: usize) -> String {
    let mut number = bytes.to_vec();
    let mut digits = Vec::with_capacity(width);
    while digits.len() < width {
        let mut remainder = 0_u32;
        for byte in &mut number {
            let value = remainder * 256 + u32::from(*byte);
            *byte = (value / 36) as u8;
            remainder = value % 36;
        }
        digits.push(char::from(DIGITS[remainder as usize]));
    }
    digits.iter().rev().collect()
}

/// True when every character is a base-36 digit, lower case.
pub(crate) fn is_base36(s: &str) -> bool {
    s.bytes().all(|b| b.is_ascii_digit() || b.is_ascii_lowercase())
}

pub(crate) fn pem_text(tag: &str, der: &[u8]) -> String {
    pem::encode_config(&pem::Pem::new(tag, der), pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn base36_of_known_numbers() {
        for (bytes, width, expected) in
            [(&[0][..], 3, "000"), (&[35], 2, "0z"), (&[1, 0], 2, "74"), (&[0xff; 16], 25, "f5lxx1zz5pnorynqglhzmsp33")]
        {
            assert_eq!(base36(bytes, width), expected, "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn base36_agrees_with_u128_arithmetic(n: u128) {
            let text = base36(&n.to_be_bytes(), 25);
            prop_assert_eq!(u128::from_str_radix(&text, 36).unwrap(), n);
        }

        // Promise: noise-ca
        #[test]
        fn random_input_is_rejected_without_panic(text in "\\PC{0,300}") {
            prop_assert!(parse_single_block(&text, "CERTIFICATE").is_err());
            prop_assert!(certificates(&text).is_err());
        }
    }
}
