//! Reports invalid command lines with Docker's messages and exit codes.

use crate::error::EXIT_USAGE;
use crate::format::screen::Screen;
use crate::help::find_visible;
use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::ffi::OsString;
use std::process::ExitCode;

/// Top-level commands of similar tools, each with the commands that do its job here.
const GUESSES: &[(&str, &[&str])] = &[
    ("attach", &["logs", "exec"]),
    ("build", &["deploy"]),
    ("compose", &["up", "ps", "logs", "exec", "down"]),
    ("cp", &["service cp"]),
    ("create", &["deploy"]),
    ("history", &["stack history"]),
    ("images", &["status", "image ls"]),
    ("kill", &["stop"]),
    ("ls", &["stack ls"]),
    ("pause", &["stop"]),
    ("port", &["status", "service port-forward"]),
    ("pull", &["deploy"]),
    ("push", &["deploy", "image push"]),
    ("rm", &["down", "service rm"]),
    ("scale", &["service scale"]),
    ("stats", &["service stats"]),
    ("top", &["service stats", "exec"]),
    ("unpause", &["start"]),
    ("volumes", &["volume ls"]),
    ("wait", &["deploy"]),
    ("watch", &["deploy"]),
];

/// Flags of Docker Compose, each with a flag that the command must have, and with what does its job there.
const FLAG_GUESSES: &[(&str, &str, &str)] = &[
    ("-f", "compose-file", "-c"),
    ("-t", "project-name", "stop_grace_period in the Compose file"),
    ("--dry-run", "plan", "--plan"),
    ("--force-recreate", "compose-file", "swarmlite up --force-recreate"),
    ("--no-build", "build", "--build=false"),
    ("--no-color", "project-name", "NO_COLOR=1"),
    ("--scale", "compose-file", "swarmlite service scale"),
    ("--wait-timeout", "timeout", "--timeout"),
];

/// A usage error's message and exit code.
#[derive(Debug, PartialEq, Eq)]
struct UsageError {
    message: String,
    code: u8,
}

/// Prints a usage error, or the requested help.
pub(crate) fn report(error: &clap::Error, command: &mut Command, args: &[OsString]) -> ExitCode {
    match error.kind() {
        // If the subcommand is missing, Docker prints the group's help and exits with 0.
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let text = error.render();
            let text = if Screen::detect(std::io::IsTerminal::is_terminal(&std::io::stdout())).has_color {
                text.ansi().to_string()
            } else {
                text.to_string()
            };
            print_help(&text)
        }
        ErrorKind::MissingSubcommand => print_help(&locate(command, args).1.render_help().to_string()),
        _ => {
            let usage_error = classify(error, command, args);
            eprintln!("{}\n\n{}", usage_error.message, usage_of(command, before_unknown_command(error, args)));
            ExitCode::from(usage_error.code)
        }
    }
}

/// Returns a usage error's message, without the usage text.
#[cfg(test)]
pub(crate) fn message(error: &clap::Error, command: &mut Command, args: &[OsString]) -> String {
    classify(error, command, args).message
}

fn print_help(text: &str) -> ExitCode {
    use std::io::Write as _;
    // A closed pipe is not an error here.
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
    ExitCode::SUCCESS
}

/// Returns the `Usage: …` line of the intended command, and a pointer to `--help`.
fn usage_of(command: &mut Command, args: &[OsString]) -> String {
    let (path, target) = locate(command, args);
    let usage = target.render_usage().to_string();
    let usage = usage.trim().trim_start_matches("Usage:").trim();
    // The usage normally starts with the full command path. If parsing failed before it reached this subcommand, clap
    // prints only the subcommand's name. If the program was renamed, the path starts with its file name.
    let name = target.get_name().to_owned();
    let prefixes = [path.as_str(), name.as_str(), target.get_bin_name().unwrap_or_default()];
    let rest = prefixes.into_iter().find_map(|prefix| usage.strip_prefix(prefix)).unwrap_or(usage);
    format!("Usage:  {path}{rest}\n\nRun '{path} --help' for more information")
}

/// Finds the innermost subcommand in `args`. Returns its full path, such as `swarmlite service rm`, and its definition.
fn locate<'a>(command: &'a mut Command, args: &[OsString]) -> (String, &'a mut Command) {
    let mut path = command.get_name().to_owned();
    let mut target = command;
    for arg in args.iter().skip(1).filter_map(|a| a.to_str()) {
        let Some(name) = target.find_subcommand(arg).map(|c| c.get_name().to_owned()) else {
            // Skip any arguments before the top-level subcommand, because they can be flags or flag values. After that
            // subcommand, the first argument that is not itself a subcommand ends the search.
            if path.contains(' ') { break } else { continue }
        };
        path = format!("{path} {name}");
        target = match target.find_subcommand_mut(&name) {
            Some(deeper) => deeper,
            None => unreachable!("the subcommand was just found"),
        };
    }
    (path, target)
}

