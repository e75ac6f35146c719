//! YAML: from the text of one file to its tree.
//!
//! What a word or a number means is [`scalar`]'s matter; this file puts the pieces together, and sets the limits.

use crate::budget::{Budget, weight_of_text};
use crate::indentation::deepen;
use crate::mistake::locate;
use crate::scalar;
use crate::tree::{Entry, Fault, Node, Place, Value};
use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, Tag};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How deep a file may be nested. People's files reach about ten.
pub(crate) const DEPTH_MAX: usize = 64;

/// The keys that lead to a value, the innermost first.
pub(crate) type InnermostFirst = Vec<String>;

/// What one file says.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Document {
    /// The values.
    pub(crate) tree: Node,
    /// What `!reset` and `!override` take away from the files before this one.
    pub(crate) cuts: Vec<Vec<String>>,
}

/// Reads the text of a file.
pub(crate) fn parse(file: &Arc<str>, text: &str, budget: &mut Budget) -> Result<Document, Fault> {
    let before = budget.clone();
    let error = match build(file, text, budget) {
        Ok(result) => return result,
        Err(error) => error,
    };
    // Once more, now that it is known to be worth the trouble.
    *budget = before;
    let error = match deepen(text).map(|text| build(file, &text, budget)) {
        Some(Ok(result)) => return result,
        // A quote that is not closed ends at the next one, where nothing is wrong.
        Some(Err(second)) if !is_about_quotes(&second) => second,
        _ => error,
    };
    let (line, text) = locate(text, error.marker().line(), error.info());
    Err(Fault { place: Some(Place { file: file.clone(), line }), key: String::new(), text })
}

/// Makes a tree of what the parser says; the outer error is the parser's.
fn build(file: &Arc<str>, text: &str, budget: &mut Budget) -> Result<Result<Document, Fault>, ScanError> {
    let mut builder = Builder { file: file.clone(), open: Vec::new(), anchors: BTreeMap::new(), budget, root: None };
    let mut parser = Parser::new_from_str(text);
    while let Some(event) = parser.next_event() {
        let (event, span) = event?;
        let place = Place { file: file.clone(), line: span.start.line() };
        if let Err(fault) = builder.take(event, place) {
            return Ok(Err(fault));
        }
    }
    let place = Place { file: file.clone(), line: 1 };
    let (tree, cuts) = match builder.root {
        Some(root) => (root.node, root.cuts),
        None => (Node { value: Value::Null, place }, Vec::new()),
    };
    let cuts = cuts.into_iter().map(|keys| keys.into_iter().rev().collect()).collect();
    Ok(Ok(Document { tree, cuts }))
}

fn is_about_quotes(error: &ScanError) -> bool {
    ["quoted", "end of stream"].iter().any(|words| error.info().contains(words))
}

/// A value that is complete, and what its surroundings must know of it.
#[derive(Debug, Clone)]
struct Built {
    node: Node,
    /// How many levels are below it.
    depth: usize,
    weight: usize,
    cuts: Vec<InnermostFirst>,
    fate: Fate,
}

/// What a tag asks of the merging with other files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// Nothing special.
    Merge,
    /// `!override`: what the files before say of it does not count.
    Override,
    /// `!reset`: neither that counts, nor this value.
    Reset,
}

/// A list or map that is not complete yet.
struct Open {
    place: Place,
    anchor: usize,
    fate: Fate,
    depth: usize,
    weight: usize,
    cuts: Vec<InnermostFirst>,
    content: Content,
}

enum Content {
    List(Vec<Node>),
    Map { entries: Vec<Entry>, lines: BTreeMap<String, usize>, key: Option<(Key, Place)>, merged: Vec<Built> },
}

enum Key {
    Named(String),
    /// `<<`
    Merge,
}

struct Builder<'a> {
    file: Arc<str>,
    open: Vec<Open>,
    anchors: BTreeMap<usize, Built>,
    budget: &'a mut Budget,
    root: Option<Built>,
}

// === impl Builder ===

