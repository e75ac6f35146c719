//! Splits commands and firewall rules into words.
//!
//! The `shlex` crate cannot split commands, because it follows POSIX and keeps the backslash of `"a\nb"`. The Docker CLI
//! drops it, and another result would restart services with other arguments.

/// Splits a command as the Docker CLI does. Returns `None` if a quote is unterminated.
pub fn command_words(text: &str) -> Option<Vec<String>> {
    split(text, true)
}

/// Like [`command_words`], for the value of a flag, in which `#` starts no comment.
pub fn flag_words(text: &str) -> Option<Vec<String>> {
    split(text, false)
}

fn split(text: &str, has_comments: bool) -> Option<Vec<String>> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut chars = text.chars();
    while let Some(ch) = chars.next() {
        match (quote, ch) {
            (Some(open), _) if open == ch => quote = None,
            (None, '\'' | '"') => {
                quote = Some(ch);
                word.get_or_insert_default();
            }
            (Some('"') | None, '\\') => match chars.next() {
                // A line continuation.
                Some('\n') => {}
                Some(next) => word.get_or_insert_default().push(next),
                None => word.get_or_insert_default().push('\\'),
            },
            // A comment runs to the end of the line.
            (None, '#') if has_comments && word.is_none() => while chars.next().is_some_and(|ch| ch != '\n') {},
            (None, _) if ch.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(ch),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

/// Splits a rule of iptables or nftables. A quoted text or a set in braces is one word, without its delimiters.
pub fn firewall_words(rule: &str) -> Vec<&str> {
    let (mut all, mut rest) = (Vec::new(), rule.trim_start());
    while !rest.is_empty() {
        let (text, end) = match (rest.strip_prefix('"'), rest.strip_prefix('{')) {
            (Some(text), _) => (text, '"'),
            (_, Some(text)) => (text, '}'),
            _ => (rest, ' '),
        };
        let (word, after) = text.split_once(end).unwrap_or((text, ""));
        all.push(word);
        rest = after.trim_start();
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn firewall_rule_keeps_quoted_texts_and_sets_whole() {
        let words = firewall_words(r#"  tcp dport {80, 443}  comment "the proxy" accept"#);
        assert_eq!(words, ["tcp", "dport", "80, 443", "comment", "the proxy", "accept"]);
    }

    #[test]
    fn command_splits_like_a_shell() {
        for (text, expected) in [
            ("a  b\n c", &["a", "b", "c"][..]),
            ("--entrypoints='Name:http Address::80' x", &["--entrypoints=Name:http Address::80", "x"]),
            (r#"sh -c "echo \"$HOME\" 'x' \n""#, &["sh", "-c", r#"echo "$HOME" 'x' n"#]),
            (r"a\ b '' \\", &["a b", "", r"\"]),
            ("echo a#b # a comment", &["echo", "a#b"]),
            ("serve\n# it's on\n  --port 80 #\n'# x'", &["serve", "--port", "80", "# x"]),
            ("", &[]),
        ] {
            assert_eq!(command_words(text).unwrap(), expected, "{text}");
        }
        assert_eq!(command_words("it's"), None);
        assert_eq!(flag_words("notify #general").unwrap(), ["notify", "#general"]);
    }
}
