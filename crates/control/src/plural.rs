//! Pluralization for user-facing messages.

use std::fmt;

/// Formats a count with its noun, such as `1 node` or `3 nodes`.
pub fn pluralize<N: fmt::Display + PartialEq + From<u8>>(n: N, one: &str, many: &str) -> String {
    if n == N::from(1) { format!("1 {one}") } else { format!("{n} {many}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        let texts = [0_u64, 1, 2].map(|n| pluralize(n, "node", "nodes"));
        assert_eq!(texts, ["0 nodes", "1 node", "2 nodes"]);
    }
}
