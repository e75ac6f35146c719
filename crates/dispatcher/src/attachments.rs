//! Manages attachments, which connect standalone containers to swarm networks. On request from a node's agent, the
//! manager allocates IP addresses and records which container uses each address.

use control::change::attachment::{allocate, sync_reported};
use model::{AddressRequest, AttachmentId, NodeId, ReportedAttachment, Timestamp};
use rpc::proto::dispatcher::{GiveAddressRequest, GiveAddressResponse, ReportPlacesRequest, ReportPlacesResponse};
use seams::{Clock, Rand, RandExt as _};
use store::{ProposeError, ReadError, StoreClient};
use tonic::Status;

/// Maximum attempts per request. A transaction is retried if it conflicts with a concurrent change.
const MAX_ATTEMPTS: usize = 16;
/// Limits on one node's attachments, and on the aliases of one attachment.
const MAX_ATTACHMENTS: usize = 10_000;
const MAX_ALIASES: usize = 64;
/// Maximum length of a container's DNS name.
const MAX_NAME_BYTES: usize = 253;

/// Handles attachment requests. The manager that receives a request validates it and proposes a transaction to the
/// replicated store, as it does for a user's API request.
pub(crate) struct AttachmentHandler<'a> {
    pub(crate) store: &'a dyn StoreClient,
    pub(crate) rand: &'a dyn Rand,
    pub(crate) clock: &'a dyn Clock,
}

// === impl AttachmentHandler ===

impl AttachmentHandler<'_> {
    pub(crate) async fn allocate(
        &self,
        node: &NodeId,
        request: &GiveAddressRequest,
    ) -> Result<GiveAddressResponse, Status> {
        let address_request = parse_address_request(request).ok_or_else(|| {
            Status::invalid_argument("protocol error: the node sent a malformed network ID or IP address")
        })?;
        for attempt in 0..MAX_ATTEMPTS {
            // The first attempt uses this manager's local state, which may be stale. If allocation fails, retry with
            // up-to-date state before rejecting the request.
            let state = if attempt == 0 { self.store.local() } else { self.current().await? };
            let (transaction, address) = match allocate(&state, node, &address_request, self.new_id(), self.now()) {
                Err(_) if attempt == 0 => continue,
                Err(reason) => return Ok(GiveAddressResponse { refusal: reason.to_string(), ..Default::default() }),
                Ok(allocated) => allocated,
            };
            if self.propose(transaction).await? {
                return Ok(GiveAddressResponse { address: address.to_string(), ..Default::default() });
            }
        }
        Err(too_many_conflicts())
    }

    pub(crate) async fn report(
        &self,
        node: &NodeId,
        request: &ReportPlacesRequest,
    ) -> Result<ReportPlacesResponse, Status> {
        let attachments =
            parse_attachments(request).ok_or_else(|| Status::invalid_argument("invalid attachment report"))?;
        let mut state = self.store.local();
        for _ in 0..MAX_ATTEMPTS {
            let transaction = sync_reported(&state, node, &attachments, || self.new_id(), self.now());
            if transaction.is_empty() {
                return Ok(ReportPlacesResponse {});
            }
            self.propose(Some(transaction)).await?;
            state = self.current().await?;
        }
        Err(too_many_conflicts())
    }

    /// Proposes the transaction, if any. Returns `false` on a conflict.
    async fn propose(&self, transaction: Option<store::Transaction>) -> Result<bool, Status> {
        let Some(transaction) = transaction else { return Ok(true) };
        match self.store.propose(transaction).await {
            Ok(_) => Ok(true),
            Err(ProposeError::Conflict(_)) => Ok(false),
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }

    async fn current(&self) -> Result<store::Snapshot, Status> {
        self.store.current().await.map_err(|error: ReadError| Status::unavailable(error.to_string()))
    }

    fn new_id(&self) -> AttachmentId {
        self.rand.id25().parse().expect("id25 generates valid IDs")
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_unix(self.clock.unix_now())
    }
}

fn too_many_conflicts() -> Status {
    Status::aborted("cannot save the container's network attachment: too many conflicting changes")
}

fn parse_address_request(request: &GiveAddressRequest) -> Option<AddressRequest> {
    let address = if request.address.is_empty() { None } else { Some(request.address.parse().ok()?) };
    Some(AddressRequest { network: request.network_id.parse().ok()?, address, is_ipv6: request.ipv6 })
}

/// Decodes and validates the attachments that a node reports. They must be validated because every manager stores them
/// and other nodes receive them.
fn parse_attachments(request: &ReportPlacesRequest) -> Option<Vec<ReportedAttachment>> {
    let read = |bytes: &Vec<u8>| model::persisted::decode::<ReportedAttachment>(bytes).ok();
    let is_name = |name: &String| name.len() <= MAX_NAME_BYTES && !name.chars().any(char::is_control);
    let is_valid = |attachment: &ReportedAttachment| {
        let names = attachment.aliases.iter().chain(attachment.container.iter().flat_map(|c| [&c.id, &c.name]));
        attachment.addresses.len() <= 2 && attachment.aliases.len() <= MAX_ALIASES && names.into_iter().all(is_name)
    };
    let is_within_limit = request.places.len() <= MAX_ATTACHMENTS;
    let attachments: Vec<ReportedAttachment> =
        is_within_limit.then(|| request.places.iter().map(read).collect::<Option<_>>()).flatten()?;
    attachments.iter().all(is_valid).then_some(attachments)
}
