//! Allocation of subnets, addresses and published ports.

pub(crate) mod address;
pub mod endpoint;
pub(crate) mod ingress;
