//! Certificate renewal: when a node renews, and how it requests a certificate from the managers.

use crate::joining::unlock_key;
use crate::service;
use crate::signers::CertificateSigner;
use ca::{Identity, NodeKey};
use model::{Role, UnlockKey};
use rpc::Channels;
use rpc::proto::ca as pb;
use seams::{Backoff, Rand, RandExt as _};
use std::time::Duration;
use store::StoreClient;
use tokio::time::Instant;
use tonic::Status;

/// The maximum interval between certificate checks. Regular checks are needed because the system clock can jump.
pub const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The backoff between failed attempts.
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(250), max: Duration::from_secs(30) };
/// The jitter for renewals that all nodes start simultaneously, such as after a change of the root CA or the validity
/// period.
const RENEWAL_JITTER: Duration = Duration::from_secs(2);
/// The maximum delay before a renewal whose only cause is clock skew. Such renewals are delayed, because each one
/// restarts the connections between managers.
const CLOCK_SKEW_DELAY_MAX: Duration = Duration::from_secs(3600);
/// The tolerance when comparing validity periods, because certificate times are truncated to whole seconds.
const EXPIRY_TOLERANCE: Duration = Duration::from_secs(2);
/// The timeout for one manager's response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for one manager's response if it may have to call external CAs.
const EXTERNAL_CA_REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// The certificate that a node should have, according to its managers. The default applies until a manager has
/// responded.
#[derive(Debug, Clone, Default)]
pub struct DesiredCertificate {
    /// The desired role.
    pub role: Option<Role>,
    /// The Raft log index just before the node's latest promotion. A manager certificate that was approved at or before
    /// this index must be renewed.
    pub granted_after: u64,
    /// The root CA certificates to trust, in PEM format. The last root signs new certificates. Empty if unknown.
    pub roots_pem: String,
    /// Whether the certificate needs an attestation, which proves that a manager approved it. Used with external CAs.
    pub attested: bool,
    /// The desired validity period. Zero if unknown.
    pub expiry: Duration,
}

/// The reason for renewing a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RenewalReason {
    /// The node's role has changed.
    Role,
    /// The certificate predates the node's latest promotion.
    Promotion,
    /// The root CA that signs new certificates has changed.
    Issuer,
    /// Managers now attest certificates, and this one has no attestation.
    Attestation,
    /// The validity period has changed.
    Validity,
    /// The certificate has reached its renewal time.
    Age,
    /// The certificate is not valid yet, because the issuer's clock was ahead. Members of the swarm accept such a
    /// certificate, but other peers, such as a joining node, may reject it.
    NotYetValid,
    /// The certificate's validity starts far in the future. The clocks may have jumped back since it was issued, for
    /// example after a power failure. A new certificate would then be dated in the past, and would expire as soon as
    /// the clocks are corrected. This renewal is therefore delayed, and only a swarm's only node makes it.
    FarInFuture,
}

/// The renewal schedule of a node's certificate, kept between checks.
pub struct RenewalSchedule {
    /// The time of the regular renewal ([`RenewalReason::Age`]), since the Unix epoch.
    renew_at: Duration,
    /// The pending renewal and its earliest time.
    due: Option<(RenewalReason, Instant)>,
    failures: u32,
}

/// Requests a certificate renewal from the managers.
pub struct RenewalClient<'a> {
    /// The local store and signer, while this node is the leader. The leader renews locally, because its certificate
    /// may be too old to open a connection.
    pub local_leader: Option<(&'a dyn StoreClient, &'a CertificateSigner)>,
    /// The channels to the other managers.
    pub channels: &'a Channels,
    /// The addresses of the other managers.
    pub addrs: Vec<String>,
}

/// The result of a renewal.
pub struct RenewalResult {
    /// The new certificate, and the roots to trust.
    pub identity: Identity,
    /// The version of the cluster object on the manager that responded. This is the log index of the object's last
    /// change.
    pub cluster_version: u64,
    /// The swarm's unlock key. Only managers receive it.
    pub unlock_key: Option<UnlockKey>,
}

