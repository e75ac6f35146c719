//! Parses the YAML text of one file into a tree.
//!
//! [`scalar`] resolves the scalars. This module builds the tree and limits its depth and its *weight*, the estimated
//! memory use in bytes.

use crate::budget::{Budget, weight_of_text};
use crate::indentation::reindent;
use crate::scalar;
use crate::syntax_error::diagnose;
use crate::tree::{Diagnostic, Entry, Location, Node, Value};
use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, Tag};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum nesting depth. Typical files reach about ten.
pub(crate) const MAX_DEPTH: usize = 64;

/// The keys that lead to a value, the innermost first.
pub(crate) type ReversedKeyPath = Vec<String>;

/// One parsed file.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Document {
    /// The values.
    pub(crate) tree: Node,
    /// The key paths that `!reset` and `!override` remove from earlier files.
    pub(crate) resets: Vec<Vec<String>>,
}

/// Parses the text of a file.
pub(crate) fn parse(file: &Arc<str>, text: &str, budget: &mut Budget) -> Result<Document, Diagnostic> {
    let before = budget.clone();
    let error = match build(file, text, budget) {
        Ok(result) => return result,
        Err(error) => error,
    };
    // Docker accepts under-indented continuation lines that the parser rejects, so retry with re-indented text.
    *budget = before;
    let error = match reindent(text).map(|text| build(file, &text, budget)) {
        Some(Ok(result)) => return result,
        // Report the retry's error, unless it is about quotes. In re-indented text, a string without a closing quote
        // extends to the next quote in the file. The retry's error would then point to that later line instead of the
        // line with the mistake.
        Some(Err(second)) if !is_about_quotes(&second) => second,
        _ => error,
    };
    let (line, text) = diagnose(text, error.marker().line(), error.info());
    Err(Diagnostic { location: Some(Location { file: file.clone(), line }), key: String::new(), text })
}

/// Builds a tree from parser events. The outer error is a YAML syntax error, and the inner one is from building the
/// tree, such as a duplicate key or an exceeded limit.
fn build(file: &Arc<str>, text: &str, budget: &mut Budget) -> Result<Result<Document, Diagnostic>, ScanError> {
    let mut builder =
        TreeBuilder { file: file.clone(), open: Vec::new(), anchors: BTreeMap::new(), budget, root: None };
    let mut parser = Parser::new_from_str(text);
    while let Some(event) = parser.next_event() {
        let (event, span) = event?;
        let location = Location { file: file.clone(), line: span.start.line() };
        if let Err(diagnostic) = builder.handle_event(event, location) {
            return Ok(Err(diagnostic));
        }
    }
    let location = Location { file: file.clone(), line: 1 };
    let (tree, resets) = match builder.root {
        Some(root) => (root.node, root.resets),
        None => (Node { value: Value::Null, location }, Vec::new()),
    };
    let resets = resets.into_iter().map(|keys| keys.into_iter().rev().collect()).collect();
    Ok(Ok(Document { tree, resets }))
}

fn is_about_quotes(error: &ScanError) -> bool {
    ["quoted", "end of stream"].iter().any(|words| error.info().contains(words))
}

/// A completed value, with the metadata that its parent needs.
#[derive(Debug, Clone)]
struct BuiltNode {
    node: Node,
    /// The number of levels below it.
    depth: usize,
    weight: usize,
    resets: Vec<ReversedKeyPath>,
    merge_tag: MergeTag,
}

/// How a value's tag affects merging with earlier files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MergeTag {
    /// No tag: merge normally.
    Merge,
    /// `!override`: discard the value from earlier files.
    Override,
    /// `!reset`: discard both the earlier value and this one.
    Reset,
}

/// A list or map that is still being built.
struct OpenCollection {
    location: Location,
    anchor: usize,
    merge_tag: MergeTag,
    depth: usize,
    weight: usize,
    resets: Vec<ReversedKeyPath>,
    content: Content,
}

