//! Compose files, and what they ask of a swarm.
//!
//! **Owns** reading them (YAML, variables, several files that are one) and their meaning: the objects that the API is asked for.
//! The measure is what `docker stack config` and `docker stack deploy` make of the same file.
//!
//! **Must never** speak to the API, read a file or the environment by itself, or know the model.

#![forbid(unsafe_code)]

mod budget;
mod convert;
mod document;
mod env_file;
mod environment;
mod extends;
mod file_source;
mod include;
mod include_scope;
mod indentation;
mod interpolate;
mod key_path;
mod load;
mod loader;
mod merge;
mod normalize;
mod paths;
mod scalar;
mod settings;
mod syntax_error;
mod tree;
mod variables;
mod write;
mod yaml;

pub use convert::{
    DEPENDS_ON_LABEL, DependencyCondition, IMAGE_LABEL, Origin, ProjectDirectory, STACK_LABEL, Stack, StackService,
    convert,
};
pub use document::Source;
pub use file_source::FileSource;
pub use load::{LoadOptions, LoadedProject, load, load_with};
pub use paths::with_absolute_paths;
pub use tree::{Diagnostic, Entry, Location, Node, Value};
pub use write::to_yaml;
