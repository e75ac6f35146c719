//! Tracks the pushes that need chunks which no recorded image may contain. This module does no I/O.
//!
//! The HTTP requests of a push carry no ID, so a *claim* is identified by what its request asked for. A claim is
//! *active* while its client is presumably still there. After that, it stays so that the push can be resumed, but gives
//! way if space is short.

use crate::manifest::digest_of;
use model::Digest;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of claims. Beyond it, the one that stops being active first is dropped.
const MAX_CLAIMS: usize = 1024;

/// The reason for a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A client was told that the manager has these layers, and is now reading the others from its engine.
    Lookup,
    /// A client has announced these chunks, and is uploading those that are missing.
    Upload,
    /// No client has announced these chunks. They were found at startup, or came from another manager, for example.
    Unannounced,
}

impl Kind {
    /// How long a claim stays active after its last request.
    fn active_period(self) -> Duration {
        Duration::from_secs(if self == Kind::Lookup { 15 * 60 } else { 30 })
    }

    /// How long a claim is kept after its last request, if there is enough space.
    fn lifetime(self) -> Duration {
        Duration::from_secs(if self == Kind::Upload { 24 * 3600 } else { 2 * 3600 })
    }
}

/// The chunks that one push needs.
pub(crate) struct Claim {
    pub(crate) kind: Kind,
    pub(crate) chunks: BTreeSet<Digest>,
    /// The time of the last request.
    pub(crate) used_at: Instant,
    /// The number of clients that sent the same request and have not finished.
    clients: usize,
    /// Whether one of the clients has finished. There is then nothing left to resume.
    is_finished: bool,
}

/// The claims on one manager.
#[derive(Default)]
pub(crate) struct Claims {
    by_id: BTreeMap<Digest, Claim>,
    /// The chunks that clients are sending right now. A slow request keeps its claim active.
    receiving: Vec<Digest>,
}

/// Returns the ID of the claim for a request that lists these digests.
pub(crate) fn claim_id<'a>(digests: impl IntoIterator<Item = &'a Digest>) -> Digest {
    let sorted: BTreeSet<&Digest> = digests.into_iter().collect();
    digest_of(sorted.into_iter().map(Digest::hex).collect::<String>().as_bytes())
}

// === impl Claim ===

impl Claim {
    fn is_active(&self, receiving: &[Digest], now: Instant) -> bool {
        let is_receiving = || self.kind == Kind::Upload && receiving.iter().any(|digest| self.chunks.contains(digest));
        self.clients > 0 && (now < self.used_at + self.kind.active_period() || is_receiving())
    }
}

// === impl Claims ===

impl Claims {
    /// Returns each claim with its ID and whether it is active.
    pub(crate) fn iter(&self, now: Instant) -> impl Iterator<Item = (&Digest, &Claim, bool)> {
        self.by_id.iter().map(move |(id, claim)| (id, claim, claim.is_active(&self.receiving, now)))
    }

    /// Creates a claim, or adds a client and its chunks to the existing one.
    pub(crate) fn add(&mut self, id: &Digest, kind: Kind, chunks: impl IntoIterator<Item = Digest>, now: Instant) {
        if self.by_id.len() >= MAX_CLAIMS && !self.by_id.contains_key(id) {
            let first = self.iter(now).min_by_key(|(_, c, is_active)| (*is_active, c.used_at + c.kind.active_period()));
            if let Some(first) = first.map(|(id, ..)| id.clone()) {
                self.by_id.remove(&first);
            }
        }
        let new = Claim { kind, chunks: BTreeSet::new(), used_at: now, clients: 0, is_finished: false };
        let claim = self.by_id.entry(id.clone()).or_insert(new);
        claim.clients = if claim.is_active(&self.receiving, now) { claim.clients + 1 } else { 1 };
        (claim.used_at, claim.is_finished) = (now, false);
        claim.chunks.extend(chunks);
    }

    /// Takes back one call of [`Claims::add`], because its request was refused.
    pub(crate) fn withdraw(&mut self, id: &Digest) {
        if let Some(claim) = self.by_id.get_mut(id) {
            claim.clients = claim.clients.saturating_sub(1);
        }
    }

    pub(crate) fn remove(&mut self, id: &Digest) {
        self.by_id.remove(id);
    }

    pub(crate) fn start_receiving(&mut self, digest: &Digest) {
        self.receiving.push(digest.clone());
    }

    pub(crate) fn stop_receiving(&mut self, digest: &Digest, now: Instant) {
        if let Some(index) = self.receiving.iter().position(|other| other == digest) {
            self.receiving.swap_remove(index);
        }
        self.renew_uploads_of(digest, now);
    }

    /// Makes sure that an uploaded chunk has a claim.
    pub(crate) fn add_uploaded(&mut self, digest: &Digest, now: Instant) {
        if !self.renew_uploads_of(digest, now) {
            self.add(&digest_of(b"unannounced"), Kind::Unannounced, [digest.clone()], now);
        }
    }

    /// Renews the uploads that contain a chunk, and returns whether there are any.
    fn renew_uploads_of(&mut self, digest: &Digest, now: Instant) -> bool {
        let uploads = self.by_id.values_mut().filter(|c| c.kind == Kind::Upload && c.chunks.contains(digest));
        uploads.fold(false, |_, claim| {
            claim.used_at = now;
            true
        })
    }

    /// Ends the claims of one client whose image has been recorded. `lookups` has the ID for the layers of each of the
    /// image's platforms, and `chunks` includes its manifest, so the upload of a different image never matches.
    pub(crate) fn finish(&mut self, lookups: &[Digest], chunks: &BTreeSet<Digest>, now: Instant) {
        for (id, claim) in &mut self.by_id {
            let is_upload = claim.kind == Kind::Upload && claim.chunks.is_subset(chunks);
            let requests = lookups.iter().filter(|lookup| *lookup == id).count().max(usize::from(is_upload));
            if requests > 0 {
                (claim.clients, claim.is_finished) = (claim.clients.saturating_sub(requests), true);
            }
        }
        self.account_for(chunks);
        self.expire(now);
    }

    /// Removes chunks from the unannounced ones, because they turned out to belong to a recorded image.
    pub(crate) fn account_for(&mut self, recorded: &BTreeSet<Digest>) {
        self.by_id.retain(|_, claim| {
            if claim.kind != Kind::Unannounced {
                return true;
            }
            claim.chunks.retain(|digest| !recorded.contains(digest));
            !claim.chunks.is_empty()
        });
    }

    /// Drops the claims whose time is up, and returns whether there were any.
    pub(crate) fn expire(&mut self, now: Instant) -> bool {
        self.drop_inactive(now, |claim| claim.is_finished || claim.used_at + claim.kind.lifetime() <= now)
    }

    /// Drops the inactive claims that match, and returns whether there were any.
    pub(crate) fn drop_inactive(&mut self, now: Instant, matches: impl Fn(&Claim) -> bool) -> bool {
        let before = self.by_id.len();
        self.by_id.retain(|_, claim| claim.is_active(&self.receiving, now) || !matches(claim));
        self.by_id.len() < before
    }
}
