//! Byte sizes, as docker/go-units prints them.

/// Formats a size like `BytesSize` in docker/go-units, with four significant digits and binary units: `7.657GiB`.
pub fn binary(bytes: i64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    let (mut size, mut unit) = (bytes as f64, 0);
    while size >= 1024.0 && unit + 1 < units.len() {
        (size, unit) = (size / 1024.0, unit + 1);
    }
    format!("{}{}", significant(size), units[unit])
}

/// Like [`binary`], for an unsigned size.
pub fn unsigned(bytes: u64) -> String {
    binary(i64::try_from(bytes).unwrap_or(i64::MAX))
}

/// Go's `%.4g` for numbers below 1024.
fn significant(x: f64) -> String {
    let whole_digits = if x < 1.0 { 1 } else { x.log10().floor() as usize + 1 };
    let text = format!("{x:.*}", 4usize.saturating_sub(whole_digits));
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.').to_owned() } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_sizes_match_docker() {
        for (bytes, want) in
            [(0, "0B"), (1023, "1023B"), (64 << 20, "64MiB"), (8_221_642_752, "7.657GiB"), (1536, "1.5KiB")]
        {
            assert_eq!(binary(bytes), want);
        }
    }
}
