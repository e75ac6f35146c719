//! The environment of provisioning: the user, and the user's files and saved swarms.

use crate::ssh::Destination;
use async_trait::async_trait;
use deploy::CommandError;
use seal::{Key, KeyFormat};
use seams::Disk;
use std::path::Path;
use std::sync::Arc;

/// Extends the API client, the output and the clock of a [`deploy::Context`].
#[async_trait(?Send)]
pub trait Context: deploy::Context {
    /// Returns the daemon's address, for messages.
    fn host(&self) -> String;

    /// Returns the daemon's machine, if it is reached over SSH.
    fn ssh_destination(&self) -> Option<Destination>;

    /// Returns the disk with the user's files.
    fn disk(&self) -> Arc<dyn Disk>;

    /// Reads a small text file.
    async fn read_text(&self, path: &Path) -> Result<String, CommandError>;

    /// Returns whether there is a user to ask.
    fn is_interactive(&self) -> bool;

    /// Asks the user for a confirmation. Returns false if there is no user to ask.
    async fn agrees(&self, question: &str) -> Result<bool, CommandError>;

    /// Asks the user for the key that `name` describes.
    async fn ask_key(&self, name: &str, format: KeyFormat) -> Result<Key, CommandError>;

    /// Shows the swarm's unlock key to the user.
    async fn show_unlock_key(&self) -> Result<(), CommandError>;

    /// Returns the names of the Docker contexts that were saved for swarms.
    async fn saved_contexts(&self) -> Vec<String>;

    /// Returns the managers of a Docker context, or `None` if it cannot be read.
    async fn saved_managers(&self, name: &str) -> Option<Vec<Destination>>;

    /// Saves a swarm as a Docker context.
    async fn save_context(&self, name: &str, swarm_id: &str, managers: &[Destination]) -> Result<(), CommandError>;
}
