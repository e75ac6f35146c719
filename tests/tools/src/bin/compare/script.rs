//! Parses the script of `cargo xtask compare`: a text file of sections, each with a sequence of `docker` commands.
//!
//! ```text
//! # a comment
//! section scale: What it shows, in one sentence.
//! docker service create --detach --name s1 --replicas 2 IMAGE sleep
//! until 2/2: docker service ls --filter name=s1 --format {{.Replicas}}
//! printf 'data' | docker secret create key -
//! ```
//!
//! Sections run concurrently, so each uses its own object names.
//!
//! - The line `alone` makes a section run separately, after the concurrent sections. Use it if the section modifies
//!   the node.
//! - The prefix `until TEXT:` repeats a command until it prints `TEXT`. The output is not recorded. In `TEXT`, `*`
//!   matches anything, `|` is a line break, and the word `or` separates alternatives.
//! - The prefix `sorted` sorts a command's output. Use it if the order depends on IDs.
//! - A trailing backslash continues a line.

use swarmlite_tests::Outcome;

/// The prefix of a word that is replaced by a command's output.
pub(crate) const SUBSTITUTION_PREFIX: &str = "$(";

/// A named sequence of commands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Section {
    /// The name, without spaces.
    pub(crate) name: String,
    /// The behavior that the section demonstrates.
    pub(crate) about: String,
    /// Whether the section must run separately from all other sections.
    pub(crate) alone: bool,
    pub(crate) steps: Vec<ScriptStep>,
}

/// One command of a section.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ScriptStep {
    /// The line as written.
    pub(crate) line: String,
    /// The arguments after `docker`.
    pub(crate) words: Vec<String>,
    /// The command's standard input.
    pub(crate) input: String,
    /// Whether to sort the output lines before comparing them.
    pub(crate) sorted: bool,
    /// The output to wait for. `None` for a command that runs once and is recorded.
    pub(crate) until: Option<String>,
}

/// Parses the script. Errors include the line number.
pub(crate) fn parse(text: &str) -> Outcome<Vec<Section>> {
    let mut sections: Vec<Section> = Vec::new();
    for (number, line) in logical_lines(text) {
        let at = |error: String| format!("line {number}: {error}");
        if let Some(head) = line.strip_prefix("section ") {
            let (name, about) =
                head.split_once(": ").ok_or_else(|| at("expected `section NAME: DESCRIPTION`".into()))?;
            if sections.iter().any(|section| section.name == name) {
                return Err(at(format!("duplicate section {name}")));
            }
            sections.push(Section { name: name.into(), about: about.into(), alone: false, steps: Vec::new() });
            continue;
        }
        let section = sections.last_mut().ok_or_else(|| at("command outside a section".into()))?;
        if line == "alone" {
            section.alone = true;
        } else {
            section.steps.push(parse_step(&line).map_err(at)?);
        }
    }
    match sections.iter().find(|section| section.steps.is_empty()) {
        Some(empty) => Err(format!("section {} has no commands", empty.name)),
        None if sections.is_empty() => Err("there are no sections".into()),
        None => Ok(sections),
    }
}

/// Returns the lines with their numbers, after dropping comments and joining continuations.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let mut lines: Vec<(usize, String)> = Vec::new();
    let mut continued = false;
    for (index, raw) in text.lines().enumerate() {
        let line = raw.trim();
        if line.is_empty() || (line.starts_with('#') && !continued) {
            continue;
        }
        let (part, more) = line.strip_suffix('\\').map_or((line, false), |part| (part.trim_end(), true));
        match lines.last_mut() {
            Some((_, last)) if continued => last.extend([" ", part]),
            _ => lines.push((index + 1, part.to_string())),
        }
        continued = more;
    }
    lines
}

