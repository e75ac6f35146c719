//! The two meanings of a Compose file.

/// Whose meaning a file has, where Docker Swarm and Docker Compose differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Dialect {
    /// That of `docker stack deploy`. Keys that a swarm cannot apply are ignored with a note.
    #[default]
    Swarm,
    /// That of `docker compose up`. Keys that a swarm cannot apply are errors, unless ignoring them is harmless.
    Compose,
}
