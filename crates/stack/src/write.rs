//! Writes a tree as YAML. Strings are quoted unless every YAML parser would read them back unchanged.

use crate::{Node, Value};

/// The longest key that YAML accepts without a leading `?`.
const MAX_IMPLICIT_KEY_BYTES: usize = 1024;

/// Serializes a tree as a Compose file.
pub fn to_yaml(tree: &Node) -> String {
    let mut text = String::new();
    write(tree, 0, false, &mut text);
    text
}

/// Appends a value to `text`, after the value's key or list marker (`-`). If `in_list` is true, a map's first entry
/// goes on the same line as the marker.
fn write(node: &Node, depth: usize, in_list: bool, text: &mut String) {
    let indent = |text: &mut String| text.extend(std::iter::repeat_n("  ", depth));
    match &node.value {
        Value::List(items) if !items.is_empty() => {
            text.push('\n');
            for item in items {
                indent(text);
                text.push('-');
                write(item, depth + 1, true, text);
            }
        }
        Value::Map(entries) if !entries.is_empty() => {
            text.push_str(if in_list {
                " "
            } else if text.is_empty() {
                ""
            } else {
                "\n"
            });
            for (n, entry) in entries.iter().enumerate() {
                if n > 0 || !in_list {
                    indent(text);
                }
                let key = quote_if_needed(&entry.key);
                if key.len() > MAX_IMPLICIT_KEY_BYTES {
                    text.push_str("? ");
                }
                text.push_str(&key);
                if key.len() > MAX_IMPLICIT_KEY_BYTES {
                    text.push('\n');
                    indent(text);
                }
                text.push(':');
                write(&entry.node, depth + 1, false, text);
            }
        }
        value => {
            let word = match value {
                Value::Null => "null".to_owned(),
                Value::Bool(flag) => flag.to_string(),
                Value::Int(number) => number.to_string(),
                Value::Float(number) => format!("{number:?}"),
                // Escape `$`, because the output is interpolated again when it is loaded.
                Value::Text(text) => quote_if_needed(&text.replace('$', "$$")),
                Value::List(_) => "[]".to_owned(),
                Value::Map(_) => "{}".to_owned(),
            };
            text.push(' ');
            text.push_str(&word);
            text.push('\n');
        }
    }
}

/// Returns a string unquoted if that is unambiguous, and quoted as in JSON otherwise.
fn quote_if_needed(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_./-".contains(c);
    let has_safe_start = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/' || c == '_');
    let is_keyword =
        ["true", "false", "yes", "no", "on", "off", "null", "y", "n"].contains(&&*text.to_ascii_lowercase());
    if has_safe_start && !is_keyword && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        serde_json::Value::from(text).to_string()
    }
}

#[cfg(test)]
mod tests {
    use crate::{FileSource, Source, load, to_yaml};

    struct NoFiles;

    impl FileSource for NoFiles {
        fn read(&self, path: &str) -> std::io::Result<Vec<u8>> {
            Err(std::io::Error::new(std::io::ErrorKind::NotFound, format!("no such file: {path}")))
        }
        fn variable(&self, _: &str) -> Option<String> {
            None
        }
    }

    #[test]
    fn output_round_trips() {
        let written = |text: &str| {
            let source = Source { name: "a.yml".into(), text: text.into() };
            to_yaml(&load(&[source], &[], &NoFiles).unwrap().tree)
        };
        let text = "services:\n  a:\n    image: \"a: b\"\n    command: [\"on\", '5', \"$$x\", \"two\\nlines\", [1, [2.50]], {b: }]\n    tty: true\n    x: []\n    y: {}\n";
        let once = written(text);
        assert_eq!(written(&once), once);
        assert!(once.contains("- \"$$x\"\n") && once.contains("- \"on\"\n"), "{once}");
        let long = format!(
            "services:\n  a:\n    x:\n      - ? {0}\n        : b\n      - ? {0}\n        : {{c: d}}\n",
            "long".repeat(300)
        );
        assert_eq!(written(&written(&long)), written(&long));
    }
}
