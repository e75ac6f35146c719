//! The [`Plugins`] implementation for Docker. It uses raw requests, because bollard has no plugin API.

use super::pull::{PULL_IDLE_TIMEOUT, PULL_TIMEOUT, sensitive_header};
use super::raw::{RawResponse, response_error};
use super::{DockerEngine, READ_TIMEOUT, WRITE_TIMEOUT};
use crate::plugins::check_name;
use crate::{EngineError, PluginSource, PluginState, Plugins};
use async_trait::async_trait;
use http::{Method, Request, request};
use serde_json::{Value, json};

/// Size limit for a plugin's description.
const MAX_DESCRIPTION_BYTES: usize = 1 << 20;
/// Size limit for the list of all plugins.
const MAX_LIST_BYTES: usize = 8 << 20;
/// How long a started plugin may take to open its socket (the same as in Docker Swarm).
const ENABLE_TIMEOUT_SECS: u32 = 30;

#[async_trait]
impl Plugins for DockerEngine {
    async fn plugin(&self, name: &str) -> Result<Option<PluginState>, EngineError> {
        Ok(self.describe_plugin(name).await?.map(|json| state(&json)))
    }

    async fn plugin_install(&self, name: &str, source: &PluginSource) -> Result<(), EngineError> {
        check_name(name)?;
        self.plugin_pull("install a plugin", "/plugins/pull", Some(name), source).await
    }

    async fn plugin_upgrade(&self, name: &str, source: &PluginSource) -> Result<(), EngineError> {
        check_name(name)?;
        self.plugin_pull("upgrade a plugin", &format!("/plugins/{name}/upgrade"), None, source).await
    }

    async fn plugin_set(&self, name: &str, env: &[String]) -> Result<(), EngineError> {
        let json = self.describe_plugin(name).await?.ok_or_else(|| no_such_plugin(name))?;
        let changes = changes(&json, env);
        if changes.is_empty() {
            return Ok(());
        }
        let path = format!("/plugins/{name}/set");
        match self.plugin_post("change a plugin's settings", &path, &json!(changes)).await {
            // The setting is unknown or not settable, so a retry would fail too.
            Err(EngineError::Failed(message)) => Err(EngineError::Rejected(message)),
            done => done,
        }
    }

    async fn plugin_enable(&self, name: &str) -> Result<(), EngineError> {
        check_name(name)?;
        let path = format!("/plugins/{name}/enable?timeout={ENABLE_TIMEOUT_SECS}");
        self.plugin_post("enable a plugin", &path, &Value::Null).await
    }

    async fn plugin_disable(&self, name: &str) -> Result<(), EngineError> {
        // The engine returns an error for a plugin that is already disabled.
        if !self.plugin(name).await?.is_some_and(|p| p.enabled) {
            return Ok(());
        }
        self.plugin_post("disable a plugin", &format!("/plugins/{name}/disable?force=1"), &Value::Null).await
    }

    async fn plugin_remove(&self, name: &str) -> Result<(), EngineError> {
        check_name(name)?;
        let path = format!("/plugins/{name}?force=1");
        match self.plugin_call("remove a plugin", Method::DELETE, &path, Vec::new()).await {
            Err(EngineError::NotFound(_)) => Ok(()),
            done => done,
        }
    }
}

fn no_such_plugin(name: &str) -> EngineError {
    EngineError::NotFound(format!("plugin {name:?} not found"))
}

// === impl DockerEngine ===

impl DockerEngine {
    async fn describe_plugin(&self, name: &str) -> Result<Option<Value>, EngineError> {
        check_name(name)?;
        let version = self.client().await?.client_version();
        let request = Request::get(format!("/v{version}/plugins/{name}/json"));
        match self.raw_request("inspect a plugin", READ_TIMEOUT, request, Vec::new(), MAX_DESCRIPTION_BYTES).await? {
            RawResponse::Complete(status, body) if status.is_success() => {
                match serde_json::from_slice::<Value>(&body) {
                    // Require an ID. Only the ID distinguishes a plugin that the swarm installed from a manually
                    // installed one with the same name.
                    Ok(json) if json["Id"].as_str().is_some_and(|id| !id.is_empty()) => Ok(Some(json)),
                    _ => Err(invalid_response("inspect a plugin")),
                }
            }
            RawResponse::Complete(status, _) if status.as_u16() == 404 => Ok(None),
            RawResponse::Complete(status, body) => Err(response_error(status, &body)),
            RawResponse::Upgraded(..) => Err(invalid_response("inspect a plugin")),
        }
    }

