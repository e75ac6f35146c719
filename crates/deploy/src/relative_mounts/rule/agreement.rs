//! Compares the tables with the nested functions, on generated sources. Plans and error messages must be equal.

use super::{DEPLOY, NESTED, STACK_DEPLOY, decide, former};
use crate::relative_mounts::guess::Meaning;
use crate::relative_mounts::source::{Earlier, Facts, Original, Source};
use crate::relative_mounts::{Content, Entry, Kind, LocalSource, TrackedSource};
use docker_api::{BindOptions, FileTarget, HostPath, HostPaths, Mount};
use std::collections::BTreeMap;

const FACT_SETS: usize = 1_000_000;
const PATHS: [&str; 10] =
    ["./a", "./conf", "./data", "./a.conf", "./app.db", "./.env", "./a.key", "~/", "~/a", "~/a.conf"];
const TARGETS: [&str; 7] =
    ["/a", "/data", "/a.conf", "/etc/a", "/etc/a.conf", "/usr/share/html", "/docker-entrypoint-initdb.d/a"];
const NAMES: [&str; 8] = ["a", "a.example", "a.yml", "db", ".env", ".gitkeep", "b/.gitkeep", "a.p12"];
const DATA: [&str; 7] = ["x", "x", "x", "", "\0", "-----BEGIN PRIVATE KEY-----", "-----BEGIN CERTIFICATE"];

/// A xorshift generator.
struct Dice(u64);

impl Dice {
    fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 20) as usize % limit
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    fn some(&mut self, all: &[String], count: usize) -> Vec<String> {
        all.iter().filter(|_| self.one_in(count)).cloned().collect()
    }

    fn content(&mut self, is_file: Option<bool>) -> Result<Content, String> {
        let mut content = Content::default();
        let file = |data: &str| Entry { data: data.into(), ..Entry::empty(Kind::File) };
        match is_file {
            _ if self.one_in(20) => return Err("too large".into()),
            None => {}
            Some(true) => _ = content.entries.insert("".into(), file(self.pick(&DATA))),
            Some(false) => {
                content.entries.insert("".into(), Entry::empty(Kind::Directory));
                for _ in 0..self.below(3) {
                    content.entries.insert(self.pick(&NAMES).into(), file(self.pick(&DATA)));
                }
            }
        }
        Ok(content)
    }

    fn mount(&mut self) -> (String, Mount) {
        let bind_options = self.one_in(20).then(|| BindOptions { non_recursive: true, ..Default::default() });
        let (target, read_only) = (self.pick(&TARGETS).into(), self.one_in(3));
        (String::new(), Mount { target, read_only, bind_options, ..Default::default() })
    }

    fn source(&mut self, path: String, facts: &mut Facts) -> Source {
        let places = ["/here", "/there"].map(|directory| format!("{directory}/{path}"));
        let is_local_file = self.pick(&[None, Some(true), Some(false), Some(false)]);
        let content = self.content(is_local_file);
        let tracked = [Ok(Content::default()), content.clone(), self.content(is_local_file)][self.below(3)].clone();
        let git = (!self.one_in(3)).then(|| TrackedSource {
            content: tracked,
            untracked: Default::default(),
            is_ignored: self.one_in(3),
            has_ignore_rules: self.one_in(3),
            has_strict_umask: false,
        });
        let earlier = Earlier {
            meaning: self.pick(&[None, Some(Meaning::Data), Some(Meaning::Configuration)]),
            config: self.one_in(2).then(|| (String::new(), self.pick(&[0, FileTarget::DIRECTORY]))),
            is_tracked: self.one_in(3),
            is_part: self.one_in(8),
            is_inherited: self.one_in(5),
            binds: self.some(&places, 3),
        };
        for place in self.some(&places, 3) {
            let (is_file, is_shared, has_data) = (self.one_in(3), self.one_in(8), !self.one_in(3));
            if let Some(nodes) = &mut facts.on_nodes {
                nodes.found.insert(place.clone(), vec!["one".into()]);
                nodes.details.insert(place, HostPath { is_file, is_shared, has_data, files: None });
            }
        }
        facts.volumes.extend(self.one_in(5).then(|| (path.clone(), Default::default())));
        facts.copy.iter_mut().for_each(|copy| copy.shared.extend(self.some(&places, 2)));
        Source {
            absolute: places[0].clone(),
            path,
            origin: stack::Origin { location: stack::Location { file: "".into(), line: 1 }, key: String::new() },
            needs_writes: self.one_in(6),
            mounts: (0..self.pick(&[1, 1, 2])).map(|_| self.mount()).collect(),
            is_spread: self.one_in(5),
            is_local_file,
            local: LocalSource { content, has_files: is_local_file == Some(false) && !self.one_in(4), git },
            earlier: if self.one_in(2) { earlier } else { Earlier::default() },
            places: self.some(&places, 2),
            is_clean_on_nodes: self.one_in(2),
            is_staged: false,
        }
    }

    fn facts(&mut self) -> Facts {
        let on_nodes = (!self.one_in(6)).then(|| HostPaths {
            unsearched: self.some(&["two".into()], 8),
            unsearched_with_project: self.some(&["two".into()], 15),
            containers: vec![Default::default(); self.below(2)],
            ..Default::default()
        });
        Facts {
            is_compose: !self.one_in(3),
            delivers_files: !self.one_in(5),
            lacks_subpaths: self.one_in(4),
            running: vec![Default::default(); self.below(2)],
            copy: self.one_in(10).then(|| Original { stack: String::new(), running: vec![], shared: vec![] }),
            on_nodes,
            ..Default::default()
        }
    }
}

#[test]
fn tables_agree_with_the_nested_functions() {
    let (mut dice, mut counts) = (Dice(0x9e37_79b9_7f4a_7c15), BTreeMap::<&str, usize>::new());
    for number in 0..FACT_SETS {
        let (mut facts, mut path, mut sources) = (dice.facts(), dice.pick(&PATHS).to_owned(), Vec::new());
        for _ in 0..dice.pick(&[1, 1, 1, 1, 2, 3]) {
            sources.push(dice.source(path.clone(), &mut facts));
            path = format!("{}/{}", path.trim_end_matches('/'), dice.pick(&["b", "b.conf", "db"]));
        }
        for (new, old) in decide(&sources, &facts).into_iter().zip(former::decide(&sources, &facts)) {
            assert_eq!(new.plan, old, "fact set {number}, rule {}", new.rule);
            *counts.entry(new.rule).or_default() += 1;
        }
    }
    assert!([DEPLOY, NESTED, STACK_DEPLOY].concat().iter().all(|(name, _)| counts.contains_key(name)), "{counts:?}");
    println!("{FACT_SETS} fact sets, {} sources: {counts:?}", counts.values().sum::<usize>());
}
