//! Access control for users whose grant limits them to some stacks.
//!
//! A [`Scope`] answers two questions: which part of the state the user sees, and whether the user may commit a
//! transaction. The second check looks only at the objects that the transaction would store, so it does not matter
//! which request produced them.
//!
//! `api::access` applies these checks to requests.

mod copies;
mod denial;
pub mod grants;
mod hardening;
mod ownership;
mod routes;
mod spec;
#[cfg(test)]
mod tests;
mod transaction;
mod view;
mod volumes;

pub use denial::Denial;
pub use ownership::image_name;
pub use ownership::{Scope, stack_of};
pub use view::Purpose;
