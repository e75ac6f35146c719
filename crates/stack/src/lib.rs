//! Parses Compose files and converts them to a stack's API objects.
//!
//! This crate covers loading (YAML, variable interpolation, merging of several files) and conversion to API requests.
//! The reference behavior is that of `docker stack config` and `docker stack deploy`.
//!
//! It must not call the API or depend on the swarm's internal data model, and it accesses files and environment
//! variables only through [`FileSource`].

#![forbid(unsafe_code)]

mod budget;
mod convert;
mod dialect;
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
mod secret_use;
mod settings;
mod syntax_error;
mod tree;
mod used_variables;
mod variables;
mod write;
mod yaml;

pub use convert::{
    BuildMode, DEPENDS_ON_LABEL, DependencyCondition, IMAGE_LABEL, ImageBuild, LargeArchive, Origin, PullPolicy,
    RelativeSource, SECRET_ENV_LABEL, STACK_LABEL, Stack, StackService, convert, convert_leniently, convert_with,
    pre_start_owner,
};
pub use dialect::Dialect;
pub use document::Source;
pub use file_source::FileSource;
pub use load::{LoadOptions, LoadedProject, default_variables, has_chosen_files, load, load_with, project_name};
pub use paths::{ProjectDirectory, with_absolute_paths};
pub use settings::DEFAULT_FILES;
pub use tree::{Diagnostic, Entry, Location, Node, Value};
pub use write::to_yaml;
