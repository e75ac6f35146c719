//! `$NAME` and `${NAME:-default}` in one text.

/// How deep defaults may stand in defaults.
const DEPTH_MAX: usize = 16;

/// What one text may become. What is larger belongs into a config.
const LENGTH_MAX: usize = 1 << 20;

/// Replaces the variables in a text. `lookup` gives their values, and learns which ones were asked for without a default.
///
/// The values themselves are not looked through for variables.
pub(crate) fn interpolate(text: &str, lookup: &mut dyn Lookup) -> Result<String, String> {
    let mut reader = Reader { rest: text, lookup, result: String::new() };
    reader.text(0, true)?;
    Ok(reader.result)
}

/// Where values come from.
pub(crate) trait Lookup {
    /// The value of a variable, if it has one. Fails when the values fetched so far exceed the stack's size limit.
    fn value(&mut self, name: &str) -> Result<Option<String>, String>;

    /// The variable has no value, nor has the text a default for it. Returns the text to use instead.
    fn missing(&mut self, name: &str) -> String;
}

struct Reader<'a> {
    rest: &'a str,
    lookup: &'a mut dyn Lookup,
    result: String,
}

/// What follows a name in braces.
struct Operator {
    /// With a `:`, an empty value is as good as none.
    empty_is_unset: bool,
    kind: Kind,
}

enum Kind {
    Default,
    Required,
    Alternative,
}

// === impl Reader ===

impl<'a> Reader<'a> {
    /// Reads on to the end; in braces, which are `depth` deep, to the one that closes them. Where the text does not count, as a
    /// default does not if there is a value, it is only read.
    fn text(&mut self, depth: usize, counts: bool) -> Result<(), String> {
        let mut open = 0_usize;
        while let Some(at) = self.rest.find(|c: char| c == '$' || (depth > 0 && matches!(c, '{' | '}'))) {
            self.push(at, counts)?;
            match self.rest.as_bytes().first() {
                Some(b'{') => open += 1,
                Some(b'}') if open == 0 => return Ok(()),
                Some(b'}') => open -= 1,
                _ => {
                    self.variable(depth, counts)?;
                    continue;
                }
            }
            self.push(1, counts)?;
        }
        if depth > 0 {
            return Err("a `${` is never closed; write the `}` after it, or `$$` for a mere dollar sign".to_string());
        }
        self.push(self.rest.len(), counts)
    }

    /// Takes over so many bytes as they are.
    fn push(&mut self, length: usize, counts: bool) -> Result<(), String> {
        let (taken, rest) = self.rest.split_at(length);
        self.rest = rest;
        self.add(taken, counts)
    }

    fn add(&mut self, text: &str, counts: bool) -> Result<(), String> {
        if !counts {
            return Ok(());
        }
        if self.result.len() + text.len() > LENGTH_MAX {
            return Err(
                "with its variables this is longer than 1 MiB; put it into a config, and mount that".to_string()
            );
        }
        self.result.push_str(text);
        Ok(())
    }

    /// Reads what begins with a `$`.
    fn variable(&mut self, depth: usize, counts: bool) -> Result<(), String> {
        let after = &self.rest[1..];
        if let Some(rest) = after.strip_prefix('$') {
            self.rest = rest;
            return self.add("$", counts);
        }
        if let Some(braced) = after.strip_prefix('{') {
            let (name, rest) = split_name(braced);
            if name.is_empty() {
                return Err(format!("`{}` names no variable; {ADVICE}", excerpt(self.rest)));
            }
            if depth >= DEPTH_MAX {
                return Err(format!("defaults stand in defaults more than {DEPTH_MAX} deep; write fewer"));
            }
            let begin = self.rest;
            self.rest = rest;
            return self.braced(name, begin, depth, counts);
        }
        let (name, rest) = split_name(after);
        self.rest = rest;
        // As in Compose, a `$` that starts no variable is literal: `$(date)`, `$1`, `^name$`.
        if name.is_empty() {
            return self.add("$", counts);
        }
        self.substitute(name, counts)
    }

    /// Adds the value of a variable that has no default.
    fn substitute(&mut self, name: &str, counts: bool) -> Result<(), String> {
        if !counts {
            return Ok(());
        }
        let value = self.lookup.value(name)?.unwrap_or_else(|| self.lookup.missing(name));
        self.add(&value, counts)
    }