enum Content {
    List(Vec<Node>),
    Map { entries: Vec<Entry>, lines: BTreeMap<String, usize>, key: Option<(Key, Location)>, merged: Vec<BuiltNode> },
}

enum Key {
    Named(String),
    /// `<<`
    Merge,
}

struct TreeBuilder<'a> {
    file: Arc<str>,
    open: Vec<OpenCollection>,
    anchors: BTreeMap<usize, BuiltNode>,
    budget: &'a mut Budget,
    root: Option<BuiltNode>,
}

// === impl TreeBuilder ===

impl TreeBuilder<'_> {
    fn handle_event(&mut self, event: Event<'_>, location: Location) -> Result<(), Diagnostic> {
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                if self.wants_key() {
                    return self.key(&text, style, location);
                }
                if style == ScalarStyle::Plain && text.contains(":\u{a0}") {
                    return Err(self.error(location, NO_BREAK_SPACE));
                }
                let merge_tag = merge_tag_of(tag.as_deref());
                let value = match scalar::resolve(&text, style == ScalarStyle::Plain, tag.as_deref()) {
                    Ok(value) => value,
                    Err(reason) => return Err(self.error(location, &reason)),
                };
                let weight = weight_of_text(&text);
                self.charge(weight, &location)?;
                self.add_node(
                    anchor,
                    BuiltNode { node: Node { value, location }, depth: 0, weight, resets: Vec::new(), merge_tag },
                )
            }
            Event::Alias(anchor) => {
                let Some(weight) = self.anchors.get(&anchor).map(|built| built.weight) else {
                    return Err(
                        self.error(location, "an alias cannot refer to a value that contains it; write the value out")
                    );
                };
                self.charge(weight, &location)?;
                let Some(mut built) = self.anchors.get(&anchor).cloned() else { return Ok(()) };
                if self.wants_key() {
                    let Some(text) = built.node.value.text() else {
                        return Err(self.error(location, INVALID_KEY));
                    };
                    return self.key(&text, ScalarStyle::DoubleQuoted, location);
                }
                // If the alias refers to a null, use the location of the alias. Any other value keeps the location of
                // its anchor, because that is where the user can change the value.
                if built.node.value == Value::Null {
                    built.node.location = location;
                }
                self.add_node(0, built)
            }
            Event::SequenceStart(anchor, tag) => self.open(location, anchor, tag.as_deref(), Content::List(Vec::new())),
            Event::MappingStart(anchor, tag) => {
                let content =
                    Content::Map { entries: Vec::new(), lines: BTreeMap::new(), key: None, merged: Vec::new() };
                self.open(location, anchor, tag.as_deref(), content)
            }
            Event::SequenceEnd | Event::MappingEnd => self.close(),
            Event::DocumentStart(_) | Event::DocumentEnd | Event::StreamStart | Event::StreamEnd | Event::Nothing => {
                Ok(())
            }
        }
    }

    /// Returns whether the next value is a map key.
    fn wants_key(&self) -> bool {
        matches!(self.open.last(), Some(OpenCollection { content: Content::Map { key: None, .. }, .. }))
    }

    /// Charges the budget before the tree grows.
    fn charge(&mut self, weight: usize, location: &Location) -> Result<(), Diagnostic> {
        self.budget.charge(weight).map_err(|text| self.error(location.clone(), &text))
    }

    fn key(&mut self, text: &str, style: ScalarStyle, location: Location) -> Result<(), Diagnostic> {
        self.charge(text.len(), &location)?;
        let plain = style == ScalarStyle::Plain;
        if plain && (text.is_empty() || text == "~") {
            return Err(self.error(location, "missing key before `:`"));
        }
        if plain && text.starts_with('\u{a0}') {
            return Err(self.error(location, NO_BREAK_SPACE));
        }
        if let Some(OpenCollection { content: Content::Map { lines, key, .. }, .. }) = self.open.last_mut() {
            if plain && text == "<<" {
                *key = Some((Key::Merge, location));
                return Ok(());
            }
            if let Some(line) = lines.insert(text.to_string(), location.line) {
                let text = format!("duplicate key `{text}`, first defined on line {line}; remove one of them");
                return Err(self.error(location, &text));
            }
            *key = Some((Key::Named(text.to_string()), location));
        }
        Ok(())
    }

    fn open(
        &mut self,
        location: Location,
        anchor: usize,
        tag: Option<&Tag>,
        content: Content,
    ) -> Result<(), Diagnostic> {
        if self.wants_key() {
            return Err(self.error(location, INVALID_KEY));
        }
        if self.open.len() >= MAX_DEPTH {
            return Err(self.error(location, &too_deep()));
        }
        self.charge(weight_of_text(""), &location)?;
        let merge_tag = merge_tag_of(tag);
        self.open.push(OpenCollection {
            location,
            anchor,
            merge_tag,
            depth: 0,
            weight: weight_of_text(""),
            resets: Vec::new(),
            content,
        });
        Ok(())
    }

    fn close(&mut self) -> Result<(), Diagnostic> {
        let Some(open) = self.open.pop() else { return Ok(()) };
        let OpenCollection { location, anchor, merge_tag, depth, weight, mut resets, content } = open;
        let value = match content {
            Content::List(items) => Value::List(items),
            Content::Map { mut entries, mut lines, merged, .. } => {
                for built in merged {
                    let Value::Map(more) = built.node.value else { continue };
                    resets.extend(
                        built.resets.into_iter().filter(|keys| keys.last().is_some_and(|key| !lines.contains_key(key))),
                    );
                    let taken: Vec<Entry> = more.into_iter().filter(|entry| !lines.contains_key(&entry.key)).collect();
                    lines.extend(taken.iter().map(|entry| (entry.key.clone(), entry.node.location.line)));
                    entries.extend(taken);
                }
                Value::Map(entries)
            }
        };
        self.add_node(anchor, BuiltNode { node: Node { value, location }, depth: depth + 1, weight, resets, merge_tag })
    }

    /// Stores a value under its anchor and adds it to its parent.
    fn add_node(&mut self, anchor: usize, built: BuiltNode) -> Result<(), Diagnostic> {
        if self.open.len() + built.depth > MAX_DEPTH {
            return Err(self.error(built.node.location, &too_deep()));
        }
        // Each `!reset` or `!override` tag stores a copy of its key path, so charge the budget for those copies.
        let key_bytes = match self.open.last().map(|open| &open.content) {
            Some(Content::Map { key: Some((Key::Named(key), _)), .. }) => key.len(),
            _ => 0,
        };
        let weight_of_reset =
            |keys: &ReversedKeyPath| keys.iter().map(String::len).sum::<usize>() + key_bytes + weight_of_text("");
        self.charge(built.resets.iter().map(weight_of_reset).sum(), &built.node.location)?;
        if anchor != 0 {
            self.charge(built.weight, &built.node.location)?;
            self.anchors.insert(anchor, built.clone());
        }
        let Some(open) = self.open.last_mut() else {
            return self.root(built);
        };
        open.depth = open.depth.max(built.depth);
        open.weight = open.weight.saturating_add(built.weight + key_bytes);
        match &mut open.content {
            Content::List(items) => items.push(built.node),
            Content::Map { entries, key, merged, .. } => match key.take() {
                Some((Key::Named(key), location)) => {
                    open.resets.extend(built.resets.into_iter().map(|mut keys| {
                        keys.push(key.clone());
                        keys
                    }));
                    if built.merge_tag != MergeTag::Merge {
                        open.resets.push(vec![key.clone()]);
                    }
                    let mut node = built.node;
                    if node.value == Value::Null {
                        node.location = location;
                    }
                    if built.merge_tag != MergeTag::Reset {
                        entries.push(Entry { key, node });
                    }
                }
                Some((Key::Merge, location)) => match merge_key(built) {
                    Some(maps) => merged.extend(maps),
                    None => {
                        let text = "`<<` requires a map or a list of maps; use `<<: *name` with the anchor of a map";
                        return Err(self.error(location, text));
                    }
                },
                None => {}
            },
        }
        Ok(())
    }

    fn root(&mut self, built: BuiltNode) -> Result<(), Diagnostic> {
        match &self.root {
            // A trailing `---` with nothing after it.
            Some(_) if built.node.value == Value::Null => {}
            Some(root) if root.node.value != Value::Null => {
                let text = "a second document starts here; move it to a separate file and pass both files, or remove the `---`";
                return Err(self.error(built.node.location, text));
            }
            _ => self.root = Some(built),
        }
        Ok(())
    }

    /// Creates an error at the current key path.
    fn error(&self, location: Location, text: &str) -> Diagnostic {
        let mut key_path = String::new();
        for open in &self.open {
            match &open.content {
                Content::List(items) => key_path.push_str(&format!("[{}]", items.len())),
                Content::Map { key: Some((Key::Named(key), _)), .. } => {
                    if !key_path.is_empty() {
                        key_path.push('.');
                    }
                    key_path.push_str(key);
                }
                Content::Map { .. } => {}
            }
        }
        debug_assert_eq!(location.file, self.file);
        Diagnostic { location: Some(location), key: key_path, text: text.to_string() }
    }
}

