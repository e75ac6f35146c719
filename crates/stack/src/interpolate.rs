//! Interpolates `$NAME` and `${NAME:-default}` in a string.

/// The maximum nesting depth of expressions such as `${A:-${B}}`.
const MAX_DEPTH: usize = 16;

/// The size limit for an interpolated string.
const MAX_VALUE_BYTES: usize = 1 << 20;

/// Replaces the variables in a string. `lookup` supplies their values and is notified of unset variables without a
/// default.
///
/// The values themselves are not interpolated.
pub(crate) fn interpolate(text: &str, lookup: &mut dyn Lookup) -> Result<String, String> {
    let mut reader = Interpolator { rest: text, lookup, result: String::new() };
    reader.text(0, true)?;
    Ok(reader.result)
}

/// A source of variable values.
pub(crate) trait Lookup {
    /// The value of a variable, if it has one. Fails when the values fetched so far exceed the stack's size limit.
    fn value(&mut self, name: &str) -> Result<Option<String>, String>;

    /// Called for an unset variable without a default. Returns the text to use instead.
    fn missing(&mut self, name: &str) -> String;

    /// Called for an expression that has produced no text, with its variable.
    fn yields_nothing(&mut self, _name: &str) {}
}

struct Interpolator<'a> {
    rest: &'a str,
    lookup: &'a mut dyn Lookup,
    result: String,
}

/// The operator after a name in braces.
struct Operator {
    /// Whether the operator has a `:`, which treats an empty value as unset.
    empty_is_unset: bool,
    kind: OperatorKind,
}

enum OperatorKind {
    Default,
    Required,
    Alternative,
}

// === impl Interpolator ===

impl<'a> Interpolator<'a> {
    /// Parses to the end of the input. Inside `${…}`, where `depth` is above 0, stops at the closing brace instead. If
    /// `emit` is false, the text is parsed but not added to the result. For example, a default is skipped this way when
    /// its variable is set.
    fn text(&mut self, depth: usize, emit: bool) -> Result<(), String> {
        let mut open = 0_usize;
        while let Some(at) = self.rest.find(|c: char| c == '$' || (depth > 0 && matches!(c, '{' | '}'))) {
            self.push(at, emit)?;
            match self.rest.as_bytes().first() {
                Some(b'{') => open += 1,
                Some(b'}') if open == 0 => return Ok(()),
                Some(b'}') => open -= 1,
                _ => {
                    self.variable(depth, emit)?;
                    continue;
                }
            }
            self.push(1, emit)?;
        }
        if depth > 0 {
            return Err("unterminated `${`; add the closing `}`, or use `$$` for a literal dollar sign".to_string());
        }
        self.push(self.rest.len(), emit)
    }

    /// Copies `length` bytes of input unchanged.
    fn push(&mut self, length: usize, emit: bool) -> Result<(), String> {
        let (taken, rest) = self.rest.split_at(length);
        self.rest = rest;
        self.add(taken, emit)
    }

    fn add(&mut self, text: &str, emit: bool) -> Result<(), String> {
        if !emit {
            return Ok(());
        }
        if self.result.len() + text.len() > MAX_VALUE_BYTES {
            return Err("the value exceeds 1 MiB after interpolation; move it into an image or a volume".to_string());
        }
        self.result.push_str(text);
        Ok(())
    }

    /// Parses an expression that starts with `$`.
    fn variable(&mut self, depth: usize, emit: bool) -> Result<(), String> {
        let after = &self.rest[1..];
        if let Some(rest) = after.strip_prefix('$') {
            self.rest = rest;
            return self.add("$", emit);
        }
        if let Some(braced) = after.strip_prefix('{') {
            let (name, rest) = split_name(braced);
            if name.is_empty() {
                return Err(format!("missing variable name in `{}`; {SYNTAX_HINT}", excerpt(self.rest)));
            }
            if depth >= MAX_DEPTH {
                return Err(format!("`${{...}}` is nested more than {MAX_DEPTH} levels deep; use fewer levels"));
            }
            let begin = self.rest;
            self.rest = rest;
            return self.braced(name, begin, depth, emit);
        }
        let (name, rest) = split_name(after);
        self.rest = rest;
        // As in Compose, a `$` that starts no variable is literal: `$(date)`, `$1`, `^name$`.
        if name.is_empty() {
            return self.add("$", emit);
        }
        self.substitute(name, emit)
    }

    /// Adds the value of a variable that has no default.
    fn substitute(&mut self, name: &str, emit: bool) -> Result<(), String> {
        if !emit {
            return Ok(());
        }
        let value = self.lookup.value(name)?.unwrap_or_else(|| self.lookup.missing(name));
        if value.is_empty() {
            self.lookup.yields_nothing(name);
        }
        self.add(&value, emit)
    }

