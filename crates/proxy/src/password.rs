//! Verifies passwords against `htpasswd` hashes.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest as _, Md5};
use ring::digest;

/// The alphabet of `crypt`, which differs from base64.
const CRYPT_ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// The order in which MD5-crypt encodes the digest, in groups of three bytes.
const BYTE_ORDER: [[usize; 3]; 5] = [[0, 6, 12], [1, 7, 13], [2, 8, 14], [3, 9, 15], [4, 10, 5]];
/// The maximum salt length of MD5-crypt.
const MAX_SALT_BYTES: usize = 8;

/// Returns true if the password matches the hash. A strong hash takes about 100 ms.
pub(crate) fn verify(password: &[u8], hash: &str) -> bool {
    if let Some(sha) = hash.strip_prefix("{SHA}") {
        let computed = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, password);
        return BASE64_STANDARD.encode(computed) == sha;
    }
    for magic in ["$apr1$", "$1$"] {
        if let Some((salt, sum)) = hash.strip_prefix(magic).and_then(|rest| rest.split_once('$')) {
            let salt = salt.get(..MAX_SALT_BYTES).unwrap_or(salt);
            return md5_crypt(password, magic, salt) == sum;
        }
    }
    bcrypt::verify(password, hash).unwrap_or(false)
}

/// Computes the MD5-crypt checksum (1,000 rounds) that Apache and older systems use.
fn md5_crypt(password: &[u8], magic: &str, salt: &str) -> String {
    let salt = salt.as_bytes();
    let other = Md5::new().chain_update(password).chain_update(salt).chain_update(password).finalize();
    let mut first = Md5::new().chain_update(password).chain_update(magic).chain_update(salt);
    first.update(other.iter().copied().cycle().take(password.len()).collect::<Vec<u8>>());
    let mut length = password.len();
    while length > 0 {
        // Hash one byte for each bit of the password's length, starting with the least significant bit.
        first.update(if length & 1 == 1 { &[0][..] } else { password.get(..1).unwrap_or_default() });
        length >>= 1;
    }
    let mut sum = first.finalize();
    for round in 0..1000 {
        let mut next = Md5::new();
        next.update(if round % 2 == 1 { password } else { &sum });
        if round % 3 != 0 {
            next.update(salt);
        }
        if round % 7 != 0 {
            next.update(password);
        }
        next.update(if round % 2 == 1 { &sum } else { password });
        sum = next.finalize();
    }
    let mut text = String::new();
    let mut put = |bits: u32, letters: u32| {
        text.extend((0..letters).map(|at| char::from(CRYPT_ALPHABET[(bits >> (6 * at) & 63) as usize])));
    };
    for [a, b, c] in BYTE_ORDER {
        put(u32::from(sum[a]) << 16 | u32::from(sum[b]) << 8 | u32::from(sum[c]), 4);
    }
    put(u32::from(sum[11]), 2);
    text
}

#[cfg(test)]
mod tests {
    use super::verify;

    /// The hashes were generated with `htpasswd` and `openssl passwd`.
    #[test]
    fn verifies_every_hash_format() {
        for hash in [
            "$apr1$H6uskkkW$murAc/E9IO3VRzbeLPuzx0",
            "$1$abc$bax97uaQb8AwRfar/Bhiw.",
            "{SHA}mPf0Dv/tB3ExnCdxRGhN6IpWjK4=",
            "$2y$05$abcdefghijklmnopqrstuufml8nTzONMYc802bCeakraKoGOfqEnK",
        ] {
            assert!(verify(b"a long password, ", hash), "{hash}");
            for wrong in ["", "a long password,", "A long password, "] {
                assert!(!verify(wrong.as_bytes(), hash), "{hash} {wrong}");
            }
        }
        assert!(verify(b"", "$apr1$x$tMwYqBfQwi3FYAr0aJc8M/"));
        for hash in ["", "$apr1$", "$apr1$x", "$2y$05$x", "{SHA}", "plain"] {
            assert!(!verify(b"plain", hash), "{hash}");
        }
    }
}
