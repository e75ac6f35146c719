//! Checks that the modules of a crate do not import each other in a cycle, so that they can be read in order.
//!
//! - A module and its own descendants may use each other. The crate root is the ancestor of every file.
//! - Seen from outside, a module includes its descendants, at every level: if `a/x.rs` uses `b.rs`, then `b.rs` must
//!   not use `a/y.rs`. Files in the same directory are checked against each other.
//! - A re-exported name counts as a use of the file that defines it.
//! - Tests may use anything.

use crate::run;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The crates that may contain cycles. `docker-api` and `model` consist of data types that contain each other.
const EXEMPT: &[&str] = &["docker-api", "model"];

/// The segments of a path, such as `["node", "join"]`. The crate root is the empty path.
type ModulePath = Vec<String>;
/// The modules that each module uses.
type Graph = BTreeMap<ModulePath, BTreeSet<ModulePath>>;

/// Returns one line for each cycle.
pub(crate) fn violations() -> Vec<String> {
    let crates = fs::read_dir(run::root().join("crates")).into_iter().flatten().flatten();
    let names: BTreeSet<String> = crates.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    let mut found = Vec::new();
    for name in names.iter().filter(|name| !EXEMPT.contains(&name.as_str())) {
        let src = run::root().join("crates").join(name).join("src");
        let read = |file: &Path| {
            (
                file.strip_prefix(&src).unwrap_or(file).display().to_string(),
                fs::read_to_string(file).unwrap_or_default(),
            )
        };
        let files: Vec<(String, String)> = run::files(&src).iter().map(|file| read(file)).collect();
        found.extend(find_cycles(&files).iter().map(|cycle| {
            format!("crates/{name}: import cycle: {cycle}; move the shared item to a module that both can use")
        }));
    }
    found
}

/// Returns the cycles among `files`. Each item is (path relative to `src`, source text).
fn find_cycles(files: &[(String, String)]) -> Vec<String> {
    let is_checked = |path: &str| path.ends_with(".rs") && !path.ends_with("tests.rs");
    let files = files.iter().filter(|(path, _)| is_checked(path));
    let graph = Crate(files.map(|(path, text)| (module_path(path), SourceFile::parse(text))).collect()).graph();
    let mut reported = BTreeSet::new();
    let mut found = Vec::new();
    for cycle in graph.keys().filter_map(|module| shortest_cycle(&graph, module)) {
        if reported.insert(cycle.iter().copied().collect::<BTreeSet<_>>()) {
            found.push(cycle.iter().map(|module| module.join("::")).collect::<Vec<_>>().join(" -> "));
        }
    }
    found
}

fn module_path(file: &str) -> ModulePath {
    match file.trim_end_matches(".rs").trim_end_matches("/mod") {
        "lib" | "main" => Vec::new(),
        path => path.split('/').map(str::to_owned).collect(),
    }
}

/// Returns the shortest path that starts and ends at `start`.
fn shortest_cycle<'a>(graph: &'a Graph, start: &'a ModulePath) -> Option<Vec<&'a ModulePath>> {
    let mut visited = BTreeSet::new();
    let mut paths = std::collections::VecDeque::from([vec![start]]);
    while let Some(path) = paths.pop_front() {
        for next in graph.get(*path.last()?).into_iter().flatten().filter(|next| visited.insert(*next)) {
            let longer = [path.as_slice(), &[next]].concat();
            if next == start {
                return Some(longer);
            }
            paths.push_back(longer);
        }
    }
    None
}

/// The files of one crate.
struct Crate(BTreeMap<ModulePath, SourceFile>);

impl Crate {
    fn graph(&self) -> Graph {
        let mut graph = Graph::new();
        for (user, file) in &self.0 {
            for used in file.paths.iter().filter_map(|path| self.resolve(user, path)) {
                let shared = user.iter().zip(&used).take_while(|(a, b)| a == b).count();
                if shared < user.len() && shared < used.len() {
                    // The edge connects the two sibling modules that contain the files.
                    graph.entry(user[..=shared].to_vec()).or_default().insert(used[..=shared].to_vec());
                }
            }
        }
        graph
    }

    /// Resolves `path`, as written in the file `user`, to the file that it refers to. Returns `None` if the path refers
    /// to another crate.
    fn resolve(&self, user: &[String], path: &[String]) -> Option<ModulePath> {
        let mut module = user.to_vec();
        for (index, segment) in path.iter().enumerate() {
            let child = [module.as_slice(), std::slice::from_ref(segment)].concat();
            match segment.as_str() {
                "crate" => module.clear(),
                "super" => drop(module.pop()),
                "self" => {}
                _ if self.0.contains_key(&child) => module = child,
                _ => match self.0.get(&module)?.imports.get(segment) {
                    // Follow the import, unless its path starts with the imported name, as in `use time::time`. Such an
                    // import is from another crate.
                    Some(import) if import.first() != Some(segment) => {
                        return self.resolve(&module, &[import, &path[index + 1..]].concat());
                    }
                    _ => return (index > 0).then_some(module),
                },
            }
        }
        Some(module)
    }
}

/// The Rust paths that one file mentions. Comments and the test module are ignored.
#[derive(Default)]
struct SourceFile {
    /// Every path with at least two segments. `use` groups are expanded.
    paths: Vec<Vec<String>>,
    /// Maps each name imported by a top-level `use` declaration to its full path.
    imports: BTreeMap<String, Vec<String>>,
}