    /// Parses the rest of `${NAME…}` after the name.
    fn braced(&mut self, name: &str, begin: &str, depth: usize, emit: bool) -> Result<(), String> {
        if let Some(rest) = self.rest.strip_prefix('}') {
            self.rest = rest;
            return self.substitute(name, emit);
        }
        let value = self.lookup.value(name)?;
        let Some((operator, rest)) = split_operator(self.rest) else {
            let text = excerpt(begin);
            return Err(format!("invalid syntax after `{name}` in `{text}`; {SYNTAX_HINT}"));
        };
        self.rest = rest;
        let value = value.filter(|value| !(operator.empty_is_unset && value.is_empty()));
        let emit_word = emit && value.is_some() == matches!(operator.kind, OperatorKind::Alternative);
        let length = self.result.len();
        self.text(depth + 1, emit_word)?;
        self.rest = &self.rest[1..];
        if emit && self.result.len() == length && value.as_ref().is_none_or(String::is_empty) {
            self.lookup.yields_nothing(name);
        }
        match (operator.kind, value) {
            (OperatorKind::Default | OperatorKind::Required, Some(value)) => self.add(&value, emit),
            (OperatorKind::Required, None) if emit => {
                let message = self.result.split_off(length);
                let colon = if message.is_empty() { "" } else { ": " };
                let state = if operator.empty_is_unset { "not set, or empty" } else { "not set" };
                Err(format!("`{name}` is {state}{colon}{message}; set it in the environment or in `.env`"))
            }
            _ => Ok(()),
        }
    }
}

const SYNTAX_HINT: &str = "use `$$` for a literal dollar sign, and `${NAME}` or `${NAME:-default}` for a variable";

fn split_name(text: &str) -> (&str, &str) {
    let is_name = |(at, c): (usize, char)| c == '_' || c.is_ascii_alphabetic() || (at > 0 && c.is_ascii_digit());
    let end = text.char_indices().find(|&indexed_char| !is_name(indexed_char)).map_or(text.len(), |(at, _)| at);
    text.split_at(end)
}

fn split_operator(text: &str) -> Option<(Operator, &str)> {
    let (empty_is_unset, text) = match text.strip_prefix(':') {
        Some(rest) => (true, rest),
        None => (false, text),
    };
    let kind = match text.as_bytes().first()? {
        b'-' => OperatorKind::Default,
        b'?' => OperatorKind::Required,
        b'+' => OperatorKind::Alternative,
        _ => return None,
    };
    Some((Operator { empty_is_unset, kind }, &text[1..]))
}

/// Returns the start of a text, for error messages.
fn excerpt(text: &str) -> String {
    let end = text.char_indices().nth(20).map_or(text.len(), |(at, _)| at);
    let line = text[..end].lines().next().unwrap_or_default();
    if line.len() < text.len() { format!("{line}…") } else { line.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Default)]
    struct FakeLookup {
        missing: Vec<String>,
    }

    impl Lookup for FakeLookup {
        fn value(&mut self, name: &str) -> Result<Option<String>, String> {
            Ok(match name {
                "SET" => Some("$value".to_string()),
                "EMPTY" => Some(String::new()),
                _ => None,
            })
        }

        fn missing(&mut self, name: &str) -> String {
            self.missing.push(name.to_string());
            String::new()
        }
    }

    fn expand(text: &str) -> Result<String, String> {
        interpolate(text, &mut FakeLookup::default())
    }

    #[test]
    fn variables_are_replaced() {
        for (text, expected) in [
            ("a $SET-b", "a $value-b"),
            ("${SET}${EMPTY}${NONE}.", "$value."),
            ("${EMPTY:-x} ${EMPTY-x} ${NONE:-x} ${NONE-x} ${SET:-x}", "x  x x $value"),
            ("${EMPTY:+x} ${EMPTY+x} ${NONE:+x} ${NONE+x} ${SET:+x}", " x   x"),
            ("${SET:?x} ${EMPTY?x}", "$value "),
            ("$$SET $${SET} $$$SET", "$SET ${SET} $$value"),
            ("${NONE:-a${EMPTY:-$SET}b}c", "a$valuebc"),
            ("${NONE:-{\"a\": {}}}", "{\"a\": {}}"),
            ("${SET:-${NONE:?never asked for}}", "$value"),
            ("${NONE:-}", ""),
            ("{}}{", "{}}{"),
            ("${NONE:-$$}", "$"),
        ] {
            assert_eq!(expand(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn dollar_sign_without_a_name_is_literal() {
        for text in ["$", "^report$", "costs $5", "echo $(date); exit $?", "$ $- $é $@ $}"] {
            assert_eq!(expand(text).as_deref(), Ok(text));
        }
        assert_eq!(expand("${NONE:-a$} ${NONE:-$(b)} $$$").as_deref(), Ok("a$ $(b) $$"));
    }

    #[test]
    fn invalid_syntax_is_explained() {
        for (text, expected) in [
            ("costs ${5}", "use `$$` for a literal dollar sign"),
            ("${}", "missing variable name"),
            ("${SET b}", "invalid syntax after `SET`"),
            ("${SET", "invalid syntax after `SET`"),
            ("${SET:-x", "unterminated"),
            ("${NONE:?no password}", "`NONE` is not set, or empty: no password; set it"),
            ("${NONE?}", "`NONE` is not set; set it"),
        ] {
            let error = expand(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn unset_variables_are_reported() {
        let mut lookup = FakeLookup::default();
        interpolate("$A ${B} ${C-x} ${D+x} ${SET:-$E} ${F:-$G}", &mut lookup).unwrap();
        assert_eq!(lookup.missing, ["A", "B", "G"]);
    }

    proptest! {
        #[test]
        fn text_without_dollar_sign_is_unchanged(text in "[^$]*") {
            prop_assert_eq!(expand(&text), Ok(text));
        }

        #[test]
        fn doubled_dollar_sign_is_literal(text in any::<String>()) {
            prop_assert_eq!(expand(&text.replace('$', "$$")), Ok(text));
        }

        #[test]
        fn random_input_never_panics(text in "([$]|[{]|[}]|:|-|[?]|[+]|SET|A|é|.)*") {
            let _ = expand(&text);
        }
    }
}
