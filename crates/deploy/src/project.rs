//! A user's Compose project: its name, its directory, and the stack that it defines.

use crate::context::{Context, print_notes};
use crate::copy::{CopyFlags, load_project};
use crate::error::CommandError;

use crate::session::StackSession;
use crate::validate::validate_offline;
use crate::variables::ProjectVariables;
use stack::{BuildMode, Diagnostic, Dialect, FileSource, LoadOptions, LoadedProject, ProjectDirectory, Source, Stack};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// The user's files, environment variables and working directory.
pub trait Workspace: FileSource {
    /// Returns the absolute path at which relative paths start.
    fn working_directory(&self) -> Result<PathBuf, CommandError>;
}

/// The Compose files of a command.
pub struct Project {
    sources: Vec<Source>,
    profiles: Vec<String>,
    /// The services that the command names, which enables their profiles.
    named: Vec<String>,
    files: Rc<dyn Workspace>,
}

/// The stack that a project defines, before its relative mounts and the commands of its secrets are resolved.
pub struct ConvertedProject {
    /// The stack.
    pub stack: Stack,
    /// The directory of the first file.
    pub directory: PathBuf,
    /// The variables from `.env`.
    pub defaults: BTreeMap<String, String>,
    /// The variables that the files use.
    pub variables: ProjectVariables,
}

/// The objects that a project's files define, by their names in the swarm.
#[derive(Debug, Default)]
pub struct Definitions {
    /// The services.
    pub services: BTreeSet<String>,
    /// The keys of the secrets and configs whose source is a `file`, such as `secrets.token`.
    pub files: BTreeSet<String>,
    /// The named volumes.
    pub volumes: BTreeSet<String>,
}

/// Returns the name that an object has in the Compose file.
pub fn short_name<'a>(stack: &str, name: &'a str) -> &'a str {
    name.strip_prefix(stack).and_then(|rest| rest.strip_prefix('_')).unwrap_or(name)
}

/// Returns the one of a stack's `services` that has this name in the Compose file, or else in the swarm.
pub fn find_service<'a>(stack: &str, services: &[&'a str], name: &str) -> Result<&'a str, CommandError> {
    let known = || services.iter().copied();
    let in_swarm = model::compose_service_name(stack, name);
    known().find(|known| *known == in_swarm).or(known().find(|known| *known == name)).ok_or_else(|| {
        let known = Vec::from_iter(known().map(|known| short_name(stack, known))).join(", ");
        CommandError::text(format!("stack {stack} has no service {name}: choose from {known}"))
    })
}

// === impl Project ===

impl Project {
    /// Creates a project. Without `sources`, it has the default files of the working directory.
    pub fn new(sources: Vec<Source>, profiles: Vec<String>, files: Box<dyn Workspace>) -> Project {
        Project { sources, profiles, named: Vec::new(), files: files.into() }
    }

    /// Enables the profiles of these services.
    pub fn enable(&mut self, services: &[String]) {
        services.clone_into(&mut self.named);
    }

    /// Returns the value that the environment or `.env` gives to a variable.
    pub fn variable(&self, name: &str) -> Option<String> {
        self.files.variable(name).or_else(|| stack::default_variables(&self.sources, &*self.files).remove(name))
    }

    /// Returns the stack that the user has named, or else the project's name. Returns `None` outside a project.
    pub fn find_name(&self, named: Option<&str>) -> Result<Option<String>, CommandError> {
        if let Some(named) = named {
            return Ok(Some(named.to_owned()));
        }
        let name =
            stack::project_name(&self.sources, &self.files.working_directory()?.display().to_string(), &*self.files)?;
        if name.as_deref() == Some("") {
            return Err(CommandError::text(
                "the project's name has no ASCII letter or digit: set `name` in the Compose file",
            ));
        }
        Ok(name)
    }

