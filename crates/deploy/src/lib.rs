//! Deploys stacks and rolls them back, for the CLI and for the API's deployment endpoint.
//!
//! **Owns** the comparison of a stack with the swarm, the order of the changes, the rollback history and dry runs. It
//! also owns the steps that the `service` commands share with a deployment, such as pinning an image. A deployment
//! reads the stack's state in one API request, and commits its changes in another. A [`Context`] sends the requests and
//! receives the output.
//!
//! For the CLI, it also makes the decisions around a deployment: the name of a [`project`], the plan for each [`build`],
//! the [`verdict`], the extent of a [`removal`], and the choice of a [`backup`].
//!
//! **Must never** use a terminal, a file or a socket, or parse a command line.

#![forbid(unsafe_code)]

mod atomic;
pub mod backup;
pub mod build;
mod change_set;
mod compare;
pub mod compat;
mod context;
mod copy;
mod deployment;
mod drift;
mod error;
mod grant;
mod inline;
mod lookup;
pub mod plan;
pub mod platform;
mod ports;
pub mod project;
mod record;
pub mod references;
pub mod relative_mounts;
pub mod removal;
pub mod report;
pub mod resolve;
pub mod route_check;
mod secrets;
pub mod selection;
mod session;
mod update;
mod validate;
mod variables;
pub mod verdict;
mod version;
mod volume_order;

pub use compare::is_equivalent;
pub use context::{Context, list_in_stack, print_notes};
pub use copy::{CopyFlags, copy_urls, find_copy, list_copies, load_project};
pub use deployment::backup::StackBackup;
pub use deployment::guards::Consent;
pub use deployment::one_off::prepare_command;
pub use deployment::partial::update_data;
pub use deployment::problems::with_problems;
pub use deployment::restart::{EditedFiles, restart};
pub use deployment::rollback::rollback;
pub use deployment::{AppliedStack, LocalImages, Options, Outcome, ResolveImage, deploy};
pub use error::CommandError;
pub use inline::{deploy_inline, rollback_inline};
pub use lookup::{dependencies, is_alive};
pub use record::{DeployedSpecs, RecordedVersion, VersionKind, VersionStamp};
pub use record::{newly_recorded, record_name, recorded_versions};
pub use session::StackSession;
pub use update::ServiceUpdate;
pub use validate::{stack_name, validate_offline};
pub use variables::ProjectVariables;
