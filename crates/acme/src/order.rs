//! The steps of an ACME order, from the account to the stored certificate.

use crate::certificates::{
    Certificate, discard_for_removed_copy, expiry_of, record_failure, record_postponement, replaced_id,
    store_certificate, with_order,
};
use crate::dns::DnsClient;
use crate::http_client::AcmeHttpClient;
use crate::retry_after::RetryAfter;
use control::acme_settings::AcmeSettings;
use instant_acme::{
    Account, AuthorizationHandle, AuthorizationStatus, CertificateIdentifier, ChallengeHandle, ChallengeStatus,
    ChallengeType, ExternalAccountKey, Identifier, NewAccount, NewOrder, Order, OrderState, OrderStatus, Problem,
    RetryPolicy,
};
use model::{
    AcmeAccount, AcmePolicy, CertificateOrder, ChallengeRecord, Cluster, Data, OpenOrder, SecretId, Timestamp,
};
use seams::{Env, RandExt as _};
use std::collections::BTreeMap;
use std::time::Duration;
use store::{ProposeError, Snapshot, StoreClient, Transaction};

/// The polling policy for validation and issuance: once per second, or as `Retry-After` directs.
const POLL_POLICY: RetryPolicy =
    RetryPolicy::new().initial_delay(Duration::from_secs(1)).backoff(1.0).timeout(Duration::from_secs(60));
/// The maximum length of a stored server error message.
const ERROR_CHARS_MAX: usize = 500;
/// The maximum number of retries when a write conflicts.
const WRITE_RETRIES_MAX: u32 = 10;
/// The error type for an account that the server no longer knows.
const NO_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";
/// The error type of a server that requires external account binding.
const EAB_REQUIRED: &str = "urn:ietf:params:acme:error:externalAccountRequired";
/// The error type for a rate limit (RFC 8555, 6.7).
const RATE_LIMITED: &str = "urn:ietf:params:acme:error:rateLimited";
/// The backoff after a rate limit error without a `Retry-After` header.
const RATE_LIMIT_BACKOFF: Duration = Duration::from_secs(3 * 3600);
/// The error types that are transient and say nothing about the order.
const TRANSIENT_ERRORS: [&str; 3] =
    [RATE_LIMITED, "urn:ietf:params:acme:error:serverInternal", "urn:ietf:params:acme:error:badNonce"];

/// Drives certificate orders.
pub(crate) struct OrderDriver<'a> {
    pub(crate) store: &'a dyn StoreClient,
    pub(crate) seams: &'a Env,
    /// The swarm's existing certificates.
    pub(crate) existing: &'a [Certificate],
    /// Serializes the changes at the DNS provider.
    pub(crate) dns_lock: tokio::sync::Mutex<()>,
}

/// The reason why an attempt produced no certificate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OrderError {
    /// The server rejected the request, and there is no open order.
    #[error("{}", describe_problem(.0))]
    Rejected(Problem),
    /// The server returned an error, but the order is still open.
    #[error("{}", describe_problem(.0))]
    Delayed(Problem),
    /// The HTTP-01 or TLS-ALPN-01 challenge failed or was not offered, so DNS-01 is tried.
    #[error("{0}")]
    Unreachable(String),
    /// The record for a DNS-01 challenge could not be published. The order is abandoned.
    #[error("{0}")]
    Dns(String),
    /// The order became invalid without an error.
    #[error("the ACME server ended the order without giving a reason")]
    Invalidated,
    /// The order is not finished, and the server's `Retry-After` delay exceeds the polling timeout.
    #[error("the ACME server is still processing the order")]
    Processing,
    /// An error that did not come from the ACME server.
    #[error("{0}")]
    Other(String),
    /// This manager is no longer the leader or cannot write. The next leader resumes the order.
    #[error("failed to store the ACME account or order: {0}")]
    StoreWrite(#[from] ProposeError),
}

