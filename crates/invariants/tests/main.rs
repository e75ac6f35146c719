//! All integration tests of this crate, in one program: one for each file takes minutes to link.

mod identity;
mod networks;
mod secrets;
mod updates;
mod violations;