    /// Reads what follows the name in `${NAME…}`.
    fn braced(&mut self, name: &str, begin: &str, depth: usize, counts: bool) -> Result<(), String> {
        if let Some(rest) = self.rest.strip_prefix('}') {
            self.rest = rest;
            return self.substitute(name, counts);
        }
        let value = self.lookup.value(name)?;
        let Some((operator, rest)) = split_operator(self.rest) else {
            let text = excerpt(begin);
            return Err(format!("`{text}` cannot be read after `{name}`; {ADVICE}"));
        };
        self.rest = rest;
        let value = value.filter(|value| !(operator.empty_is_unset && value.is_empty()));
        let word_counts = counts && value.is_some() == matches!(operator.kind, Kind::Alternative);
        let length = self.result.len();
        self.text(depth + 1, word_counts)?;
        self.rest = &self.rest[1..];
        match (operator.kind, value) {
            (Kind::Default | Kind::Required, Some(value)) => self.add(&value, counts),
            (Kind::Required, None) if counts => {
                let message = self.result.split_off(length);
                let colon = if message.is_empty() { "" } else { ": " };
                let state = if operator.empty_is_unset { "not set, or empty" } else { "not set" };
                Err(format!("`{name}` is {state}{colon}{message}; set it in the environment or in `.env`"))
            }
            _ => Ok(()),
        }
    }
}

const ADVICE: &str = "write `$$` for a dollar sign, or `${NAME}` or `${NAME:-default}` for a variable";

fn split_name(text: &str) -> (&str, &str) {
    let is_name = |(at, c): (usize, char)| c == '_' || c.is_ascii_alphabetic() || (at > 0 && c.is_ascii_digit());
    let end = text.char_indices().find(|&place| !is_name(place)).map_or(text.len(), |(at, _)| at);
    text.split_at(end)
}

fn split_operator(text: &str) -> Option<(Operator, &str)> {
    let (empty_is_unset, text) = match text.strip_prefix(':') {
        Some(rest) => (true, rest),
        None => (false, text),
    };
    let kind = match text.as_bytes().first()? {
        b'-' => Kind::Default,
        b'?' => Kind::Required,
        b'+' => Kind::Alternative,
        _ => return None,
    };
    Some((Operator { empty_is_unset, kind }, &text[1..]))
}

/// As much of a text as helps to find it.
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
    struct Fixed {
        missing: Vec<String>,
    }

    impl Lookup for Fixed {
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

    fn ask(text: &str) -> Result<String, String> {
        interpolate(text, &mut Fixed::default())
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
            assert_eq!(ask(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn dollar_sign_without_a_name_is_literal() {
        for text in ["$", "^report$", "costs $5", "echo $(date); exit $?", "$ $- $é $@ $}"] {
            assert_eq!(ask(text).as_deref(), Ok(text));
        }
        assert_eq!(ask("${NONE:-a$} ${NONE:-$(b)} $$$").as_deref(), Ok("a$ $(b) $$"));
    }

    #[test]
    fn what_is_no_variable_is_explained() {
        for (text, expected) in [
            ("costs ${5}", "write `$$` for a dollar sign"),
            ("${}", "names no variable"),
            ("${SET b}", "cannot be read after `SET`"),
            ("${SET", "cannot be read after `SET`"),
            ("${SET:-x", "never closed"),
            ("${NONE:?no password}", "`NONE` is not set, or empty: no password; set it"),
            ("${NONE?}", "`NONE` is not set; set it"),
        ] {
            let error = ask(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn variables_without_a_value_or_a_default_are_told_of() {
        let mut lookup = Fixed::default();
        interpolate("$A ${B} ${C-x} ${D+x} ${SET:-$E} ${F:-$G}", &mut lookup).unwrap();
        assert_eq!(lookup.missing, ["A", "B", "G"]);
    }

    proptest! {
        #[test]
        fn text_without_a_dollar_sign_stays_as_it_is(text in "[^$]*") {
            prop_assert_eq!(ask(&text), Ok(text));
        }

        #[test]
        fn doubled_dollar_signs_are_dollar_signs(text in any::<String>()) {
            prop_assert_eq!(ask(&text.replace('$', "$$")), Ok(text));
        }

        #[test]
        fn any_text_has_an_answer(text in "([$]|[{]|[}]|:|-|[?]|[+]|SET|A|é|.)*") {
            let _ = ask(&text);
        }
    }
}
