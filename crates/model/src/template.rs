//! Templates in secrets, configs and some container fields: the subset of Go's text/template that Docker Swarm
//! templates use.
//!
//! A template can reference service, node and task values, the container's environment, and the task's other secrets
//! and configs. It can also use conditionals and a few functions. As in Go, the text between `{{` and `}}` is an
//! *action*. Loops, variables and definitions are rejected when the secret, config or service is created, instead of
//! failing a task later.

mod expr;

use expr::{Expr, ExprParser};
use std::fmt;

/// A parsed template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template(Vec<TemplateNode>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum TemplateNode {
    Text(String),
    Output(Expr),
    /// A conditional: its `if` and `else if` branches, then its `else` branch. The first branch whose condition is true
    /// is rendered.
    If(Vec<(Expr, Vec<TemplateNode>)>, Vec<TemplateNode>),
}

/// A value that a template can reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TemplateValue {
    /// `{{.Service.ID}}`
    ServiceId,
    /// `{{.Service.Name}}`
    ServiceName,
    /// `{{index .Service.Labels "KEY"}}`: empty if the service has no such label.
    ServiceLabel(String),
    /// `{{.Service.Labels.KEY}}`: an error when the service has no such label.
    RequiredServiceLabel(String),
    /// `{{.Node.ID}}`
    NodeId,
    /// `{{.Node.Hostname}}`
    NodeHostname,
    /// `{{.Node.Platform.OS}}`
    NodeOs,
    /// `{{.Node.Platform.Architecture}}`
    NodeArchitecture,
    /// `{{.Task.ID}}`
    TaskId,
    /// `{{.Task.Name}}`
    TaskName,
    /// `{{.Task.Slot}}`
    TaskSlot,
    /// `{{env "NAME"}}`: an environment variable of the container.
    Env(String),
    /// `{{secret "TARGET"}}`: the data of the task's secret with this target.
    Secret(String),
    /// `{{config "TARGET"}}`: the data of the task's config with this target.
    Config(String),
}

/// The error for a template that is malformed or uses unsupported features.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTemplate {
    /// Not UTF-8.
    #[error("the data of a template must be text (UTF-8)")]
    NotText,
    /// `{{` without `}}`.
    #[error("the template has an unclosed action: {{{{ without }}}} in line {line}")]
    UnclosedAction {
        /// The line on which the action starts.
        line: usize,
    },
    /// `{{if}}` without `{{end}}`.
    #[error("the template has an unclosed condition: {{{{if}}}} without {{{{end}}}} in line {line}")]
    UnclosedIf {
        /// The line on which the condition starts.
        line: usize,
    },
    /// An unsupported action.
    #[error(
        "the template uses {{{{{action}}}}} in line {line}, which is not supported: use .Service.ID, .Service.Name, \
         index .Service.Labels \"KEY\", .Node.ID, .Node.Hostname, .Node.Platform.OS, .Node.Platform.Architecture, .Task.ID, \
         .Task.Name, .Task.Slot and quoted strings; if, else and end; eq, ne, and, or, not, join, print and printf \
         with %s; in secrets and configs also env \"NAME\", secret \"TARGET\" and config \"TARGET\""
    )]
    Unsupported {
        /// The action, truncated to a readable length.
        action: String,
        /// The line of the action.
        line: usize,
    },
}

/// The maximum nesting depth of conditionals.
const BLOCKS_MAX: usize = 16;

/// A conditional whose `{{end}}` has not been parsed yet.
struct Block {
    /// The nodes that precede it.
    before: Vec<TemplateNode>,
    branches: Vec<(Expr, Vec<TemplateNode>)>,
    /// The condition of the current branch. `None` after `{{else}}`.
    condition: Option<Expr>,
    /// The byte offset of the `{{if}}` in the template.
    offset: usize,
}

/// The state of parsing a template.
#[derive(Default)]
struct TemplateParser {
    nodes: Vec<TemplateNode>,
    blocks: Vec<Block>,
    exprs: ExprParser,
}

// === impl Template ===

