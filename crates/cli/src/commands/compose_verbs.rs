//! The daily commands of Docker Compose. Each has Compose's result, or fails and names the difference. `up` is in
//! `stack::deploy`.

mod down;
mod lifecycle;
mod project;
mod ps;
mod run;

pub(crate) use down::{DownArgs, down};
pub(crate) use lifecycle::{RestartFlags, StartFlags, StopFlags, restart, start, stop};
pub(crate) use project::ServicesArgs;
pub(crate) use ps::{ListFlags, ps};
pub(crate) use run::{ProjectExecArgs, ProjectRunArgs, exec, run};
