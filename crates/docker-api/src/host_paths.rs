//! The bodies of `POST /swarmlite/host-paths`, which finds the sources of bind mounts on the nodes.

use std::collections::BTreeMap;

bodies! {
    /// A request to look for paths on all nodes.
    pub struct HostPathsRequest {
        /// Absolute paths.
        "Paths" paths: Vec<String>;
    }

    /// Where the paths exist.
    pub struct HostPaths {
        /// The host names of the nodes that have each path. A path that no node has is absent.
        "Found" found: BTreeMap<String, Vec<String>>;
        /// The host names of the nodes that did not answer.
        "Unsearched" unsearched: Vec<String>;
        /// The number of nodes that answered.
        "Searched" searched: u64;
    }
}