const INVALID_KEY: &str =
    "a key must be a string, not a list or a map; if this is a template such as `{{.Node.Hostname}}`, quote it";

const NO_BREAK_SPACE: &str =
    "found a no-break space (U+00A0), possibly copied from a web page; replace it with a regular space";

fn too_deep() -> String {
    format!("nested deeper than {MAX_DEPTH} levels; check the indentation and aliases")
}

fn merge_tag_of(tag: Option<&Tag>) -> MergeTag {
    match tag {
        Some(tag) if tag.handle == "!" && tag.suffix == "reset" => MergeTag::Reset,
        Some(tag) if tag.handle == "!" && tag.suffix == "override" => MergeTag::Override,
        _ => MergeTag::Merge,
    }
}

/// Returns the maps that `<<` merges in.
fn merge_key(built: BuiltNode) -> Option<Vec<BuiltNode>> {
    match built.node.value {
        Value::Map(_) => Some(vec![built]),
        Value::List(items) => {
            let maps = items.into_iter().map(|node| match node.value {
                Value::Map(_) => {
                    Some(BuiltNode { node, depth: 0, weight: 0, resets: Vec::new(), merge_tag: MergeTag::Merge })
                }
                _ => None,
            });
            maps.collect()
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(text: &str) -> Result<Document, Diagnostic> {
        parse(&Arc::from("stack.yml"), text, &mut Budget::new())
    }

    /// Formats a value like `Debug`, without locations.
    fn short(node: &Node) -> String {
        match &node.value {
            Value::List(items) => format!("[{}]", items.iter().map(short).collect::<Vec<_>>().join(", ")),
            Value::Map(entries) => {
                let entries: Vec<_> =
                    entries.iter().map(|entry| format!("{}: {}", entry.key, short(&entry.node))).collect();
                format!("{{{}}}", entries.join(", "))
            }
            value => format!("{value:?}"),
        }
    }

    #[test]
    fn merge_keys_combine_maps() {
        let text = "a: &a {b: 1, c: 2}\nd: {<<: *a, c: 3}\ne: {c: 4, <<: [{b: 5}, *a]}\nf: {\"<<\": 6}";
        let tree = read(text).unwrap().tree;
        assert_eq!(short(tree.get("d").unwrap()), "{c: Int(3), b: Int(1)}");
        assert_eq!(short(tree.get("e").unwrap()), "{c: Int(4), b: Int(5)}");
        assert_eq!(short(tree.get("f").unwrap()), "{<<: Int(6)}");
    }

    #[test]
    fn brackets_and_quotes_ignore_indentation() {
        let document = read("a:\n  b: [\n    c\n  ]\n  d: \"e\nf\"\ng: 1\n").unwrap();
        assert_eq!(short(&document.tree), "{a: {b: [Text(\"c\")], d: Text(\"e f\")}, g: Int(1)}");
        assert_eq!(document.tree.get("g").unwrap().location.line, 7);
        let diagnostic = read("a: [\n]\nb: 1\n c: 2").unwrap_err();
        assert_eq!(diagnostic.location.unwrap().line, 4);
    }

    #[test]
    fn every_value_has_a_location() {
        let tree = read("# first\na:\n  b: c\n  d:\n").unwrap().tree;
        let a = tree.get("a").unwrap();
        assert_eq!(a.get("b").unwrap().location.line, 3);
        assert_eq!(a.get("d").unwrap().location.to_string(), "stack.yml:4");
    }

    #[test]
    fn resets_are_tracked_through_aliases() {
        let document = read("a: &a {b: !reset 1, c: !override [2]}\nd: {<<: *a}\ne: *a").unwrap();
        let paths: Vec<String> = document.resets.iter().map(|keys| keys.join(".")).collect();
        assert_eq!(paths, ["a.b", "a.c", "d.b", "d.c", "e.b", "e.c"]);
        assert_eq!(short(document.tree.get("a").unwrap()), "{c: [Int(2)]}");
    }

    #[test]
    fn invalid_yaml_is_rejected_with_its_line() {
        for (text, line, expected) in [
            ("a:\n  b: 1\n  b: 2", 3, "a: duplicate key `b`"),
            ("a: 1\n---\nb: 2", 3, "a second document"),
            ("a: &a\n  b: *a", 2, "a value that contains it"),
            ("a:\n  <<: 1", 2, "`<<` requires a map"),
            ("a:\n  : 1", 2, "missing key"),
            ("a: .inf", 1, "quote it"),
            ("a:\n\u{a0}\u{a0}b: 1", 2, "no-break space"),
            ("a:\n  b:\u{a0}1", 2, "no-break space"),
        ] {
            let diagnostic = read(text).unwrap_err();
            assert!(diagnostic.to_string().starts_with(&format!("stack.yml:{line}: ")), "{text}: {diagnostic}");
            assert!(diagnostic.to_string().contains(expected), "{text}: {diagnostic}");
        }
        assert!(read("a: 1\n---\n").is_ok());
    }

    #[test]
    fn billion_laughs_hits_the_size_limit() {
        let mut text = "a0: &a0 [lol, lol, lol, lol, lol, lol, lol, lol, lol, lol]\n".to_string();
        for at in 1..10 {
            let before = format!("*a{}", at - 1);
            text.push_str(&format!("a{at}: &a{at} [{}]\n", [before.as_str(); 10].join(", ")));
        }
        assert!(read(&text).unwrap_err().text.contains("the stack is too large"));
    }

    #[test]
    fn depth_limit_applies_to_aliases() {
        let deep = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
        assert!(read(&deep(MAX_DEPTH)).is_ok());
        assert!(read(&deep(MAX_DEPTH + 1)).unwrap_err().text.contains("nested deeper"));
        assert!(read(&deep(100_000)).is_err());
        let aliases = format!("a: &a {}\nb: {}*a{}", deep(40), "[".repeat(40), "]".repeat(40));
        assert!(read(&aliases).unwrap_err().text.contains("nested deeper"));
    }

    proptest! {
        #[test]
        fn random_input_never_panics(text in "(a|b|: |- |\n|  |[\\[\\]{},]|\"|'|&a|[*]a|<<|!|!reset |[|]|>|#|---|\t|\\?|%|.)*") {
            let _ = read(&text);
        }
    }
}