fn parse_step(line: &str) -> Outcome<ScriptStep> {
    let (until, command) = match line.strip_prefix("until ") {
        Some(rest) => {
            let (text, command) = rest.split_once(": docker ").ok_or("expected `until TEXT: docker ...`")?;
            (Some(text.to_string()), format!("docker {command}"))
        }
        None => (None, line.to_string()),
    };
    let (sorted, command) = match command.strip_prefix("sorted ") {
        Some(command) => (true, command.to_string()),
        None => (false, command),
    };
    let (input, command) = match command.strip_prefix("printf ") {
        Some(rest) => {
            let (text, command) = rest.split_once(" | ").ok_or("expected a pipe after `printf TEXT`")?;
            (split_words(text)?.join(" "), command.to_string())
        }
        None => (String::new(), command),
    };
    match split_words(&command)?.as_slice() {
        [docker, rest @ ..] if docker == "docker" && !rest.is_empty() => {
            let line = line.strip_prefix("sorted ").unwrap_or(line).into();
            Ok(ScriptStep { line, words: rest.to_vec(), input, sorted, until })
        }
        _ => Err(format!("`{line}` is not a docker command")),
    }
}

/// Splits text into words like a shell, with both kinds of quotes. `$(docker …)` becomes one word that starts with
/// [`SUBSTITUTION_PREFIX`].
pub(crate) fn split_words(text: &str) -> Outcome<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    for char in text.chars() {
        match (quote, char) {
            (None, '(') if word.as_deref() == Some("$") => {
                quote = Some(')');
                word = Some(SUBSTITUTION_PREFIX.into());
            }
            (Some(open), _) if open == char => quote = None,
            (Some(_), _) => word.get_or_insert_default().push(char),
            (None, '\'' | '"') => {
                quote = Some(char);
                word.get_or_insert_default();
            }
            (None, ' ') => words.extend(word.take()),
            (None, _) => word.get_or_insert_default().push(char),
        }
    }
    words.extend(word);
    match quote {
        Some(open) => Err(format!("{open} is not closed in `{text}`")),
        None => Ok(words),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_sections_and_commands() {
        let text = "# why\n\nsection one: It shows one.\nalone\ndocker service create --name a \\\n  IMAGE \"two words\" ''\n\
                    until 1/1: docker service ls --format '{{.Replicas}} x'\nprintf 'a b' | docker secret create s -\nsorted docker ps\n";
        let sections = parse(text).expect("valid script");
        let [one] = sections.as_slice() else { panic!("{sections:?}") };
        assert!(one.alone && one.name == "one" && one.about == "It shows one.");
        let words: Vec<Vec<&str>> =
            one.steps.iter().map(|step| step.words.iter().map(String::as_str).collect()).collect();
        assert_eq!(words[0], ["service", "create", "--name", "a", "IMAGE", "two words", ""]);
        assert_eq!(words[1], ["service", "ls", "--format", "{{.Replicas}} x"]);
        assert_eq!(words[2], ["secret", "create", "s", "-"]);
        assert_eq!(one.steps[1].until.as_deref(), Some("1/1"));
        assert_eq!((one.steps[2].input.as_str(), &one.steps[0].until), ("a b", &None));
        assert!(one.steps[3].sorted && one.steps[3].line == "docker ps" && !one.steps[0].sorted);
        assert_eq!(
            super::split_words("docker inspect $(docker ps -q) x"),
            Ok(["docker", "inspect", "$(docker ps -q", "x"].map(String::from).to_vec())
        );
        assert_eq!(one.steps[0].line, "docker service create --name a IMAGE \"two words\" ''");
    }

    #[test]
    fn errors_include_the_line_number() {
        for (text, expected) in [
            ("docker ps", "line 1: command outside a section"),
            ("section a", "line 1: expected `section NAME: DESCRIPTION`"),
            ("section a: A.\nls", "line 2: `ls` is not a docker command"),
            ("section a: A.\ndocker 'x", "line 2: ' is not closed in `docker 'x`"),
            ("section a: A.\nuntil x", "line 2: expected `until TEXT: docker ...`"),
            ("section a: A.\ndocker ps\nsection a: A.", "line 3: duplicate section a"),
            ("section a: A.", "section a has no commands"),
            ("# nothing", "there are no sections"),
        ] {
            assert_eq!(parse(text), Err(expected.into()), "{text}");
        }
    }
}
