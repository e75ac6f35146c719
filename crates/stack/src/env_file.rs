//! Parses environment files: `.env` and those listed in `env_file`.

use crate::budget::{Budget, weight_of_text};
use crate::interpolate::{Lookup, interpolate};
use std::collections::BTreeMap;

/// One variable assignment in an environment file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Assignment {
    pub(crate) name: String,
    /// `None` for a bare name, whose value comes from the user's environment.
    pub(crate) value: Option<String>,
    /// The line number, starting at 1.
    pub(crate) line: usize,
    /// The unset variables that the value refers to.
    pub(crate) missing: Vec<String>,
}

/// Parses a file as Compose does, with quotes, comments and variable interpolation.
///
/// Variables are looked up in `outer` first, and then in `known`, which holds the assignments of earlier files and
/// lines. This file's assignments are added to `known`.
pub(crate) fn parse(
    text: &str,
    outer: &dyn Fn(&str) -> Option<String>,
    known: &mut BTreeMap<String, String>,
    budget: &mut Budget,
) -> Result<Vec<Assignment>, (usize, String)> {
    let mut reader = EnvFileParser { rest: text, line: 1 };
    let mut assignments: Vec<Assignment> = Vec::new();
    while let Some(start) = reader.next_statement() {
        let line = reader.line;
        let fail = |text| (line, text);
        let statement = match start.strip_prefix("export") {
            Some(rest) if rest.starts_with([' ', '\t']) => rest.trim_start_matches([' ', '\t']),
            _ => start,
        };
        let end = statement.find(['=', ':', '\n']).unwrap_or(statement.len());
        let name = statement[..end].trim_end();
        if let Some(wrong) = name.chars().find(|c| !c.is_alphanumeric() && !matches!(c, '_' | '.' | '-' | '[' | ']')) {
            let text =
                format!("invalid character `{wrong}` in variable name; use `NAME=value`, and start comments with `#`");
            return Err(fail(text));
        }
        if name.is_empty() {
            return Err(fail("missing variable name; use `NAME=value`".to_string()));
        }
        budget.charge(weight_of_text(name)).map_err(fail)?;
        if !statement[end..].starts_with(['=', ':']) {
            reader.rest = &statement[end..];
            assignments.push(Assignment { name: name.to_string(), value: None, line, missing: Vec::new() });
            continue;
        }
        reader.rest = &statement[end + 1..];
        let mut earlier = EnvFileLookup { known, outer, budget, missing: Vec::new() };
        let value = reader.value(&mut earlier).map_err(fail)?;
        let missing = earlier.missing;
        known.insert(name.to_string(), value.clone());
        assignments.push(Assignment { name: name.to_string(), value: Some(value), line, missing });
    }
    Ok(assignments)
}

/// Parses a file as the Docker Engine does: everything after the `=` is the value.
pub(crate) fn parse_raw(text: &str) -> Vec<Assignment> {
    let lines = text.lines().enumerate().map(|(at, line)| (at + 1, line.trim_start()));
    let statements = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let assignments = statements.map(|(line, statement)| match statement.split_once('=') {
        Some((name, value)) => {
            Assignment { name: name.to_string(), value: Some(value.to_string()), line, missing: Vec::new() }
        }
        None => Assignment { name: statement.trim_end().to_string(), value: None, line, missing: Vec::new() },
    });
    assignments.collect()
}

struct EnvFileParser<'a> {
    rest: &'a str,
    line: usize,
}

/// Looks up variables in the outer scope and then in earlier lines.
struct EnvFileLookup<'a> {
    known: &'a BTreeMap<String, String>,
    outer: &'a dyn Fn(&str) -> Option<String>,
    budget: &'a mut Budget,
    missing: Vec<String>,
}

// === impl EnvFileParser ===

impl<'a> EnvFileParser<'a> {
    /// Skips empty lines and comments.
    fn next_statement(&mut self) -> Option<&'a str> {
        loop {
            let statement = self.rest.trim_start();
            let skipped = &self.rest[..self.rest.len() - statement.len()];
            self.line += skipped.matches('\n').count();
            self.rest = statement;
            if !statement.starts_with('#') {
                return (!statement.is_empty()).then_some(statement);
            }
            self.rest = &statement[statement.find('\n').unwrap_or(statement.len())..];
        }
    }

    /// Parses the value after the `=`.
    fn value(&mut self, lookup: &mut dyn Lookup) -> Result<String, String> {
        let start = self.rest.trim_start_matches([' ', '\t']);
        if let Some(quote @ ('"' | '\'')) = start.chars().next() {
            self.rest = start;
            return self.quoted(quote, lookup);
        }
        let line = &self.rest[..self.rest.find('\n').unwrap_or(self.rest.len())];
        self.rest = &self.rest[line.len()..];
        // A `#` starts a comment only after whitespace, so `A=#c` has the value `#c`, and `A= #c` is empty.
        let comment = line.match_indices('#').find(|&(at, _)| line[..at].ends_with([' ', '\t']));
        let value = comment.map_or(line, |(at, _)| &line[..at]);
        interpolate(value.trim(), lookup)
    }

    fn quoted(&mut self, quote: char, lookup: &mut dyn Lookup) -> Result<String, String> {
        let mut value = String::new();
        let mut characters = self.rest.char_indices().skip(1);
        let end = loop {
            match characters.next() {
                None => return Err(format!("unterminated quote; add a closing {quote} at the end of the value")),
                Some((at, c)) if c == quote => break at + 1,
                Some((_, '\\')) => match characters.next() {
                    Some((_, c)) if c == quote => value.push(c),
                    Some((_, c)) if quote == '"' => unescape(c, &mut value),
                    Some((_, c)) => value.extend(['\\', c]),
                    None => {}
                },
                Some((_, c)) => value.push(c),
            }
        };
        let (taken, rest) = self.rest.split_at(end);
        self.line += taken.matches('\n').count();
        let trailing = rest[..rest.find('\n').unwrap_or(rest.len())].trim();
        if !trailing.is_empty() && !trailing.starts_with('#') {
            return Err(format!("unexpected `{trailing}` after the closing quote; quote the entire value"));
        }
        self.rest = &rest[rest.find('\n').unwrap_or(rest.len())..];
        if quote == '"' { interpolate(&value, lookup) } else { Ok(value) }
    }
}

