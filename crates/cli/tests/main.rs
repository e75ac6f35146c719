//! All integration tests of this crate, in one binary, because linking one per file takes minutes.

mod commands;
mod daemon;
mod dev;
mod disaster;
mod extensions;
mod networks;
mod secrets;
mod stack_validation;
mod stacks;
mod support;
mod tls;
mod uninstall;
mod unlock;
mod volumes;
