//! Remote access through the system's `ssh` program. The user's SSH keys, configuration and jump hosts all apply.
//!
//! A [`Session`] runs commands on a machine, and a [`Tunnel`] carries connections to a daemon's socket. Each session or
//! tunnel authenticates only once.

mod channel;
mod destination;
mod error;
mod process;
pub mod relay;
mod session;
mod tunnel;

pub use destination::{Destination, InvalidDestination};
pub use error::SshError;
pub use process::READY_LINE;
pub use session::{Output, Session};
pub use tunnel::Tunnel;
