//! Tells the user what became of a relative source.

use super::content::Content;
use super::guess::Meaning;
use super::rule::{Decision, Plan};
use super::source::{Facts, Source};

/// Returns the sentence that names the rule of a source, and its result.
pub(super) fn rule(source: &Source, decision: &Decision, facts: &Facts) -> String {
    let result = match &decision.plan {
        Ok(Plan::Bind(host_path)) => format!("a bind mount of {host_path}"),
        Ok(Plan::Send { .. }) => "sent, read-only".to_owned(),
        Ok(Plan::Volume { .. }) => format!("volume {}", facts.name(&source.path)),
        Ok(Plan::Part(outer)) => format!("a part of volume {}", facts.name(outer)),
        Err(_) => "an error".to_owned(),
    };
    format!("`{}` matches the rule `{}`: {result}", source.path, decision.rule)
}

/// Returns the sentences about a source, each without the source's path at its start.
pub(super) fn notes(source: &Source, plan: &Plan, facts: &Facts) -> Vec<String> {
    let mut notes = Vec::from_iter(match plan {
        Plan::Bind(host_path) => bind(source, host_path, facts),
        Plan::Send { is_tracked } => sent(source, *is_tracked, facts),
        Plan::Volume { is_tracked } => volume(source, *is_tracked, facts),
        Plan::Part(outer) => source.is_new().then(|| format!("is a part of volume {}", facts.name(outer))),
    });
    let is_on_node = facts.nodes_with(&source.absolute).is_some() || facts.server_path(source).is_some();
    let omits = match plan {
        Plan::Send { is_tracked } => *is_tracked,
        Plan::Volume { is_tracked } => *is_tracked && !is_on_node,
        Plan::Bind(_) | Plan::Part(_) => return notes,
    };
    let filled = if *plan == (Plan::Send { is_tracked: true }) {
        source.untracked_configuration(facts)
    } else {
        Content::default()
    };
    if let Some((first, _)) = filled.files().next() {
        let more = Some(filled.files().count() - 1).filter(|more| *more > 0).map(|more| format!(" and {more} more"));
        notes.push(format!("is sent with {}{}, which Git does not track", first.display(), more.unwrap_or_default()));
    }
    let untracked = source.local.git.iter().flat_map(|git| &git.untracked);
    let omitted = untracked.filter(|name| omits && !filled.entries.contains_key(*name));
    let names = Vec::from_iter(omitted.map(|name| name.display().to_string())).join(", ");
    if !names.is_empty() {
        notes
            .push(format!("is sent without untracked files such as {names}; to send one, mount it by itself with `:ro`, or as a secret"));
    }
    if source.is_staged {
        notes.push("is also on a node, so its uncommitted changes count as data, and are not deployed".into());
    }
    notes
}

fn bind(source: &Source, host_path: &String, facts: &Facts) -> Option<String> {
    let nodes = facts.nodes_with(host_path)?;
    let (names, is_new) = (nodes.join(", "), !source.earlier.binds.contains(host_path));
    let convert = format!("run `swarmlite stack rm {}` and `swarmlite deploy`, which keep its files", facts.stack);
    if facts.is_compose {
        let is_local_directory = facts.server_path(source).is_some_and(|(_, at)| !at.is_file && !at.is_shared);
        let is_data =
            source.is_written() && (source.local.git.is_some() || source.guess() != Ok(Meaning::Configuration));
        if !is_new && is_local_directory && is_data && !source.needs_separate_copies && !source.has_bind_options(false)
        {
            return Some(format!("stays {host_path} of {names}, which is not moved; to change that, {convert}"));
        }
        let is_hidden = *host_path != source.absolute && source.is_local_file.is_some();
        let remedy = if source.is_written() || !is_hidden { "" } else { "; to send yours instead, remove it there" };
        return (is_new || is_hidden).then(|| {
            format!(
                "is not sent, and mounts {host_path} of {names}; change it there, and copy it before its services \
                 move{remedy}"
            )
        });
    }
    (is_new && (nodes.len() as u64) < facts.on_nodes.as_ref()?.searched).then(|| {
        format!(
            "is not sent, because {host_path} exists on {names}; its tasks cannot run on the other nodes; to change \
             that, {convert}"
        )
    })
}

fn sent(source: &Source, is_tracked: bool, facts: &Facts) -> Option<String> {
    if source.is_in_home() {
        return Some("was not found on a node, so it is an empty, read-only directory".into());
    }
    if !source.content(is_tracked).is_ok_and(Content::has_files) && facts.is_compose {
        return Some("has no files to send, so it is an empty, read-only directory".into());
    }
    let mut note = "is sent with the stack as a config, and mounted read-only".to_owned();
    if source.is_written() && (is_tracked || facts.is_compose) {
        note += "; add `:rw` if a container writes to it";
    }
    if source.content(is_tracked).is_ok_and(Content::is_private) {
        note += "; with its modes, a container reads all of it only as root or a numeric `user`";
    }
    (source.earlier.meaning != Some(Meaning::Configuration)).then_some(note)
}

fn volume(source: &Source, is_tracked: bool, facts: &Facts) -> Option<String> {
    let name = facts.name(&source.path);
    if let Some(reason) = (facts.is_compose && source.is_tracked()).then(|| source.tracked_files().err()).flatten() {
        return Some(format!("is volume {name}, whose tracked files are not updated; the source {reason}"));
    }
    if source.is_volume() {
        let is_data = source.local.git.as_ref().is_some_and(|git| facts.is_compose || git.is_ignored);
        let has_files =
            source.local.has_files && !is_data || source.is_text_file() && !source.needs_writes && !source.is_tracked();
        return (!is_tracked && source.is_written() && has_files)
            .then(|| "stays a volume, so its files are not sent; if they should be, add `:ro`".to_owned());
    }
    Some(match facts.server_path(source).filter(|(_, found)| found.has_data) {
        Some((host_path, found)) => {
            let relation = if found.is_file { "is the file" } else { "has files in" };
            format!("{relation} {host_path} on {}, and becomes volume {name}", facts.nodes_with(host_path)?.join(", "))
        }
        None if is_tracked && !source.is_written() => {
            format!("becomes volume {name}, which receives the files that Git tracks")
        }
        None if is_tracked => format!(
            "becomes volume {name}, which receives the files that Git tracks; if no container writes to it, add `:ro`, so \
             that its services can fail over"
        ),
        None if source.is_text_file() => format!("becomes volume {name}, which starts with a copy of it"),
        None if source.is_local_file == Some(true) => {
            format!("becomes volume {name}, which starts with an empty file; to send the file instead, add `:ro`")
        }
        None if source.is_file() => format!(
            "does not exist, so it becomes volume {name}, which starts with an empty file; for a directory, create it \
             before the first deployment"
        ),
        None if source.is_in_home() => format!("was not found on a node, so it becomes volume {name}"),
        None if source.local.has_files => format!(
            "becomes volume {name}, without the files on this machine, because Git does not track them; to send them, \
             commit them or add `:ro`"
        ),
        None => format!("has no files on this machine, so it becomes volume {name}"),
    })
}