/// Formats a server error. Prefers the first subproblem, because it describes the host rather than the whole order.
fn describe_problem(problem: &Problem) -> String {
    let of_host = problem.subproblems.first().and_then(|sub| sub.detail.as_ref());
    let detail = of_host.or(problem.detail.as_ref()).or(problem.r#type.as_ref());
    let detail: String =
        detail.into_iter().flat_map(|text| text.chars()).filter(|c| !c.is_control()).take(ERROR_CHARS_MAX).collect();
    let needs_eab = problem.r#type.as_deref() == Some(EAB_REQUIRED);
    let remedy = if needs_eab { " (set `swarmlite swarm update --acme-eab-secret`)" } else { "" };
    format!("the ACME server reports: {}{remedy}", if detail.is_empty() { "an unspecified error" } else { &detail })
}

impl From<instant_acme::Error> for OrderError {
    fn from(error: instant_acme::Error) -> OrderError {
        match error {
            instant_acme::Error::Api(problem) => OrderError::Rejected(problem),
            instant_acme::Error::Timeout(Some(_)) => OrderError::Processing,
            error => OrderError::Other(error.to_string()),
        }
    }
}

/// Returns true if an order can continue after one of its requests failed. The order may have completed despite the
/// failure (RFC 8555, 7.4), so the caller fetches the order again. `result` is the outcome of that fetch. A permanent
/// error there means that the server no longer knows the order or the account.
fn can_continue(result: &Result<&OrderState, instant_acme::Error>) -> bool {
    match result {
        Ok(state) => state.status != OrderStatus::Invalid,
        Err(instant_acme::Error::Api(problem)) => is_transient(problem),
        Err(_) => true,
    }
}

fn is_transient(problem: &Problem) -> bool {
    problem.status.is_some_and(|status| status >= 500)
        || problem.r#type.as_deref().is_some_and(|t| TRANSIENT_ERRORS.contains(&t))
}

/// Selects a challenge that the server offers: TLS-ALPN-01 if `prefer_tls`, otherwise HTTP-01, with the other as a
/// fallback.
fn select_challenge<'a>(
    authorization: &'a mut AuthorizationHandle<'a>,
    prefer_tls: bool,
) -> Option<ChallengeHandle<'a>> {
    let has = |kind: &ChallengeType| authorization.challenges.iter().any(|one| one.r#type == *kind);
    let mut kinds = [ChallengeType::Http01, ChallengeType::TlsAlpn01];
    if prefer_tls {
        kinds.reverse();
    }
    let kind = kinds.into_iter().find(has)?;
    authorization.challenge(kind)
}

/// HTTP-01 needs port 80, which may be closed, so orders switch between HTTP-01 and TLS-ALPN-01 after each failure.
fn is_turn_of_tls(order: &CertificateOrder) -> bool {
    order.failures % 2 == 1
}

fn uses_tls(open: &OpenOrder) -> bool {
    open.answers.keys().any(|key| key.ends_with(ca::ACME_PORT_SUFFIX))
}

/// Returns the start of the message for a failure of the open order. TLS-ALPN-01 can never pass a proxy that terminates
/// TLS, so its error must not hide that of the attempt before it.
fn earlier_cause(order: &CertificateOrder) -> String {
    // A postponement has replaced the earlier error, or already includes it.
    if is_turn_of_tls(order) && order.postponements == 0 && order.open.as_ref().is_some_and(uses_tls) {
        return format!("{}; TLS-ALPN-01 also failed: ", order.error);
    }
    String::new()
}

/// Parses a certificate ID of the form `KEY_ID.SERIAL` (RFC 9773).
pub(crate) fn parse_identifier(id: &str) -> Option<CertificateIdentifier<'_>> {
    let (key_id, serial) = id.split_once('.')?;
    Some(CertificateIdentifier { authority_key_identifier: key_id.into(), serial: serial.into() })
}

// === impl OrderDriver ===

