//! Generates fuzz inputs by applying random mutations to valid inputs.

use crate::rng::FuzzRng;

/// Replacements for binary numbers: the boundary values of each integer width.
const BOUNDARY_VALUES: [u64; 16] = [
    0,
    1,
    0x7f,
    0x80,
    0xff,
    0x7fff,
    0x8000,
    0xffff,
    0x00ff_ffff,
    0x7fff_ffff,
    0x8000_0000,
    0xffff_ffff,
    0x1_0000_0000,
    0x7fff_ffff_ffff_ffff,
    0x8000_0000_0000_0000,
    u64::MAX,
];
/// Replacements for numbers in text.
const TEXT_NUMBERS: [&str; 14] = [
    "0",
    "-1",
    "1e999",
    "-0.0",
    "0.5",
    "NaN",
    "null",
    "9007199254740993",
    "2147483648",
    "4294967296",
    "9223372036854775807",
    "9223372036854775808",
    "18446744073709551615",
    "18446744073709551616",
];
/// The choices for how many times a fragment is repeated. The largest counts exceed every parser's nesting limit.
const REPEAT_COUNTS: [usize; 6] = [2, 16, 100, 129, 1000, 20_000];

/// The data from which a target's inputs are generated.
#[derive(Debug, Clone, Copy)]
pub struct SeedData<'a> {
    /// Valid inputs.
    pub corpus: &'a [Vec<u8>],
    /// Tokens that are significant to the parser.
    pub dictionary: &'a [&'a [u8]],
    /// Longer inputs are truncated.
    pub bytes_max: usize,
}

/// Generates one input. Occasionally returns an unmodified corpus entry, so that the success path is exercised too.
pub fn input(rng: &mut FuzzRng, seeds: SeedData<'_>) -> Vec<u8> {
    let mut bytes = rng.pick(seeds.corpus).cloned().unwrap_or_default();
    if rng.once_in(50) {
        return bytes;
    }
    let mut more = 1;
    while more > 0 {
        mutate_once(rng, seeds, &mut bytes);
        // Usually apply one to three mutations. With many more, parsers reject the input at its first byte.
        more = usize::from(!rng.once_in(3));
    }
    bytes.truncate(seeds.bytes_max);
    bytes
}

fn mutate_once(rng: &mut FuzzRng, seeds: SeedData<'_>, bytes: &mut Vec<u8>) {
    let at = rng.below(bytes.len());
    match rng.below(13) {
        0 if !bytes.is_empty() => bytes[at] ^= 1 << rng.below(8),
        1 if !bytes.is_empty() => bytes[at] = rng.next_u64() as u8,
        2 => bytes.truncate(at),
        3 => drop(bytes.drain(random_range(rng, bytes.len()))),
        4 => insert(bytes, at, &random_bytes(rng)),
        5 => write_boundary_value(rng, bytes, at),
        6 => replace_number(rng, bytes, at),
        7 | 8 => {
            let token = rng.pick(seeds.dictionary).map_or(&b""[..], |w| w);
            if rng.once_in(2) { insert(bytes, at, token) } else { overwrite(bytes, at, token) }
        }
        9 => splice(rng, seeds, bytes),
        10 => {
            let piece = bytes[random_range(rng, bytes.len())].to_vec();
            insert(bytes, at, &piece);
        }
        11 => repeat(rng, seeds, bytes, at),
        _ => swap(rng, bytes),
    }
}

fn random_range(rng: &mut FuzzRng, length: usize) -> std::ops::Range<usize> {
    let from = rng.below(length);
    let max_len = if rng.once_in(4) { length - from } else { (length - from).min(16) };
    from..from + rng.below(max_len + 1)
}

fn random_bytes(rng: &mut FuzzRng) -> Vec<u8> {
    (0..=rng.below(12)).map(|_| rng.next_u64() as u8).collect()
}

fn insert(bytes: &mut Vec<u8>, at: usize, piece: &[u8]) {
    bytes.splice(at..at, piece.iter().copied());
}

fn overwrite(bytes: &mut Vec<u8>, at: usize, piece: &[u8]) {
    let end = (at + piece.len()).min(bytes.len());
    bytes.splice(at..end, piece.iter().copied());
}

/// Overwrites bytes with a boundary value of random width and byte order, in order to corrupt length fields.
fn write_boundary_value(rng: &mut FuzzRng, bytes: &mut Vec<u8>, at: usize) {
    let value = rng.pick(&BOUNDARY_VALUES).copied().unwrap_or_default();
    let width = [1, 2, 4, 8][rng.below(4)];
    let mut piece = value.to_be_bytes()[8 - width..].to_vec();
    if rng.once_in(2) {
        piece.reverse();
    }
    overwrite(bytes, at, &piece);
}

/// Replaces a decimal number in text.
fn replace_number(rng: &mut FuzzRng, bytes: &mut Vec<u8>, from: usize) {
    let Some(start) = bytes[from..].iter().position(u8::is_ascii_digit).map(|n| from + n) else { return };
    let end = bytes[start..].iter().position(|b| !b.is_ascii_digit()).map_or(bytes.len(), |n| start + n);
    let replacement = rng.pick(&TEXT_NUMBERS).map_or("", |n| n);
    bytes.splice(start..end, replacement.bytes());
}

/// Joins the start of this input with the end of a corpus entry.
fn splice(rng: &mut FuzzRng, seeds: SeedData<'_>, bytes: &mut Vec<u8>) {
    let Some(other) = rng.pick(seeds.corpus) else { return };
    let (cut, from) = (rng.below(bytes.len() + 1), rng.below(other.len() + 1));
    bytes.truncate(cut);
    bytes.extend_from_slice(&other[from..]);
}

/// Inserts a token or fragment many times, which produces deep nesting, long lists and long names.
fn repeat(rng: &mut FuzzRng, seeds: SeedData<'_>, bytes: &mut Vec<u8>, at: usize) {
    let token = rng.pick(seeds.dictionary).map(|w| w.to_vec()).filter(|_| !rng.once_in(3));
    let piece = token.unwrap_or_else(|| bytes[random_range(rng, bytes.len())].to_vec());
    let times = rng.pick(&REPEAT_COUNTS).copied().unwrap_or(2);
    if !piece.is_empty() {
        let times = times.min(seeds.bytes_max / piece.len());
        insert(bytes, at, &piece.repeat(times));
    }
}

fn swap(rng: &mut FuzzRng, bytes: &mut [u8]) {
    if !bytes.is_empty() {
        let (a, b) = (rng.below(bytes.len()), rng.below(bytes.len()));
        bytes.swap(a, b);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inputs_are_diverse_bounded_and_reproducible() {
        let corpus = [b"hello 17 world".to_vec(), Vec::new(), b"{\"a\":[1,2]}".to_vec()];
        let seeds = SeedData { corpus: &corpus, dictionary: &[b"[", b"\x00"], bytes_max: 300 };
        let make = |i| input(&mut FuzzRng::new("t", 1, i), seeds);
        let mut seen: std::collections::BTreeSet<Vec<u8>> = Default::default();
        for i in 0..2000 {
            let bytes = make(i);
            assert!(bytes.len() <= 300);
            assert_eq!(bytes, make(i));
            seen.insert(bytes);
        }
        assert!(seen.len() > 1000, "{}", seen.len());
        assert!(seen.contains(&corpus[0]), "valid inputs are generated too");
        assert!(seen.iter().any(|b| b.starts_with(b"[[[[[[[[[[[[[[[[")), "deeply nested inputs are generated too");
    }
}
