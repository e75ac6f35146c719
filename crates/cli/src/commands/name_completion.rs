//! The hidden command `complete-names`, with which the completion scripts list stacks, services, nodes and volumes.

use super::project_files::required_project_name;
use crate::context::Context;
use crate::error::CliError;
use clap::{Arg, ArgMatches, Args, Command};
use clap_complete::Shell;
use deploy::project::short_name;
use docker_api::{Node, Service, SwarmVolume};
use std::collections::BTreeSet;
use std::time::Duration;

/// A shell does not respond while it waits.
const TIMEOUT: Duration = Duration::from_secs(3);

const BASH: &str = r#"
_swarmlite_with_names() {
    local words name
    read -ra words <<<"${COMP_LINE:0:COMP_POINT-${#2}}"
    COMPREPLY=()
    while read -r name; do
        [[ $name == "$2"* ]] && COMPREPLY+=("$name")
    done < <([[ $2 == -* ]] || "$1" complete-names -- "${words[@]:1}" 2>/dev/null </dev/null)
    ((${#COMPREPLY[@]})) || _swarmlite "$@"
}
complete -F _swarmlite_with_names -o bashdefault -o default swarmlite
"#;
const ZSH_START: &str = "_swarmlite() {\n";
const ZSH: &str = r#"    local -a names
    [[ $PREFIX == -* ]] || names=(${(f)"$($words[1] complete-names -- ${words[2,CURRENT-1]} 2>/dev/null </dev/null)"})
    (($#names)) && compadd -a names && return
"#;
const FISH: &str = r#"
function __swarmlite_names
    set -l words (commandline -opc)
    set -g __swarmlite_found ($words[1] complete-names -- $words[2..] 2>/dev/null </dev/null)
    set -q __swarmlite_found[1]
end
complete -c swarmlite -n __swarmlite_names -f -a '$__swarmlite_found'
"#;

/// Arguments of `complete-names`.
#[derive(Args, Debug)]
pub(crate) struct CompleteNamesArgs {
    /// The words before the cursor, without the program
    #[arg(last = true)]
    pub(crate) words: Vec<String>,
    #[arg(skip)]
    pub(crate) kind: Option<NameKind>,
}

/// The kind of object that an argument names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NameKind {
    Stack,
    Service,
    /// A service, by its name in the Compose file.
    ProjectService,
    Node,
    Volume,
}

/// Adds the completion of names to a generated script.
pub(super) fn extend_script(shell: Shell, script: &str) -> String {
    match shell {
        Shell::Bash => [script, BASH].concat(),
        Shell::Fish => [script, FISH].concat(),
        Shell::Zsh => script.replacen(ZSH_START, &[ZSH_START, ZSH].concat(), 1),
        _ => script.to_owned(),
    }
}

/// Parses an unfinished command line, and returns what its next word names. It runs nothing.
pub(crate) fn parse(root: Command, words: &[String]) -> Option<(ArgMatches, NameKind)> {
    let mut root = root.ignore_errors(true);
    let matches = root.try_get_matches_from_mut(["swarmlite".to_owned()].iter().chain(words)).ok()?;
    let (mut command, mut given, mut path) = (&root, &matches, Vec::new());
    while let Some((name, inner)) = given.subcommand() {
        (command, given) = (command.find_subcommand(name)?, inner);
        path.push(name);
    }
    let is_last_word = |flag: &&Arg| {
        let names =
            [flag.get_long().map(|long| format!("--{long}")), flag.get_short().map(|short| format!("-{short}"))];
        words.last().is_some_and(|last| names.iter().flatten().any(|name| name == last))
    };
    let flag = command.get_arguments().find(is_last_word).filter(|flag| !flag.is_require_equals_set());
    let is_open = |arg: &&Arg| {
        let is_list = arg.get_num_args().is_some_and(|count| count.max_values() > 1) && arg.get_id() != "words";
        is_list || !given.contains_id(arg.get_id().as_str())
    };
    let next = flag.or_else(|| command.get_positionals().filter(|arg| !arg.is_hide_set()).find(is_open))?;
    let kind = match (next.get_id().as_str(), path.as_slice()) {
        ("stack" | "stacks" | "project-name", _) => NameKind::Stack,
        ("services" | "words", [_]) => NameKind::ProjectService,
        (_, ["service", "create"]) => return None,
        ("service" | "services", _) | ("name" | "words", ["service", _]) => NameKind::Service,
        ("node" | "nodes", _) => NameKind::Node,
        ("volume" | "volumes", _) => NameKind::Volume,
        _ => return None,
    };
    Some((matches.clone(), kind))
}

/// Prints one name on each line.
pub(crate) async fn run(ctx: &Context, args: &CompleteNamesArgs) -> Result<(), CliError> {
    let Some(kind) = args.kind else { return Ok(()) };
    let names = tokio::time::timeout(TIMEOUT, list(ctx, kind)).await.map_err(|_| CliError::Silent(1))??;
    // A shell inserts the name into the command line, and a node chooses its own host name.
    let is_plain =
        |name: &String| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    names.into_iter().filter(is_plain).collect::<BTreeSet<_>>().iter().try_for_each(|name| ctx.line(name))
}

async fn list(ctx: &Context, kind: NameKind) -> Result<Vec<String>, CliError> {
    let services = async || ctx.client.get::<Vec<Service>>("/services", &[]).await.map(Vec::into_iter);
    Ok(match kind {
        NameKind::Stack => services().await?.filter_map(|mut own| own.spec.labels.remove(model::STACK_LABEL)).collect(),
        NameKind::Service => services().await?.map(|service| service.spec.name).collect(),
        NameKind::ProjectService => {
            let stack = required_project_name(ctx, None).await?;
            let services: Vec<Service> = deploy::list_in_stack(ctx, "/services", &stack).await?;
            let own = services.iter().filter(|service| service.one_off_of.is_empty());
            own.map(|service| short_name(&stack, &service.spec.name).to_owned()).collect()
        }
        NameKind::Node => ctx
            .client
            .get::<Vec<Node>>("/nodes", &[])
            .await?
            .into_iter()
            .map(|node| node.description.hostname)
            .collect(),
        NameKind::Volume => {
            let volumes: Vec<SwarmVolume> = ctx.client.get("/swarmlite/volumes", &[]).await?;
            volumes.into_iter().map(|volume| volume.name).collect()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::NameKind::*;
    use super::*;

    #[test]
    fn next_word_has_the_kind_of_its_argument() {
        for (line, expected) in [
            ("status", Some(Stack)),
            ("status shop", None),
            ("up -d", Some(ProjectService)),
            ("-H ssh://one stack rm shop", Some(Stack)),
            ("logs -f web", Some(ProjectService)),
            ("logs --tail", None),
            ("exec", Some(ProjectService)),
            ("exec web", None),
            ("service exec -it", Some(Service)),
            ("service why", Some(Service)),
            ("service create", None),
            ("volume move", Some(Volume)),
            ("volume move rows", Some(Node)),
            ("node update --availability drain", Some(Node)),
            ("service", None),
        ] {
            let words = Vec::from_iter(line.split(' ').map(str::to_owned));
            assert_eq!(parse(crate::app::command(), &words).map(|(_, kind)| kind), expected, "{line}");
        }
    }
}