    /// Returns the enabled plugins as (type, name). Empty if the engine does not support plugins.
    pub(super) async fn enabled_plugins(&self) -> Result<Vec<(String, String)>, EngineError> {
        let version = self.client().await?.client_version();
        let request = Request::get(format!("/v{version}/plugins"));
        match self.raw_request("list its plugins", READ_TIMEOUT, request, Vec::new(), MAX_LIST_BYTES).await? {
            RawResponse::Complete(status, body) if status.is_success() => {
                Ok(enabled(&serde_json::from_slice(&body).unwrap_or_default()))
            }
            _ => Ok(Vec::new()),
        }
    }

    async fn plugin_post(&self, call: &'static str, path: &str, body: &Value) -> Result<(), EngineError> {
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        self.plugin_call(call, Method::POST, path, body).await
    }

    async fn plugin_call(
        &self,
        call: &'static str,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<(), EngineError> {
        let request = self.plugin_request(method, path).await?;
        match self.raw_request(call, WRITE_TIMEOUT, request, body, MAX_DESCRIPTION_BYTES).await? {
            RawResponse::Complete(status, _) if status.is_success() => Ok(()),
            RawResponse::Complete(status, body) => Err(response_error(status, &body)),
            RawResponse::Upgraded(..) => Err(invalid_response(call)),
        }
    }

    async fn plugin_pull(
        &self,
        call: &'static str,
        path: &str,
        name: Option<&str>,
        source: &PluginSource,
    ) -> Result<(), EngineError> {
        check_name(&source.remote)?;
        let pairs = [("remote", source.remote.as_str())].into_iter().chain(name.map(|name| ("name", name)));
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
        let mut request = self.plugin_request(Method::POST, &format!("{path}?{query}")).await?;
        if let Some(auth) = &source.registry_auth {
            request = request.header("x-registry-auth", sensitive_header(auth)?);
        }
        let privileges = source.privileges.iter();
        let privileges: Vec<Value> =
            privileges.map(|p| json!({"Name": p.name, "Description": p.description, "Value": p.value})).collect();
        let body = json!(privileges).to_string().into_bytes();
        match self.raw_progress(call, PULL_IDLE_TIMEOUT, PULL_TIMEOUT, request, body).await {
            Err(EngineError::Failed(message)) if message == "incorrect privileges" => {
                Err(EngineError::Rejected(format!(
                    "{message}: the privileges that the plugin requires differ from those granted (see GET /plugins/privileges?remote={})",
                    source.remote
                )))
            }
            // Another client installed a plugin with this name during the pull.
            Err(EngineError::Failed(message)) if message.ends_with(" already exists") => {
                Err(EngineError::Conflict(message))
            }
            // A timeout here means that the registry is unresponsive. Return `Failed`, because callers treat `Timeout`
            // as an unavailable engine.
            Err(timeout @ EngineError::Timeout { .. }) => Err(EngineError::Failed(timeout.to_string())),
            done => done,
        }
    }

    async fn plugin_request(&self, method: Method, path: &str) -> Result<request::Builder, EngineError> {
        let version = self.client().await?.client_version();
        Ok(Request::builder().method(method).uri(format!("/v{version}{path}")))
    }
}

fn invalid_response(call: &str) -> EngineError {
    EngineError::Failed(format!("failed to {call}: invalid response from the Docker Engine"))
}

fn state(json: &Value) -> PluginState {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    PluginState {
        id: text(&json["Id"]),
        name: text(&json["Name"]),
        remote: text(&json["PluginReference"]),
        enabled: json["Enabled"].as_bool().unwrap_or_default(),
        env: strings(&json["Settings"]["Env"]).map(str::to_owned).collect(),
    }
}

