//! When a node gets another certificate, and how it has it from the managers.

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

/// The certificate is looked at this often at least: a clock may be set.
pub const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Between two tries that go on failing.
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(250), max: Duration::from_secs(30) };
/// All nodes are asked to renew at once when the root or the validity changes; they do not all come at once.
const RENEWAL_JITTER: Duration = Duration::from_secs(2);
/// Between two renewals that only a clock that is off asks for, at most: each restarts the connections between managers.
const CLOCK_SKEW_DELAY_MAX: Duration = Duration::from_secs(3600);
/// Certificates are cut to whole seconds.
const EXPIRY_TOLERANCE: Duration = Duration::from_secs(2);
/// For one manager's answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// For one manager's answer where authorities elsewhere may sign, which the manager asks in turn.
const EXTERNAL_CA_REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// What a node's certificate should be, as its managers say. The default is what a node knows that has heard of none.
#[derive(Debug, Clone, Default)]
pub struct DesiredCertificate {
    /// The role that it gives.
    pub role: Option<Role>,
    /// One that was granted from a state of this log index, or of an older one, is not good enough for a manager.
    pub granted_after: u64,
    /// The roots to trust, PEM, of which the last signs; empty when no manager named any.
    pub roots_pem: String,
    /// Managers mark certificates that they grant.
    pub attested: bool,
    /// How long it is valid from its issue; zero when no manager said.
    pub expiry: Duration,
}

/// Why a node gets another certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RenewalReason {
    /// It should have another role.
    Role,
    /// It was made a manager again, and the certificate is from the time before.
    Promotion,
    /// Another root signs now.
    Issuer,
    /// Managers mark certificates now, and this one has no mark.
    Attestation,
    /// Certificates are valid for another time now.
    Validity,
    /// It is old enough.
    Age,
    /// It is from the future: the clock of who signed it was ahead. Members bear with it, others may not.
    NotYetValid,
    /// The same by so much that a new one would be over if it is the clocks of now that are wrong, as after a power cut until they are set.
    FarInFuture,
}

/// When a node's certificate is renewed: what is remembered between two looks.
pub struct RenewalSchedule {
    /// When to renew for age, since the Unix epoch.
    renew_at: Duration,
    /// What is to be done, and not before when.
    due: Option<(RenewalReason, Instant)>,
    failures: u32,
}

/// Whom a member asks for another certificate.
pub struct RenewalClient<'a> {
    /// This node's own part, while it leads. A leader needs no other manager: it signs, or asks who does, and needs no connection for
    /// which its certificate may be too old.
    pub local_leader: Option<(&'a dyn StoreClient, &'a CertificateSigner)>,
    /// The way to the others.
    pub channels: &'a Channels,
    /// Where they are.
    pub addrs: Vec<String>,
}

/// What a renewal brought.
pub struct RenewalResult {
    /// The new certificate, and the roots to trust.
    pub identity: Identity,
    /// Log index of the cluster's last change that the manager knew.
    pub cluster_version: u64,
    /// What a manager's disk is locked under.
    pub unlock_key: Option<UnlockKey>,
}

/// Why another certificate is wanted, if one is.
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
        return Some(if ahead < identity.expiry() / 2 {
            RenewalReason::NotYetValid
        } else {
            RenewalReason::FarInFuture
        });
    }
    (now >= renew_at).then_some(RenewalReason::Age)
}

// === impl RenewalSchedule ===

impl RenewalSchedule {
    /// For a node with this certificate.
    pub fn new(identity: &Identity, rand: &dyn Rand) -> RenewalSchedule {
        RenewalSchedule { renew_at: identity.renew_at(rand), due: None, failures: 0 }
    }

    /// The node has another certificate.
    pub fn renewed(&mut self, identity: &Identity, rand: &dyn Rand) {
        self.renew_at = identity.renew_at(rand);
        self.due = None;
    }

    /// Why another certificate is wanted, if one is.
    pub fn reason(&self, identity: &Identity, desired: &DesiredCertificate, now: Duration) -> Option<RenewalReason> {
        renewal_reason(identity, desired, now, self.renew_at)
    }

    /// No other certificate is wanted: when to look again.
    pub fn next_check(&mut self, now: Duration) -> Duration {
        self.due = None;
        self.renew_at.saturating_sub(now).clamp(BACKOFF.initial, RENEWAL_CHECK_INTERVAL)
    }

    /// How long to wait before another one is asked for: zero for now.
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

    /// There is a new certificate, and the reason for it still holds: when to try again. The session may not have heard yet of what
    /// the manager knows; or the clocks differ, and then the next one will be no better.
    pub fn renewal_was_ineffective(&mut self, reason: RenewalReason, identity: &Identity, now: Duration) -> Duration {
        let wait = self.failed(reason);
        let problem = match reason {
            RenewalReason::Age => "old already",
            RenewalReason::NotYetValid | RenewalReason::FarInFuture => "from the future",
            _ => return wait,
        };
        let (from, until) = identity.validity();
        let (begins, ends, clock) = (ca::format_utc(from), ca::format_utc(until), ca::format_utc(now));
        let text = "by this node's clock; compare it with the managers'";
        tracing::warn!(from = begins, until = ends, clock, "a new certificate is {problem} {text}");
        // An authority elsewhere may begin certificates long ago: one that has an hour left must not be used up by the pause.
        let left = until.saturating_sub(now) / 2;
        let left = if left.is_zero() { CLOCK_SKEW_DELAY_MAX } else { left.max(RENEWAL_CHECK_INTERVAL) };
        let delay = (identity.expiry() / 20).min(CLOCK_SKEW_DELAY_MAX).min(left);
        self.due = Some((reason, Instant::now() + delay));
        delay.min(RENEWAL_CHECK_INTERVAL)
    }