    /// Like [`Project::find_name`], but fails outside a project. `alternative` is the other remedy.
    pub fn name(&self, named: Option<&str>, alternative: &str) -> Result<String, CommandError> {
        self.find_name(named)?.ok_or_else(|| {
            CommandError::text(format!(
                "no compose.yaml found in this directory: change to the project's directory, or {alternative}"
            ))
        })
    }

    /// Loads the files and converts them to the stack `name`. In Compose's dialect, the stack may have problems.
    pub async fn convert(
        &self,
        ctx: &dyn Context,
        name: &str,
        copy: &CopyFlags,
        builds: BuildMode,
        dialect: Dialect,
    ) -> Result<ConvertedProject, CommandError> {
        let options = LoadOptions { profiles: &self.profiles, services: &self.named, stack_name: None, dialect };
        let loaded = load_project(ctx, name, copy, &self.sources, &*self.files, options).await?;
        print_notes(ctx, &loaded.notes);
        let directory = self.directory(&loaded)?;
        let (stack, notes) = stack::convert_leniently(name, &loaded, &directory, &*self.files, builds, dialect);
        if !stack.problems.is_empty() && (dialect == Dialect::Swarm || stack.services.is_empty()) {
            return Err(stack.problems.into());
        }
        print_notes(ctx, &notes);
        let defaults = loaded.default_variables().clone();
        let variables = ProjectVariables::new(name, dialect, loaded, &self.sources, &self.profiles, self.files.clone());
        Ok(ConvertedProject { stack, directory: directory.path.into(), defaults, variables })
    }

    /// Merges the files without a daemon, and reports their notes.
    pub fn load(&self, ctx: &dyn Context) -> Result<(LoadedProject, ProjectDirectory), CommandError> {
        let loaded = stack::load(&self.sources, &self.profiles, &*self.files)?;
        print_notes(ctx, &loaded.notes);
        let directory = self.directory(&loaded)?;
        Ok((loaded, directory))
    }

    /// Returns true if the user has chosen the files, which may then be only a part of the project.
    pub fn has_chosen_files(&self) -> bool {
        stack::has_chosen_files(&self.sources, &*self.files)
    }

    /// Returns the objects that the files define, in any profile.
    pub fn definitions(&self, stack: &str) -> Result<Definitions, CommandError> {
        let tree = self.load_all_profiles(stack)?.tree;
        let entries = |key: &str| match tree.get(key).map(|node| &node.value) {
            Some(stack::Value::Map(entries)) => entries.iter(),
            _ => [].iter(),
        };
        let text = |entry: &stack::Entry, key: &str| entry.node.get(key)?.value.text();
        let service = |own: &stack::Entry| model::compose_service_name(stack, &own.key);
        let files = |kind| {
            entries(kind).filter(|own| text(own, "file").is_some()).map(move |own| format!("{kind}.{}", own.key))
        };
        let volume = |own: &stack::Entry| text(own, "name").unwrap_or_else(|| format!("{stack}_{}", own.key));
        Ok(Definitions {
            services: entries("services").map(service).collect(),
            files: files("secrets").chain(files("configs")).collect(),
            volumes: entries("volumes").map(volume).collect(),
        })
    }

    /// Returns the volumes that the files declare as external.
    pub fn external_volumes(&self, stack: &str) -> Result<Vec<String>, CommandError> {
        let loaded = self.load_all_profiles(stack)?;
        let directory = self.directory(&loaded)?;
        let (converted, _) =
            stack::convert_leniently(stack, &loaded, &directory, &*self.files, BuildMode::Never, Dialect::Compose);
        Ok(converted.external_volumes)
    }

    fn load_all_profiles(&self, stack: &str) -> Result<LoadedProject, CommandError> {
        let options = LoadOptions {
            services: &[],
            profiles: &["*".to_owned()],
            stack_name: Some(stack),
            dialect: Dialect::Compose,
        };
        Ok(stack::load_with(&self.sources, options, &*self.files)?)
    }

