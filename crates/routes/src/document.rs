//! Flattens a YAML or TOML document to dotted keys, the form of Traefik's labels. Errors quote no values, because a
//! value may be a credential.

use crate::parsed::Labels;
use saphyr_parser::{Event, Parser, ScalarStyle};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum size of a document, and of its flattened keys and values.
const MAX_BYTES: usize = 128 << 10;
/// The maximum nesting depth.
const MAX_DEPTH: usize = 16;

#[derive(Clone)]
enum Node {
    Scalar(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

/// Parses YAML or TOML into lowercase dotted keys. A list of scalars becomes one comma-separated value. The items of
/// other lists get keys such as `domains[0].main`. An empty node gets an empty value.
pub fn flatten_config(text: &str) -> Result<Labels, String> {
    if text.len() > MAX_BYTES {
        return Err(format!("the document is larger than {MAX_BYTES} bytes: remove unused entries"));
    }
    let text = text.trim_start_matches('\u{feff}');
    let first = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
    let is_toml = first.is_some_and(|line| line.starts_with('[') || line.matches(['=', ':']).next() == Some("="));
    let entries = match if is_toml { parse_toml(text)? } else { parse_yaml(text)? } {
        Node::Map(entries) => entries,
        Node::Scalar(text) if text.is_empty() => Vec::new(),
        _ => return Err("the document is neither a YAML mapping nor TOML".to_owned()),
    };
    let (mut flat, mut budget) = (Labels::new(), MAX_BYTES);
    entries.iter().try_for_each(|(key, node)| flatten(key, node, &mut flat, &mut budget))?;
    Ok(flat)
}

fn too_large() -> String {
    format!("the document expands to more than {MAX_BYTES} bytes or {MAX_DEPTH} levels: reduce its size or nesting")
}

fn flatten(key: &str, node: &Node, flat: &mut Labels, budget: &mut usize) -> Result<(), String> {
    let value = match node {
        Node::Scalar(text) => text.clone(),
        Node::Map(entries) if entries.is_empty() => String::new(),
        Node::Map(entries) => {
            return entries.iter().try_for_each(|(name, node)| flatten(&format!("{key}.{name}"), node, flat, budget));
        }
        Node::List(items) => {
            let scalars =
                items.iter().map(|item| if let Node::Scalar(text) = item { Some(text.as_str()) } else { None });
            let Some(scalars) = scalars.collect::<Option<Vec<_>>>() else {
                let mut items = items.iter().enumerate();
                return items.try_for_each(|(at, node)| flatten(&format!("{key}[{at}]"), node, flat, budget));
            };
            scalars.join(",")
        }
    };
    *budget = budget.checked_sub(key.len() + value.len()).ok_or_else(too_large)?;
    match flat.insert(key.to_ascii_lowercase(), value) {
        Some(_) => Err(format!("`{key}` is set twice: remove one")),
        None => Ok(()),
    }
}

fn parse_toml(text: &str) -> Result<Node, String> {
    let table = text.parse::<toml::Table>().map_err(|error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        format!("invalid TOML in line {}: {}", before.filter(|byte| *byte == b'\n').count() + 1, error.message())
    })?;
    from_toml(toml::Value::Table(table), MAX_DEPTH).ok_or_else(too_large)
}

fn from_toml(value: toml::Value, depth: usize) -> Option<Node> {
    let child = |value| from_toml(value, depth.checked_sub(1)?);
    Some(match value {
        toml::Value::String(text) => Node::Scalar(text),
        toml::Value::Integer(number) => Node::Scalar(number.to_string()),
        toml::Value::Float(number) => Node::Scalar(number.to_string()),
        toml::Value::Boolean(is_true) => Node::Scalar(is_true.to_string()),
        toml::Value::Datetime(time) => Node::Scalar(time.to_string()),
        toml::Value::Array(items) => Node::List(items.into_iter().map(child).collect::<Option<_>>()?),
        toml::Value::Table(table) => {
            Node::Map(table.into_iter().map(|(key, value)| Some((key, child(value)?))).collect::<Option<_>>()?)
        }
    })
}

fn parse_yaml(text: &str) -> Result<Node, String> {
    // The anchor and the children of each unfinished collection.
    let mut open: Vec<(usize, Vec<Node>)> = Vec::new();
    let mut anchors: BTreeMap<usize, Node> = BTreeMap::new();
    let (mut parser, mut root, mut budget) = (Parser::new_from_str(text), None, MAX_BYTES);
    while let Some(event) = parser.next_event() {
        let invalid = |line: usize, reason: &str| format!("invalid YAML in line {line}: {reason}");
        let (event, span) = event.map_err(|error| invalid(error.marker().line(), error.info()))?;
        let line = span.start.line();
        let (anchor, node) = match event {
            Event::Scalar(text, style, anchor, _) => {
                let is_null = style == ScalarStyle::Plain && matches!(&*text, "~" | "null" | "Null" | "NULL");
                (anchor, Node::Scalar(if is_null { String::new() } else { text.into_owned() }))
            }
            Event::Alias(anchor) => {
                let node = anchors.get(&anchor).ok_or_else(|| invalid(line, "an alias is recursive"))?;
                let bytes = size(node, MAX_DEPTH - open.len());
                budget = bytes.and_then(|bytes| budget.checked_sub(bytes)).ok_or_else(too_large)?;
                (0, node.clone())
            }
            Event::SequenceStart(..) | Event::MappingStart(..) if open.len() == MAX_DEPTH => return Err(too_large()),
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                open.push((anchor, Vec::new()));
                continue;
            }
            Event::SequenceEnd => {
                let (anchor, children) = open.pop().unwrap_or_default();
                (anchor, Node::List(children))
            }
            Event::MappingEnd => {
                let (anchor, children) = open.pop().unwrap_or_default();
                let reason = "the mapping that ends here has an invalid key or merge";
                (anchor, mapping(children).ok_or_else(|| invalid(line, reason))?)
            }
            Event::DocumentStart(_) if root.is_some() => return Err(invalid(line, "only one document is allowed")),
            _ => continue,
        };
        anchors.extend((anchor != 0).then(|| (anchor, node.clone())));
        match open.last_mut() {
            Some((_, children)) => children.push(node),
            None => root = Some(node),
        }
    }
    Ok(root.unwrap_or(Node::Map(Vec::new())))
}

