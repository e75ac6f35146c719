//! Parses the `KEY=VALUE` format of credential secrets. Errors give a line number but never quote the input, because
//! any part of it may be a credential.

/// One assignment.
pub(crate) struct Entry<'a> {
    /// The number of the line on which it starts, counted from 1.
    pub(crate) line: usize,
    pub(crate) key: &'a str,
    pub(crate) value: String,
}

/// Returns the assignments in order.
///
/// A value in single or double quotes can span lines and can be followed by a comment. An unquoted value extends to the
/// end of its line, including any `#`. Nothing is unescaped or expanded, so that a password is taken literally,
/// except that `'\''` stands for a quote between single quotes.
pub(crate) fn parse(text: &str) -> Result<Vec<Entry<'_>>, String> {
    let mut lines = (1..).zip(text.trim_start_matches('\u{feff}').lines());
    let mut entries = Vec::new();
    while let Some((line, content)) = lines.next() {
        if is_blank(content) {
            continue;
        }
        let (key, value) = content.split_once('=').ok_or_else(|| {
            format!("line {line} is not of the form KEY=VALUE; put a value that has several lines in quotes")
        })?;
        let key = key.trim().strip_prefix("export ").unwrap_or(key).trim();
        let value = value.trim_start();
        let value = match value.chars().next() {
            Some(quote @ ('"' | '\'')) => quoted(quote, &value[1..], lines.by_ref().map(|(_, content)| content))
                .map_err(|problem| format!("the value on line {line} {problem}"))?,
            _ => value.trim_end().to_owned(),
        };
        entries.push(Entry { line, key, value });
    }
    Ok(entries)
}

/// Reads a value up to its closing quote. `first` is the text after the opening quote, and `more` yields the following
/// lines.
fn quoted<'a>(quote: char, first: &'a str, more: impl Iterator<Item = &'a str>) -> Result<String, &'static str> {
    let mut value = String::new();
    for mut content in std::iter::once(first).chain(more) {
        while let Some((part, after)) = content.split_once(quote) {
            value += part;
            if is_blank(after) {
                return Ok(value);
            }
            // A shell has no other way to put a single quote between single quotes.
            content = after
                .strip_prefix(r"\''")
                .filter(|_| quote == '\'')
                .ok_or("has text after its closing quote; to include a quote, use the other kind around the value")?;
            value.push(quote);
        }
        value.extend([content, "\n"]);
    }
    Err("has no closing quote")
}

/// Returns true if the text is empty or a comment.
fn is_blank(text: &str) -> bool {
    text.trim_start().chars().next().is_none_or(|first| first == '#')
}
