//! The bodies of `POST /swarmlite/images/resolve`, which looks up all images of a deployment, and the rules that
//! clients share with it.

use crate::go::omit;
use crate::{Platform, Secret};
use serde_json::Value;

bodies! {
    /// The request. The response has one [`ResolvedImage`] for each image, in the same order.
    pub struct ImageLookupRequest {
        /// The stack that is being deployed.
        "Stack" stack: String;
        /// The images.
        "Images" images: Vec<ImageLookup>;
    }

    /// An image to look up.
    pub struct ImageLookup {
        /// The reference, with a tag or a digest.
        "Name" name: String;
        /// A value of `X-Registry-Auth`, or empty.
        "Auth" auth: Secret, "omit";
    }

    /// The result for one image.
    pub struct ResolvedImage {
        /// The reference, as it was sent.
        "Name" name: String;
        /// The digest. Empty if the image is unresolved.
        "Digest" digest: String;
        /// The platforms, as the registry or the pushed image names them.
        "Platforms" platforms: Vec<Platform>, "omit";
        /// Why the image is unresolved, as one printable line.
        "Error" error: String, "omit";
        /// Whether the image is unresolved because the registry denied access.
        "Denied" is_denied: bool, "omit";
        /// Whether the image is unresolved because the registry does not have it.
        "NotFound" is_not_found: bool, "omit";
        /// Whether the login of the request resolved the image.
        "LoginAccepted" is_login_accepted: bool, "omit";
        /// Whether the first lookup was denied or exceeded a rate limit, and some ready node is not known to have a
        /// working login of its own.
        "NeedsLogin" needs_login: bool, "omit";
        /// Whether the reference has a digest, and the swarm certainly cannot get that image.
        "Gone" is_gone: bool, "omit";
        /// For an unresolved tag, the IDs of the stack's services that run an earlier build on the manager's engine.
        "RebuiltFor" rebuilt_for: Vec<String>, "omit";
        /// Whether `RebuiltFor` is unknown, because the manager's engine did not respond in time.
        "RebuildUnknown" is_rebuild_unknown: bool, "omit";
    }
}

/// Returns whether an error of `GET /distribution/{name}/json` means that the registry denied access. moby reports some
/// authentication failures with status 500, so the message is also searched for known phrases.
pub fn is_registry_denial(status: u16, message: &str) -> bool {
    const PHRASES: [&str; 3] = ["unauthorized", "denied", "no basic auth credentials"];
    let is_rejection = |part: &str| PHRASES.iter().any(|word| part.trim().starts_with(*word));
    matches!(status, 401 | 403) || message.split([':', '\n']).any(is_rejection)
}

/// Returns whether one of the containers runs another build than `image`. The arguments are the engine's responses to
/// `GET /images/{name}/json?manifests=1` and `GET /containers/json`.
pub fn is_earlier_build(image: &Value, containers: &[Value]) -> bool {
    // With the containerd image store, even a fully cached build gets a new image ID, but the manifest for its platform
    // stays the same.
    containers.iter().filter(|container| container["ImageID"] != image["Id"]).any(|container| {
        let manifest = &container["ImageManifestDescriptor"]["digest"];
        !image["Manifests"].as_array().is_some_and(|all| all.iter().any(|entry| entry["ID"] == *manifest))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn denial_differs_from_unreachable_registry() {
        for (status, message, expected) in [
            (401, "unauthorized: authentication required", true),
            (403, "denied: requested access to the resource is denied", true),
            (500, "Head \"https://r:5000/v2/web/manifests/1\": no basic auth credentials", true),
            (500, "Head \"https://ghcr.io/v2/a/web/manifests/1\": denied", true),
            (500, "Get \"https://r/v2/\": dial tcp 10.0.0.1:443: connect: connection refused", false),
            (500, "Get \"https://r/v2/\": dial tcp 10.0.0.1:443: connect: permission denied", false),
            (404, "manifest unknown: manifest unknown", false),
            (503, "cannot reach the container engine", false),
        ] {
            assert_eq!(is_registry_denial(status, message), expected, "{message}");
        }
    }

    #[test]
    fn cached_build_is_the_same_build() {
        let image = json!({"Id": "new", "Manifests": [{"ID": "same"}]});
        let container = |id: &str, digest: &str| json!({"ImageID": id, "ImageManifestDescriptor": {"digest": digest}});
        assert!(!is_earlier_build(&image, &[container("new", ""), container("old", "same")]));
        assert!(is_earlier_build(&image, &[container("old", "same"), container("older", "other")]));
        assert!(is_earlier_build(&json!({"Id": "new"}), &[json!({"ImageID": "old"})]));
    }
}
