//! All integration tests of this crate in one binary, because linking a binary for each file takes minutes.

mod attachments;
mod attack_malformed;
mod attacks;
mod common;
mod encryption;
mod exec;
mod grants;
mod large_swarm;
mod leader;
mod liveness;
mod logs;
mod networks;
mod releases;
mod routes;
mod statuses;
mod streams;
mod without_gossip;
