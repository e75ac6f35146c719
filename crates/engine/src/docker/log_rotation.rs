//! Enables log rotation for new containers, unless the Docker Engine is configured with a log driver or log options.
//!
//! The engine reports its default log driver, but not that driver's options. The options are visible only on a
//! container that was created without log options (moby daemon/logs.go, `mergeAndVerifyLogConfig`). Each time the
//! daemon connects to the engine, this module therefore creates the next container without log options and inspects it.
//! If its log would grow without limit, the container is created again with rotation.

use super::{DockerEngine, READ_TIMEOUT};
use crate::{Engine as _, EngineError, NewContainer};
use bollard::models::HostConfigLogConfig;
use bollard::query_parameters::InspectContainerOptions;
use model::LogDriver;
use std::time::Duration;
use tokio::time::timeout;

/// Docker's default log driver, which sets no size limit.
const DEFAULT_DRIVER: &str = "json-file";
/// The same limits as the defaults of Docker's `local` driver.
const ROTATION: [(&str, &str); 2] = [("max-size", "20m"), ("max-file", "5")];
/// The longest wait for another container to reveal the engine's log options. Its creation can take long, for example
/// while the engine fills a volume.
const PROBE_WAIT: Duration = Duration::from_secs(5);

impl DockerEngine {
    pub(super) async fn create_with_log_rotation(&self, container: &NewContainer) -> Result<String, EngineError> {
        // Connect first, because a new connection resets `configures_logging`.
        let client = self.client().await?;
        // Tasks that start together wait for the first one's result, or each would create its container twice.
        let is_known = self.configures_logging.lock().is_some();
        let turn = if is_known { None } else { timeout(PROBE_WAIT, self.logging_probe.lock()).await.ok() };
        let configures_logging = *self.configures_logging.lock();
        if let Some(is_configured) = configures_logging {
            drop(turn);
            if is_configured {
                return self.create_container(container).await;
            }
        } else {
            let id = self.create_container(container).await?;
            let call = client.inspect_container(&id, None::<InspectContainerOptions>);
            let created = self.call_with_timeout("inspect a container", READ_TIMEOUT, call).await?;
            let is_configured = !created.host_config.and_then(|host| host.log_config).is_some_and(is_docker_default);
            *self.configures_logging.lock() = Some(is_configured);
            drop(turn);
            if is_configured {
                return Ok(id);
            }
            self.remove(&id).await?;
        }
        let options = ROTATION.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let log_driver = Some(LogDriver { name: DEFAULT_DRIVER.into(), options });
        self.create_container(&NewContainer { log_driver, ..container.clone() }).await
    }
}

fn is_docker_default(config: HostConfigLogConfig) -> bool {
    config.typ.as_deref() == Some(DEFAULT_DRIVER) && config.config.is_none_or(|options| options.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_driver_or_option_counts_as_configuration() {
        for (json, is_default) in [
            (r#"{"Type":"json-file","Config":{}}"#, true),
            (r#"{"Type":"json-file","Config":{"max-size":"1g"}}"#, false),
            (r#"{"Type":"journald","Config":{}}"#, false),
        ] {
            assert_eq!(is_docker_default(serde_json::from_str(json).unwrap()), is_default, "{json}");
        }
    }
}
