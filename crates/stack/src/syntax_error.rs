//! Turns YAML parser errors into advice. The parser reports where it failed, but the user needs to know what to change.

/// The phrases of the parser's errors about tabs.
const TAB_ERRORS: &[&str] = &["a tab", "tabs ", "tab cannot"];

/// Returns the line to change and an explanation, given the parser's error line (starting at 1) and message.
pub(crate) fn diagnose(text: &str, line: usize, parser: &str) -> (usize, String) {
    if let Some(at) = text.lines().position(|line| line.starts_with("<<<<<<< ")) {
        return (at + 1, "git left a conflict here; choose one of the two versions".to_string());
    }
    // The parser reports the value before the tab, which can be several lines earlier.
    let mut after = text.lines().enumerate().skip(line.saturating_sub(1));
    match after
        .find(|(_, line)| TAB_ERRORS.iter().any(|words| parser.contains(words)) && indentation(line).contains('\t'))
    {
        Some((at, _)) => (at + 1, "a tab in the indentation; write spaces instead".to_string()),
        None => (line, explain(text, line, parser)),
    }
}

fn explain(text: &str, line: usize, parser: &str) -> String {
    let lines: Vec<&str> = text.lines().take(line).collect();
    let this = lines.get(line.saturating_sub(1)).copied().unwrap_or_default();
    let before = lines.iter().rev().skip(1).find(|line| !is_empty(line)).copied().unwrap_or_default();
    let has = |words: &[&str]| words.iter().any(|words| parser.contains(words));

    if this.starts_with("```") {
        return "this is Markdown; take the lines with ``` away".to_string();
    }
    if indentation(this).contains('\t') || has(TAB_ERRORS) {
        return "a tab where YAML takes spaces only; write spaces instead".to_string();
    }
    if has(&["unknown anchor"]) {
        let mut words = this.split(|c: char| c.is_whitespace() || "[]{},".contains(c));
        let name = words.find_map(|word| word.strip_prefix('*')).unwrap_or_default();
        return format!(
            "`*{name}` repeats what `&{name}` marks before, and nothing does; put it into quotes if it is text"
        );
    }
    if let Some(first) = value(this).chars().next().filter(|first| "@`%&*!?".contains(*first)) {
        return format!("a value that begins with {first:?} means something else in YAML; put it into quotes");
    }
    if has(&["comments must be separated"]) {
        return "a comment needs a space before its `#`; put the value into quotes if the `#` is a part of it"
            .to_string();
    }
    if has(&["recursion"]) {
        return "this is nested too deep; check whether each `[` and `{` is closed".to_string();
    }
    if has(&["mapping values are not allowed"]) {
        return misplaced_value(this, before);
    }
    if has(&["block sequence entries"]) {
        return "a list begins on a line of its own; put the `- ` into the next one".to_string();
    }
    if has(&["simple key expect"]) {
        return "a key without `: ` here or just before; write `key: value`, with a space after the colon".to_string();
    }
    if has(&["trailing content"]) {
        return "the value goes on after its closing quote; put all of it into quotes, and write `''` for a `'` in it"
            .to_string();
    }
    if has(&["in quoted scalar", "unexpected end of stream"]) {
        return "the quote that opens here is not closed; write another at the value's end".to_string();
    }
    if has(&["escape"]) {
        return r"a `\` in double quotes begins an escape; use single quotes, or write `\\`".to_string();
    }
    if has(&["',' or", "bracket", "illegal placement of ':'", "flow"]) {
        return "a `[` or `{` before this is not closed, or a comma is missing".to_string();
    }
    if has(&["comment or line break"]) {
        return "after `|` or `>` the text begins in the next line; put the value into quotes if it is one line"
            .to_string();
    }
    if has(&["did not find expected key", "'-' indicator"]) {
        return "this does not line up with anything above; indent it like the keys or the `-` that it belongs to"
            .to_string();
    }
    format!("this is no YAML ({parser}); check the quotes, colons and indentation here and in the line before")
}

/// Explains a `: ` where no key is allowed: inside a value, or below a line that is not a key.
fn misplaced_value(this: &str, before: &str) -> String {
    if value(this).contains(": ") || value(this).ends_with(':') {
        return "a value with `: ` in it; put it into quotes".to_string();
    }
    let before = before.trim();
    if !before.contains(": ") && !before.ends_with(':') {
        return format!("`{before}`, just before, is no key; write `key: value`, with a space after the colon");
    }
    "this is indented deeper than the line before, which has a value already; indent both alike".to_string()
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
            ("a:\n\tb: c", 2, "write spaces instead"),
            ("a:\n  b: c\n\td: e", 3, "write spaces instead"),
            ("a:\n  b:c\n  d: e", 3, "`b:c`, just before, is no key"),
            ("a:\n  b\n    d: e", 3, "`b`, just before, is no key"),
            ("a:\n  b: c\n    d: e", 3, "indent both alike"),
            ("a:\n  b: c\n d: e", 3, "does not line up"),
            ("a:\n  - b\n  d: e", 3, "does not line up"),
            ("a: echo b: c", 1, "a value with `: ` in it"),
            ("a: @b", 1, "begins with '@'"),
            ("a: `b`", 1, "begins with '`'"),
            ("a: *.example.com", 1, "`*.example.com` repeats what"),
            ("a: %b", 1, "begins with '%'"),
            ("a: \0", 1, "unprintable"),
            ("a: [b, *.txt]", 1, "`*.txt` repeats what"),
            ("a: 'b'#c", 1, "needs a space"),
            ("a: \"b\nc: d", 1, "is not closed"),
            ("a: 'it's'", 1, "after its closing quote"),
            ("a: \"\\d\"", 1, "use single quotes"),
            ("a: [b, c\nd: e", 2, "is not closed"),
            ("a: - b", 1, "into the next one"),
            ("a: > b c", 1, "begins in the next line"),
            ("```yaml\na: b\n```", 1, "Markdown"),
            ("a: b\n<<<<<<< HEAD\nc: d\n=======\n", 2, "git left a conflict"),
            ("a: {{.Node.Hostname}}", 1, "put it into quotes"),
        ] {
            let diagnostic = parse(&"f".into(), text, &mut Budget::new()).unwrap_err();
            let location = diagnostic.location.clone().unwrap();
            assert!(location.line == line && diagnostic.text.contains(expected), "{text}: {diagnostic}");
        }
    }
}