impl Template {
    /// Parses a template.
    ///
    /// # Errors
    /// Returns the malformed or unsupported action and its line.
    pub fn parse(data: &[u8]) -> Result<Template, InvalidTemplate> {
        let text = std::str::from_utf8(data).map_err(|_| InvalidTemplate::NotText)?;
        // Count lines only for an error. Counting them for every action would take quadratic time.
        let line_at = |offset: usize| text[..offset].matches('\n').count() + 1;
        let mut parser = TemplateParser::default();
        let (mut rest, mut trim) = (text, false);
        while let Some(at) = rest.find("{{") {
            let start = text.len() - rest.len() + at;
            let line = || line_at(start);
            let (before, action) = (&rest[..at], &rest[at + 2..]);
            let (action, trim_before) = match action.strip_prefix('-').filter(|a| a.starts_with(SPACE)) {
                Some(action) => (action, true),
                None => (action, false),
            };
            parser.push_text(before, trim, trim_before);
            let end = find_action_end(action).ok_or_else(|| InvalidTemplate::UnclosedAction { line: line() })?;
            rest = &action[end + 2..];
            let action = &action[..end];
            let inner = action.strip_suffix('-').filter(|a| a.ends_with(SPACE));
            trim = inner.is_some();
            parser.push_action(inner.unwrap_or(action).trim_matches(SPACE), start).ok_or_else(|| {
                let action = action.trim().chars().take(64).collect();
                InvalidTemplate::Unsupported { action, line: line() }
            })?;
        }
        parser.push_text(rest, trim, false);
        match parser.blocks.pop() {
            Some(block) => Err(InvalidTemplate::UnclosedIf { line: line_at(block.offset) }),
            None => Ok(Template(parser.nodes)),
        }
    }

    /// Renders the template. Values in branches that are not taken are not resolved.
    ///
    /// # Errors
    /// Returns the first error from `value`.
    pub fn render<E>(&self, mut value: impl FnMut(&TemplateValue) -> Result<Vec<u8>, E>) -> Result<Vec<u8>, E> {
        let mut out = Vec::new();
        render_nodes(&self.0, &mut value, &mut out)?;
        Ok(out)
    }

    /// Returns every value reference in the template, including duplicates.
    pub fn values(&self) -> impl Iterator<Item = &TemplateValue> {
        let mut values = Vec::new();
        collect(&self.0, &mut values);
        values.into_iter()
    }
}

type Resolver<'a, E> = &'a mut dyn FnMut(&TemplateValue) -> Result<Vec<u8>, E>;

fn render_nodes<E>(nodes: &[TemplateNode], value: Resolver<'_, E>, out: &mut Vec<u8>) -> Result<(), E> {
    for node in nodes {
        match node {
            TemplateNode::Text(text) => out.extend_from_slice(text.as_bytes()),
            TemplateNode::Output(expr) => out.extend(expr.evaluate(value)?.into_bytes()),
            TemplateNode::If(branches, otherwise) => {
                let mut taken = otherwise;
                for (condition, nodes) in branches {
                    if condition.evaluate(value)?.is_truthy() {
                        taken = nodes;
                        break;
                    }
                }
                render_nodes(taken, value, out)?;
            }
        }
    }
    Ok(())
}

fn collect<'a>(nodes: &'a [TemplateNode], values: &mut Vec<&'a TemplateValue>) {
    for node in nodes {
        match node {
            TemplateNode::Text(_) => {}
            TemplateNode::Output(expr) => expr.collect(values),
            TemplateNode::If(branches, otherwise) => {
                for (condition, nodes) in branches {
                    condition.collect(values);
                    collect(nodes, values);
                }
                collect(otherwise, values);
            }
        }
    }
}

/// The whitespace that Go's templates trim.
const SPACE: [char; 4] = [' ', '\t', '\r', '\n'];

// === impl TemplateParser ===

impl TemplateParser {
    fn push_text(&mut self, text: &str, trim_start: bool, trim_end: bool) {
        let text = if trim_start { text.trim_start_matches(SPACE) } else { text };
        let text = if trim_end { text.trim_end_matches(SPACE) } else { text };
        if !text.is_empty() {
            self.nodes.push(TemplateNode::Text(text.to_owned()));
        }
    }

