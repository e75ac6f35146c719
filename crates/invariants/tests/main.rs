//! All integration tests of this crate in one binary, because linking one per file takes minutes.

mod identity;
mod local_data;
mod networks;
mod secrets;
mod updates;
mod violations;
