//! Sends or plans the update of one service.

use crate::context::Context;
use crate::error::CommandError;
use crate::plan;
use docker_api::client::decode;
use docker_api::{DryRunReport, Service, ServiceSpec, ServiceUpdateResponse};

/// A service update that is ready to be sent or planned.
pub struct ServiceUpdate<'a> {
    /// The service as it was last read.
    pub service: &'a Service,
    /// The new spec.
    pub spec: &'a ServiceSpec,
    /// Query parameters in addition to the version.
    pub extra_query: &'a [(&'a str, &'a str)],
    /// The headers with registry credentials, if any.
    pub auth: &'a [(&'a str, String)],
}

impl ServiceUpdate<'_> {
    fn path(&self) -> String {
        format!("/services/{}/update", self.service.id)
    }

    fn query(&self) -> Vec<(&str, String)> {
        let extra_query = self.extra_query.iter().map(|(k, v)| (*k, (*v).to_owned()));
        [("version", self.service.version.index.to_string())].into_iter().chain(extra_query).collect()
    }

    /// Sends the update and prints the daemon's warnings.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn send(&self, ctx: &dyn Context) -> Result<(), CommandError> {
        let path = self.path();
        let bytes = ctx.client().post_with(&path, &self.query(), self.spec, self.auth).await?;
        if !bytes.is_empty() {
            let response: ServiceUpdateResponse = decode(&path, &bytes)?;
            response.warnings.unwrap_or_default().iter().for_each(|w| ctx.warn(w));
        }
        Ok(())
    }

    /// Requests the plan for the update.
    ///
    /// # Errors
    /// Fails if the daemon does not support dry runs, or rejects the update.
    pub async fn plan(&self, ctx: &dyn Context) -> Result<DryRunReport, CommandError> {
        plan::request(ctx, &self.path(), &self.query(), self.spec, self.auth).await
    }
}
