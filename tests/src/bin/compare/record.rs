//! Writes `record.md`, the human-readable record of both sides' output.

use crate::judge::{MaskedOutput, json, leaves};
use crate::sides::Sides;
use crate::{Answered, Played};
use std::fmt::Write;

/// For longer JSON output, the record shows only the number of values.
const JSON_LINES_MAX: usize = 12;

/// Renders `record.md`.
pub(crate) fn markdown(sides: &Sides, played: &[Played]) -> String {
    let commands: Vec<&Answered> = played.iter().flat_map(|played| &played.commands).collect();
    let same = commands.iter().filter(|command| command.differences.is_empty()).count();
    let mut text = format!(
        "# Beside a real Docker Swarm\n\n\
         The same commands, given by the same unmodified `docker` command line to a real Docker Swarm ({})\n\
         and to Swarmlite. Below is what Docker Swarm answered, and under each section in what Swarmlite's answers differ, if\n\
         they do. `cargo xtask compare` repeats all of it and fails when they differ in anything that is not\n\
         explained, and when something that is explained does not differ any more; `cargo xtask compare --write` writes this\n\
         file. The commands are in [commands.txt](../../../compare/commands.txt). The last column names the entry of\n\
         [differences.txt](../../../compare/differences.txt) that explains a difference; the reasons are listed in\n\
         [compat.md](../../../../docs/reference/compatibility.md#differences-in-api-and-cli-output), too.\n\n\
         Each side has one node, on engines of the same build. Ids, times, addresses and versions are masked (`ID`, `TIME`,\n\
         `WHILE`, `HOST`, `ADDRESS`), progress displays are left out. Both are asked in API 1.41, the newest that this Docker\n\
         speaks: what came after it has tests of its own.\n\n\
         {} sections, {} commands: {same} are answered alike to the letter, {} with differences.\n",
        sides.docker.version,
        played.len(),
        commands.len(),
        commands.len() - same,
    );
    for section in played {
        let _ = write!(text, "\n## {}\n\n{}\n\n```console\n", section.section.name, section.section.about);
        for command in &section.commands {
            let _ = writeln!(text, "$ {}", command.line);
            text.push_str(&answer(&command.docker));
        }
        text.push_str("```\n");
        let differing: Vec<&Answered> =
            section.commands.iter().filter(|command| !command.differences.is_empty()).collect();
        if !differing.is_empty() {
            text.push_str("\n| in | Docker Swarm | Swarmlite | |\n|---|---|---|---|\n");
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
pub(crate) fn answer(output: &MaskedOutput) -> String {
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