impl Builder<'_> {
    fn take(&mut self, event: Event<'_>, place: Place) -> Result<(), Fault> {
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                if self.wants_key() {
                    return self.key(&text, style, place);
                }
                if style == ScalarStyle::Plain && text.contains(":\u{a0}") {
                    return Err(self.fault(place, NO_BREAK_SPACE));
                }
                let fate = fate(tag.as_deref());
                let value = match scalar::resolve(&text, style == ScalarStyle::Plain, tag.as_deref()) {
                    Ok(value) => value,
                    Err(why) => return Err(self.fault(place, &why)),
                };
                let weight = weight_of_text(&text);
                self.count(weight, &place)?;
                self.built(anchor, Built { node: Node { value, place }, depth: 0, weight, cuts: Vec::new(), fate })
            }
            Event::Alias(anchor) => {
                let Some(weight) = self.anchors.get(&anchor).map(|built| built.weight) else {
                    return Err(self.fault(place, "this alias stands inside of what it repeats; write the value out"));
                };
                self.count(weight, &place)?;
                let Some(mut built) = self.anchors.get(&anchor).cloned() else { return Ok(()) };
                if self.wants_key() {
                    let Some(text) = built.node.value.text() else {
                        return Err(self.fault(place, NO_KEY));
                    };
                    return self.key(&text, ScalarStyle::DoubleQuoted, place);
                }
                // An empty value has no place that would help; everything else keeps the one where it can be changed.
                if built.node.value == Value::Null {
                    built.node.place = place;
                }
                self.built(0, built)
            }
            Event::SequenceStart(anchor, tag) => self.open(place, anchor, tag.as_deref(), Content::List(Vec::new())),
            Event::MappingStart(anchor, tag) => {
                let content =
                    Content::Map { entries: Vec::new(), lines: BTreeMap::new(), key: None, merged: Vec::new() };
                self.open(place, anchor, tag.as_deref(), content)
            }
            Event::SequenceEnd | Event::MappingEnd => self.close(),
            Event::DocumentStart(_) | Event::DocumentEnd | Event::StreamStart | Event::StreamEnd | Event::Nothing => {
                Ok(())
            }
        }
    }

    /// Whether the next value is a map's key.
    fn wants_key(&self) -> bool {
        matches!(self.open.last(), Some(Open { content: Content::Map { key: None, .. }, .. }))
    }

    /// Adds to what the tree weighs, before there is any more of it.
    fn count(&mut self, weight: usize, place: &Place) -> Result<(), Fault> {
        self.budget.take(weight).map_err(|text| self.fault(place.clone(), &text))
    }

    fn key(&mut self, text: &str, style: ScalarStyle, place: Place) -> Result<(), Fault> {
        self.count(text.len(), &place)?;
        let plain = style == ScalarStyle::Plain;
        if plain && (text.is_empty() || text == "~") {
            return Err(self.fault(place, "a value without a key; write the key before the `:`"));
        }
        if plain && text.starts_with('\u{a0}') {
            return Err(self.fault(place, NO_BREAK_SPACE));
        }
        if let Some(Open { content: Content::Map { lines, key, .. }, .. }) = self.open.last_mut() {
            if plain && text == "<<" {
                *key = Some((Key::Merge, place));
                return Ok(());
            }
            if let Some(line) = lines.insert(text.to_string(), place.line) {
                let text = format!("`{text}` is here twice, as it is in line {line}, too; keep one of them");
                return Err(self.fault(place, &text));
            }
            *key = Some((Key::Named(text.to_string()), place));
        }
        Ok(())
    }

    fn open(&mut self, place: Place, anchor: usize, tag: Option<&Tag>, content: Content) -> Result<(), Fault> {
        if self.wants_key() {
            return Err(self.fault(place, NO_KEY));
        }
        if self.open.len() >= DEPTH_MAX {
            return Err(self.fault(place, &too_deep()));
        }
        self.count(weight_of_text(""), &place)?;
        let fate = fate(tag);
        self.open.push(Open { place, anchor, fate, depth: 0, weight: weight_of_text(""), cuts: Vec::new(), content });
        Ok(())
    }

    fn close(&mut self) -> Result<(), Fault> {
        let Some(open) = self.open.pop() else { return Ok(()) };
        let Open { place, anchor, fate, depth, weight, mut cuts, content } = open;
        let value = match content {
            Content::List(items) => Value::List(items),
            Content::Map { mut entries, mut lines, merged, .. } => {
                for built in merged {
                    let Value::Map(more) = built.node.value else { continue };
                    cuts.extend(
                        built.cuts.into_iter().filter(|keys| keys.last().is_some_and(|key| !lines.contains_key(key))),
                    );
                    let taken: Vec<Entry> = more.into_iter().filter(|entry| !lines.contains_key(&entry.key)).collect();
                    lines.extend(taken.iter().map(|entry| (entry.key.clone(), entry.node.place.line)));
                    entries.extend(taken);
                }
                Value::Map(entries)
            }
        };
        self.built(anchor, Built { node: Node { value, place }, depth: depth + 1, weight, cuts, fate })
    }

    /// Remembers a value under its anchor, and puts it where it belongs.
    fn built(&mut self, anchor: usize, built: Built) -> Result<(), Fault> {
        if self.open.len() + built.depth > DEPTH_MAX {
            return Err(self.fault(built.node.place, &too_deep()));
        }
        // Each cut has its own copy of the keys that lead to it.
        let key_bytes = match self.open.last().map(|open| &open.content) {
            Some(Content::Map { key: Some((Key::Named(key), _)), .. }) => key.len(),
            _ => 0,
        };
        let weight_of_cut =
            |keys: &InnermostFirst| keys.iter().map(String::len).sum::<usize>() + key_bytes + weight_of_text("");
        self.count(built.cuts.iter().map(weight_of_cut).sum(), &built.node.place)?;
        if anchor != 0 {
            self.count(built.weight, &built.node.place)?;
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
                Some((Key::Named(key), place)) => {
                    open.cuts.extend(built.cuts.into_iter().map(|mut keys| {
                        keys.push(key.clone());
                        keys
                    }));
                    if built.fate != Fate::Merge {
                        open.cuts.push(vec![key.clone()]);
                    }
                    let mut node = built.node;
                    if node.value == Value::Null {
                        node.place = place;
                    }
                    if built.fate != Fate::Reset {
                        entries.push(Entry { key, node });
                    }
                }
                Some((Key::Merge, place)) => match merge_key(built) {
                    Some(maps) => merged.extend(maps),
                    None => {
                        let text = "`<<` takes a map, or a list of maps; write `<<: *name` with the anchor of a map";
                        return Err(self.fault(place, text));
                    }
                },
                None => {}
            },
        }
        Ok(())
    }

    fn root(&mut self, built: Built) -> Result<(), Fault> {
        match &self.root {
            // A last `---` with nothing after it.
            Some(_) if built.node.value == Value::Null => {}
            Some(root) if root.node.value != Value::Null => {
                let text =
                    "a second document begins here; make it a file of its own and give both, or take the `---` away";
                return Err(self.fault(built.node.place, text));
            }
            _ => self.root = Some(built),
        }
        Ok(())
    }

    /// What is wrong, on the key that is open.
    fn fault(&self, place: Place, text: &str) -> Fault {
        let mut way = String::new();
        for open in &self.open {
            match &open.content {
                Content::List(items) => way.push_str(&format!("[{}]", items.len())),
                Content::Map { key: Some((Key::Named(key), _)), .. } => {
                    if !way.is_empty() {
                        way.push('.');
                    }
                    way.push_str(key);
                }
                Content::Map { .. } => {}
            }
        }
        debug_assert_eq!(place.file, self.file);
        Fault { place: Some(place), key: way, text: text.to_string() }
    }
}