    /// Parses an action without its braces, ignoring comments. Returns `None` if it is unsupported.
    fn push_action(&mut self, action: &str, offset: usize) -> Option<()> {
        if action.starts_with("/*") {
            return action.ends_with("*/").then_some(());
        }
        let (word, rest) = action.split_once(SPACE).unwrap_or((action, ""));
        match (word, rest.trim_matches(SPACE)) {
            ("if", condition) => {
                let condition = Some(self.exprs.parse(condition)?);
                let before = std::mem::take(&mut self.nodes);
                self.blocks.push(Block { before, branches: Vec::new(), condition, offset });
                (self.blocks.len() <= BLOCKS_MAX).then_some(())
            }
            ("else", rest) => {
                let next = match rest.split_once(SPACE) {
                    Some(("if", condition)) => Some(self.exprs.parse(condition)?),
                    _ if rest.is_empty() => None,
                    _ => return None,
                };
                let block = self.blocks.last_mut()?;
                let condition = std::mem::replace(&mut block.condition, next)?;
                block.branches.push((condition, std::mem::take(&mut self.nodes)));
                Some(())
            }
            ("end", "") => {
                let mut block = self.blocks.pop()?;
                let mut nodes = std::mem::replace(&mut self.nodes, block.before);
                if let Some(condition) = block.condition {
                    block.branches.push((condition, std::mem::take(&mut nodes)));
                }
                self.nodes.push(TemplateNode::If(block.branches, nodes));
                Some(())
            }
            _ => {
                self.nodes.push(TemplateNode::Output(self.exprs.parse(action)?));
                Some(())
            }
        }
    }
}

/// Returns the position of the closing braces, skipping strings and comments.
fn find_action_end(action: &str) -> Option<usize> {
    if let Some(comment) = action.trim_start_matches(SPACE).strip_prefix("/*") {
        let end = action.len() - comment.len() + comment.find("*/")?;
        return action[end..].find("}}").map(|at| end + at);
    }
    let mut quote = None;
    let mut escaped = false;
    for (at, c) in action.char_indices() {
        match quote {
            Some('"') if escaped => escaped = false,
            Some('"') if c == '\\' => escaped = true,
            Some(q) if c == q => quote = None,
            Some(_) => {}
            None if c == '"' || c == '`' => quote = Some(c),
            None if action[at..].starts_with("}}") => return Some(at),
            None => {}
        }
    }
    None
}

