//! Go templates for the `--format` flag, with the extra functions that Docker provides.

use docker_api::Data;
use gtmpl_ng::{Context, Func, FuncError, Template, Value, from_value};
use serde_json::Value as Json;

/// A template that cannot be parsed or executed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("template parsing error: {0}")]
pub(crate) struct TemplateError(pub(crate) String);

/// A parsed template.
pub(crate) struct GoTemplate(Template);

type FuncResult = Result<Value, FuncError>;

/// The hidden row field that holds the labels as a map, for `{{.Label "name"}}`.
pub(crate) const LABELS: &str = "Label";

// === impl GoTemplate ===

impl GoTemplate {
    /// Parses a template. Outside `{{ }}` actions, `\t` and `\n` mean tab and newline. These escapes work in every
    /// command, whereas Docker supports them only in list commands.
    pub(crate) fn new(text: &str) -> Result<GoTemplate, TemplateError> {
        GoTemplate::with_functions(text, &FUNCTIONS)
    }

    /// Parses a template for a table's header row. In this row, formatting functions return their argument unchanged,
    /// so `{{json .ID}}` renders as `ID`.
    pub(crate) fn for_headers(text: &str) -> Result<GoTemplate, TemplateError> {
        GoTemplate::with_functions(
            text,
            &FUNCTIONS.map(|(name, f)| match name {
                "println" => (name, f),
                "label" => (name, label_header as _),
                _ => (name, first as _),
            }),
        )
    }

    fn with_functions(text: &str, functions: &[(&str, Func)]) -> Result<GoTemplate, TemplateError> {
        let mut template = Template::default();
        functions.iter().for_each(|(name, f)| template.add_func(name, *f));
        template.parse(rewrite_calls(text)).map_err(|e| TemplateError(e.to_string()))?;
        Ok(GoTemplate(template))
    }

    /// Renders the template. As in Docker, a missing top-level field is an error, and a missing nested field prints
    /// `<no value>`.
    pub(crate) fn render(&self, data: &Json) -> Result<String, TemplateError> {
        let top = match data {
            Json::Object(fields) => Value::Object(fields.iter().map(|(k, v)| (k.clone(), to_value(v))).collect()),
            other => to_value(other),
        };
        self.0.render(&Context::from(top)).map_err(|error| {
            // Omit the positions, which refer to the rewritten template rather than to the user's text.
            let message = error.as_structured().map_or_else(|| error.to_string(), |inner| inner.message.clone());
            TemplateError(without_data_dump(&message))
        })
    }
}

/// Rewrites Go features that the template engine lacks.
///
/// The method call `{{.Label "name"}}` becomes `{{label . "name"}}`. In a `printf` action, `.Spec.Data` becomes `(data
/// .)`, which decodes the base64 data to text.
fn rewrite_calls(text: &str) -> String {
    let actions = text.split("{{").enumerate().map(|(n, chunk)| {
        let end = if n == 0 { 0 } else { chunk.find("}}").unwrap_or(chunk.len()) };
        let mut action = chunk[..end].replace("$.Label ", "label $ ").replace(".Label ", "label . ");
        if action.contains("printf") {
            action = action.replace("$.Spec.Data", "(data $)").replace(".Spec.Data", "(data .)");
        }
        action + &unescaped(&chunk[end..])
    });
    actions.collect::<Vec<_>>().join("{{")
}

fn unescaped(text: &str) -> String {
    text.replace("\\t", "\t").replace("\\n", "\n")
}

/// Removes the dump of the data from a template engine error.
fn without_data_dump(error: &str) -> String {
    error.split(" in map[").next().unwrap_or(error).to_owned()
}

fn to_value(json: &Json) -> Value {
    match json {
        Json::Null => Value::Nil,
        Json::Bool(b) => Value::from(*b),
        Json::Number(n) => match (n.as_i64(), n.as_u64(), n.as_f64()) {
            (Some(i), ..) => Value::from(i),
            (_, Some(u), _) => Value::from(u),
            (.., f) => Value::from(f.unwrap_or_default()),
        },
        Json::String(s) => Value::from(s.as_str()),
        Json::Array(items) => Value::Array(items.iter().map(to_value).collect()),
        Json::Object(fields) => Value::Map(fields.iter().map(|(k, v)| (k.clone(), to_value(v))).collect()),
    }
}

fn to_json(value: &Value) -> Json {
    match value {
        Value::NoValue | Value::Nil | Value::Function(_) => Json::Null,
        Value::Bool(b) => Json::Bool(*b),
        Value::String(s) => Json::String(s.clone()),
        Value::Array(items) => items.iter().map(to_json).collect(),
        Value::Object(fields) => {
            let shown = fields.iter().filter(|(k, _)| *k != LABELS);
            Json::Object(shown.map(|(k, v)| (k.clone(), to_json(v))).collect())
        }
        Value::Map(fields) => Json::Object(fields.iter().map(|(k, v)| (k.clone(), to_json(v))).collect()),
        Value::Number(n) => match (n.as_i64(), n.as_u64(), n.as_f64()) {
            (Some(i), ..) => i.into(),
            (_, Some(u), _) => u.into(),
            (.., f) => f.into(),
        },
    }
}

