//! The bodies of `POST /swarmlite/host-paths`, which finds the sources of bind mounts on the nodes.

use crate::go::omit;
use std::collections::BTreeMap;

bodies! {
    /// A request to look for paths on all nodes.
    pub struct HostPathsRequest {
        /// Absolute paths.
        "Paths" paths: Vec<String>;
        /// A Compose project whose containers to list. The response then also has `Details`.
        "Project" project: String, "omit";
    }

    /// Where the paths exist.
    pub struct HostPaths {
        /// The host names of the nodes that have each path. A path that no node has is absent.
        "Found" found: BTreeMap<String, Vec<String>>;
        /// The host names of the nodes that did not answer.
        "Unsearched" unsearched: Vec<String>;
        /// The number of nodes that answered.
        "Searched" searched: u64;
        /// Those of `Unsearched` that are known to have the project.
        "UnsearchedWithProject" unsearched_with_project: Vec<String>, "omit";
        /// The details of each path in `Found`.
        "Details" details: BTreeMap<String, HostPath>, "omit";
        /// The project's containers, running or not.
        "Containers" containers: Vec<ProjectContainer>, "omit";
    }

    /// A path that exists on some nodes.
    pub struct HostPath {
        /// Whether it is not a directory.
        "IsFile" is_file: bool;
        /// Whether it is on a network file system.
        "IsShared" is_shared: bool;
        /// Whether it is or contains a file.
        "HasData" has_data: bool;
        /// Git's IDs of the contents of its files, by relative path. Absent if it is unreadable or larger than a config.
        "Files" files: Option<BTreeMap<String, Vec<String>>>, "omit";
    }

    /// A container that Docker Compose created.
    pub struct ProjectContainer {
        /// The service's key in the Compose file.
        "Service" service: String;
        /// The project's directory on the node, or empty.
        "Directory" directory: String;
        /// The sources of its bind mounts, by target.
        "Binds" binds: BTreeMap<String, String>;
        /// The container's name.
        "Name" name: String, "omit";
        /// The host name of its node.
        "Node" node: String, "omit";
        /// Whether it runs.
        "IsRunning" is_running: bool, "omit";
        /// Whether the node only remembers it.
        "IsRemoved" is_removed: bool, "omit";
        /// Whether it has anonymous volumes.
        "HasAnonymousVolumes" has_anonymous_volumes: bool, "omit";
        /// The Compose files from which it was created, relative to the project's directory if they are in it.
        "Files" files: Vec<String>, "omit";
        /// Its image. Absent if the node cannot tell, or if a task has continued with another one.
        "Image" image: Option<ProjectImage>, "omit";
    }

    /// The image of a container that Docker Compose created.
    pub struct ProjectImage {
        /// The name with which the container was created.
        "Name" name: String;
        /// The engine's ID.
        "Id" id: String;
        /// Its digests in the repository of that name.
        "Digests" digests: Vec<String>;
        /// Whether the name now stands for another image on the node.
        "IsReplaced" is_replaced: bool;
    }
}
