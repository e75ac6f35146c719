//! All integration tests of this crate in one binary, because linking a binary for each file takes minutes.

mod concurrent_starts;
mod docker;
mod docker_companions;
mod docker_fields;
mod docker_images;
mod docker_logs;
mod docker_transfers;
mod docker_volumes;
mod embedded;
mod exec;
mod faulty_engines;
mod load;
mod mock_engine;
mod plugins;
mod pull;
mod registries;
mod registry_digests;
mod support;
