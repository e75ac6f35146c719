//! The registry credentials in requests.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use control::change::service::AuthFrom;
use docker_api::Failure;
use features::access::image_name;
use model::{RegistryAuth, Service};

/// Reads the value of an `X-Registry-Auth` header, a base64-encoded JSON object. Returns `None` if it is empty, or if
/// all values in the object are.
///
/// # Errors
/// Fails if the value is not such an object.
pub fn parse(encoded: &str) -> Result<Option<RegistryAuth>, Failure> {
    if encoded.is_empty() {
        return Ok(None);
    }
    // Some clients pad the base64 text and others do not.
    let unpadded = encoded.trim_end_matches('=');
    let bytes = URL_SAFE_NO_PAD.decode(unpadded).or_else(|_| STANDARD_NO_PAD.decode(unpadded));
    let object = bytes.ok().and_then(|b| serde_json::from_slice::<serde_json::Map<String, serde_json::Value>>(&b).ok());
    let Some(object) = object else {
        return Err(Failure::bad_request("invalid X-Registry-Auth header: it is not the base64 form of a JSON object"));
    };
    let has_value = object.values().any(|v| !v.is_null() && v.as_str() != Some(""));
    Ok(has_value.then(|| RegistryAuth(encoded.to_owned())))
}

/// Returns true if the image in `sent` has the repository of the spec that supplies the credentials. A limited user
/// keeps them only then: they may be another user's, and would open other images or reach another registry.
pub fn keeps_repository(service: &Service, from: AuthFrom, sent: &docker_api::ServiceSpec) -> bool {
    let source = service.previous_spec.as_ref().filter(|_| from == AuthFrom::PreviousSpec).unwrap_or(&service.spec);
    let container = sent.task_template.container_spec.as_ref();
    container.is_some_and(|container| image_name(&container.image) == image_name(source.task.image_reference()))
}

/// Returns the warning that an unchanged service did not get the new credentials.
pub fn kept_warning(name: &str, reason: &str) -> String {
    format!(
        "service {name} keeps its old registry credentials: {reason}; to replace them anyway, run `swarmlite service \
         update --with-registry-auth {name}`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn credentials_stay_with_their_repository() {
        let spec = |image: &str| {
            let mut spec = model::testing::service("web").spec;
            Arc::make_mut(&mut spec.task).container_mut().unwrap().image = image.to_owned();
            spec
        };
        let (current, previous_spec) = (spec("example.org/shop/web:1"), Some(spec("shop/web:1")));
        let service = Service { spec: current, previous_spec, ..model::testing::service("web") };
        for (image, from, expected) in [
            ("example.org/shop/web:2@sha256:aa", AuthFrom::Spec, true),
            ("example.org/shop/api:2", AuthFrom::Spec, false),
            ("example.org:5000/shop/web:1", AuthFrom::Spec, false),
            ("shop/web:2", AuthFrom::Spec, false),
            ("docker.io/shop/web", AuthFrom::PreviousSpec, true),
            ("docker.io/library/nginx", AuthFrom::PreviousSpec, false),
            ("example.org/shop/web:1", AuthFrom::PreviousSpec, false),
            ("localhost/web", AuthFrom::PreviousSpec, false),
        ] {
            let mut sent = docker_api::ServiceSpec::default();
            sent.task_template.container_spec.get_or_insert_default().image = image.to_owned();
            assert_eq!(keeps_repository(&service, from, &sent), expected, "{image}");
        }
    }
}
