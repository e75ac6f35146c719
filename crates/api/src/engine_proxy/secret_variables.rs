//! Hides the values of secret variables in a container's description, for callers who are not administrators.
//!
//! The agent lists these variables in a label of the container, which overrides a user's label of the same name. The
//! response therefore suffices, also on a worker and after the task has been deleted.

use crate::Api;
use crate::engine_proxy::proxy::rewrite_json;
use crate::transport::reply::Reply;
use crate::transport::request::Request;
use docker_api::Failure;
use model::secret_env::{self, CONTAINER_LABEL, HIDDEN};
use serde_json::Value;

/// `GET /images/{name}/json`. An image has the variables of the container that `docker commit` made it from.
pub(crate) async fn inspect_image(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let reply = api.proxy(&mut request).await?;
    if api.is_admin() { Ok(reply) } else { redact(reply).await }
}

/// Removes the values of secret variables from the response to `GET /containers/{id}/json`. Error responses pass
/// through unchanged, and a response that cannot be parsed becomes an error.
pub(crate) async fn redact(reply: Reply) -> Result<Reply, Failure> {
    rewrite_json::<Value>(reply, hide_values).await
}

/// Hides all variables and commands in a description of containers, if the client's role does not include them.
pub(crate) async fn mask(api: &Api, reply: Reply) -> Result<Reply, Failure> {
    if api.grant().is_none() {
        return Ok(reply);
    }
    match api.mask(&api.store()?.local()) {
        Some(mask) => rewrite_json::<Value>(reply, move |json| mask.hide_json(json)).await,
        None => Ok(reply),
    }
}

fn hide_values(object: &mut Value) {
    // Engines before version 26 repeat the variables of a committed image in `ContainerConfig`.
    for section in ["Config", "ContainerConfig"] {
        hide_section(object, section);
    }
}

fn hide_section(object: &mut Value, section: &str) {
    let label = object.pointer(&format!("/{section}/Labels")).and_then(|labels| labels.get(CONTAINER_LABEL));
    let Some(names) = label.and_then(Value::as_str).map(str::to_owned) else { return };
    let Some(Value::Array(lines)) = object.pointer_mut(&format!("/{section}/Env")) else { return };
    let env: Vec<String> = lines.iter().filter_map(Value::as_str).map(str::to_owned).collect();
    let shown = |line: &String| match line.split_once('=') {
        Some((name, _)) if secret_env::is_listed(&names, name) => Value::String(format!("{name}={HIDDEN}")),
        _ => Value::String(line.clone()),
    };
    *lines = env.iter().map(shown).collect();
    // The engine stores the error of a failed start, which can quote a variable.
    if let Some(Value::String(error)) = object.pointer_mut("/State/Error") {
        *error = secret_env::hide(error.as_str(), &names, &env);
    }
    // So can the output of a health check, such as an error with a database's URL.
    if let Some(Value::Array(checks)) = object.pointer_mut("/State/Health/Log") {
        for check in checks {
            if let Some(Value::String(output)) = check.get_mut("Output") {
                *output = secret_env::hide(output.as_str(), &names, &env);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::reply::{json as json_reply, json_bytes};
    use http::StatusCode;
    use http_body_util::BodyExt as _;
    use serde_json::json;

    async fn redacted(container: &Value) -> Value {
        let reply = redact(json_reply(container)).await.expect("valid JSON");
        let bytes = reply.into_body().collect().await.expect("a complete body").to_bytes();
        serde_json::from_slice(&bytes).expect("valid JSON")
    }

    // Promise: secret-env
    #[tokio::test]
    async fn only_secret_variables_are_hidden() {
        let container = |value: &str| {
            json!({
                "State": {"Error": format!("unknown device {value}")},
                "Config": {
                    "Env": ["MODE=fast", format!("PASSWORD={value}"), "PASSWORD_FILE=/a", format!("KEY={value}"), "A"],
                    "Labels": {"com.swarmlite.secret-env": "KEY,PASSWORD"}
                }
            })
        };
        assert_eq!(redacted(&container("marker=\"7c1e\"")).await, container(HIDDEN));
        for other in [json!({"Config": {"Env": ["PASSWORD=plain"], "Labels": null}}), json!([]), Value::Null] {
            assert_eq!(redacted(&other).await, other);
        }
    }

    #[tokio::test]
    async fn health_output_and_committed_images_lose_the_values() {
        let objects = |value: &str| {
            let config = json!({"Env": [format!("URL={value}")], "Labels": {"com.swarmlite.secret-env": "URL"}});
            let state = json!({"Health": {"Log": [{"Output": "ok"}, {"Output": format!("cannot reach {value}")}]}});
            [json!({"Config": config, "State": state}), json!({"Config": config, "ContainerConfig": config})]
        };
        for (sent, expected) in objects("db://marker").into_iter().zip(objects(HIDDEN)) {
            assert_eq!(redacted(&sent).await, expected);
        }
    }

    #[tokio::test]
    async fn unreadable_description_is_not_passed_on() {
        let truncated = json_bytes(StatusCode::OK, r#"{"Config":{"Env":["PASSWORD=marker"#);
        assert!(redact(truncated).await.is_err_and(|failure| !failure.message.contains("marker")));
    }
}