impl fmt::Display for TemplateValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            TemplateValue::ServiceId => ".Service.ID",
            TemplateValue::ServiceName => ".Service.Name",
            TemplateValue::ServiceLabel(key) => return write!(f, "index .Service.Labels {key:?}"),
            TemplateValue::RequiredServiceLabel(key) => return write!(f, ".Service.Labels.{key}"),
            TemplateValue::NodeId => ".Node.ID",
            TemplateValue::NodeHostname => ".Node.Hostname",
            TemplateValue::NodeOs => ".Node.Platform.OS",
            TemplateValue::NodeArchitecture => ".Node.Platform.Architecture",
            TemplateValue::TaskId => ".Task.ID",
            TemplateValue::TaskName => ".Task.Name",
            TemplateValue::TaskSlot => ".Task.Slot",
            TemplateValue::Env(name) => return write!(f, "env {name:?}"),
            TemplateValue::Secret(target) => return write!(f, "secret {target:?}"),
            TemplateValue::Config(target) => return write!(f, "config {target:?}"),
        };
        f.write_str(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn render(text: &str) -> Result<String, InvalidTemplate> {
        let template = Template::parse(text.as_bytes())?;
        let filled = template.render(|v| Ok::<_, std::convert::Infallible>(format!("<{v}>").into_bytes()));
        Ok(String::from_utf8(filled.unwrap()).unwrap())
    }

    // Promise: secret-templates
    #[test]
    fn values_are_substituted() {
        for (text, filled) in [
            ("", ""),
            ("plain { text } }}", "plain { text } }}"),
            ("a{{.Service.Name}}b", "a<.Service.Name>b"),
            ("{{ .Task.Slot }}\n{{\t.Node.Hostname\n}}", "<.Task.Slot>\n<.Node.Hostname>"),
            ("{{secret \"a/b\"}}{{ config `c` }}{{env \"X\"}}", "<secret \"a/b\"><config \"c\"><env \"X\">"),
            ("a \n {{- .Task.ID -}} \n b", "a<.Task.ID>b"),
            ("a {{/* nothing }} here */}} b", "a  b"),
            ("a {{- /* nothing */ -}} b", "ab"),
            ("{{\"{{\"}} {{`}}`}} {{\"\\\"\\n\"}}", "{{ }} \"\n"),
            ("{{secret \"}}\"}}", "<secret \"}}\">"),
            ("{{index .Service.Labels \"a.b\"}}", "<index .Service.Labels \"a.b\">"),
            ("{{.Service.Labels.zone}}", "<.Service.Labels.zone>"),
            ("{{join \"-\" .Service.Name \"x\" .Task.Slot}}|{{join \"-\"}}", "<.Service.Name>-x-<.Task.Slot>|"),
        ] {
            assert_eq!(render(text).as_deref(), Ok(filled), "{text:?}");
        }
    }

    // Promise: secret-templates
    #[test]
    fn unsupported_actions_report_name_and_line() {
        for bad in [
            "{{if .X}}",
            "{{end}}",
            "{{range .X}}",
            "{{template \"a\"}}",
            "{{define \"a\"}}",
            "{{.Service.Labels}}",
            "{{.}}",
            "{{$x := 1}}",
            "{{printf \"%1000000000d\" 1}}",
            "{{env \"A\" \"B\"}}",
            "{{env A}}",
            "{{.Task.ID | len}}",
            "{{}}",
            "{{-.Task.ID}}",
            "{{.Task.ID-}}",
            "{{secret \"a\\q\"}}",
            "{{index .Service.Labels}}",
            "{{index .Service.Labels zone}}",
            "{{index .Node.ID \"a\"}}",
            "{{.Service.Labels.a.b}}",
            "{{.Service.Labels.1}}",
            "{{.Service.Labels.}}",
            "{{join}}",
            "{{join .Task.Slot \"a\"}}",
            "{{join \"-\" (eq \"a\" \"a\")}}",
            "{{eq .Task.ID}}",
            "{{eq .Task.ID 1}}",
            "{{eq (eq \"a\" \"b\") \"c\"}}",
            "{{index .Node.Labels \"a\"}}",
            "{{printf \"%d\" .Task.Slot}}",
            "{{printf \"%s\"}}",
            "{{printf \"a\" .Task.Slot}}",
            "{{printf \"%\"}}",
            "{{.Task.ID | .Task.ID}}",
            "{{(.Task.ID}}",
            "{{.Task.ID)}}",
            "{{|}}",
            "{{.Task.ID |}}",
            "{{()}}",
            "{{((((((((((.Task.ID))))))))))}}",
            "{{if .Task.ID}}{{else}}{{else}}",
            "{{else}}",
            "{{else if .Task.ID}}",
            "{{if}}",
            "{{if .Task.ID}}{{end .Task.ID}}",
            "{{with .Task.ID}}",
            "{{$.Task.ID}}",
            "{{env\"A\"}}",
            "{{env(\"A\")}}",
            "{{/* a */ b}}",
        ] {
            let error = render(&format!("one\ntwo {bad}")).expect_err(bad);
            assert!(matches!(&error, InvalidTemplate::Unsupported { line: 2, .. }), "{bad}: {error}");
        }
        for open in ["{{", "{{ .Task.ID", "{{secret \"}}", "{{/* }}", "{{`}}"] {
            assert_eq!(render(open), Err(InvalidTemplate::UnclosedAction { line: 1 }), "{open}");
        }
        assert_eq!(Template::parse(b"\xff"), Err(InvalidTemplate::NotText));
        let shown = render("{{if .X}}").unwrap_err().to_string();
        assert!(shown.starts_with("the template uses {{if .X}} in line 1, which is not supported"), "{shown}");
    }

    /// Renders for slot 2 on node `b`, with no labels.
    fn render_sample(text: &str) -> String {
        let filled = Template::parse(text.as_bytes()).unwrap().render(|value| match value {
            TemplateValue::TaskSlot => Ok(b"2".to_vec()),
            TemplateValue::NodeHostname => Ok(b"b".to_vec()),
            TemplateValue::ServiceLabel(_) => Ok(Vec::new()),
            other => Err(other.to_string()),
        });
        String::from_utf8(filled.unwrap()).unwrap()
    }

    #[test]
    fn pipeline_depth_is_bounded() {
        let piped = |times: usize| format!("{{{{.Task.ID{}}}}}", " | print".repeat(times));
        assert_eq!(render(&piped(15)).as_deref(), Ok("<.Task.ID>"));
        for times in [16, 100_000] {
            assert!(matches!(render(&piped(times)), Err(InvalidTemplate::Unsupported { .. })), "{times}");
        }
        // Each level of parentheses can hold its own pipeline, so the total nesting depth is the number of levels times
        // the length of a pipeline.
        let wide = |inner: String| format!("({inner}{})", " | print".repeat(15));
        let deep = (0..8).fold(".Task.ID".to_owned(), |inner, _| wide(inner));
        assert_eq!(render(&format!("{{{{{deep}}}}}")).as_deref(), Ok("<.Task.ID>"));
    }

    #[test]
    fn conditionals_behave_like_go() {
        for (text, expected) in [
            ("{{if eq .Task.Slot \"2\"}}two{{end}}", "two"),
            ("{{if eq .Task.Slot \"1\"}}one{{else}}more{{end}}", "more"),
            ("{{if eq .Task.Slot \"1\"}}one{{else if eq .Task.Slot \"3\" \"2\"}}two{{else}}more{{end}}!", "two!"),
            ("{{if .Task.Slot}}a{{if index .Service.Labels \"x\"}}b{{else}}c{{end}}d{{end}}", "acd"),
            ("{{if and (ne .Task.Slot \"1\") (not (index .Service.Labels \"x\"))}}yes{{end}}", "yes"),
            ("{{or (index .Service.Labels \"x\") .Node.Hostname}}{{and .Node.Hostname \"c\"}}", "bc"),
            ("{{eq .Task.Slot \"2\"}} {{not .Task.Slot}}", "true false"),
            ("a {{- if .Task.Slot -}} b {{- end -}} c", "abc"),
            // Values in branches that are not taken are not resolved.
            ("{{if eq .Task.Slot \"1\"}}{{.Task.ID}}{{end}}{{or .Task.Slot .Task.ID}}{{and \"\" .Task.ID}}", "2"),
            ("{{printf \"%s of %v, 100%%\" .Task.Slot .Node.Hostname}}", "2 of b, 100%"),
            ("{{.Task.Slot | printf \"web-%s\" | print \"a\"}}", "aweb-2"),
            ("{{join (\".\") (print .Task.Slot) (.Node.Hostname)}}", "2.b"),
        ] {
            assert_eq!(render_sample(text), expected, "{text}");
        }
        assert_eq!(render("a\n{{if .Task.ID}}b{{if .Node.ID}}{{end}}"), Err(InvalidTemplate::UnclosedIf { line: 2 }));
        let deep = |n| format!("{}{}", "{{if .Task.Slot}}".repeat(n), "{{end}}".repeat(n));
        assert_eq!(render_sample(&deep(BLOCKS_MAX)), "");
        assert!(matches!(render(&deep(BLOCKS_MAX + 1)), Err(InvalidTemplate::Unsupported { .. })));
    }

    #[test]
    fn join_separator_size_is_bounded() {
        let join = |times| format!("{{{{join \"{}\" {}}}}}", "x".repeat(1000), "\"\" ".repeat(times));
        assert!(render(&join(60)).is_ok());
        assert!(matches!(render(&join(70)), Err(InvalidTemplate::Unsupported { .. })));
        assert!(matches!(render(&join(40).repeat(2)), Err(InvalidTemplate::Unsupported { .. })));
    }

    proptest! {
        #[test]
        fn random_input_never_panics_and_text_is_kept(input in "[{}()|\"`/*\\\\ .a-zA-Z\n-]{0,40}") {
            let read = render(&input);
            if !input.contains("{{") {
                prop_assert_eq!(read, Ok(input));
            }
        }
    }
}
