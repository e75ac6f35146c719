//! Fuzzes the Compose file loader. Any input must be either loaded or rejected, and a loaded file must survive a round
//! trip through YAML.

use super::{InputRunner, Target, ensure, texts};
use stack::{FileSource, ProjectDirectory, Source, convert, load, to_yaml};

pub(super) const TARGET: Target = Target {
    name: "compose",
    about: "Compose files: stack::load, stack::convert, stack::to_yaml",
    corpus: || {
        texts(&[
            include_str!("../../../crates/stack/tests/files/every-key.yml"),
            include_str!("../../../crates/stack/tests/files/anchors.yml"),
            include_str!("../../../crates/stack/tests/files/odd-spelling.yml"),
            include_str!("../../../crates/stack/tests/files/variables.yml"),
        ])
    },
    dictionary: &[
        b"services:",
        b"\n  ",
        b"- ",
        b": ",
        b"&a ",
        b"*a",
        b"<<: *a",
        b"${A:-${B}}",
        b"$$",
        b"!reset",
        b"'",
        b"\"",
        b"|\n",
        b"[",
        b"{",
        b"}",
        b"\t",
        b"#",
        b"extends: {service: a}",
        b"1e999",
        b"-9223372036854775808",
        b"0o7777777777777777777777",
        b"4294967295-4294967296",
        b"\xef\xbb\xbf",
        b"\xff\xfe",
        b"---\n",
    ],
    bytes_max: 8192,
    start,
};

/// A stub that provides some files and one variable.
struct StubFiles;

impl FileSource for StubFiles {
    fn read(&self, path: &str) -> std::io::Result<Vec<u8>> {
        if path.len().is_multiple_of(2) {
            Ok(b"A=1\nB=\"$A\"\n".to_vec())
        } else {
            Err(std::io::Error::new(std::io::ErrorKind::NotFound, "no such file"))
        }
    }

    fn variable(&self, name: &str) -> Option<String> {
        (name == "A").then(|| "a: [b".to_owned())
    }
}

fn start() -> InputRunner {
    Box::new(|input| {
        let read = |text: &[u8]| load(&[Source { name: "a.yml".into(), text: text.to_vec() }], &[], &StubFiles);
        let Ok(loaded) = read(input) else { return Ok(()) };
        let directory = ProjectDirectory { path: "/a".into(), home: "/root".into() };
        let _ = convert("a", &loaded, &directory, &StubFiles);
        let printed = to_yaml(&loaded.tree);
        let reparsed = read(printed.as_bytes()).map(|reparsed| to_yaml(&reparsed.tree));
        ensure(reparsed.as_ref() == Ok(&printed), || format!("printed as\n{printed}\nand read as\n{reparsed:?}"))
    })
}
