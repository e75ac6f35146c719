//! Test helpers shared by several modules.

use model::{Cluster, testing};
use seams::RandExt as _;
use seams::real::OsRand;
use std::time::Duration;

/// Returns a newly initialized cluster whose root was generated in November 2023.
pub(crate) fn cluster() -> Cluster {
    let root_ca = ca::generate_root(Duration::from_secs(1_700_000_000), &OsRand).expect("a root");
    Cluster {
        id: OsRand.id25().parse().expect("an id"),
        join_tokens: ca::generate_join_tokens(&root_ca.cert_pem, &OsRand),
        root_ca,
        ..testing::cluster()
    }
}
