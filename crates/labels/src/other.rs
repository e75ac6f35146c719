//! The labels of nodes, secrets, configs, volumes and containers.

use crate::label::InBundle::{Hidden, Shown};
use crate::label::InCopy::{Custom, Kept, NotInStack, Removed};
use crate::label::Object::{Config, Container, Node, Secret, Volume};
use crate::label::SetBy::{Admin, Swarmlite, Writer};
use crate::label::ValueType::{Choice, List, Text};
use crate::label::{Flag, declare};

declare! {
    OTHER_LABELS:

    "Labels on other objects" {
        SPARE_MANAGER = "swarmlite.spare-manager" {
            objects: &[Node], value: Choice(&["true", "false"]), flag: Flag::None,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "whether [autopilot](../guides/high-availability.md#autopilot) may promote this node",
            default: "`false`",
        }
        PUBLIC_ADDR = "swarmlite.public-addr" {
            objects: &[Node], value: List, flag: Flag::Named("public-addr"),
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The comma-separated IP addresses that [DNS failover](../guides/dns-failover.md) publishes, \
                or `none` (set by `node update --public-addr`)",
            default: "The advertised address, or for a worker its data path address",
        }
        SSH = "swarmlite.ssh" {
            objects: &[Node], value: Text, flag: Flag::None,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The SSH destination for [`node upgrade`](../guides/upgrades.md), as \
                `[USER@]HOST[:PORT]` (set by `node add`)",
            default: "The node's host name",
        }
        REBOOT = "swarmlite.reboot" {
            objects: &[Node], value: Text, flag: Flag::None,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The node's boot ID and earlier availability, while \
                [`node reboot`](../guides/high-availability.md#reboot-servers) works on it",
            default: "None",
        }
        DRAIN_TO = "swarmlite.drain-to" {
            objects: &[Node], value: Text, flag: Flag::None,
            set_by: Admin, in_copy: NotInStack, in_bundle: Shown,
            description: "The ID of the node that receives the volumes during a \
                [drain](../guides/high-availability.md#drain-a-node) (set by `node update --to`)",
            default: "The swarm chooses",
        }
        CERTIFICATE = "swarmlite.certificate" {
            objects: &[Secret], value: Text, flag: Flag::None,
            set_by: Admin, in_copy: Removed(Some("the proxy does not serve the certificates in the copy's secrets")),
            in_bundle: Hidden,
            description: "With any value, the secret is a [TLS certificate for the reverse \
                proxy](../guides/https.md#use-your-own-certificate)",
            default: "None",
        }
        HTPASSWD = "swarmlite.htpasswd" {
            objects: &[Secret], value: Text, flag: Flag::None,
            set_by: Writer, in_copy: Kept, in_bundle: Hidden,
            description: "With `true`, [`basicauth.usersfile`](traefik-labels.md) can name the secret",
            default: "None",
        }
        COPY = "swarmlite.copy" {
            objects: &[Volume], value: Text, flag: Flag::None,
            set_by: Writer, in_copy: Custom, in_bundle: Hidden,
            description: "The [stack copy](../guides/stack-copies.md) that created the volume (set by `stack deploy`)",
            default: "None",
        }
        RELATIVE_MOUNT = "swarmlite.relative-mount" {
            objects: &[Config, Volume], value: Text, flag: Flag::None,
            set_by: Writer, in_copy: Kept, in_bundle: Hidden,
            description: "The source of the [relative mount](compose.md#relative-mounts) that the object stands for \
                (set by `stack deploy`)",
            default: "None",
        }
        TRACKED_FILES = "swarmlite.tracked-files" {
            objects: &[Config], value: Text, flag: Flag::None,
            set_by: Writer, in_copy: Kept, in_bundle: Hidden,
            description: "Marks the config of a [relative mount](compose.md#relative-mounts) that has only the files \
                that Git tracks (set by `deploy`)",
            default: "None",
        }
        CONTAINER_PRE_START = "swarmlite.pre-start" {
            objects: &[Container], value: Text, flag: Flag::None,
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "The service for which this job runs a `pre_start` step (set by a deployment)",
            default: "None",
        }
        CONTAINER_EXPOSE = "swarmlite.expose" {
            objects: &[Container], value: List, flag: Flag::None,
            set_by: Writer, in_copy: Kept, in_bundle: Shown,
            description: "The exposed ports that a project's own proxy sees, such as `80/tcp` (set by `deploy`)",
            default: "None",
        }
        CONTAINER_NAME = "swarmlite.container-name" {
            objects: &[Container], value: Text, flag: Flag::None,
            set_by: Writer, in_copy: Removed(None), in_bundle: Hidden,
            description: "The name of the first replica's container on its node (set by `deploy` from `container_name`)",
            default: "The task's name",
        }
        CONTAINER_NODE = "com.swarmlite.node" {
            objects: &[Container], value: Text, flag: Flag::None,
            set_by: Swarmlite, in_copy: NotInStack, in_bundle: Hidden,
            description: "The node that owns the container (set by Swarmlite)",
            default: "None",
        }
        CONTAINER_SECRET_ENV = "com.swarmlite.secret-env" {
            objects: &[Container], value: List, flag: Flag::None,
            set_by: Swarmlite, in_copy: NotInStack, in_bundle: Hidden,
            description: "The variables whose values are secrets, and are shown only to administrators (set by \
                Swarmlite)",
            default: "None",
        }
    }
}
