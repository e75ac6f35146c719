//! The bodies of the requests that stop services and run one-off commands.

use crate::go::omit;
use crate::{GoDuration, Secret, ServiceSpec};
use std::collections::BTreeMap;

bodies! {
    /// A request to stop a service or a stack.
    pub struct StopRequest {
        /// The HTML with which the routes answer. Empty selects the default page, and `null` keeps the current one.
        "Page" page: Option<String>, "omit";
        /// The grace period of the tasks, in place of their own.
        "Timeout" timeout: Option<GoDuration>, "omit";
        /// The names of the services, in a request for some services of a stack.
        "Services" services: Vec<String>, "omit";
    }

    /// A request to run a one-off command. An empty field keeps the service's setting.
    pub struct RunRequest {
        /// The entrypoint. It also drops the service's arguments.
        "Entrypoint" entrypoint: Vec<String>, "omit";
        /// The command and its arguments.
        "Cmd" cmd: Vec<String>, "omit";
        /// Additional `NAME=value` entries.
        "Env" env: Vec<Secret>, "omit";
        /// The user.
        "User" user: String, "omit";
        /// The working directory.
        "WorkingDir" working_dir: String, "omit";
        /// Whether the container has a terminal.
        "Tty" tty: bool;
        /// Whether it reads the client's input.
        "OpenStdin" open_stdin: bool;
        /// Whether the service's own command may write to its data beside a running task.
        "SharedVolumes" shared_volumes: bool;
        /// Whether the command starts at once, and runs without a client.
        "Detach" detach: bool, "omit";
        /// The service as its Compose file defines it. Only `POST /swarmlite/runs` takes it, and the following fields.
        "Service" service: Option<Box<ServiceSpec>>, "omit";
        /// The `X-Registry-Auth` value for its image.
        "Login" login: Secret, "omit";
        /// The directories in which a node may have the data of each volume.
        "Directories" directories: BTreeMap<String, Vec<String>>, "omit";
    }
}
