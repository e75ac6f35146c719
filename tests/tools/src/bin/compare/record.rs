//! Renders `record.md`, the report of `cargo xtask compare`. The report shows Docker Swarm's output for each command,
//! and how Swarmlite's output differs.

use crate::judge::{MaskedOutput, json, leaves};
use crate::sides::Sides;
use crate::{CommandResult, SectionResult};
use std::fmt::Write;

/// The maximum number of lines of JSON output that the record shows in full. For longer output, the record shows only
/// the number of values.
const JSON_LINES_MAX: usize = 12;

/// Renders `record.md`.
pub(crate) fn markdown(sides: &Sides, results: &[SectionResult]) -> String {
    let commands: Vec<&CommandResult> = results.iter().flat_map(|result| &result.commands).collect();
    let same = commands.iter().filter(|command| command.differences.is_empty()).count();
    let mut text = format!(
        "# Comparison with Docker Swarm\n\n\
         The unmodified `docker` CLI sent the same commands to Swarmlite and to a real Docker Swarm ({}).\n\
         Each section shows Docker Swarm's output, followed by a table of Swarmlite's differences, if there are any.\n\
         `cargo xtask compare` repeats the comparison, and fails on an unexplained difference or an unused explanation.\n\
         `cargo xtask compare --write` generates this file from [commands.txt](../../../../compare/commands.txt).\n\
         The last column of each table names the entry in [differences.txt](../../../../compare/differences.txt) that\n\
         explains the difference. The explanations are also on the\n\
         [compatibility page](../../../../../docs/reference/compatibility.md#differences-in-api-and-cli-output).\n\n\
         Each side has one node, and both use the same engine build. IDs, times, addresses and versions are masked (`ID`,\n\
         `TIME`, `WHILE`, `HOST`, `ADDRESS`), and progress output is omitted. Both sides use API version 1.41, the newest\n\
         that this Docker Engine supports. Separate tests cover later versions.\n\n\
         {} sections, {} commands: {same} with identical output, {} with differences.\n",
        sides.docker.version,
        results.len(),
        commands.len(),
        commands.len() - same,
    );
    for section in results {
        let _ = write!(text, "\n## {}\n\n{}\n\n```console\n", section.section.name, section.section.about);
        for command in &section.commands {
            let _ = writeln!(text, "$ {}", command.line);
            text.push_str(&format_output(&command.docker));
        }
        text.push_str("```\n");
        let differing: Vec<&CommandResult> =
            section.commands.iter().filter(|command| !command.differences.is_empty()).collect();
        if !differing.is_empty() {
            text.push_str("\n| Location | Docker Swarm | Swarmlite | Rule |\n|---|---|---|---|\n");
        }
        for command in differing {
            for (difference, rule) in &command.differences {
                let rule = rule.as_deref().unwrap_or("NOT EXPLAINED");
                let (docker, lite) = (cell(&difference.docker), cell(&difference.lite));
                let _ = writeln!(
                    text,
                    "| {}: {} | {docker} | {lite} | {rule} |",
                    cell(&command_prefix(&command.line)),
                    difference.at
                );
            }
        }
    }
    text
}

/// Formats a command's output for the record.
pub(crate) fn format_output(output: &MaskedOutput) -> String {
    let mut text = String::new();
    let lines = output.stdout.lines().count();
    match json(&output.stdout) {
        Some(value) if lines > JSON_LINES_MAX || output.stdout.len() > 1000 => {
            let _ = writeln!(text, "(JSON with {} values)", leaves(&value).len());
        }
        _ if lines > 0 => {
            let _ = writeln!(text, "{}", output.stdout);
        }
        _ => {}
    }
    if !output.stderr.is_empty() {
        let _ = writeln!(text, "{}", output.stderr);
    }
    if output.code != 0 {
        let _ = writeln!(text, "(exit code {})", output.code);
    }
    text
}

/// Returns the first two arguments of a command.
fn command_prefix(line: &str) -> String {
    let words: Vec<&str> = line.split(' ').skip(1).take(2).collect();
    words.join(" ")
}

/// Formats text as a Markdown table cell.
fn cell(text: &str) -> String {
    format!("`{}`", text.replace('|', "\\|").replace('\n', "` `").replace("``", "` `"))
}
