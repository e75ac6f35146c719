//! The parts of the help that clap does not derive: commands grouped by topic, and examples.

mod deploy;
mod examples;
#[cfg(test)]
mod reference_tests;

use clap::Command;
use examples::EXAMPLES;

/// The heading and the command paths of each topic, in display order.
const GROUPS: &[(&str, &[&str])] = &[
    ("Essential commands", &["node add", "deploy", "status", "logs", "rollback"]),
    ("As in Docker Compose", &["up", "ps", "exec", "run", "restart", "stop", "start", "down"]),
    ("Other ways to start", &["dev", "init", "join", "migrate"]),
    ("Applications", &["stack", "service", "task", "image", "network", "route", "volume", "secret", "config"]),
    ("Cluster management", &["swarm", "node", "leave", "backup", "recover", "restore"]),
    ("Teams", &["access", "audit"]),
    ("Monitoring and planning", &["doctor", "dashboard", "alert", "info", "events", "system", "simulate", "debug"]),
    ("Daemon and tools", &["daemon", "version", "verify-release", "completion"]),
];

/// Adds the examples to their commands, and groups the commands in the top-level help.
pub(crate) fn extend(root: Command) -> Command {
    let template = grouped_template(&root);
    root.help_template(template).mut_subcommands(|command| with_examples(command, ""))
}

/// Returns the template of the top-level help. clap can list subcommands under only one heading, so the grouped list is
/// written directly into the template. Man pages and completion scripts do not use the template.
fn grouped_template(root: &Command) -> String {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let width = GROUPS.iter().flat_map(|(_, names)| names.iter()).map(|name| name.len()).max().unwrap_or(0);
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        template.push_str(&format!("\n{header}{heading}:{header:#}\n"));
        for name in *names {
            let Some(command) = find_visible(root, name) else { continue };
            template.push_str(&format!("  {literal}{name:width$}{literal:#}  {}\n", about(command)));
        }
    }
    template.push_str(&format!("\n{header}Options:{header:#}\n{{options}}\n\n"));
    template + "Run 'swarmlite COMMAND --help' or 'swarmlite help COMMAND' for more information."
}

/// Returns the command at a path below `parent`, such as `node add`, unless it is hidden.
pub(crate) fn find_visible<'a>(parent: &'a Command, path: &str) -> Option<&'a Command> {
    path.split(' ').try_fold(parent, |command, name| command.find_subcommand(name).filter(|sub| !sub.is_hide_set()))
}

fn about(command: &Command) -> String {
    command.get_about().map(ToString::to_string).unwrap_or_default()
}

/// Adds examples to a command and its subcommands. `parent` is the path of the command above it, such as `service`.
fn with_examples(command: Command, parent: &str) -> Command {
    let path = format!("{parent} {}", command.get_name());
    let path = path.trim_start();
    let command = command.mut_subcommands(|subcommand| with_examples(subcommand, path));
    let command = if matches!(path, "deploy" | "up") { deploy::arrange(command) } else { command };
    let Some(examples) = examples_of(path) else { return command };
    let header = *command.get_styles().get_header();
    // Indentation also prevents man pages from joining the lines into one paragraph.
    let lines: Vec<String> = examples.lines().map(|line| format!("  {line}").trim_end().to_owned()).collect();
    command.after_help(format!("{header}Examples:{header:#}\n{}", lines.join("\n")))
}

/// Returns the examples of a command as shell input, each with a comment above it.
fn examples_of(path: &str) -> Option<String> {
    let examples = EXAMPLES.iter().filter(|example| example.command == path);
    let examples: Vec<String> = examples.map(|example| format!("# {}\n{}", example.purpose, example.line())).collect();
    (!examples.is_empty()).then(|| examples.join("\n\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app;

    #[test]
    #[cfg_attr(not(daemon), ignore = "requires the feature `daemon`")]
    fn every_visible_command_is_in_exactly_one_group() {
        let root = app::command();
        let mut visible: Vec<&str> =
            root.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        grouped.retain(|path| !path.contains(' '));
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn top_level_help_lists_commands_by_topic() {
        let help = app::command().term_width(100).render_help().to_string();
        let first = help.lines().filter_map(|line| line.strip_prefix("  ")?.split("  ").next()).take(5);
        assert_eq!(Vec::from_iter(first), ["node add", "deploy", "status", "logs", "rollback"]);
        assert!(help.contains("\n\nApplications:\n  stack           Manage stacks"), "{help}");
        assert!(help.contains("\n\nOptions:\n") && help.contains("--tlsverify"), "{help}");
        assert!(!help.contains("data-path"), "{help}");
    }

    #[test]
    fn every_example_parses() {
        for example in EXAMPLES {
            let line = example.line();
            let words = crate::opts::words(&line).unwrap();
            if let Err(error) = app::command().try_get_matches_from(words) {
                panic!("invalid example `{line}`: {error}");
            }
        }
    }

    #[test]
    #[cfg_attr(not(daemon), ignore = "requires the feature `daemon`")]
    fn every_example_is_in_the_help_of_its_command() {
        let root = app::command();
        for example in EXAMPLES {
            let command = example.command.split(' ').try_fold(&root, |command, name| command.find_subcommand(name));
            let help = command.and_then(Command::get_after_help).map(ToString::to_string).unwrap_or_default();
            assert!(help.contains(&example.line()), "`{}` is not shown", example.line());
        }
    }
}
