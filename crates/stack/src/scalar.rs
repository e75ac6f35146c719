//! Resolves YAML scalars to strings, numbers, booleans or null, as the `docker` command does: `yes` and `22:22` are
//! strings, and `0644` is octal.

use crate::tree::Value;
use saphyr_parser::Tag;

/// Resolves a scalar. Only a plain (unquoted) or tagged one can be anything other than a string.
pub(crate) fn resolve(text: &str, plain: bool, tag: Option<&Tag>) -> Result<Value, String> {
    let tag = tag.filter(|tag| tag.is_yaml_core_schema()).map(|tag| tag.suffix.as_str());
    let value = match tag {
        Some("str") => Value::Text(text.to_string()),
        Some("binary") => return Err("`!!binary` is not supported; put the data in a separate file".to_string()),
        Some("float") => match resolve_plain(text) {
            Value::Int(number) => Value::Float(number as f64),
            other => other,
        },
        Some(_) => resolve_plain(text),
        None if plain => resolve_plain(text),
        None => Value::Text(text.to_string()),
    };
    match value {
        Value::Float(number) if !number.is_finite() => {
            Err(format!("`{text}` is not a finite number; quote it if it is a string"))
        }
        value => Ok(value),
    }
}

fn resolve_plain(text: &str) -> Value {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Value::Null,
        "true" | "True" | "TRUE" => return Value::Bool(true),
        "false" | "False" | "FALSE" => return Value::Bool(false),
        ".nan" | ".NaN" | ".NAN" => return Value::Float(f64::NAN),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => return Value::Float(f64::INFINITY),
        "-.inf" | "-.Inf" | "-.INF" => return Value::Float(f64::NEG_INFINITY),
        _ => {}
    }
    if !text.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '+' | '-' | '.')) {
        return Value::Text(text.to_string());
    }
    let digits = text.replace('_', "");
    match integer(&digits) {
        Some(number) => match i64::try_from(number) {
            Ok(number) => Value::Int(number),
            // The number fits in `u64` but not in `i64`. Keep it as a string, because a float would lose digits.
            Err(_) if u64::try_from(number).is_ok() => Value::Text(number.to_string()),
            Err(_) => float(&digits).map_or_else(|| Value::Text(text.to_string()), Value::Float),
        },
        None => float(&digits).map_or_else(|| Value::Text(text.to_string()), Value::Float),
    }
}

/// Parses an integer: decimal, `0x`, `0b`, `0o`, or octal with a leading `0`.
fn integer(text: &str) -> Option<i128> {
    let (negative, digits) = match text.as_bytes().first()? {
        b'-' => (true, &text[1..]),
        b'+' => (false, &text[1..]),
        _ => (false, text),
    };
    let (radix, digits) = match digits.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &digits[2..]),
        [b'0', b'b' | b'B', ..] => (2, &digits[2..]),
        [b'0', b'o' | b'O', ..] => (8, &digits[2..]),
        [b'0', _, ..] => (8, &digits[1..]),
        _ => (10, digits),
    };
    // The sign has already been removed. Require a digit next, because `from_str_radix` would accept a second sign.
    if !digits.starts_with(|c: char| c.is_digit(radix)) {
        return None;
    }
    let number = i128::from_str_radix(digits, radix).ok()?;
    Some(if negative { -number } else { number })
}

/// Parses a number with a decimal point or exponent, but not words such as `infinity`.
fn float(text: &str) -> Option<f64> {
    let has_digit_first =
        text.trim_start_matches(['+', '-']).trim_start_matches('.').starts_with(|c: char| c.is_ascii_digit());
    let only_numeric = text.chars().all(|c| c.is_ascii_digit() || matches!(c, '.' | 'e' | 'E' | '+' | '-'));
    if !has_digit_first || !only_numeric {
        return None;
    }
    text.parse::<f64>().ok().filter(|number| number.is_finite())
}

/// Parses the value of a key that is either on or off.
pub(crate) fn flag(word: &str) -> Option<bool> {
    match word.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "y" | "1" => Some(true),
        "false" | "no" | "off" | "n" | "0" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scalars_resolve_like_docker() {
        let text = |text: &str| Value::Text(text.to_string());
        for (word, expected) in [
            ("yes", text("yes")),
            ("on", text("on")),
            ("True", Value::Bool(true)),
            ("tRue", text("tRue")),
            ("~", Value::Null),
            ("", Value::Null),
            ("0644", Value::Int(0o644)),
            ("0o644", Value::Int(0o644)),
            ("-0x1F", Value::Int(-31)),
            ("0b11", Value::Int(3)),
            ("1_000", Value::Int(1000)),
            ("08", Value::Float(8.0)),
            ("1.10", Value::Float(1.1)),
            ("1e3", Value::Float(1000.0)),
            (".5", Value::Float(0.5)),
            ("1.", Value::Float(1.0)),
            ("22:22", text("22:22")),
            ("1.2.3", text("1.2.3")),
            ("0x", text("0x")),
            ("_1", text("_1")),
            ("-", text("-")),
            ("+-1", text("+-1")),
            ("1e400", text("1e400")),
            ("2024-05-01", text("2024-05-01")),
            ("18446744073709551615", text("18446744073709551615")),
            ("18446744073709551616", Value::Float(18_446_744_073_709_551_616.0)),
        ] {
            assert_eq!(resolve(word, true, None), Ok(expected), "{word}");
            assert_eq!(resolve(word, false, None), Ok(text(word)), "{word}");
        }
        assert!(resolve("-.inf", true, None).is_err());
    }
}