/// Returns the reason to renew the certificate, if any.
fn renewal_reason(
    identity: &Identity,
    desired: &DesiredCertificate,
    now: Duration,
    renew_at: Duration,
) -> Option<RenewalReason> {
    if desired.role.is_some_and(|role| role != identity.role) {
        return Some(RenewalReason::Role);
    }
    if identity.role == Role::Manager && desired.granted_after > 0 && identity.state_index() <= desired.granted_after {
        return Some(RenewalReason::Promotion);
    }
    if ca::describe_root(&desired.roots_pem).is_some_and(|root| root != *identity.issuer()) {
        return Some(RenewalReason::Issuer);
    }
    if desired.attested && !identity.issuance().is_attested() {
        return Some(RenewalReason::Attestation);
    }
    if !desired.expiry.is_zero() && identity.expiry().abs_diff(desired.expiry) > EXPIRY_TOLERANCE {
        return Some(RenewalReason::Validity);
    }
    let ahead = identity.validity().0.saturating_sub(now);
    if !ahead.is_zero() {
        // If the clocks are behind, the new certificate expires that much earlier than the current one, which may have
        // only a fifth of its lifetime left.
        if ahead < identity.expiry() / 10 {
            return Some(RenewalReason::NotYetValid);
        }
        // A worker could not replace a certificate that expires when the clocks are corrected. It keeps the current
        // one, which all managers accept.
        return (identity.role == Role::Manager).then_some(RenewalReason::FarInFuture);
    }
    (now >= renew_at).then_some(RenewalReason::Age)
}

// === impl RenewalSchedule ===

impl RenewalSchedule {
    /// Creates the schedule for a certificate.
    pub fn new(identity: &Identity, rand: &dyn Rand) -> RenewalSchedule {
        RenewalSchedule { renew_at: identity.renew_at(rand), due: None, failures: 0 }
    }

    /// Resets the schedule after a renewal.
    pub fn renewed(&mut self, identity: &Identity, rand: &dyn Rand) {
        self.renew_at = identity.renew_at(rand);
        self.due = None;
    }

    /// Returns the reason to renew the certificate, if any.
    pub fn reason(&self, identity: &Identity, desired: &DesiredCertificate, now: Duration) -> Option<RenewalReason> {
        renewal_reason(identity, desired, now, self.renew_at)
    }

    /// Clears any pending renewal and returns the delay until the next check.
    pub fn next_check(&mut self, now: Duration) -> Duration {
        self.due = None;
        self.renew_at.saturating_sub(now).clamp(BACKOFF.initial, RENEWAL_CHECK_INTERVAL)
    }

    /// Returns the delay before renewing for this reason. Zero means now.
    pub fn delay_for(&mut self, reason: RenewalReason, rand: &dyn Rand) -> Duration {
        let at = match self.due {
            Some((known, at)) if known == reason => at,
            _ => {
                self.failures = 0;
                let spread = match reason {
                    RenewalReason::Issuer | RenewalReason::Attestation | RenewalReason::Validity => {
                        Duration::from_millis(rand.below(RENEWAL_JITTER.as_millis() as u64))
                    }
                    RenewalReason::FarInFuture => CLOCK_SKEW_DELAY_MAX,
                    RenewalReason::Role
                    | RenewalReason::Promotion
                    | RenewalReason::Age
                    | RenewalReason::NotYetValid => Duration::ZERO,
                };
                Instant::now() + spread
            }
        };
        self.due = Some((reason, at));
        at.saturating_duration_since(Instant::now())
    }

    /// Records that `reason` still applies after a renewal, and returns the delay until the next check. A reason can
    /// persist if the node's [`DesiredCertificate`] is out of date, or if the clocks of the node and the manager
    /// differ. In the second case, renewing again would not help, so the next renewal is postponed.
    pub fn renewal_was_ineffective(&mut self, reason: RenewalReason, identity: &Identity, now: Duration) -> Duration {
        let wait = self.failed(reason);
        let problem = match reason {
            RenewalReason::Age => "already due for renewal",
            RenewalReason::NotYetValid | RenewalReason::FarInFuture => "not valid yet",
            _ => return wait,
        };
        let (from, until) = identity.validity();
        let (begins, ends, clock) = (ca::format_utc(from), ca::format_utc(until), ca::format_utc(now));
        let text = "by this node's clock; check that the clocks of this node and the managers agree";
        tracing::warn!(from = begins, until = ends, clock, "the new node certificate is {problem} {text}");
        // An external CA may backdate a certificate so far that little of its validity remains. Limit the delay, so
        // that the certificate does not expire in the meantime.
        let left = until.saturating_sub(now) / 2;
        let left = if left.is_zero() { CLOCK_SKEW_DELAY_MAX } else { left.max(RENEWAL_CHECK_INTERVAL) };
        let delay = (identity.expiry() / 20).min(CLOCK_SKEW_DELAY_MAX).min(left);
        self.due = Some((reason, Instant::now() + delay));
        delay.min(RENEWAL_CHECK_INTERVAL)
    }