/// Appends the character for a backslash escape in double quotes.
fn unescape(c: char, value: &mut String) {
    match c {
        'n' => value.push('\n'),
        'r' => value.push('\r'),
        't' => value.push('\t'),
        '\\' => value.push('\\'),
        // Write `$$`, which the later interpolation turns into a literal `$`.
        '$' => value.push_str("$$"),
        other => value.extend(['\\', other]),
    }
}

// === impl EnvFileLookup ===

impl Lookup for EnvFileLookup<'_> {
    fn value(&mut self, name: &str) -> Result<Option<String>, String> {
        let value = (self.outer)(name).or_else(|| self.known.get(name).cloned());
        self.budget.charge(value.as_ref().map_or(0, String::len))?;
        Ok(value)
    }

    fn missing(&mut self, name: &str) -> String {
        self.missing.push(name.to_string());
        String::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn parse(text: &str) -> Result<Vec<Assignment>, (usize, String)> {
        let home = |name: &str| (name == "HOME").then(|| "/root".to_string());
        super::parse(text, &home, &mut BTreeMap::new(), &mut Budget::new())
    }

    fn read(text: &str) -> Vec<(String, Option<String>)> {
        let assignments = parse(text).unwrap();
        assignments.into_iter().map(|assignment| (assignment.name, assignment.value)).collect()
    }

    #[test]
    fn values_parse_like_compose() {
        for (text, expected) in [
            ("A=b", "b"),
            ("A = b c ", "b c"),
            ("export A=b", "b"),
            ("A: b", "b"),
            ("A=", ""),
            ("A=b # comment", "b"),
            ("A=b#c", "b#c"),
            ("A=#c", "#c"),
            ("export A=#c # comment\r\n", "#c"),
            ("A=# c", "# c"),
            ("A= #c", ""),
            ("A =\t# comment\r\n", ""),
            ("A=b\t#c", "b"),
            ("A= '#c' #d", "#c"),
            ("A=\"#c\"", "#c"),
            ("A=b=c==", "b=c=="),
            ("A='b # $HOME \\n'  # comment", "b # $HOME \\n"),
            ("A='it\\'s'", "it's"),
            ("A=\"b\\n$HOME \\$HOME \\\"c\\\"\"", "b\n/root $HOME \"c\""),
            ("A=\"two\nlines\"", "two\nlines"),
            ("A=$HOME/${NONE:-x}", "/root/x"),
            ("A=b\r\n", "b"),
            ("\n# A=x\n  A=b", "b"),
        ] {
            assert_eq!(read(text), [("A".to_string(), Some(expected.to_string()))], "{text}");
        }
    }

    #[test]
    fn values_can_use_earlier_lines() {
        let values = read("A=1\nB=${A}2\nC\nD=\"$B\"\n");
        assert_eq!(values[1].1.as_deref(), Some("12"));
        assert_eq!(values[2], ("C".to_string(), None));
        assert_eq!(values[3].1.as_deref(), Some("12"));
    }

    #[test]
    fn errors_include_the_line_number() {
        for (text, line, expected) in [
            ("A=1\nmy name=b", 2, "invalid character ` ` in variable name"),
            ("A=\"x\ny\"\nB='c", 3, "unterminated quote"),
            ("=b", 1, "missing variable name"),
            ("A=\"b\"c", 1, "after the closing quote"),
            ("A=1\n\n\nB=${", 4, "missing variable name in"),
        ] {
            let (at, error) = parse(text).unwrap_err();
            assert!(at == line && error.contains(expected), "{text}: {at}: {error}");
        }
    }

    #[test]
    fn raw_file_is_read_literally() {
        let assignments = parse_raw("# c\nA=\"$x\" # y\nB\n\n");
        let values: Vec<_> =
            assignments.iter().map(|one| (one.name.as_str(), one.value.as_deref(), one.line)).collect();
        assert_eq!(values, [("A", Some("\"$x\" # y"), 2), ("B", None, 3)]);
    }

    proptest! {
        #[test]
        fn random_input_never_panics(text in "(A|=|\"|'|\\\\|[$]|[{]|[}]|#| |\n|\r|é|export|.)*") {
            let _ = parse(&text);
            parse_raw(&text);
        }
    }
}
