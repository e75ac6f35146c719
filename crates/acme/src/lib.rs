//! Orders certificates for the hosts of routes, from an authority that browsers trust (ACME, RFC 8555).
//!
//! **Owns** what is said to the authority, and in which order that is written down: each step is in the state before the next is taken,
//! so that a leader which dies leaves an order that the next one goes on with.
//!
//! **Must never** decide which hosts need a certificate (`control::certificates` does), or answer the authority at a host: the nodes that
//! take requests do.

#![forbid(unsafe_code)]

mod authority;
mod order;
mod question;
mod retry_after;

use control::certificates::{Certificate, Due, due, forget, ordered_from};
use control::renewal::Renewal;
use futures::StreamExt as _;
use instant_acme::CertificateIdentifier;
use model::{DependencyId, DependencySpec, PayloadId, Timestamp};
use order::Orders;
use seams::Seams;
use std::collections::BTreeMap;
use std::time::Duration;
use store::{Kind, Snapshot, StoreClient};
use tokio::time::{Instant, timeout_at};

/// Between two looks, whatever changes.
const PACE: Duration = Duration::from_secs(1);
/// The same while nothing can be written.
const UNWRITTEN_PAUSE: Duration = Duration::from_secs(10);
/// The longest time between two looks: clocks are set, too.
const LOOK_EVERY: Duration = Duration::from_secs(3600);

/// Certificates that were read, so that none is read twice.
type Read = BTreeMap<PayloadId, Certificate>;

/// Has all hosts of routes have certificates, until dropped. Only the leader may do it; `store` takes proposals in its term alone.
pub async fn run(store: &dyn StoreClient, seams: &Seams) {
    let (mut changes, mut read) = (store.changes(), Read::new());
    loop {
        let began = Instant::now();
        while changes.try_next().is_some() {}
        let now = Timestamp::from_unix(seams.clock.unix_now());
        let state = store.local();
        read = certificates(&state, read);
        let there: Vec<_> = read.values().cloned().collect();
        let orders = Orders { store, seams, there: &there };
        let Due { hosts, questions, next } = due(&state, &there, now);
        // What an authority has yet to say may be the reason of an order.
        if questions.is_empty()
            && let Some(change) = forget(&state, &there, now)
        {
            let _next_time = store.propose(change).await;
        }
        let mut pace = PACE;
        if hosts.is_empty() && !questions.is_empty() {
            for answer in orders.ask(questions).await {
                let known = read.values_mut().filter_map(|one| one.renewal.as_mut());
                known.filter(|known| known.id == answer.id).for_each(|known| known.clone_from(&answer));
            }
        } else if hosts.is_empty() {
            let pause = next.map_or(LOOK_EVERY, |next| next.since(now)).min(LOOK_EVERY);
            // Something has changed, or it is time.
            let _either = timeout_at(began + pause, changes.other_than_tasks()).await;
        } else if store.current().await.is_err() || !orders.have_account(&hosts).await {
            // Nothing is asked for that could not be written down.
            pace = UNWRITTEN_PAUSE;
        } else {
            futures::stream::iter(&hosts).for_each_concurrent(None, |host| orders.follow(host)).await;
        }
        tokio::time::sleep_until(began + pace).await;
    }
}

/// The certificates that the swarm has, of which some were read before.
fn certificates(state: &Snapshot, mut before: Read) -> Read {
    let secrets = state.objects_of(Kind::Secret).filter_map(|object| object.dependency());
    let read = secrets.filter(|secret| DependencySpec::is_certificate(&secret.spec)).filter_map(|secret| {
        let id = secret.payload_id();
        let DependencyId::Secret(secret_id) = &secret.id else { return None };
        let known = before.remove(&id).or_else(|| {
            let read = ca::WebCertificate::parse(state.payload(&id)?.data.expose()).ok()?;
            let validity = (Timestamp::from_unix(read.validity.0), Timestamp::from_unix(read.validity.1));
            let id = read.key.end_entity_cert().ok().and_then(|leaf| CertificateIdentifier::try_from(leaf).ok());
            let renewal = id.map(|id| Renewal::of(id.to_string()));
            Some(Certificate { secret: secret_id.clone(), names: read.names, validity, ordered_from: None, renewal })
        })?;
        // A label may have changed since.
        Some((id, Certificate { ordered_from: ordered_from(&secret.spec).cloned(), ..known }))
    });
    read.collect()
}