impl SourceFile {
    fn parse(text: &str) -> Self {
        let tokens = tokenize(text);
        let mut file = Self::default();
        let (mut rest, mut depth) = (tokens.as_slice(), 0);
        while let [first, tail @ ..] = rest {
            match (*first, tail.first()) {
                ("use", _) => rest = file.read_path(tail, Vec::new(), depth == 0),
                (_, Some(&"::")) if is_word(first) => rest = file.read_path(rest, Vec::new(), false),
                _ => {
                    depth += i32::from(*first == "{") - i32::from(*first == "}");
                    rest = tail;
                }
            }
        }
        file
    }

    /// Records the path or `use` group at the start of `tokens`, and returns the remaining tokens.
    fn read_path<'a>(&mut self, mut tokens: &'a [&'a str], mut path: Vec<String>, is_import: bool) -> &'a [&'a str] {
        loop {
            match tokens {
                [word, "::", rest @ ..] if is_word(word) => {
                    path.push((*word).to_owned());
                    tokens = rest;
                }
                ["{", ..] => {
                    while let ["{" | ",", rest @ ..] = tokens {
                        tokens = self.read_path(rest, path.clone(), is_import);
                    }
                    return tokens.get(1..).unwrap_or_default();
                }
                [word, rest @ ..] if is_word(word) || *word == "*" => {
                    path.extend((*word != "self").then(|| (*word).to_owned()));
                    let (name, rest) = match rest {
                        ["as", alias, rest @ ..] => (Some((*alias).to_owned()), rest),
                        _ => (path.last().cloned(), rest),
                    };
                    self.imports.extend(name.filter(|_| is_import).map(|name| (name, path.clone())));
                    self.paths.extend((path.len() > 1).then_some(path));
                    return rest;
                }
                _ => {
                    // A path can end in generic arguments, as in `crate::a::parse::<T>`.
                    self.paths.extend((tokens.first() == Some(&"<")).then_some(path));
                    return tokens;
                }
            }
        }
    }
}

/// Splits code into words, `::` and single characters. Skips comment lines and stops at the inline test module.
fn tokenize(text: &str) -> Vec<&str> {
    let is_inline = |start: &usize| text[*start..].lines().nth(1).is_some_and(|line| line.ends_with('{'));
    let end = text.match_indices("#[cfg(test)]\nmod ").map(|(start, _)| start).find(is_inline);
    let mut tokens = Vec::new();
    for line in text[..end.unwrap_or(text.len())].lines().filter(|line| !line.trim_start().starts_with("//")) {
        let mut rest = line.trim_start();
        while let Some(first) = rest.chars().next() {
            let length = match rest.find(|c| !is_word_character(c)).unwrap_or(rest.len()) {
                0 if rest.starts_with("::") => 2,
                0 => first.len_utf8(),
                word => word,
            };
            tokens.push(&rest[..length]);
            rest = rest[length..].trim_start();
        }
    }
    tokens
}

fn is_word(token: &str) -> bool {
    token.starts_with(is_word_character)
}

fn is_word_character(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cycles(files: &[(&str, &str)]) -> Vec<String> {
        find_cycles(&files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect::<Vec<_>>())
    }

    #[test]
    fn cycle_is_reported_once_with_only_its_members() {
        let files =
            |c| [("a.rs", "use crate::b::B;"), ("b.rs", "fn f() { crate::c::g::<u8>() }"), ("c.rs", c), ("d.rs", "")];
        assert_eq!(cycles(&files("use crate::{\n    b, d,\n};")), ["b -> c -> b"]);
        assert!(cycles(&files("use crate::d;")).is_empty());
    }

    #[test]
    fn super_and_nested_groups_are_resolved() {
        let files = [
            ("a/mod.rs", "mod x;\nmod y;"),
            ("a/x.rs", "use super::y::Y;"),
            ("a/y.rs", "use crate::{a::{z::{Z as W, V}, x::{self, X}}, b};"),
        ];
        assert_eq!(cycles(&files), ["a::x -> a::y -> a::x"]);
    }

    #[test]
    fn reexport_counts_as_the_defining_file() {
        let files =
            [("lib.rs", "pub use a::A as Renamed;"), ("a.rs", "use crate::b;"), ("b.rs", "use crate::Renamed;")];
        assert_eq!(cycles(&files), ["a -> b -> a"]);
    }

    #[test]
    fn module_and_its_descendants_may_use_each_other() {
        assert!(cycles(&[("a.rs", "use x::X;\nstruct A;"), ("a/x.rs", "use super::A;")]).is_empty());
    }

    #[test]
    fn directory_is_one_module() {
        let files = |b| [("a/mod.rs", "mod x;\nmod y;"), ("a/x.rs", "use crate::b;"), ("a/y.rs", ""), ("b.rs", b)];
        assert_eq!(cycles(&files("use crate::a::y;")), ["a -> b -> a"]);
        assert!(cycles(&files("")).is_empty());
    }

    #[test]
    fn nested_directory_is_one_module() {
        let files = [
            ("a/mod.rs", "mod b;\nmod c;"),
            ("a/b/mod.rs", "mod x;\nmod y;"),
            ("a/b/x.rs", "use crate::a::c::C;"),
            ("a/b/y.rs", ""),
            ("a/c.rs", "use super::b::y::Y;"),
        ];
        assert_eq!(cycles(&files), ["a::b -> a::c -> a::b"]);
    }

    #[test]
    fn comments_and_tests_are_ignored() {
        let with = |b| cycles(&[("a.rs", "use crate::b;"), ("b.rs", b), ("b/tests.rs", "use crate::a;")]);
        assert!(with("//! See [`crate::a`].\nstruct B;\n#[cfg(test)]\nmod tests {\n    use crate::a;\n}\n").is_empty());
        assert_eq!(with("#[cfg(test)]\nmod tests;\nuse crate::a;\n"), ["a -> b -> a"]);
    }
}