const FUNCTIONS: [(&str, Func); 12] = [
    ("json", json),
    ("split", split),
    ("join", join),
    ("title", title),
    ("lower", lower),
    ("upper", upper),
    ("pad", pad),
    ("truncate", truncate),
    ("label", label),
    ("data", data),
    ("index", index),
    ("println", gtmpl_ng::funcs::println),
];

/// The upper limit for padding.
const MAX_PADDING: i64 = 1000;

fn argument(args: &[Value], at: usize, function: &str) -> Result<Value, FuncError> {
    args.get(at).cloned().ok_or_else(|| FuncError::AtLeastXArgs(function.to_owned(), at + 1))
}

fn text(args: &[Value], at: usize, function: &str) -> Result<String, FuncError> {
    match argument(args, at, function)? {
        Value::String(s) => Ok(s),
        other => Err(FuncError::Generic(format!("{function}: expected string; got {other}"))),
    }
}

fn number(args: &[Value], at: usize, function: &str) -> Result<i64, FuncError> {
    from_value(&argument(args, at, function)?)
        .ok_or_else(|| FuncError::Generic(format!("{function}: expected integer as argument {}", at + 1)))
}

fn first(args: &[Value]) -> FuncResult {
    argument(args, 0, "header")
}

fn json(args: &[Value]) -> FuncResult {
    Ok(Value::from(super::json::compact(&to_json(&argument(args, 0, "json")?))))
}

fn split(args: &[Value]) -> FuncResult {
    let (s, separator) = (text(args, 0, "split")?, text(args, 1, "split")?);
    if separator.is_empty() {
        return Ok(Value::Array(s.chars().map(|c| Value::from(c.to_string())).collect()));
    }
    Ok(Value::Array(s.split(&separator).map(Value::from).collect()))
}

fn join(args: &[Value]) -> FuncResult {
    let Value::Array(items) = argument(args, 0, "join")? else {
        return Err(FuncError::Generic("join: expected a list of strings".to_owned()));
    };
    let items: Vec<String> = items.iter().map(ToString::to_string).collect();
    Ok(Value::from(items.join(&text(args, 1, "join")?)))
}

fn title(args: &[Value]) -> FuncResult {
    let mut inside_word = false;
    let titled: String = text(args, 0, "title")?
        .chars()
        .map(|c| {
            let start = !std::mem::replace(&mut inside_word, c.is_alphanumeric() || c == '_' || c == '\'');
            if start { c.to_ascii_uppercase() } else { c }
        })
        .collect();
    Ok(Value::from(titled))
}

fn lower(args: &[Value]) -> FuncResult {
    Ok(Value::from(text(args, 0, "lower")?.to_lowercase()))
}

fn upper(args: &[Value]) -> FuncResult {
    Ok(Value::from(text(args, 0, "upper")?.to_uppercase()))
}

fn pad(args: &[Value]) -> FuncResult {
    let s = text(args, 0, "pad")?;
    if s.is_empty() {
        return Ok(Value::from(s));
    }
    let spaces = |at| number(args, at, "pad").map(|n| " ".repeat(n.clamp(0, MAX_PADDING) as usize));
    Ok(Value::from(format!("{}{s}{}", spaces(1)?, spaces(2)?)))
}

fn truncate(args: &[Value]) -> FuncResult {
    let (s, length) = (text(args, 0, "truncate")?, number(args, 1, "truncate")?);
    Ok(Value::from(s.chars().take(usize::try_from(length).unwrap_or(0)).collect::<String>()))
}

/// Returns a label's value, or an empty string if it is not set.
fn label(args: &[Value]) -> FuncResult {
    let name = text(args, 1, "label")?;
    let Value::Object(row) = argument(args, 0, "label")? else { return Ok(Value::from("")) };
    let Some(Value::Map(labels)) = row.get(LABELS) else {
        return Err(FuncError::Generic(".Label is not available in this command's output".to_owned()));
    };
    Ok(labels.get(&name).cloned().unwrap_or_else(|| Value::from("")))
}

/// Returns a config's data as text. A secret's data is never available.
fn data(args: &[Value]) -> FuncResult {
    let Value::Object(object) = argument(args, 0, "data")? else { return Ok(Value::from("")) };
    let Some(Value::Map(spec)) = object.get("Spec") else {
        return Err(FuncError::Generic(".Spec.Data is not available in this command's output".to_owned()));
    };
    let Some(data) = spec.get("Data") else { return Ok(Value::from("")) };
    let data: Data = serde_json::from_value(to_json(data)).map_err(|e| FuncError::Generic(e.to_string()))?;
    let text = String::from_utf8(data.0).map_err(|_| {
        FuncError::Generic("the data is not valid UTF-8: {{json .Spec.Data}} prints it in base64".to_owned())
    })?;
    Ok(Value::from(text))
}