    /// Returns the problems that would prevent `stack deploy`, as far as they show without a daemon.
    pub fn validate(&self, ctx: &dyn Context, directory: &ProjectDirectory) -> Result<Vec<Diagnostic>, CommandError> {
        // In a deployment, an unset `COMPOSE_PROJECT_NAME` is the stack's name.
        let options =
            LoadOptions { services: &[], profiles: &self.profiles, stack_name: Some("stack"), dialect: Dialect::Swarm };
        let named = stack::load_with(&self.sources, options, &*self.files)?;
        Ok(match stack::convert_with("stack", &named, directory, &*self.files, BuildMode::IfNoImage, Dialect::Swarm) {
            Ok((stack, notes)) => {
                print_notes(ctx, &notes);
                validate_offline(&stack, ctx.unix_now())
            }
            Err(errors) => errors,
        })
    }

    /// Fails if the session's stack is new, and has the name of a service of the project's deployed stack.
    pub async fn reject_service_name(
        &self,
        ctx: &dyn Context,
        session: &StackSession<'_>,
        stack: &Stack,
    ) -> Result<(), CommandError> {
        let name = session.stack;
        // The argument of `docker compose up` is a service.
        let is_service =
            stack.services.iter().any(|service| service.spec.name == model::compose_service_name(name, name));
        if is_service
            && !session.is_deployed()
            && let Ok(Some(own)) = self.find_name(None)
            && StackSession::open(ctx, &own).await.is_ok_and(|own| own.is_deployed())
        {
            return Err(CommandError::text(format!(
                "{name} is a service of stack {own}, but the argument names a stack: omit it to update the changed \
                 services, or set COMPOSE_PROJECT_NAME={name} to deploy a second stack"
            )));
        }
        Ok(())
    }

    /// Returns the absolute path of the first file's directory. Nodes cannot resolve relative paths.
    fn directory(&self, loaded: &LoadedProject) -> Result<ProjectDirectory, CommandError> {
        let parent = Path::new(&loaded.first_file).parent().map(Path::to_path_buf).unwrap_or_default();
        let path = self.files.working_directory()?.join(parent).display().to_string();
        Ok(ProjectDirectory { path, home: self.files.variable("HOME").unwrap_or_default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct EmptyDirectory(&'static str);

    impl FileSource for EmptyDirectory {
        fn read(&self, _path: &str) -> std::io::Result<Vec<u8>> {
            Err(std::io::ErrorKind::NotFound.into())
        }

        fn variable(&self, _name: &str) -> Option<String> {
            None
        }
    }

    impl Workspace for EmptyDirectory {
        fn working_directory(&self) -> Result<PathBuf, CommandError> {
            Ok(self.0.into())
        }
    }

    #[test]
    fn name_comes_from_the_argument_the_file_or_the_directory() {
        for (directory, text, named, expected) in [
            ("/srv/Shop", Some("name: blog"), Some("other"), "other"),
            ("/srv/Shop", Some("name: blog"), None, "blog"),
            ("/srv/Shop", Some("services: {}"), None, "shop"),
            ("/srv/Shop", None, None, "no compose.yaml found"),
            ("/srv/+", Some("services: {}"), None, "the project's name has no ASCII letter"),
        ] {
            let sources = Vec::from_iter(text.map(|text| Source { name: "a.yaml".into(), text: text.into() }));
            let project = Project::new(sources, Vec::new(), Box::new(EmptyDirectory(directory)));
            let name = project.name(named, "name it").unwrap_or_else(|error| error.to_string());
            assert!(name.starts_with(expected), "{name}");
        }
    }

    #[test]
    fn service_name_in_the_file_takes_precedence() {
        let find = |name| find_service("a", &["a_web", "a_a_web", "a_db"], name);
        assert_eq!(["web", "a_web", "a_db"].map(|name| find(name).unwrap()), ["a_web", "a_a_web", "a_db"]);
        assert_eq!(find_service("a", &["a_api-internal"], "api.internal").unwrap(), "a_api-internal");
        assert_eq!(find("x").unwrap_err().to_string(), "stack a has no service x: choose from web, a_web, db");
    }
}
