//! Test helpers that load and convert a Compose project held in memory.

use std::collections::BTreeMap;
use swarmlite_stack::{
    BuildMode, Diagnostic, Dialect, FileSource, LoadOptions, ProjectDirectory, Stack, convert_with, load_with,
};

/// In-memory files and environment variables. A file's key is its path, and a variable's key is `$NAME`.
pub(crate) struct Project(BTreeMap<String, String>);

impl FileSource for Project {
    fn read(&self, path: &str) -> std::io::Result<Vec<u8>> {
        let found = self.0.get(path.trim_start_matches("/project/"));
        found
            .map(|text| text.clone().into_bytes())
            .ok_or_else(|| std::io::Error::new(std::io::ErrorKind::NotFound, "no such file"))
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.0.get(&format!("${name}")).cloned()
    }
}

impl Project {
    pub(crate) fn of(entries: &[(&str, &str)]) -> Project {
        Project(entries.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect())
    }

    /// Reads the project as the stack `shop`, as if no `--compose-file` were given. Returns the stack and the notes, or
    /// the errors.
    pub(crate) fn read_stack(&self, profiles: &[&str]) -> Result<(Stack, String), String> {
        self.read_as(Dialect::Swarm, profiles)
    }

    pub(crate) fn read_as(&self, dialect: Dialect, profiles: &[&str]) -> Result<(Stack, String), String> {
        let lines =
            |errors: Vec<Diagnostic>| errors.iter().map(|diagnostic| format!("{diagnostic}\n")).collect::<String>();
        let profiles: Vec<String> = profiles.iter().map(|name| (*name).to_owned()).collect();
        let loaded =
            load_with(&[], LoadOptions { profiles: &profiles, services: &[], stack_name: Some("shop"), dialect }, self)
                .map_err(lines)?;
        let directory = ProjectDirectory { path: "/project".into(), home: "/root".into() };
        let (stack, notes) =
            convert_with("shop", &loaded, &directory, self, BuildMode::Never, dialect).map_err(lines)?;
        Ok((stack, lines([loaded.notes, notes].concat())))
    }
}

/// Reads a project that consists of one `compose.yml`.
pub(crate) fn read_file(text: &str) -> Result<(Stack, String), String> {
    Project::of(&[("compose.yml", text)]).read_stack(&[])
}
