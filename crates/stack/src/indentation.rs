//! Re-indents continuation lines in brackets and quotes, where indentation has no meaning. Files often contain:
//!
//! ```yaml
//!     command: [
//!       "serve",
//!     ]
//! ```
//!
//! Docker accepts this. Our parser follows YAML 1.2, which requires the last line to be indented further.

/// The most spaces that are added to a line. No valid file is indented this deeply.
const MAX_INDENT: usize = 256;

/// The size limit for the re-indented text.
const MAX_TEXT_BYTES: usize = 16 << 20;

/// Finds bracketed or quoted values that span several lines, and indents their continuation lines past the opening
/// bracket or quote. The meaning and the line numbers do not change.
///
/// This runs only on text that the parser rejected, so mishandling rare syntax is acceptable. Returns `None` if nothing
/// changes or the result is too long.
pub(crate) fn reindent(text: &str) -> Option<String> {
    let mut lines =
        Reindenter { result: String::with_capacity(text.len()), state: ScanState::Block, brackets: 0, pad: 0 };
    let mut block_text: Option<BlockScalar> = None;
    for line in text.split_inclusive('\n') {
        let indentation = line.len() - line.trim_start_matches(' ').len();
        if let Some(block) = &mut block_text {
            if block.contains_line(line, indentation) {
                lines.result.push_str(line);
                continue;
            }
            block_text = None;
        }
        if lines.read(line) {
            block_text = Some(BlockScalar { above: indentation, first: None });
        }
        if lines.result.len() > MAX_TEXT_BYTES {
            return None;
        }
    }
    (lines.result != text).then_some(lines.result)
}

/// A block scalar: the lines after a `|` or `>`.
struct BlockScalar {
    /// The indentation of the line with the `|`.
    above: usize,
    /// The indentation of the scalar's first line.
    first: Option<usize>,
}

#[derive(Clone, Copy, PartialEq)]
enum ScanState {
    /// Outside quotes, where a value can start.
    Block,
    /// Inside a plain scalar, which can contain quotes and brackets.
    Word,
    Quoted(char),
}

struct Reindenter {
    result: String,
    state: ScanState,
    /// How many brackets are open.
    brackets: usize,
    /// The indentation to add to the following lines.
    pad: usize,
}

// === impl BlockScalar ===

impl BlockScalar {
    fn contains_line(&mut self, line: &str, indentation: usize) -> bool {
        line.trim().is_empty() || indentation >= *self.first.get_or_insert(indentation.max(self.above + 1))
    }
}

// === impl Reindenter ===

impl Reindenter {
    /// Processes one line, and returns whether a block scalar follows.
    fn read(&mut self, line: &str) -> bool {
        let is_continuation = self.brackets > 0 || matches!(self.state, ScanState::Quoted(_));
        // An empty line in quotes is a line break, and needs no indentation.
        if is_continuation && !line.trim().is_empty() {
            self.result.extend(std::iter::repeat_n(' ', self.pad));
        }
        self.result.push_str(line);
        if !matches!(self.state, ScanState::Quoted(_)) {
            self.state = ScanState::Block;
        }

        let mut before = ' ';
        let mut characters = line.char_indices().peekable();
        while let Some((at, c)) = characters.next() {
            let next = characters.peek().map_or('\n', |(_, next)| *next);
            match (self.state, c) {
                (ScanState::Quoted('"'), '\\') => {
                    characters.next();
                }
                // A doubled quote is a literal quote.
                (ScanState::Quoted('\''), '\'') if next == '\'' => {
                    characters.next();
                }
                (ScanState::Quoted(quote), c) if c == quote => self.state = ScanState::Word,
                (ScanState::Quoted(_), _) => {}
                (_, '#') if before.is_whitespace() => return false,
                (_, ']' | '}') if self.brackets > 0 => {
                    self.brackets -= 1;
                    self.state = ScanState::Word;
                }
                (_, ',') if self.brackets > 0 => self.state = ScanState::Block,
                (_, ':') if next.is_whitespace() || (self.brackets > 0 && matches!(before, '"' | '\'')) => {
                    self.state = ScanState::Block;
                }
                (ScanState::Word, _) => {}
                (ScanState::Block, '[' | '{' | '"' | '\'') => {
                    if self.brackets == 0 {
                        self.pad = (at + 1).min(MAX_INDENT);
                    }
                    if matches!(c, '[' | '{') { self.brackets += 1 } else { self.state = ScanState::Quoted(c) }
                }
                (ScanState::Block, '|' | '>') if self.brackets == 0 => return true,
                (ScanState::Block, '-' | '?') if next.is_whitespace() => {}
                // An anchor or a tag precedes the value.
                (ScanState::Block, '&' | '!') => while characters.next_if(|(_, c)| !c.is_whitespace()).is_some() {},
                (ScanState::Block, c) if c.is_whitespace() => {}
                (ScanState::Block, _) => self.state = ScanState::Word,
            }
            before = c;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_continuation_lines_are_indented() {
        for (text, expected) in [
            ("a: [\n  b\n]\nc: d\n", "a: [\n      b\n    ]\nc: d\n"),
            ("a: {b: \"]\nc\", d: [e]\n}\nf:\n", "a: {b: \"]\n    c\", d: [e]\n    }\nf:\n"),
            ("- 'it''s\n\nb'\n- c", "- 'it''s\n\n   b'\n- c"),
            ("a: \"\\\"\nb\"", "a: \"\\\"\n    b\""),
            ("a: don't [\nb: c", "a: don't [\nb: c"),
            ("a: b # [\nc: d", "a: b # [\nc: d"),
            ("a: |\n  [ \"\n\n  '\nb: |-\nc: [\n]", "a: |\n  [ \"\n\n  '\nb: |-\nc: [\n    ]"),
            ("- a: >\n    {\n  b: {\n}", "- a: >\n    {\n  b: {\n      }"),
            ("a: &b !!seq [\nc]", "a: &b !!seq [\n             c]"),
        ] {
            assert_eq!(reindent(text).unwrap_or(text.to_string()), expected, "{text}");
        }
    }

    proptest! {
        #[test]
        fn only_spaces_are_added(text in "([a-z]|: |- |\n| |[\\[\\]{},]|\"|'|#|[|]|>|\\\\|é)*") {
            let without = |text: &str| text.replace(' ', "");
            prop_assert_eq!(without(&reindent(&text).unwrap_or(text.clone())), without(&text));
        }
    }
}