    /// Records a failed attempt and returns the delay before the next one.
    pub fn failed(&mut self, reason: RenewalReason) -> Duration {
        // The backoff does not grow for a role change, because at most one leader election holds up that renewal.
        self.failures = if reason == RenewalReason::Role { 1 } else { self.failures + 1 };
        let wait = BACKOFF.delay(self.failures);
        self.due = Some((reason, Instant::now() + wait));
        wait
    }
}

// === impl RenewalClient ===

impl RenewalClient<'_> {
    /// Requests a new certificate for this node. The managers decide its content.
    ///
    /// # Errors
    /// Returns the error from the last manager that was tried.
    pub async fn renew(&self, current: &Identity, desired: &DesiredCertificate) -> Result<RenewalResult, String> {
        let timeout = if desired.attested { EXTERNAL_CA_REQUEST_TIMEOUT } else { REQUEST_TIMEOUT };
        let key = NodeKey::generate().map_err(|e| e.to_string())?;
        let csr_pem = key.csr_pem().map_err(|e| e.to_string())?;
        let mut last = match self.renew_locally(current, &csr_pem, timeout).await {
            Some(Ok(response)) => return parse_response(current, response, &key),
            Some(Err(status)) => rpc::describe(&status),
            None => "this node does not know the address of any manager".to_owned(),
        };
        for addr in &self.addrs {
            let Ok(channel) = self.channels.manager(addr) else { continue };
            let request = pb::RenewNodeCertificateRequest { csr_pem: csr_pem.clone() };
            let mut client = rpc::node_ca_client(channel);
            match tokio::time::timeout(timeout, client.renew_node_certificate(request)).await {
                Ok(Ok(response)) => {
                    return parse_response(current, response.into_inner(), &key).map_err(|e| format!("{addr}: {e}"));
                }
                Ok(Err(status)) => last = format!("manager {addr}: {}", rpc::describe(&status)),
                Err(_) => last = format!("the manager at {addr} did not respond in time"),
            }
        }
        Err(last)
    }

    async fn renew_locally(
        &self,
        current: &Identity,
        csr_pem: &str,
        timeout: Duration,
    ) -> Option<Result<pb::RenewNodeCertificateResponse, Status>> {
        let (store, signers) = self.local_leader?;
        let renewed = service::renew(store, signers, &current.node_id, csr_pem);
        let timed_out = || Err(Status::deadline_exceeded("signing the certificate timed out on this node, the leader"));
        Some(tokio::time::timeout(timeout, renewed).await.unwrap_or_else(|_elapsed| timed_out()))
    }
}