/// Drops an unknown command and its arguments, which can look like commands, as in `swarmlite top web node`.
fn before_unknown_command<'a>(error: &clap::Error, args: &'a [OsString]) -> &'a [OsString] {
    let Some(ContextValue::String(wrong)) = error.get(ContextKind::InvalidSubcommand) else { return args };
    let end = args.iter().rposition(|arg| arg.to_str() == Some(wrong.as_str()));
    end.and_then(|end| args.get(..end)).unwrap_or(args)
}

fn classify(error: &clap::Error, command: &mut Command, args: &[OsString]) -> UsageError {
    let (path, target) = locate(command, before_unknown_command(error, args));
    let text = |kind| match error.get(kind) {
        Some(ContextValue::String(s)) => Some(s.clone()),
        // clap lists the best suggestion last.
        Some(ContextValue::Strings(s)) => Some(s.iter().rev().cloned().collect::<Vec<_>>().join(", ")),
        _ => None,
    };
    let flag = text(ContextKind::InvalidArg).unwrap_or_default();
    let value = text(ContextKind::InvalidValue).unwrap_or_default();
    let has_flag = |long: &str| target.get_arguments().any(|arg| arg.get_long() == Some(long));
    let guess = FLAG_GUESSES.iter().find(|(wrong, needed, _)| *wrong == flag && has_flag(needed));
    let guess = guess.map(|(.., right)| (*right).to_owned());
    let general = |message: String| UsageError { message: format!("swarmlite: {message}"), code: 1 };
    let usage = |message: String| UsageError { message, code: EXIT_USAGE };
    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let wrong = text(ContextKind::InvalidSubcommand).unwrap_or_default();
            let similar = text(ContextKind::SuggestedSubcommand).unwrap_or_default();
            let mut near: Vec<&str> = match GUESSES.iter().find(|(guess, _)| *guess == wrong.as_str()) {
                Some((_, commands)) if !path.contains(' ') => commands.to_vec(),
                _ => similar.split(", ").collect(),
            };
            near.retain(|name| find_visible(target, name).is_some());
            let hint = suggestion((!near.is_empty()).then(|| near.join(", ")));
            general(format!("unknown command: {path} {wrong}{hint}"))
        }
        ErrorKind::UnknownArgument if flag.starts_with("--") => {
            usage(format!("unknown flag: {flag}{}", suggestion(guess.or_else(|| text(ContextKind::SuggestedArg)))))
        }
        ErrorKind::UnknownArgument if flag.starts_with('-') => {
            let hint = suggestion(guess);
            usage(format!("unknown shorthand flag: '{0}' in -{0}{hint}", flag.trim_start_matches('-')))
        }
        ErrorKind::UnknownArgument | ErrorKind::MissingRequiredArgument | ErrorKind::TooManyValues => {
            general(format!("'{path}' {}", expected_arguments(target)))
        }
        // The flag was given without a value: the value is empty, and the error does not come from a value parser.
        ErrorKind::InvalidValue | ErrorKind::NoEquals
            if value.is_empty() && std::error::Error::source(error).is_none() =>
        {
            usage(format!("flag needs an argument: {}", name_of(&flag)))
        }
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            let reason = std::error::Error::source(error).map(ToString::to_string);
            let reason = reason.unwrap_or_else(|| match error.get(ContextKind::ValidValue) {
                Some(ContextValue::Strings(valid)) => format!("must be one of {}", valid.join(", ")),
                _ => "not a valid value".to_owned(),
            });
            if flag.starts_with('-') {
                usage(format!(
                    "invalid argument {value:?} for \"{}\" flag: {reason}",
                    both_names(target, name_of(&flag))
                ))
            } else {
                general(format!("invalid argument {value:?}: {reason}"))
            }
        }
        _ => {
            // The caller adds the usage, so drop the one that clap appends.
            let rendered = error.render().to_string();
            let message = rendered.split("\n\nUsage:").next().unwrap_or_default();
            general(message.trim().trim_start_matches("error: ").to_owned())
        }
    }
}

fn suggestion(near: Option<String>) -> String {
    near.map(|near| format!("\nDid you mean: {near}")).unwrap_or_default()
}

/// Returns both forms of a flag, such as `-f, --filter`, if it has a short form.
fn both_names(command: &Command, flag: &str) -> String {
    let known = command.get_arguments().find(|a| a.get_long().is_some_and(|l| flag.strip_prefix("--") == Some(l)));
    match known.and_then(clap::Arg::get_short) {
        Some(short) => format!("-{short}, {flag}"),
        None => flag.to_owned(),
    }
}

/// Strips the value name from `--mount <mount>`.
fn name_of(flag: &str) -> &str {
    flag.split([' ', '[', '=']).next().unwrap_or(flag)
}