    /// It did not work out: when to try again.
    pub fn failed(&mut self, reason: RenewalReason) -> Duration {
        // A change of role waits for other nodes, which takes no longer than an election.
        self.failures = if reason == RenewalReason::Role { 1 } else { self.failures + 1 };
        let wait = BACKOFF.delay(self.failures);
        self.due = Some((reason, Instant::now() + wait));
        wait
    }
}

// === impl RenewalClient ===

impl RenewalClient<'_> {
    /// Another certificate for the holder of this one, as the managers think it should be.
    ///
    /// # Errors
    /// What the last one said that was asked.
    pub async fn renew(&self, current: &Identity, desired: &DesiredCertificate) -> Result<RenewalResult, String> {
        let timeout = if desired.attested { EXTERNAL_CA_REQUEST_TIMEOUT } else { REQUEST_TIMEOUT };
        let key = NodeKey::generate().map_err(|e| e.to_string())?;
        let csr_pem = key.csr_pem().map_err(|e| e.to_string())?;
        let mut last = match self.renew_locally(current, &csr_pem, timeout).await {
            Some(Ok(response)) => return parse_response(current, response, &key),
            Some(Err(status)) => rpc::describe(&status),
            None => "no manager is known".to_owned(),
        };
        for addr in &self.addrs {
            let Ok(channel) = self.channels.manager(addr) else { continue };
            let request = pb::RenewNodeCertificateRequest { csr_pem: csr_pem.clone() };
            let mut client = rpc::node_ca_client(channel);
            match tokio::time::timeout(timeout, client.renew_node_certificate(request)).await {
                Ok(Ok(response)) => {
                    return parse_response(current, response.into_inner(), &key).map_err(|e| format!("{addr}: {e}"));
                }
                Ok(Err(status)) => last = rpc::describe(&status),
                Err(_) => last = format!("the manager at {addr} did not answer in time"),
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
        let timed_out = || Err(Status::deadline_exceeded("this manager leads, but hears no majority"));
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
        return Err("its certificate is for somebody else".into());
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

    /// What a manager says that agrees with the cluster.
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
            ("all is well", good.clone(), NOW, None),
            ("nothing is known yet", DesiredCertificate::default(), NOW, None),
            ("demoted", desired(&cluster, Role::Worker), later, Some(RenewalReason::Role)),
            ("promoted again since", after(7), NOW, Some(RenewalReason::Promotion)),
            ("promoted before", after(6), NOW, None),
            ("another root signs", desired(&rotating, Role::Manager), later, Some(RenewalReason::Issuer)),
            (
                "certificates are marked",
                DesiredCertificate { attested: true, ..good.clone() },
                NOW,
                Some(RenewalReason::Attestation),
            ),
            ("a longer validity", expiry(kept * 2), NOW, Some(RenewalReason::Validity)),
            ("a shorter one", expiry(kept / 2), NOW, Some(RenewalReason::Validity)),
            ("cut to whole seconds", expiry(kept + Duration::from_millis(900)), NOW, None),
            ("a moment too early", good.clone(), later - Duration::from_secs(1), None),
            ("old enough", good.clone(), later, Some(RenewalReason::Age)),
            (
                "expired long ago, and no manager in sight",
                DesiredCertificate::default(),
                later * 2,
                Some(RenewalReason::Age),
            ),
            ("of a clock that was a little ahead", good.clone(), NOW - Duration::from_secs(3600), None),
            (
                "of one that was far ahead",
                good.clone(),
                NOW - Duration::from_secs(3601),
                Some(RenewalReason::NotYetValid),
            ),
            (
                "the same, and no manager in sight",
                DesiredCertificate::default(),
                NOW / 2,
                Some(RenewalReason::FarInFuture),
            ),
        ] {
            assert_eq!(renewal_reason(&manager, &reported, now, later), reason, "{case}");
        }
        // One that has its mark, and that an authority elsewhere made as long as it pleased.
        let mut attesting = cluster.clone();
        attesting.security.attestation = Some(ca::generate_attestation_key(&OsRand));
        let attested = self::identity(&attesting, Role::Manager, 7, NOW);
        let reported = DesiredCertificate { attested: true, expiry: Duration::ZERO, ..good.clone() };
        assert_eq!((renewal_reason(&attested, &reported, NOW, later), attested.state_index()), (None, 7));
        // A worker's certificate opens no manager's door, whenever it is from.
        let worker = identity(&cluster, Role::Worker, 7, NOW);
        let reported = DesiredCertificate { granted_after: 9, ..desired(&cluster, Role::Worker) };
        assert_eq!(renewal_reason(&worker, &reported, NOW, later), None);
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
            "an election takes no longer"
        );
        assert!(renewal.delay_for(RenewalReason::Issuer, &OsRand) < RENEWAL_JITTER);
    }

    #[tokio::test(start_paused = true)]
    async fn clock_skew_does_not_cause_rapid_renewals() {
        let mut cluster = crate::testing::cluster();
        // (Validity, what is left of it by the node's clock, pause.)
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
                "a clock may be set meanwhile"
            );
            assert_eq!(renewal.delay_for(RenewalReason::Age, &OsRand), delay);
            assert_eq!(
                renewal.delay_for(RenewalReason::Role, &OsRand),
                Duration::ZERO,
                "another reason is not held up"
            );
            assert_eq!(
                renewal.renewal_was_ineffective(RenewalReason::Role, &identity, late),
                BACKOFF.initial,
                "what a session has not heard yet it hears soon"
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        /// However long certificates are valid: between half and four fifths of the time from issue to end, and so always with
        /// time left for trying again.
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