impl OrderDriver<'_> {
    /// Orders a certificate for a host, or resumes its open order. A failure is recorded for a later retry.
    pub(crate) async fn drive(&self, host: &str) {
        let retry_after = RetryAfter::default();
        let mut result = self.order(host, false, &retry_after).await;
        let mut context = self.stored_order(host).as_ref().map(earlier_cause).unwrap_or_default();
        // DNS-01 is only the fallback, for two reasons. The DNS provider may not manage this host's zone. Also, DNS-01
        // can make the host unreachable: a wildcard DNS record does not match the host while the challenge record
        // `_acme-challenge.HOST` exists (RFC 4592, 2.2.2).
        if let Err(OrderError::Unreachable(reason)) = &result {
            context = format!("{context}{reason}; DNS-01 also failed: ");
            result = self.order(host, true, &retry_after).await;
        }
        let failure = match result {
            Ok(()) => return tracing::info!(host, "obtained a new certificate"),
            Err(OrderError::StoreWrite(error)) => {
                return tracing::debug!(host, %error, "failed to store the ACME order; the leader will retry");
            }
            Err(failure) => failure,
        };
        self.record_failure(host, &context, &failure, &retry_after).await;
    }

    /// Records a failed attempt and schedules the retry. The message starts with `context`.
    async fn record_failure(&self, host: &str, context: &str, failure: &OrderError, retry_after: &RetryAfter) {
        let reason = format!("{context}{failure}");
        let next = if self.policy().is_ok() { ", will retry" } else { "" };
        tracing::warn!(host, "failed to obtain a certificate{next}: {reason}");
        let error_type = if let OrderError::Rejected(problem) = failure { problem.r#type.as_deref() } else { None };
        // Let's Encrypt also returns `RATE_LIMITED` when it is overloaded, but then with status 503. The long
        // `RATE_LIMIT_BACKOFF` does not apply in that case.
        let backoff =
            (error_type == Some(RATE_LIMITED) && !retry_after.was_unavailable()).then_some(RATE_LIMIT_BACKOFF);
        let delay =
            if matches!(failure, OrderError::Processing) { retry_after.latest() } else { retry_after.when_busy() };
        let is_closed = matches!(failure, OrderError::Rejected(_) | OrderError::Invalidated | OrderError::Dns(_));
        let ends_at = expiry_of(host, self.existing);
        let note = self.update_cluster(|cluster, now| {
            let order = cluster.acme.orders.get(host).cloned().unwrap_or_default();
            let order = match delay {
                Some(delay) => record_postponement(&order, reason.clone(), delay, ends_at, now),
                None => record_failure(&order, reason.clone(), is_closed, backoff, ends_at, now),
            };
            let mut cluster = with_order(cluster, host, Some(order));
            if error_type == Some(NO_ACCOUNT) {
                // The next order creates a new account.
                cluster.acme.account = None;
            }
            cluster
        });
        if let Err(error) = note.await {
            tracing::debug!(host, %error, "cannot record why the certificate order failed");
        }
    }

    /// Ensures that the account exists before several orders need it concurrently. On failure, records the error for
    /// every host.
    pub(crate) async fn ensure_account(&self, hosts: &[String]) -> bool {
        let retry_after = RetryAfter::default();
        let account = match self.policy() {
            Ok(policy) => self.account(&policy, &retry_after).await.map(drop),
            Err(failure) => Err(failure),
        };
        match &account {
            Ok(()) => {}
            Err(OrderError::StoreWrite(error)) => {
                tracing::debug!(%error, "failed to store the ACME account; the leader will retry")
            }
            Err(failure) => {
                futures::future::join_all(hosts.iter().map(|host| self.record_failure(host, "", failure, &retry_after)))
                    .await
                    .clear()
            }
        }
        account.is_ok()
    }

    /// Makes one attempt to obtain the host's certificate. If `is_fallback` is set, starts a new order with a DNS-01
    /// challenge instead of resuming the open order.
    async fn order(&self, host: &str, is_fallback: bool, retry_after: &RetryAfter) -> Result<(), OrderError> {
        let policy = self.policy()?;
        let account = self.account(&policy, retry_after).await?;
        let known = self.stored_order(host);
        let needs_dns = is_fallback || host.starts_with("*.");
        let (mut order, open) = match known.unwrap_or_default().open.filter(|_| !is_fallback) {
            Some(open) => match account.order(open.url.clone()).await {
                Err(instant_acme::Error::Api(problem)) if is_transient(&problem) => {
                    return Err(OrderError::Delayed(problem));
                }
                order => (order?, open),
            },
            None => self.begin(&account, &policy.directory, host, needs_dns, retry_after).await?,
        };
        let has_fallback =
            !needs_dns && open.dns_record.is_none() && AcmeSettings::of(&self.store.local()).dns.is_some();
        let pem = match self.finish(host, &mut order, &open).await {
            Err(OrderError::Rejected(problem))
                if retry_after.when_busy().is_some() || can_continue(&order.refresh().await) =>
            {
                return Err(OrderError::Delayed(problem));
            }
            Err(error @ (OrderError::Rejected(_) | OrderError::Invalidated)) if has_fallback => {
                return Err(OrderError::Unreachable(error.to_string()));
            }
            pem => pem?,
        };
        let data = Data::of_secret(pem.into_bytes()).map_err(|error| OrderError::Other(error.to_string()))?;
        let secret: SecretId = self.seams.rand.id25().parse().expect("id25 returns a valid ID");
        let kept = |state: &Snapshot, now| match discard_for_removed_copy(state, host, self.existing, now) {
            Some(discarded) => Ok(discarded),
            None => store_certificate(state, host, &policy.directory, data.clone(), secret.clone(), now),
        };
        self.write(kept).await
    }

    /// Completes an order and returns the certificate with its key.
    async fn finish(&self, host: &str, order: &mut Order, open: &OpenOrder) -> Result<String, OrderError> {
        // A previous leader may have advanced the order already.
        if order.state().status == OrderStatus::Pending {
            if let Some(record) = &open.dns_record {
                let client = self.dns_client().await?;
                client.publish(record, &self.dns_lock).await.map_err(OrderError::Dns)?;
            }
            self.start_challenges(order, open).await?;
            order.poll_ready(&POLL_POLICY).await?;
        }
        if order.state().status == OrderStatus::Invalid {
            return Err(self.validation_error(order).await);
        }
        if order.state().status == OrderStatus::Ready {
            let request = ca::web_csr(host, &open.key_pem).map_err(|error| OrderError::Other(error.to_string()))?;
            order.finalize_csr(&request).await?;
        }
        let chain = order.poll_certificate(&POLL_POLICY).await?;
        let pem = format!("{}\n{}", chain.trim_end(), open.key_pem);
        ca::WebCertificate::parse(pem.as_bytes()).map_err(|error| {
            OrderError::Other(format!("the ACME server sent an invalid certificate: {}", error.reason()))
        })?;
        Ok(pem)
    }

    fn stored_order(&self, host: &str) -> Option<CertificateOrder> {
        self.store.local().cluster()?.acme.orders.get(host).cloned()
    }

    pub(crate) fn policy(&self) -> Result<AcmePolicy, OrderError> {
        let policy = self.store.local().cluster().and_then(|cluster| cluster.spec.policy.acme.clone());
        policy.ok_or_else(|| OrderError::Other("no ACME server is configured any more".into()))
    }

    /// Returns a client for the swarm's DNS provider.
    pub(crate) async fn dns_client(&self) -> Result<DnsClient, OrderError> {
        let state = self.store.local();
        let settings = AcmeSettings::of(&state);
        let none = "a DNS-01 challenge is required, but there is no DNS provider: set \
             `swarmlite swarm update --acme-dns-provider`";
        let credentials = settings.dns_credentials(&state).and_then(|found| found.ok_or_else(|| none.to_owned()));
        let credentials = credentials.map_err(OrderError::Dns)?;
        Ok(DnsClient::new(self.seams, credentials, settings.resolvers).await)
    }

    /// Returns the swarm's ACME account, creating it if necessary.
    pub(crate) async fn account(&self, policy: &AcmePolicy, retry_after: &RetryAfter) -> Result<Account, OrderError> {
        let https = Box::new(AcmeHttpClient::new(policy, self.seams, retry_after.clone()).await);
        let state = self.store.local();
        let known = state.cluster().and_then(|cluster| cluster.acme.account.clone());
        if let Some(known) = known.filter(|known| known.directory == policy.directory) {
            let credentials = serde_json::from_str(&known.credentials);
            let credentials = credentials
                .map_err(|error| OrderError::Other(format!("internal error: invalid stored ACME account: {error}")))?;
            return Ok(Account::builder_with_http(https).from_credentials(credentials).await?);
        }
        let contact = policy.email.as_ref().map(|email| format!("mailto:{email}"));
        let contact: Vec<&str> = contact.iter().map(String::as_str).collect();
        let new = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
        let directory = policy.directory.clone();
        let external = AcmeSettings::of(&state).external_account(&state).map_err(OrderError::Other)?;
        let external = external.map(|external| ExternalAccountKey::new(external.key_id, &external.key));
        let (account, credentials) =
            Account::builder_with_http(https).create(&new, directory.clone(), external.as_ref()).await?;
        let credentials = serde_json::to_string(&credentials).map_err(|error| OrderError::Other(error.to_string()))?;
        let account_of = AcmeAccount { directory, credentials };
        self.update_cluster(|cluster, _| {
            let mut cluster = cluster.clone();
            cluster.acme.account = Some(account_of.clone());
            // The open orders belong to the previous account.
            cluster.acme.orders.clear();
            cluster
        })
        .await?;
        Ok(account)
    }

    /// Sends the current contact address to the ACME server, if the account exists. Orders do not depend on the result.
    pub(crate) async fn update_contact(&self) {
        let known = self.store.local().cluster().and_then(|cluster| cluster.acme.account.clone());
        let has_account = |policy: &AcmePolicy| known.is_some_and(|known| known.directory == policy.directory);
        let Some(policy) = self.policy().ok().filter(has_account) else { return };
        let contact = policy.email.as_ref().map(|email| format!("mailto:{email}"));
        let result = match self.account(&policy, &RetryAfter::default()).await {
            Ok(account) => account.update_contacts(contact.as_deref().as_slice()).await.map_err(OrderError::from),
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            tracing::warn!("the ACME account keeps its contact address until --acme-email changes again: {error}");
        }
    }

    /// Opens an order and stores its challenge response. For HTTP-01 and TLS-ALPN-01, the nodes' HTTP proxies serve the
    /// response. For DNS-01, the leader publishes it as a TXT record.
    async fn begin(
        &self,
        account: &Account,
        directory: &str,
        host: &str,
        needs_dns: bool,
        retry_after: &RetryAfter,
    ) -> Result<(Order, OpenOrder), OrderError> {
        let domain = host.trim_start_matches("*.");
        let mut location = None;
        if needs_dns {
            let client = self.dns_client().await?;
            location = Some(client.locate(domain).await.map_err(OrderError::Dns)?);
        }
        let mut order = self.new_order(account, directory, host, retry_after).await?;
        let prefer_tls = self.stored_order(host).as_ref().is_some_and(is_turn_of_tls);
        let (mut answers, mut dns_record) = (BTreeMap::new(), None);
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if let Some((name, zone)) = location.clone() {
                // The server may reuse an earlier validation.
                if authorization.status != AuthorizationStatus::Pending {
                    continue;
                }
                let none = || OrderError::Dns("the ACME server offers no DNS-01 challenge".into());
                let response = authorization.challenge(ChallengeType::Dns01).ok_or_else(none)?.key_authorization();
                dns_record = Some(ChallengeRecord {
                    domain: domain.to_owned(),
                    name,
                    zone,
                    key_authorization: response.as_str().to_owned(),
                    value: response.dns_value(),
                    created_at: Timestamp::from_unix(self.seams.clock.unix_now()),
                });
            } else {
                let is_pending = authorization.status == AuthorizationStatus::Pending;
                let Some(challenge) = select_challenge(&mut authorization, prefer_tls) else {
                    if is_pending {
                        let reason = "the ACME server offers neither an HTTP-01 nor a TLS-ALPN-01 challenge";
                        return Err(OrderError::Unreachable(reason.into()));
                    }
                    continue;
                };
                let is_tls = challenge.r#type == ChallengeType::TlsAlpn01;
                let key = if is_tls { format!("{host}{}", ca::ACME_PORT_SUFFIX) } else { challenge.token.clone() };
                answers.insert(key, challenge.key_authorization().as_str().to_owned());
            }
        }
        let key_pem = ca::generate_web_key().map_err(|error| OrderError::Other(error.to_string()))?;
        let open = OpenOrder { url: order.url().to_owned(), key_pem, answers, dns_record };
        self.update_cluster(|cluster, _| {
            let known = cluster.acme.orders.get(host).cloned().unwrap_or_default();
            let mut cluster = with_order(cluster, host, Some(CertificateOrder { open: Some(open.clone()), ..known }));
            cluster.acme.dns_records.extend(open.dns_record.clone());
            cluster
        })
        .await?;
        Ok((order, open))
    }

    /// Creates an order. For a renewal, sets the `replaces` field to the old certificate. Some servers exempt such
    /// orders from rate limits (RFC 9773, 5).
    async fn new_order(
        &self,
        account: &Account,
        directory: &str,
        host: &str,
        retry_after: &RetryAfter,
    ) -> Result<Order, instant_acme::Error> {
        let hosts = [Identifier::Dns(host.to_owned())];
        if let Some(old) = replaced_id(host, directory, self.existing).and_then(parse_identifier) {
            match account.new_order(&NewOrder::new(&hosts).replaces(old)).await {
                Ok(order) => return Ok(order),
                Err(instant_acme::Error::Api(problem)) if is_transient(&problem) => return Err(problem.into()),
                Err(error) if retry_after.when_busy().is_some() => return Err(error),
                // The server does not support the `replaces` field, does not know the old certificate, or has already
                // replaced that certificate.
                Err(error) => tracing::debug!(host, %error, "ACME renewal order failed; retrying as a new order"),
            }
        }
        account.new_order(&NewOrder::new(&hosts)).await
    }

    /// Tells the server that the challenges are ready for validation.
    async fn start_challenges(&self, order: &mut Order, open: &OpenOrder) -> Result<(), OrderError> {
        let prefer_tls = uses_tls(open);
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let missing = match open.dns_record {
                Some(_) => "the ACME server offers no DNS-01 challenge",
                None => "the ACME server offers neither an HTTP-01 nor a TLS-ALPN-01 challenge: use another server",
            };
            let challenge = match open.dns_record {
                Some(_) => authorization.challenge(ChallengeType::Dns01),
                None => select_challenge(&mut authorization, prefer_tls),
            };
            let mut challenge = challenge.ok_or_else(|| OrderError::Other(missing.into()))?;
            // A previous leader may have started the validation already.
            if challenge.status == ChallengeStatus::Pending {
                challenge.set_ready().await?;
            }
        }
        Ok(())
    }

    /// Returns the challenge's validation error, which the order itself does not include.
    async fn validation_error(&self, order: &mut Order) -> OrderError {
        let mut authorizations = order.authorizations();
        while let Some(Ok(mut authorization)) = authorizations.next().await {
            let Ok(state) = authorization.refresh().await else { continue };
            if let Some(problem) = state.challenges.iter().find_map(|one| one.error.clone()) {
                return OrderError::Rejected(problem);
            }
        }
        OrderError::Invalidated
    }

    pub(crate) async fn update_cluster(
        &self,
        change: impl Fn(&Cluster, Timestamp) -> Cluster,
    ) -> Result<(), OrderError> {
        let updated = |state: &Snapshot, now| {
            let mut tx = Transaction::new(now);
            tx.update(change(state.cluster().ok_or("internal error: the swarm's settings are missing")?, now));
            Ok(tx)
        };
        self.write(updated).await
    }

    /// Proposes a transaction built from the latest state, retrying on conflicts.
    async fn write(
        &self,
        build: impl Fn(&Snapshot, Timestamp) -> Result<Transaction, String>,
    ) -> Result<(), OrderError> {
        let mut retries = 0;
        loop {
            let tx = build(&self.store.local(), Timestamp::from_unix(self.seams.clock.unix_now()))
                .map_err(OrderError::Other)?;
            match self.store.propose(tx).await {
                Ok(_) => return Ok(()),
                Err(ProposeError::Conflict(_)) if retries < WRITE_RETRIES_MAX => retries += 1,
                Err(error) => return Err(error.into()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    #[test]
    fn failure_of_tls_alpn_keeps_the_error_of_http() {
        let (mut order, mut errors) = (CertificateOrder::default(), Vec::new());
        for attempt in 1..=4 {
            let key = if is_turn_of_tls(&order) { format!("a.org{}", ca::ACME_PORT_SUFFIX) } else { "token".into() };
            let answers = [(key, String::new())].into();
            order.open = Some(OpenOrder { url: String::new(), key_pem: String::new(), answers, dns_record: None });
            order =
                record_failure(&order, format!("{}e{attempt}", earlier_cause(&order)), true, None, None, Timestamp(0));
            errors.push(order.error.clone());
        }
        assert_eq!(errors, ["e1", "e1; TLS-ALPN-01 also failed: e2", "e3", "e3; TLS-ALPN-01 also failed: e4"]);
    }

    // Promise: certificate-failed
    #[test]
    fn order_continues_until_invalid_or_unknown() {
        let problem = |kind: &str, status: Option<u16>| -> Result<Value, Value> {
            Err(json!({"type": format!("urn:ietf:params:acme:error:{kind}"), "detail": "no", "status": status}))
        };
        let order = |status: &str| -> Result<Value, Value> {
            Ok(json!({"status": status, "authorizations": [], "finalize": "https://ca/finalize"}))
        };
        for (result, expected) in [
            (order("pending"), true),
            (order("processing"), true),
            (order("valid"), true),
            (order("invalid"), false),
            (problem("serverInternal", None), true),
            (problem("badNonce", Some(400)), true),
            (problem("rateLimited", Some(429)), true),
            (problem("unheardOf", Some(503)), true),
            (problem("malformed", Some(404)), false),
            (problem("unauthorized", Some(403)), false),
            (problem("accountDoesNotExist", Some(400)), false),
        ] {
            let text = format!("{result:?}");
            let state: Result<OrderState, _> = result.map(|state| from_value(state).unwrap());
            let result = state.as_ref().map_err(|problem| from_value::<Problem>(problem.clone()).unwrap().into());
            assert_eq!(can_continue(&result), expected, "{text}");
        }
        assert!(can_continue(&Err(instant_acme::Error::Str("no answer"))));
    }
}
