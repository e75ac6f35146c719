//! Enables rotation for a new container whose `json-file` log would have no size limit.
//!
//! The engine reports its default log driver, but not that driver's options. They are visible only on a container, to
//! whose own options the engine adds them (moby daemon/logs.go, `mergeAndVerifyLogConfig`). Each time the daemon
//! connects to the engine, this module therefore creates the next container as requested and inspects it. If its log
//! would grow without limit, the container is created again with rotation.

use super::{DockerEngine, READ_TIMEOUT};
use crate::{Engine as _, EngineError, NewContainer};
use bollard::models::HostConfigLogConfig;
use bollard::query_parameters::InspectContainerOptions;
use model::LogDriver;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// The same limits as the defaults of Docker's `local` driver.
const ROTATION: [(&str, &str); 2] = [("max-size", "20m"), ("max-file", "5")];
/// The longest wait for another container to reveal the engine's log options. Its creation can take long, for example
/// while the engine fills a volume.
const PROBE_WAIT: Duration = Duration::from_secs(5);

type Options = &'static [(&'static str, &'static str)];
/// The options that a container lacks, by whether it names its driver, and whether it sets `max-file`.
pub(super) type MissingOptions = BTreeMap<(bool, bool), Options>;

impl DockerEngine {
    pub(super) async fn create_with_log_rotation(&self, container: &NewContainer) -> Result<String, EngineError> {
        let mut driver = container.log_driver.clone().unwrap_or_default();
        if !driver.may_be_unlimited() {
            return self.create_container(container).await;
        }
        let kind = (!driver.name.is_empty(), driver.options.contains_key("max-file"));
        // Connect first, because a new connection resets `missing_rotation`.
        let client = self.client().await?;
        let known = || self.missing_rotation.lock().get(&kind).copied();
        // Tasks that start together wait for the first one's result, or each would create its container twice.
        let turn = if known().is_some() { None } else { timeout(PROBE_WAIT, self.logging_probe.lock()).await.ok() };
        let missing = if let Some(missing) = known() {
            drop(turn);
            if missing.is_empty() {
                return self.create_container(container).await;
            }
            missing
        } else {
            let id = self.create_container(container).await?;
            let call = client.inspect_container(&id, None::<InspectContainerOptions>);
            let created = self.call_with_timeout("inspect a container", READ_TIMEOUT, call).await?;
            let missing = missing_options(&created.host_config.and_then(|host| host.log_config).unwrap_or_default());
            self.missing_rotation.lock().insert(kind, missing);
            drop(turn);
            if missing.is_empty() {
                return Ok(id);
            }
            self.remove(&id).await?;
            missing
        };
        driver.name = LogDriver::JSON_FILE.into();
        for &(name, value) in missing {
            driver.options.insert(name.into(), value.into());
        }
        self.create_container(&NewContainer { log_driver: Some(driver), ..container.clone() }).await
    }
}

fn missing_options(config: &HostConfigLogConfig) -> Options {
    let has = |name: &str| config.config.as_ref().is_some_and(|options| options.contains_key(name));
    if config.typ.as_deref() != Some(LogDriver::JSON_FILE) || has("max-size") {
        &[]
    } else if has("max-file") {
        // This option has no effect without a size.
        &ROTATION[..1]
    } else {
        &ROTATION
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_driver_or_a_size_replaces_the_rotation() {
        for (json, count) in [
            (r#"{"Type":"json-file","Config":{}}"#, 2),
            (r#"{"Type":"json-file","Config":{"tag":"web"}}"#, 2),
            (r#"{"Type":"json-file","Config":{"max-file":"3"}}"#, 1),
            (r#"{"Type":"json-file","Config":{"max-size":"1g"}}"#, 0),
            (r#"{"Type":"journald","Config":{}}"#, 0),
        ] {
            assert_eq!(missing_options(&serde_json::from_str(json).unwrap()), &ROTATION[..count], "{json}");
        }
    }
}