/// Returns the approximate size of a node's text, or `None` if it is nested more than `depth` levels deep.
fn size(node: &Node, depth: usize) -> Option<usize> {
    let child = |node: &Node| size(node, depth.checked_sub(1)?);
    let content: Option<usize> = match node {
        Node::Scalar(text) => Some(text.len()),
        Node::List(items) => items.iter().map(child).sum(),
        Node::Map(entries) => entries.iter().map(|(key, node)| Some(key.len() + child(node)?)).sum(),
    };
    Some(content? + 2)
}

/// Builds a mapping from alternating keys and values, and resolves merge keys (`<<`).
fn mapping(children: Vec<Node>) -> Option<Node> {
    let (mut entries, mut merged, mut children) = (Vec::new(), Vec::new(), children.into_iter());
    while let Some(pair) = children.next().zip(children.next()) {
        match pair {
            (Node::Scalar(key), Node::List(nodes)) if key == "<<" => merged.extend(nodes),
            (Node::Scalar(key), node) if key == "<<" => merged.push(node),
            (Node::Scalar(key), node) => entries.push((key, node)),
            _ => return None,
        }
    }
    let mut keys: BTreeSet<String> = entries.iter().map(|(key, _)| key.clone()).collect();
    for node in merged {
        let Node::Map(more) = node else { return None };
        entries.extend(more.into_iter().filter(|(key, _)| keys.insert(key.clone())));
    }
    Some(Node::Map(entries))
}
