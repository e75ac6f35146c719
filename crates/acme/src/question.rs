//! Whether an authority wants certificates replaced (RFC 9773).

use crate::order::{Orders, identifier};
use crate::retry_after::RetryAfter;
use control::renewal::{Renewal, Suggestion};
use futures::future::join_all;
use instant_acme::{Account, Error};
use model::Timestamp;
use std::time::Duration;

// === impl Orders ===

impl Orders<'_> {
    /// Asks the authority about certificates. That it does not answer, or has no answers to such questions, changes nothing.
    pub(crate) async fn ask(&self, about: Vec<Renewal>) -> Vec<Renewal> {
        let account = match self.policy() {
            Ok(policy) => self.account(&policy, &RetryAfter::default()).await,
            Err(failure) => Err(failure),
        };
        let answers = about.into_iter().map(async |one| {
            let answer = match &account {
                Ok(account) => suggestion(account, &one.id).await.map_err(|error| error.to_string()),
                Err(failure) => Err(failure.to_string()),
            };
            if let Err(why) = &answer {
                tracing::debug!(certificate = one.id, why, "the authority does not say when it wants it replaced");
            }
            one.after(answer.ok(), Timestamp::from_unix(self.seams.clock.unix_now()))
        });
        join_all(answers).await
    }
}

async fn suggestion(account: &Account, id: &str) -> Result<Suggestion, Error> {
    let id = identifier(id).ok_or(Error::Str("it has no name"))?;
    let (info, ask_after) = account.renewal_info(&id).await?;
    let window = [info.suggested_window.start, info.suggested_window.end]
        .map(|time| Timestamp::from_unix(Duration::from_secs(time.unix_timestamp().try_into().unwrap_or_default())));
    if let Some(why) = info.explanation_url {
        tracing::info!(certificate = %id, why, "the authority explains when it wants a certificate replaced");
    }
    Ok(Suggestion { window: window.into(), ask_after })
}
