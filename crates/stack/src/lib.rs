//! Compose files, and what they ask of a swarm.
//!
//! **Owns** reading them (YAML, variables, several files that are one) and their meaning: the objects that the API is asked for.
//! The measure is what `docker stack config` and `docker stack deploy` make of the same file.
//!
//! **Must never** speak to the API, read a file or the environment by itself, or know the model.

#![forbid(unsafe_code)]

mod budget;
mod document;
mod env_file;
mod environment;
mod extends;
mod forms;
mod include;
mod indentation;
mod interpolate;
mod load;
mod meaning;
mod merge;
mod mistake;
mod parts;
mod paths;
mod reading;
mod scalar;
mod settings;
mod surroundings;
mod tree;
mod variables;
mod way;
mod write;
mod yaml;

pub use document::Source;
pub use load::{LoadOptions, Loaded, load, load_with};
pub use meaning::{
    Condition, DEPENDS_ON_LABEL, Directory, IMAGE_LABEL, Origin, STACK_LABEL, Stack, StackService, stack,
};
pub use paths::with_whole_paths;
pub use surroundings::Surroundings;
pub use tree::{Entry, Fault, Node, Place, Value};
pub use write::to_yaml;