fn parse_response(
    current: &Identity,
    response: pb::RenewNodeCertificateResponse,
    key: &NodeKey,
) -> Result<RenewalResult, String> {
    let identity = Identity::new(response.certificate_pem, key.key_pem(), response.root_certificate_pem);
    let identity = identity.map_err(|e| e.to_string())?;
    if identity.node_id != current.node_id || identity.cluster_id != current.cluster_id {
        return Err("the manager sent a certificate for a different node or cluster".into());
    }
    let unlock_key = response.unlock_key.and_then(unlock_key);
    Ok(RenewalResult { identity, cluster_version: response.cluster_version, unlock_key })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ca::{CertificateGrant, Csr, LocalCa};
    use control::change::cluster::NewRoot;
    use model::{Cluster, NodeId};
    use proptest::prelude::*;
    use seams::real::OsRand;

    const NOW: Duration = Duration::from_secs(1_800_000_000);

    fn identity(cluster: &Cluster, role: Role, index: u64, now: Duration) -> Identity {
        let key = NodeKey::generate().unwrap();
        let csr = Csr::parse(&key.csr_pem().unwrap()).unwrap();
        let node_id: NodeId = "n".repeat(25).parse().unwrap();
        let grant = CertificateGrant { node_id, role, expiry: cluster.spec.node_cert_expiry };
        let chain = LocalCa::for_cluster(cluster).unwrap().issue_from(index, &csr, &grant, now, &OsRand).unwrap();
        Identity::new(chain, key.key_pem(), cluster.trusted_roots_pem()).unwrap()
    }

    /// Returns the desired certificate that a manager of this cluster would send.
    fn desired(cluster: &Cluster, role: Role) -> DesiredCertificate {
        let (roots_pem, expiry) = (cluster.trusted_roots_pem(), cluster.spec.node_cert_expiry);
        DesiredCertificate { role: Some(role), roots_pem, expiry, ..DesiredCertificate::default() }
    }

    // Promise: cert-renewed
    #[test]
    fn only_listed_reasons_trigger_renewal() {
        let cluster = crate::testing::cluster();
        let manager = identity(&cluster, Role::Manager, 7, NOW);
        let later = manager.renew_at(&OsRand);
        let good = desired(&cluster, Role::Manager);
        let rotating = crate::root_rotation::begin(&cluster, NewRoot::Generated, NOW, &OsRand).unwrap();
        let expiry = |expiry| DesiredCertificate { expiry, ..good.clone() };
        let after = |granted_after| DesiredCertificate { granted_after, ..good.clone() };
        let kept = cluster.spec.node_cert_expiry;
        for (case, reported, now, reason) in [
            ("up to date", good.clone(), NOW, None),
            ("nothing is known yet", DesiredCertificate::default(), NOW, None),
            ("demoted", desired(&cluster, Role::Worker), later, Some(RenewalReason::Role)),
            ("promoted after issuance", after(7), NOW, Some(RenewalReason::Promotion)),
            ("promoted before issuance", after(6), NOW, None),
            ("another root signs", desired(&rotating, Role::Manager), later, Some(RenewalReason::Issuer)),
            (
                "attestations are enabled",
                DesiredCertificate { attested: true, ..good.clone() },
                NOW,
                Some(RenewalReason::Attestation),
            ),
            ("a longer validity", expiry(kept * 2), NOW, Some(RenewalReason::Validity)),
            ("a shorter validity", expiry(kept / 2), NOW, Some(RenewalReason::Validity)),
            ("cut to whole seconds", expiry(kept + Duration::from_millis(900)), NOW, None),
            ("a moment too early", good.clone(), later - Duration::from_secs(1), None),
            ("old enough", good.clone(), later, Some(RenewalReason::Age)),
            (
                "expired long ago, without contact with a manager",
                DesiredCertificate::default(),
                later * 2,
                Some(RenewalReason::Age),
            ),
            ("clock skew within the 1 h backdating", good.clone(), NOW - Duration::from_secs(3600), None),
            (
                "clock skew just beyond the 1 h backdating",
                good.clone(),
                NOW - Duration::from_secs(3601),
                Some(RenewalReason::NotYetValid),
            ),
            (
                "decades of clock skew, without contact with a manager",
                DesiredCertificate::default(),
                NOW / 2,
                Some(RenewalReason::FarInFuture),
            ),
        ] {
            assert_eq!(renewal_reason(&manager, &reported, now, later), reason, "{case}");
        }
        // An attested certificate needs no renewal. The desired expiry is zero, because an external CA chooses the
        // validity period.
        let mut attesting = cluster.clone();
        attesting.security.attestation = Some(ca::generate_attestation_key(&OsRand));
        let attested = self::identity(&attesting, Role::Manager, 7, NOW);
        let reported = DesiredCertificate { attested: true, expiry: Duration::ZERO, ..good.clone() };
        assert_eq!((renewal_reason(&attested, &reported, NOW, later), attested.state_index()), (None, 7));
        // A worker certificate grants no manager access, so it needs no renewal even if it predates `granted_after`.
        let worker = identity(&cluster, Role::Worker, 7, NOW);
        let reported = DesiredCertificate { granted_after: 9, ..desired(&cluster, Role::Worker) };
        assert_eq!(renewal_reason(&worker, &reported, NOW, later), None);
    }

    // Promise: cert-clocks
    #[test]
    fn clock_in_the_past_does_not_shorten_a_workers_certificate() {
        let cluster = crate::testing::cluster();
        let expiry = cluster.spec.node_cert_expiry;
        let reason = |role, behind: Duration| {
            renewal_reason(&identity(&cluster, role, 7, NOW), &desired(&cluster, role), NOW - behind, NOW * 2)
        };
        assert_eq!(reason(Role::Worker, expiry / 20), Some(RenewalReason::NotYetValid));
        assert_eq!((reason(Role::Worker, expiry / 3), reason(Role::Worker, NOW)), (None, None));
        assert_eq!(reason(Role::Manager, expiry / 3), Some(RenewalReason::FarInFuture));
    }

    // Promise: cert-retry
    #[tokio::test(start_paused = true)]
    async fn failures_back_off_and_new_reason_resets() {
        let identity = identity(&crate::testing::cluster(), Role::Worker, 0, NOW);
        let mut renewal = RenewalSchedule::new(&identity, &OsRand);
        assert_eq!(renewal.delay_for(RenewalReason::Age, &OsRand), Duration::ZERO);
        let waits: Vec<Duration> = (0..10)
            .map(|_| {
                let wait = renewal.failed(RenewalReason::Age);
                assert_eq!(renewal.delay_for(RenewalReason::Age, &OsRand), wait);
                wait
            })
            .collect();
        assert_eq!((waits[0], waits[1], waits[9]), (BACKOFF.initial, BACKOFF.initial * 2, BACKOFF.max));
        tokio::time::sleep(BACKOFF.max).await;
        assert_eq!(renewal.delay_for(RenewalReason::Age, &OsRand), Duration::ZERO);
        assert_eq!(renewal.delay_for(RenewalReason::Role, &OsRand), Duration::ZERO, "another reason");
        assert_eq!(
            (renewal.failed(RenewalReason::Role), renewal.failed(RenewalReason::Role)),
            (BACKOFF.initial, BACKOFF.initial),
            "the backoff for a role change does not grow"
        );
        assert!(renewal.delay_for(RenewalReason::Issuer, &OsRand) < RENEWAL_JITTER);
    }

    #[tokio::test(start_paused = true)]
    async fn clock_skew_does_not_cause_rapid_renewals() {
        let mut cluster = crate::testing::cluster();
        // (validity, remaining validity by the node's clock, expected delay)
        let s = Duration::from_secs;
        for (expiry_h, left, delay) in [
            (1, s(1200), s(180)),
            (2160, s(2160 * 360), CLOCK_SKEW_DELAY_MAX),
            (2160, s(3600), s(1800)),
            (1, Duration::ZERO, s(180)),
        ] {
            cluster.spec.node_cert_expiry = s(expiry_h * 3600);
            let late = NOW + cluster.spec.node_cert_expiry - left;
            let identity = identity(&cluster, Role::Worker, 0, NOW);
            let mut renewal = RenewalSchedule::new(&identity, &OsRand);
            assert_eq!(renewal.delay_for(RenewalReason::Age, &OsRand), Duration::ZERO);
            assert_eq!(
                renewal.renewal_was_ineffective(RenewalReason::Age, &identity, late),
                RENEWAL_CHECK_INTERVAL,
                "the clock may be corrected in the meantime"
            );
            assert_eq!(renewal.delay_for(RenewalReason::Age, &OsRand), delay);
            assert_eq!(
                renewal.delay_for(RenewalReason::Role, &OsRand),
                Duration::ZERO,
                "another reason is not delayed"
            );
            assert_eq!(
                renewal.renewal_was_ineffective(RenewalReason::Role, &identity, late),
                BACKOFF.initial,
                "an ineffective renewal for a role change is retried promptly"
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        /// For any validity period, renewal is due at 50–80% of it, which leaves time for retries.
        // Promise: cert-renewed
        #[test]
        fn renewal_is_due_at_50_to_80_percent_of_validity(hours in 1..100_000_u64) {
            let mut cluster = crate::testing::cluster();
            cluster.spec.node_cert_expiry = Duration::from_secs(hours * 3600);
            let identity = identity(&cluster, Role::Worker, 0, NOW);
            let at = identity.renew_at(&OsRand) - NOW;
            let whole = cluster.spec.node_cert_expiry;
            prop_assert!(at >= whole / 2 && at <= whole * 8 / 10, "{:?} of {:?}", at, whole);
        }
    }
}
