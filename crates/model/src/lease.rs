//! A node's permission to run the containers of volumes that have a standby. ADR 32 has the protocol.

use crate::VolumeName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The managers' record of a node's lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Identifies the offer, so that a delayed request cannot accept a later one.
    pub epoch: u64,
    /// The volumes whose containers the node suspends at the expiry.
    pub volumes: BTreeSet<VolumeName>,
    /// The evidence about those containers.
    pub state: LeaseState,
}

/// The states of a [`Lease`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseState {
    /// The node has not reported that it enforces the lease.
    Offered,
    /// The node suspends the containers unless it gets renewals.
    Held,
    /// The node has suspended the containers, or is dead.
    Expired,
}

/// A node's request about its lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRequest {
    /// The node's wish.
    pub intent: LeaseIntent,
    /// The epoch of the lease that the node enforces.
    pub enforced: Option<u64>,
    /// The volumes whose containers it may have suspended.
    pub volumes: BTreeSet<VolumeName>,
}

/// The purpose of a [`LeaseRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseIntent {
    /// The node continues.
    Renew,
    /// The host is shutting down, so its stacks should also move to their standbys.
    HandOver,
    /// The daemon is stopping, and its containers must keep running.
    Release,
}

/// A manager's response to a [`LeaseRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LeaseResponse {
    /// Whether `lease` replaces the node's lease, for [`Lease::DURATION`] from the start of the request.
    pub is_granted: bool,
    /// The lease, or `None` if the node needs none.
    pub lease: Option<Lease>,
    /// The volumes of the request that another node has taken over. Their containers must never resume.
    pub lost: BTreeSet<VolumeName>,
    /// Whether a stack is still on its way to its standby.
    pub is_handing_over: bool,
}

impl Lease {
    /// How long a renewal lasts. It covers a leader election, or the restart of a daemon that has crashed.
    pub const DURATION: Duration = Duration::from_secs(10);
    /// How long the leader waits for the expiry. The margin covers different clock rates, and the suspension itself.
    pub const EXPIRY_WAIT: Duration = Duration::from_millis(11_500);
}