const NO_KEY: &str =
    "a key must be a word, not a list or a map; if it is a template such as `{{.Node.Hostname}}`, put it into quotes";

const NO_BREAK_SPACE: &str = "a no-break space, as web pages have them; write an ordinary space instead";

fn too_deep() -> String {
    format!("this is nested deeper than {DEPTH_MAX} levels; check the indentation, and what its aliases repeat")
}

fn fate(tag: Option<&Tag>) -> Fate {
    match tag {
        Some(tag) if tag.handle == "!" && tag.suffix == "reset" => Fate::Reset,
        Some(tag) if tag.handle == "!" && tag.suffix == "override" => Fate::Override,
        _ => Fate::Merge,
    }
}

/// The maps that `<<` adds.
fn merge_key(built: Built) -> Option<Vec<Built>> {
    match built.node.value {
        Value::Map(_) => Some(vec![built]),
        Value::List(items) => {
            let maps = items.into_iter().map(|node| match node.value {
                Value::Map(_) => Some(Built { node, depth: 0, weight: 0, cuts: Vec::new(), fate: Fate::Merge }),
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

    fn read(text: &str) -> Result<Document, Fault> {
        parse(&Arc::from("stack.yml"), text, &mut Budget::new())
    }

    /// The value in short: `Debug` without the places.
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
    fn maps_take_in_others() {
        let text = "a: &a {b: 1, c: 2}\nd: {<<: *a, c: 3}\ne: {c: 4, <<: [{b: 5}, *a]}\nf: {\"<<\": 6}";
        let tree = read(text).unwrap().tree;
        assert_eq!(short(tree.get("d").unwrap()), "{c: Int(3), b: Int(1)}");
        assert_eq!(short(tree.get("e").unwrap()), "{c: Int(4), b: Int(5)}");
        assert_eq!(short(tree.get("f").unwrap()), "{<<: Int(6)}");
    }

    #[test]
    fn brackets_and_quotes_may_end_anywhere() {
        let document = read("a:\n  b: [\n    c\n  ]\n  d: \"e\nf\"\ng: 1\n").unwrap();
        assert_eq!(short(&document.tree), "{a: {b: [Text(\"c\")], d: Text(\"e f\")}, g: Int(1)}");
        assert_eq!(document.tree.get("g").unwrap().place.line, 7);
        let fault = read("a: [\n]\nb: 1\n c: 2").unwrap_err();
        assert_eq!(fault.place.unwrap().line, 4);
    }

    #[test]
    fn every_value_has_its_place() {
        let tree = read("# first\na:\n  b: c\n  d:\n").unwrap().tree;
        let a = tree.get("a").unwrap();
        assert_eq!(a.get("b").unwrap().place.line, 3);
        assert_eq!(a.get("d").unwrap().place.to_string(), "stack.yml:4");
    }

    #[test]
    fn resets_are_remembered_wherever_they_stand() {
        let document = read("a: &a {b: !reset 1, c: !override [2]}\nd: {<<: *a}\ne: *a").unwrap();
        let ways: Vec<String> = document.cuts.iter().map(|keys| keys.join(".")).collect();
        assert_eq!(ways, ["a.b", "a.c", "d.b", "d.c", "e.b", "e.c"]);
        assert_eq!(short(document.tree.get("a").unwrap()), "{c: [Int(2)]}");
    }

    #[test]
    fn what_has_no_meaning_is_refused_with_its_line() {
        for (text, line, expected) in [
            ("a:\n  b: 1\n  b: 2", 3, "a: `b` is here twice"),
            ("a: 1\n---\nb: 2", 3, "a second document"),
            ("a: &a\n  b: *a", 2, "inside of what it repeats"),
            ("a:\n  <<: 1", 2, "`<<` takes a map"),
            ("a:\n  : 1", 2, "without a key"),
            ("a: .inf", 1, "put it into quotes"),
            ("a:\n\u{a0}\u{a0}b: 1", 2, "no-break space"),
            ("a:\n  b:\u{a0}1", 2, "no-break space"),
        ] {
            let fault = read(text).unwrap_err();
            assert!(fault.to_string().starts_with(&format!("stack.yml:{line}: ")), "{text}: {fault}");
            assert!(fault.to_string().contains(expected), "{text}: {fault}");
        }
        assert!(read("a: 1\n---\n").is_ok());
    }

    #[test]
    fn a_billion_laughs_are_too_many() {
        let mut text = "a0: &a0 [lol, lol, lol, lol, lol, lol, lol, lol, lol, lol]\n".to_string();
        for at in 1..10 {
            let before = format!("*a{}", at - 1);
            text.push_str(&format!("a{at}: &a{at} [{}]\n", [before.as_str(); 10].join(", ")));
        }
        assert!(read(&text).unwrap_err().text.contains("too much for one stack"));
    }

    #[test]
    fn depth_has_a_limit_for_aliases_too() {
        let deep = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
        assert!(read(&deep(DEPTH_MAX)).is_ok());
        assert!(read(&deep(DEPTH_MAX + 1)).unwrap_err().text.contains("nested deeper"));
        assert!(read(&deep(100_000)).is_err());
        let aliases = format!("a: &a {}\nb: {}*a{}", deep(40), "[".repeat(40), "]".repeat(40));
        assert!(read(&aliases).unwrap_err().text.contains("nested deeper"));
    }

    proptest! {
        #[test]
        fn any_text_has_an_answer(text in "(a|b|: |- |\n|  |[\\[\\]{},]|\"|'|&a|[*]a|<<|!|!reset |[|]|>|#|---|\t|\\?|%|.)*") {
            let _ = read(&text);
        }
    }
}
