//! Turns YAML parser errors into advice. The parser reports where it failed, but the user needs to know what to change.

/// The phrases of the parser's errors about tabs.
const TAB_ERRORS: &[&str] = &["a tab", "tabs ", "tab cannot"];

/// Returns the number of the line to change, and an explanation. `line` is where the parser failed, starting at 1.
/// `parser` is the parser's error message.
pub(crate) fn diagnose(text: &str, line: usize, parser: &str) -> (usize, String) {
    if let Some(at) = text.lines().position(|line| line.starts_with("<<<<<<< ")) {
        return (at + 1, "unresolved git merge conflict; keep one of the two versions".to_string());
    }
    // For a tab error, the parser reports the line of the preceding value, so search forward for the line with the tab.
    let mut after = text.lines().enumerate().skip(line.saturating_sub(1));
    match after
        .find(|(_, line)| TAB_ERRORS.iter().any(|words| parser.contains(words)) && indentation(line).contains('\t'))
    {
        Some((at, _)) => (at + 1, "tab in the indentation; use spaces instead".to_string()),
        None => (line, explain(text, line, parser)),
    }
}

fn explain(text: &str, line: usize, parser: &str) -> String {
    let lines: Vec<&str> = text.lines().take(line).collect();
    let this = lines.get(line.saturating_sub(1)).copied().unwrap_or_default();
    let before = lines.iter().rev().skip(1).find(|line| !is_empty(line)).copied().unwrap_or_default();
    let has = |words: &[&str]| words.iter().any(|words| parser.contains(words));

    if this.starts_with("```") {
        return "found a Markdown code fence; remove the lines with ```".to_string();
    }
    if indentation(this).contains('\t') || has(TAB_ERRORS) {
        return "YAML does not allow a tab here; use spaces instead".to_string();
    }
    if has(&["unknown anchor"]) {
        let mut words = this.split(|c: char| c.is_whitespace() || "[]{},".contains(c));
        let name = words.find_map(|word| word.strip_prefix('*')).unwrap_or_default();
        return format!("`*{name}` is an alias, but the anchor `&{name}` is not defined; quote it if it is a string");
    }
    if let Some(first) = value(this).chars().next().filter(|first| "@`%&*!?".contains(*first)) {
        return format!("a value that starts with {first:?} has a special meaning in YAML; quote it");
    }
    if has(&["comments must be separated"]) {
        return "a comment needs a space before its `#`; quote the value if the `#` is part of it".to_string();
    }
    if has(&["recursion"]) {
        return "nested too deeply; check that each `[` and `{` is closed".to_string();
    }
    if has(&["mapping values are not allowed"]) {
        return misplaced_value(this, before);
    }
    if has(&["block sequence entries"]) {
        return "a list must start on a new line; move the `- ` to the next line".to_string();
    }
    if has(&["simple key expect"]) {
        return "missing `: ` after a key on this line or the previous one; use `key: value`, with a space after the colon".to_string();
    }
    if has(&["trailing content"]) {
        return "unexpected text after the closing quote; quote the entire value, and use `''` for a literal `'`"
            .to_string();
    }
    if has(&["in quoted scalar", "unexpected end of stream"]) {
        return "the quote that starts here is not closed; add a closing quote at the end of the value".to_string();
    }
    if has(&["escape"]) {
        return r"a `\` in double quotes starts an escape sequence; use single quotes, or write `\\`".to_string();
    }
    if has(&["',' or", "bracket", "illegal placement of ':'", "flow"]) {
        return "an earlier `[` or `{` is not closed, or a comma is missing".to_string();
    }
    if has(&["comment or line break"]) {
        return "the text after `|` or `>` must start on the next line; quote the value if it is a single line"
            .to_string();
    }
    if has(&["did not find expected key", "'-' indicator"]) {
        return "inconsistent indentation; align this line with the keys or list items that it belongs to".to_string();
    }
    format!("invalid YAML ({parser}); check the quotes, colons and indentation on this line and the previous one")
}

/// Explains a `: ` where no key is allowed: inside a value, or below a line that is not a key.
fn misplaced_value(this: &str, before: &str) -> String {
    if value(this).contains(": ") || value(this).ends_with(':') {
        return "the value contains `: `; quote it".to_string();
    }
    let before = before.trim();
    if !before.contains(": ") && !before.ends_with(':') {
        return format!("`{before}` on the previous line is not a key; use `key: value`, with a space after the colon");
    }
    "this line is indented further than the previous one, which already has a value; indent both equally".to_string()
}

fn is_empty(line: &str) -> bool {
    let line = line.trim();
    line.is_empty() || line.starts_with('#')
}

fn indentation(line: &str) -> &str {
    &line[..line.len() - line.trim_start().len()]
}

/// Returns the text after a line's key or `-`.
fn value(line: &str) -> &str {
    let line = line.trim();
    let line = line.strip_prefix("- ").unwrap_or(line);
    line.split_once(": ").map_or(line, |(_, value)| value).trim_start()
}

#[cfg(test)]
mod tests {
    use crate::budget::Budget;
    use crate::yaml::parse;

    #[test]
    fn frequent_mistakes_are_explained() {
        for (text, line, expected) in [
            ("a:\n\tb: c", 2, "use spaces instead"),
            ("a:\n  b: c\n\td: e", 3, "use spaces instead"),
            ("a:\n  b:c\n  d: e", 3, "`b:c` on the previous line is not a key"),
            ("a:\n  b\n    d: e", 3, "`b` on the previous line is not a key"),
            ("a:\n  b: c\n    d: e", 3, "indent both equally"),
            ("a:\n  b: c\n d: e", 3, "inconsistent indentation"),
            ("a:\n  - b\n  d: e", 3, "inconsistent indentation"),
            ("a: echo b: c", 1, "the value contains `: `"),
            ("a: @b", 1, "starts with '@'"),
            ("a: `b`", 1, "starts with '`'"),
            ("a: *.example.com", 1, "`*.example.com` is an alias"),
            ("a: %b", 1, "starts with '%'"),
            ("a: \0", 1, "unprintable"),
            ("a: [b, *.txt]", 1, "`*.txt` is an alias"),
            ("a: 'b'#c", 1, "needs a space"),
            ("a: \"b\nc: d", 1, "is not closed"),
            ("a: 'it's'", 1, "after the closing quote"),
            ("a: \"\\d\"", 1, r"use single quotes, or write `\\`"),
            ("a: [b, c\nd: e", 2, "is not closed"),
            ("a: - b", 1, "to the next line"),
            ("a: > b c", 1, "must start on the next line"),
            ("```yaml\na: b\n```", 1, "Markdown"),
            ("a: b\n<<<<<<< HEAD\nc: d\n=======\n", 2, "git merge conflict"),
            ("a: {{.Node.Hostname}}", 1, "quote it"),
        ] {
            let diagnostic = parse(&"f".into(), text, &mut Budget::new()).unwrap_err();
            let location = diagnostic.location.clone().unwrap();
            assert!(location.line == line && diagnostic.text.contains(expected), "{text}: {diagnostic}");
        }
    }
}