/// Returns (type, name) for each capability of the enabled plugins, using the type names of Docker's node descriptions.
fn enabled(list: &Value) -> Vec<(String, String)> {
    let plugins = list.as_array().into_iter().flatten().filter(|p| p["Enabled"] == true);
    let types = plugins.flat_map(|p| {
        strings(&p["Config"]["Interface"]["Types"]).filter_map(|kind| {
            let capability = kind.strip_prefix("docker.")?.split('/').next()?;
            let kind = match capability {
                "volumedriver" => "Volume",
                "networkdriver" => "Network",
                "logdriver" => "Log",
                other => other,
            };
            Some((kind.to_owned(), p["Name"].as_str()?.to_owned()))
        })
    });
    types.collect()
}

fn strings(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

/// Returns the `KEY=VALUE` settings to send to the engine. They apply `env` and reset all other variables to their
/// defaults. Unchanged values are omitted. `env` is not validated here: the engine rejects unknown or read-only
/// settings.
fn changes(json: &Value, env: &[String]) -> Vec<String> {
    let current: Vec<&str> = strings(&json["Settings"]["Env"]).collect();
    let key = |line: &str| line.split_once('=').map_or(line, |(key, _)| key).to_owned();
    let defaults = json["Config"]["Env"].as_array().into_iter().flatten().filter_map(|e| {
        let settable = strings(&e["Settable"]).any(|field| field == "value");
        let (name, value) = (e["Name"].as_str()?, e["Value"].as_str().unwrap_or_default());
        (settable && !env.iter().any(|line| key(line) == name)).then(|| format!("{name}={value}"))
    });
    // If a variable has no default and was never set, `current` omits it. Do not reset it to an empty value.
    let unset = |line: &str| line.ends_with('=') && !current.iter().any(|h| key(h) == key(line));
    let desired = env.iter().cloned().chain(defaults.filter(|line| !unset(line)));
    desired.filter(|line| !current.contains(&line.as_str())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plugin() -> Value {
        json!({
            "Id": "abc", "Name": "net:latest", "Enabled": true, "PluginReference": "registry/net:1",
            "Config": {"Env": [
                {"Name": "A", "Value": "1", "Settable": ["value"]}, {"Name": "B", "Value": null, "Settable": ["value"]},
                {"Name": "C", "Value": "3", "Settable": []},
            ]},
            "Settings": {"Env": ["A=9", "C=3"]},
        })
    }

    #[test]
    fn plugin_description_is_parsed() {
        let expected = PluginState {
            id: "abc".into(),
            name: "net:latest".into(),
            remote: "registry/net:1".into(),
            enabled: true,
            env: vec!["A=9".into(), "C=3".into()],
        };
        assert_eq!(state(&plugin()), expected);
        assert_eq!(state(&json!([])), PluginState::default());
    }

    #[test]
    fn enabled_plugins_are_listed_by_capability() {
        let of = |name: &str, enabled: bool, kind: &str| json!({"Name": name, "Enabled": enabled, "Config": {"Interface": {"Types": [kind]}}});
        let list = json!([
            of("nfs:latest", true, "docker.volumedriver/1.0"), of("off:latest", false, "docker.volumedriver/1.0"),
            of("loki:1", true, "docker.logdriver/1.0"), of("who:1", true, "docker.authz/1.0"), of("x:1", true, "other/1.0"),
            {"Name": "odd", "Enabled": true}
        ]);
        let found = enabled(&list);
        let found: Vec<(&str, &str)> = found.iter().map(|(k, n)| (k.as_str(), n.as_str())).collect();
        assert_eq!(found, [("Volume", "nfs:latest"), ("Log", "loki:1"), ("authz", "who:1")]);
        assert_eq!(enabled(&Value::Null), []);
    }

    #[test]
    fn changes_apply_settings_and_restore_defaults() {
        let changes = |env: &[&str]| changes(&plugin(), &env.iter().map(|e| (*e).to_owned()).collect::<Vec<_>>());
        assert_eq!(changes(&[]), ["A=1"], "an earlier setting returns to its default");
        assert_eq!(changes(&["A=9"]), Vec::<String>::new());
        assert_eq!(changes(&["A=2", "B=x"]), ["A=2", "B=x"]);
        assert_eq!(changes(&["A=9", "C=4", "D=5"]), ["C=4", "D=5"], "validation is left to the engine");
    }
}
