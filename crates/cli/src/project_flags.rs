//! Compose's flags that select a project: `-f`, `-p`, `--env-file`, `--profile` and `--project-directory`. As in Compose, they can precede the
//! command. The project's commands also take them, except where a name already has another meaning, as in
//! `logs -f`.

use clap::{Arg, ArgAction, ArgMatches, Command};

/// The commands that act on the project in the working directory.
const COMMANDS: &[&str] = &[
    "deploy",
    "status",
    "logs",
    "rollback",
    "up",
    "ps",
    "exec",
    "run",
    "restart",
    "stop",
    "start",
    "down",
    "backup run",
    "backup ls",
    "backup restore",
    "backup undo",
];

const FILE: &str = "project-file";
const NAME: &str = "project-name";
const ENV_FILE: &str = "project-env-file";
const PROFILE: &str = "project-profile";
const DIRECTORY: &str = "project-directory";

/// The project that the command line selects. The default is the one in the working directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ProjectFlags {
    pub(crate) files: Vec<String>,
    pub(crate) name: Option<String>,
    pub(crate) env_files: Vec<String>,
    pub(crate) profiles: Vec<String>,
    pub(crate) directory: Option<String>,
}

/// Adds the flags to the top level and to the project's commands.
pub(crate) fn add_to(root: Command) -> Command {
    add_below(add_free_flags(root), "")
}

fn add_below(parent: Command, path: &str) -> Command {
    parent.mut_subcommands(|command| {
        let path = format!("{path} {}", command.get_name());
        let is_of_project = COMMANDS.contains(&path.trim_start());
        add_below(if is_of_project { add_free_flags(command) } else { command }, &path)
    })
}

fn add_free_flags(command: Command) -> Command {
    let list = |id| Arg::new(id).action(ArgAction::Append).value_name("file");
    let name = Arg::new(NAME).value_name("name").value_parser(deploy::stack_name);
    let flags = [
        (Some('f'), "file", list(FILE).help("Compose file (default: compose.yaml in this directory)")),
        (Some('p'), "project-name", name.help("Name of the project's stack (default: as in Docker Compose)")),
        (None, "env-file", list(ENV_FILE).help("File with the project's variables (default: .env)")),
        (
            None,
            DIRECTORY,
            Arg::new(DIRECTORY).value_name("path").help("Directory of the project (default: that of its first file)"),
        ),
        // Only a deployment uses it, and has a visible flag of this name.
        (None, "profile", list(PROFILE).value_name("name").help("Enable a Compose profile").hide(true)),
    ];
    flags.into_iter().fold(command, |command, (short, long, flag)| {
        let short = short.filter(|short| command.get_arguments().all(|own| own.get_short() != Some(*short)));
        let is_taken = command.get_arguments().any(|own| own.get_long() == Some(long));
        if is_taken { command } else { command.arg(flag.short(short).long(long)) }
    })
}

impl ProjectFlags {
    /// Collects the flags before and after the command's name.
    pub(crate) fn from_matches(root: &ArgMatches) -> ProjectFlags {
        let levels = || std::iter::successors(Some(root), |level| Some(level.subcommand()?.1));
        let values = |id| levels().filter_map(move |level| level.try_get_many::<String>(id).ok()?).flatten().cloned();
        ProjectFlags {
            files: values(FILE).collect(),
            name: values(NAME).last(),
            env_files: values(ENV_FILE).collect(),
            profiles: values(PROFILE).collect(),
            directory: values(DIRECTORY).last(),
        }
    }

    /// Returns the value that a flag gives to one of Compose's variables.
    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        match name {
            "COMPOSE_PROJECT_NAME" => self.name.clone(),
            "COMPOSE_ENV_FILES" if !self.env_files.is_empty() => {
                // Unlike other paths, these do not start in the project's directory.
                let absolute = |path: &String| std::path::absolute(path).ok().filter(|_| self.directory.is_some());
                let paths = self
                    .env_files
                    .iter()
                    .map(|path| absolute(path).map_or(path.clone(), |own| own.display().to_string()));
                Some(Vec::from_iter(paths).join(","))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_work_on_both_sides_of_the_command_where_they_are_free() {
        let strings = |text: &str| Vec::from_iter(text.split_whitespace().map(str::to_owned));
        for (line, files, name, env_files) in [
            ("-f a -p one deploy -f b -p two --env-file e", "a b", Some("two"), "e"),
            ("-f a logs -f --file b", "a b", None, ""),
            ("-p one service ps -f name=x web", "", Some("one"), ""),
            ("backup restore -f -p one", "", Some("one"), ""),
            ("service exec --env-file e web sh", "", None, ""),
        ] {
            let matches = crate::app::command().try_get_matches_from(strings(&format!("swarmlite {line}"))).unwrap();
            let expected = ProjectFlags {
                files: strings(files),
                name: name.map(str::to_owned),
                env_files: strings(env_files),
                ..Default::default()
            };
            assert_eq!(ProjectFlags::from_matches(&matches), expected, "{line}");
        }
    }
}
