//! Tells the user of `node add` about the Compose projects on a machine, and how to move them into the swarm.

use std::collections::BTreeMap;
use std::path::Path;
use text::shell_word;

/// The maximum number of projects that are described for one machine.
const PROJECTS_MAX: usize = 30;

/// The Compose projects on a machine, by name.
#[derive(Debug, Default)]
pub(crate) struct ComposeProjects(BTreeMap<String, Project>);

#[derive(Debug, Default)]
struct Project {
    is_running: bool,
    has_web_port: bool,
    /// Empty if the project has only volumes.
    directory: String,
    /// The comma-separated paths of its Compose files.
    files: String,
}

// === impl ComposeProjects ===

impl ComposeProjects {
    /// Adds a container or a volume, as `scripts/inspect.sh` prints it. The newest container comes first.
    pub(crate) fn add(&mut self, line: &str) {
        let mut fields = serde_json::from_slice::<Vec<String>>(line.as_bytes()).unwrap_or_default().into_iter();
        let [name, task, state, ports, directory, files] =
            std::array::from_fn(|_| fields.next().unwrap_or_default().replace(char::is_control, " "));
        if !name.starts_with(|first: char| first.is_ascii_alphanumeric()) || !task.is_empty() {
            return;
        }
        let project = self.0.entry(name).or_insert(Project { directory, files, ..Project::default() });
        project.is_running |= matches!(state.as_str(), "running" | "paused" | "restarting");
        project.has_web_port |= ports.contains(":80-") || ports.contains(":443-");
    }

    /// Returns a paragraph for each project. On a machine that `was_member`, a stopped project has probably moved in.
    pub(crate) fn advice(&self, machine: &str, was_member: bool) -> Vec<String> {
        let mut projects = self.0.iter().filter(|(_, project)| project.is_running || !was_member);
        let mut all: Vec<String> =
            projects.by_ref().take(PROJECTS_MAX).map(|(name, own)| own.advice(name, machine)).collect();
        all.extend(
            projects.next().map(|_| format!("{machine} has more projects: see `docker compose ls --all` on it.")),
        );
        all
    }
}

// === impl Project ===

impl Project {
    fn advice(&self, name: &str, machine: &str) -> String {
        let (name, directory) = (shell_word(name), &self.directory);
        let state = if self.is_running { "keeps running" } else { "is not running" };
        let mut lines = vec![format!(
            "{machine} has the Compose project {name}, which {state}. To move it into the swarm with its data:"
        )];
        lines.extend(self.is_running.then(|| format!("  docker compose -p {name} stop    # on {machine}")));
        let place = if directory.is_empty() { "its directory" } else { directory };
        lines.push(format!("  swarmlite deploy {}{name}    # in {place}, or in a checkout of it", self.file_flags()));
        if self.has_web_port {
            lines.push(
                "It has port 80 or 443, and keeps it while it runs. Once it stops, the swarm's routes take both ports."
                    .into(),
            );
        }
        lines.join("\n")
    }

    /// Returns the flags that select the same files as Compose used, each followed by a space.
    fn file_flags(&self) -> String {
        let paths = self.files.split(',').filter(|file| !matches!(*file, "" | "-")).map(Path::new);
        let files: Vec<&str> =
            paths.filter_map(|path| path.strip_prefix(&self.directory).unwrap_or(path).to_str()).collect();
        match files[..] {
            [only] if stack::DEFAULT_FILES.contains(&only) => String::new(),
            _ => files.iter().fold(String::new(), |flags, file| flags + "-c " + &shell_word(file) + " "),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advice(lines: &[&str], was_member: bool) -> Vec<String> {
        let mut projects = ComposeProjects::default();
        lines.iter().for_each(|line| projects.add(line));
        projects.advice("h1", was_member)
    }

    #[test]
    fn running_project_gets_both_commands() {
        let lines = [
            r#"["shop","","exited","","/s","/s/compose.yaml"]"#,
            r#"["shop","","running","[::]:8080->80/tcp"]"#,
            r#"["shop"]"#,
        ];
        let expected = "h1 has the Compose project shop, which keeps running. To move it into the swarm with its data:\n  \
                        docker compose -p shop stop    # on h1\n  \
                        swarmlite deploy shop    # in /s, or in a checkout of it";
        assert_eq!(advice(&lines, true), [expected]);
        assert!(advice(&[r#"["shop","","running","[::]:443->1/tcp"]"#], false)[0].contains("port 80 or 443"));
    }

    #[test]
    fn stopped_project_keeps_its_override_files() {
        let lines = [r#"["shop","","exited","","/s","/s/compose.yaml,/s/my prod.yaml"]"#];
        let found = advice(&lines, false).concat();
        assert!(found.contains("deploy -c compose.yaml -c 'my prod.yaml' shop ") && !found.contains("stop"), "{found}");
        assert!(advice(&lines, true).is_empty());
    }

    #[test]
    fn tasks_and_invalid_lines_are_no_projects() {
        assert!(advice(&[r#"["shop","abc","running"]"#, r#"["--prune"]"#, "[]", "shop"], false).is_empty());
    }
}
