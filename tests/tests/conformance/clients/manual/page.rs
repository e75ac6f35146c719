//! Extracts commands from Markdown, and compares their documented output with their actual output.

use swarmlite_tests::Outcome;

/// A line of documented output that stands for any number of lines.
const OMITTED: &str = "…";

/// One instruction on a documentation page.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Save a `yaml` block to a file. The block's first line, `# NAME`, gives the file name.
    Save { name: String, text: String },
    /// Run a command of a `console` block. `host` is the name before the prompt, and may be empty.
    Run { host: String, command: String, output: Vec<String> },
}

/// Returns the steps of a page. Fails on a code block that it cannot interpret, so that no command is overlooked.
pub(super) fn steps(markdown: &str) -> Outcome<Vec<Step>> {
    let (mut steps, mut lines) = (Vec::new(), markdown.lines());
    while let Some(line) = lines.next() {
        let Some(language) = line.trim_start().strip_prefix("```") else { continue };
        let indent = line.len() - line.trim_start().len();
        let block = lines.by_ref().take_while(|line| line.trim() != "```");
        let block: Vec<&str> = block.map(|line| line.get(indent..).unwrap_or_default()).collect();
        match (language, block.first().and_then(|first| first.strip_prefix("# "))) {
            ("console", _) => steps.extend(commands(&block)?),
            ("yaml", Some(name)) => steps.push(Step::Save { name: name.into(), text: block.join("\n") + "\n" }),
            _ => return Err(format!("expected a console block, or a yaml block that starts with `# NAME`: {block:?}")),
        }
    }
    Ok(steps)
}

fn commands(block: &[&str]) -> Outcome<Vec<Step>> {
    let mut steps = Vec::new();
    for line in block {
        let prompt = line.split_once(' ').and_then(|(prompt, rest)| Some((prompt.strip_suffix(['$', '#'])?, rest)));
        match (prompt, steps.last_mut()) {
            (Some((host, command)), _) => {
                steps.push(Step::Run { host: host.into(), command: command.into(), output: Vec::new() });
            }
            (None, Some(Step::Run { output, .. })) => output.push((*line).to_string()),
            (None, _) => return Err(format!("a console block must start with a prompt: {line}")),
        }
    }
    Ok(steps)
}

/// Checks that every documented line was printed. Additional lines are an error, unless the page marks an omission with
/// `…`. The order is ignored, because the order of table rows depends on the leader and on task placement.
pub(super) fn compare(documented: &str, printed: &str) -> Outcome<()> {
    let stable_lines =
        |text: &str| -> Vec<String> { text.lines().map(stable_part).filter(|line| !line.is_empty()).collect() };
    let (expected, mut remaining) = (stable_lines(documented), stable_lines(printed));
    for line in expected.iter().filter(|line| *line != OMITTED) {
        let index = remaining.iter().position(|other| other == line);
        remaining.remove(index.ok_or_else(|| format!("the page shows `{line}`, but the output was:\n{printed}"))?);
    }
    match remaining.first() {
        Some(line) if !expected.iter().any(|line| line == OMITTED) => {
            Err(format!("the page does not show `{line}`; the output was:\n{printed}"))
        }
        _ => Ok(()),
    }
}

/// Replaces the words that differ between runs with placeholders, and removes the alignment of columns.
fn stable_part(line: &str) -> String {
    let line = line.replace("less than a second", "0 seconds").replace("about a minute", "60 seconds");
    let is_number = |word: &str| word.starts_with(|c: char| c.is_ascii_digit()) && word.parse::<f64>().is_ok();
    let mut stable = Vec::new();
    // Drop the `*` that marks the local node in `node ls`. Whether the marker is on the leader's row varies between
    // runs.
    let mut words = line.split_whitespace().filter(|word| *word != "*").peekable();
    while let Some(word) = words.next() {
        let bare = word.trim_matches(['(', ')', '+']);
        let has_unit =
            is_number(word) && words.next_if(|unit| ["ms", "s", "second", "seconds"].contains(unit)).is_some();
        let is_id =
            [12, 25].contains(&bare.len()) && bare.chars().all(|c| c.is_ascii_digit() || c.is_ascii_lowercase());
        let is_node = ["manager", "worker"].iter().any(|role| word.strip_prefix(*role).is_some_and(is_number));
        stable.push(match word.split_once('.') {
            _ if has_unit || bare.strip_suffix('s').is_some_and(is_number) => "TIME".to_string(),
            _ if is_id => "ID".to_string(),
            _ if is_node => "NODE".to_string(),
            _ if word.starts_with("SWMTKN-") => "TOKEN".to_string(),
            Some((service, slot)) if !is_number(service) && is_number(slot) && !service.contains([':', '/']) => {
                format!("{service}.SLOT")
            }
            _ => word.to_string(),
        });
    }
    stable.join(" ")
}

#[test]
fn extracts_commands_and_rejects_unknown_blocks() {
    let page = "1. Run:\n\n   ```console\n   one# ls\n   a b\n   $ true\n   ```\n";
    let run = |host: &str, command: &str, output| Step::Run { host: host.into(), command: command.into(), output };
    assert_eq!(steps(page), Ok(vec![run("one", "ls", vec!["a b".to_string()]), run("", "true", Vec::new())]));
    assert!(steps("```sh\nls\n```\n").is_err());
}

#[test]
fn compares_only_stable_parts() {
    let documented = "79ojqltlfqna   web.1   nginx:1.27   worker2   3/3   Running 15 seconds ago";
    let printed = "22b3n41l31y4 web.4 nginx:1.27 manager1 3/3 Running less than a second ago";
    assert_eq!(compare(documented, printed), Ok(()));
    for (old, new) in [("3/3", "2/3"), ("1.27", "1.28"), ("Running", "Failed"), ("ago", "ago\nwarning")] {
        assert!(compare(documented, &printed.replace(old, new)).is_err(), "{new}");
    }
    assert_eq!(compare("a\n…", "a\nb"), Ok(()));
}
