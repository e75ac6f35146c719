//! Splits a command into words as the Docker CLI does. The rules are close to those of a shell.

/// Splits a command into words. Returns `None` if a quote is unterminated.
pub(super) fn words(text: &str) -> Option<Vec<String>> {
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
            (None, '#') if word.is_none() => while chars.next().is_some_and(|ch| ch != '\n') {},
            (None, _) if ch.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(ch),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

#[cfg(test)]
mod tests {
    use super::words;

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
            assert_eq!(words(text).unwrap(), expected, "{text}");
        }
        assert_eq!(words("it's"), None);
    }
}