/// Implements `index`. As in Go, a missing key in a string map (such as labels) yields an empty string. A missing map
/// is treated as empty, because the daemon omits empty maps.
fn index(args: &[Value]) -> FuncResult {
    let is_text = |value: &Value| matches!(value, Value::String(_));
    match args {
        [Value::Nil | Value::NoValue, Value::String(_)] => Ok(Value::from("")),
        [Value::Map(texts), Value::String(key)] if texts.values().all(is_text) => {
            Ok(texts.get(key).cloned().unwrap_or_else(|| Value::from("")))
        }
        _ => gtmpl_ng::funcs::index(args),
    }
}

/// Returns the column header for a label: the last dot-separated part of its name.
fn label_header(args: &[Value]) -> FuncResult {
    let name = text(args, 1, "label")?;
    Ok(Value::from(name.rsplit('.').next().unwrap_or_default().replace(['-', '_'], " ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn render(template: &str) -> Result<String, TemplateError> {
        let data = json!({"Name": "web-app", "N": 3, "Tags": ["a", "b"], "Labels": {"k": "<v>"}, "Empty": ""});
        GoTemplate::new(template)?.render(&data)
    }

    // Promise: cli-format
    #[test]
    fn functions_match_docker_documentation() {
        for (template, want) in [
            ("{{.Name}}: {{.N}}", "web-app: 3"),
            ("{{json .Labels}}", r#"{"k":"\u003cv\u003e"}"#),
            ("\\t{{json .Tags}}{{\"\\n\"}}{{json .Name}}\\n", "\t[\"a\",\"b\"]\n\"web-app\"\n"),
            ("{{join .Tags \", \"}}", "a, b"),
            ("{{range split .Name \"-\"}}[{{.}}]{{end}}", "[web][app]"),
            ("{{title .Name}} {{upper .Name}} {{lower \"ABC\"}}", "Web-App WEB-APP abc"),
            ("{{truncate .Name 3}}|{{truncate .Name 99}}", "web|web-app"),
            ("{{pad .Name 1 2}}|{{pad .Empty 1 2}}|", " web-app  ||"),
            ("{{println .Name}}", "web-app\n"),
            ("{{if eq .N 3}}three{{else}}other{{end}}", "three"),
            ("{{index .Labels \"k\"}} {{.Labels.none}}", "<v> <no value>"),
            ("{{index .Labels \"none\"}}|{{index .Labels.none \"k\"}}|{{index .Tags 1}}", "||b"),
            ("{{len .Tags}} {{printf \"%05d\" .N}}", "2 00003"),
        ] {
            assert_eq!(render(template).as_deref(), Ok(want), "{template}");
        }
    }

    #[test]
    fn invalid_template_is_an_error() {
        for bad in [
            "{{.Foo",
            "{{nope .Name}}",
            "{{.Missing}}",
            "{{split .Name}}",
            "{{join .Name 1}}",
            "{{truncate .Name \"x\"}}",
            "{{end}}",
        ] {
            let error = render(bad).expect_err(bad).to_string();
            assert!(error.starts_with("template parsing error: "), "{error}");
            assert!(error.len() < 200, "{error}");
        }
    }

    // Promise: cli-format
    #[test]
    fn data_is_text_in_printf_and_base64_in_json() {
        let config = |data: &str| json!({"ID": "1", "Spec": {"Name": "site", "Data": data}});
        for (template, want) in [
            ("{{printf \"%s\" .Spec.Data}}", "hello"),
            ("{{$.Spec.Data | printf \"%s!\"}}", "hello!"),
            ("{{json .Spec.Data}}", "\"aGVsbG8=\""),
        ] {
            assert_eq!(
                GoTemplate::new(template).unwrap().render(&config("aGVsbG8=")).as_deref(),
                Ok(want),
                "{template}"
            );
        }
        let text = GoTemplate::new("{{printf \"%s\" .Spec.Data}}").unwrap();
        assert!(text.render(&config("/w==")).unwrap_err().0.contains("{{json .Spec.Data}} prints it in base64"));
        assert_eq!(text.render(&json!({"Spec": {"Name": "db"}})).as_deref(), Ok(""), "a secret has no data");
        assert!(text.render(&json!({"Name": "a row"})).is_err());
    }

    #[test]
    fn headers_pass_through_functions() {
        let template = GoTemplate::for_headers("{{json .ID}} {{truncate .Name 3}} {{upper .Mode}}").unwrap();
        assert_eq!(template.render(&json!({"ID": "ID", "Name": "NAME", "Mode": "MODE"})).unwrap(), "ID NAME MODE");
    }

    proptest::proptest! {
        // Promise: cli-format
        #[test]
        fn random_input_never_panics(text in ".{0,40}", inner in "[a-zA-Z0-9 .$|\"(){}=-]{0,30}") {
            let _ = render(&text);
            let _ = render(&format!("{{{{{inner}}}}}"));
        }
    }
}