fn expected_arguments(command: &Command) -> String {
    let (mut min, mut max) = (0, Some(0));
    for positional in command.get_positionals() {
        let range = positional.get_num_args().unwrap_or_else(|| 1.into());
        min += if positional.is_required_set() { range.min_values().max(1) } else { 0 };
        max = max.filter(|_| range.max_values() < usize::MAX).map(|m| m + range.max_values());
    }
    let arguments = |n: usize| if n == 1 { "argument" } else { "arguments" };
    match (min, max) {
        (_, Some(0)) => "accepts no arguments".to_owned(),
        (min, Some(max)) if min == max => format!("requires {min} {}", arguments(min)),
        (min @ 1.., Some(max)) => format!("requires at least {min} and at most {max} arguments"),
        (0, Some(max)) => format!("requires at most {max} {}", arguments(max)),
        // The arguments are optional in general, but not with the given flags.
        (0, None) => "requires at least 1 argument".to_owned(),
        (min, _) => format!("requires at least {min} {}", arguments(min)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage_error(line: &str) -> UsageError {
        let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let mut command = crate::app::command();
        let error = command.try_get_matches_from_mut(&args).expect_err(line);
        classify(&error, &mut command, &args)
    }

    // Promise: cli-words
    #[test]
    fn usage_errors_match_docker() {
        for (line, code, message) in [
            ("swarmlite xyzzy", 1, "swarmlite: unknown command: swarmlite xyzzy"),
            (
                "swarmlite swarm jion",
                1,
                "swarmlite: unknown command: swarmlite swarm jion\nDid you mean: join, join-token",
            ),
            ("swarmlite node ls extra", 1, "swarmlite: 'swarmlite node ls' accepts no arguments"),
            ("swarmlite swarm join", 1, "swarmlite: 'swarmlite swarm join' requires 1 argument"),
            ("swarmlite service create", 1, "swarmlite: 'swarmlite service create' requires at least 1 argument"),
            ("swarmlite service rm", 1, "swarmlite: 'swarmlite service rm' requires at least 1 argument"),
            ("swarmlite -H unix:///x node ls --foo", 125, "unknown flag: --foo"),
            ("swarmlite up --dry-run", 125, "unknown flag: --dry-run\nDid you mean: --plan"),
            ("swarmlite node ls -x", 125, "unknown shorthand flag: 'x' in -x"),
            ("swarmlite service create --limit-cpu", 125, "flag needs an argument: --limit-cpu"),
            (
                "swarmlite service create --replicas x nginx",
                125,
                "invalid argument \"x\" for \"--replicas\" flag: strconv.ParseUint: parsing \"x\": invalid syntax",
            ),
            (
                "swarmlite service create --detach=foo nginx",
                125,
                "invalid argument \"foo\" for \"-d, --detach\" flag: strconv.ParseBool: parsing \"foo\": invalid syntax",
            ),
        ] {
            assert_eq!(usage_error(line), UsageError { message: message.to_owned(), code }, "{line}");
        }
        assert!(
            usage_error("swarmlite service create --nam x y")
                .message
                .starts_with("unknown flag: --nam\nDid you mean: --name")
        );
    }

    #[test]
    fn usual_guesses_point_to_existing_commands() {
        for (guess, commands) in GUESSES {
            for arguments in ["", " -d", " web node"] {
                let message =
                    format!("swarmlite: unknown command: swarmlite {guess}\nDid you mean: {}", commands.join(", "));
                assert_eq!(usage_error(&format!("swarmlite {guess}{arguments}")), UsageError { message, code: 1 });
            }
        }
        assert_eq!(usage_error("swarmlite swarm deploy").message, "swarmlite: unknown command: swarmlite swarm deploy");
    }

    #[test]
    fn hidden_commands_are_not_suggested() {
        for (typo, hidden) in [("prox", "proxy"), ("stop-task", "stop-tasks"), ("dial-stdi", "dial-stdio")] {
            let UsageError { message, code } = usage_error(&format!("swarmlite {typo}"));
            assert!(code == 1 && !message.contains(hidden) && !message.ends_with(' '), "{message}");
        }
    }

    #[test]
    fn conflict_of_flags_does_not_repeat_the_usage() {
        let message = usage_error("swarmlite volume restore --backup d8 --at 1h rows").message;
        assert_eq!(message, "swarmlite: the argument '--backup <id>' cannot be used with '--at <time>'");
    }

    #[test]
    fn usage_ignores_the_file_name_of_the_program() {
        let args = ["renamed", "service", "rm", "--unknown"].map(OsString::from);
        let mut command = crate::app::command();
        command.try_get_matches_from_mut(args.clone()).unwrap_err();
        let usage = usage_of(&mut command, &args);
        assert!(usage.starts_with("Usage:  swarmlite service rm ") && !usage.contains("renamed"), "{usage}");
    }

    #[test]
    fn usage_shows_full_command_path() {
        let args: Vec<OsString> = ["swarmlite", "-D", "service", "rm"].map(OsString::from).into();
        let usage = usage_of(&mut crate::app::command(), &args);
        assert!(usage.starts_with("Usage:  swarmlite service rm"), "{usage}");
        assert!(usage.ends_with("Run 'swarmlite service rm --help' for more information"), "{usage}");
    }
}
