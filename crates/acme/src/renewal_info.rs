//! ACME Renewal Information (ARI, RFC 9773): the server's suggested renewal windows.

use crate::order::{OrderDriver, parse_identifier};
use crate::renewal::{RenewalInfo, RenewalSuggestion};
use crate::retry_after::RetryAfter;
use futures::future::join_all;
use instant_acme::{Account, Error};
use model::Timestamp;
use std::time::Duration;

// === impl OrderDriver ===

impl OrderDriver<'_> {
    /// Fetches the renewal information of certificates. If the request fails or the server does not support ARI, the
    /// certificate keeps its current renewal window.
    pub(crate) async fn fetch_renewal_info(&self, renewals: Vec<RenewalInfo>) -> Vec<RenewalInfo> {
        let account = match self.policy() {
            Ok(policy) => self.account(&policy, &RetryAfter::default()).await,
            Err(failure) => Err(failure),
        };
        let updates = renewals.into_iter().map(async |renewal| {
            let response = match &account {
                Ok(account) => suggestion(account, &renewal.id).await.map_err(|error| error.to_string()),
                Err(failure) => Err(failure.to_string()),
            };
            if let Err(reason) = &response {
                tracing::debug!(
                    certificate = renewal.id,
                    why = reason,
                    "failed to get ACME renewal information; keeping the current renewal window"
                );
            }
            renewal.with_response(response.ok(), Timestamp::from_unix(self.seams.clock.unix_now()))
        });
        join_all(updates).await
    }
}

async fn suggestion(account: &Account, id: &str) -> Result<RenewalSuggestion, Error> {
    let id = parse_identifier(id).ok_or(Error::Str("invalid certificate identifier"))?;
    let (info, ask_after) = account.renewal_info(&id).await?;
    let window = [info.suggested_window.start, info.suggested_window.end]
        .map(|time| Timestamp::from_unix(Duration::from_secs(time.unix_timestamp().try_into().unwrap_or_default())));
    if let Some(reason) = info.explanation_url {
        tracing::info!(
            certificate = %id,
            why = reason,
            "the ACME server suggested a time for the certificate's automatic renewal; see the URL for its reason"
        );
    }
    Ok(RenewalSuggestion { window: window.into(), retry_after: ask_after })
}
