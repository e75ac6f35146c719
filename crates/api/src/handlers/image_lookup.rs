//! Looks up all images of a deployment (`POST /swarmlite/images/resolve`), or one image for a client of Docker's API.
//!
//! The sources are, in this order: the pushed images, the registry with the client's login or none, the registry with
//! a login that a service of the stack has stored, and the registry with each node's own login. The time limits of the
//! steps add up to 40 s, and the client waits for 60 s.
//!
//! An image that a service already has costs no pull: see [`known`].

mod evidence;
mod known;
mod rebuilds;

use crate::Api;
use crate::state::repository::repository;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use control::backup_settings::credentials;
use control::change::image;
use docker_api::{Failure, ImageLookupRequest, ResolvedImage};
use evidence::{Evidence, is_refusal, resolved, unresolved};
use features::access::image_name;
use features::backed_up_images;
use futures::{StreamExt as _, stream};
use http::{HeaderMap, HeaderValue};
use known::KnownImages;
use model::{
    Digest, ImageAccess, ImageQuery, ImageReference, NodeId, NodeState, RegistryAnswer, RegistryAuth, STACK_LABEL,
    Service,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::Snapshot;
use tokio::time::{Instant, timeout, timeout_at};

/// The time for all lookups through this manager's engine.
const REGISTRIES_TIMEOUT: Duration = Duration::from_secs(20);
/// A request stops querying a registry after this many consecutive timeouts.
const TIMEOUTS_MAX: u32 = 2;
/// The number of different stored logins that are tried for one image.
const STORED_LOGINS_MAX: usize = 3;
/// The time for asking all nodes.
const NODES_TIMEOUT: Duration = Duration::from_secs(15);
/// The number of nodes that are asked concurrently.
const CONCURRENT_NODES: usize = 32;
/// How long a node may take to answer an empty query.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the managers may take to list their pushed images.
const MANAGERS_TIMEOUT: Duration = Duration::from_secs(5);

/// An image's reference, and the login that the client sent for it.
type Wanted = (String, Option<RegistryAuth>);

/// The state of one request.
struct Lookup<'a> {
    api: &'a Api,
    /// The client's view of the state.
    view: &'a Snapshot,
    /// The services in that view whose logins may be used.
    services: Vec<&'a Service>,
    /// The end of [`REGISTRIES_TIMEOUT`].
    deadline: Instant,
    /// The consecutive timeouts of each registry.
    timeouts: Mutex<BTreeMap<String, u32>>,
}

/// `POST /swarmlite/images/resolve`
pub(crate) async fn resolve(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let sent: ImageLookupRequest = request.json().await?;
    if sent.images.len() > ImageQuery::IMAGES_MAX {
        let (count, limit) = (sent.images.len(), ImageQuery::IMAGES_MAX);
        return Err(Failure::bad_request(format_args!("cannot look up {count} images: send at most {limit} at once")));
    }
    // A repeated tag is looked up once, so that its services get the same digest.
    let (mut wanted, mut positions): (Vec<Wanted>, Vec<usize>) = Default::default();
    for image in sent.images {
        let image: Wanted = (image.name, convert::registry_auth::parse(&image.auth.0)?);
        let known = wanted.iter().position(|other| *other == image);
        positions.push(known.unwrap_or(wanted.len()));
        wanted.extend(known.is_none().then_some(image));
    }
    let view = api.current_fail_fast().await?;
    let services = view.services().filter(|service| service.spec.labels.get(STACK_LABEL) == Some(&sent.stack));
    let services: Vec<&Service> = services.map(|service| &**service).collect();
    let deadline = Instant::now() + REGISTRIES_TIMEOUT;
    let lookup = Lookup { api, view: &view, services, deadline, timeouts: Mutex::default() };
    let results = lookup.run(&wanted).await?;
    Ok(json(&positions.into_iter().map(|at| &results[at]).collect::<Vec<&ResolvedImage>>()))
}

/// Looks up an image in its registry, with the logins of the services that the client sees. Returns `None` unless one
/// of them has a login for the image's repository, or a digest from it.
pub(crate) async fn resolve_deployed(api: &Api, name: &str, auth: Option<&RegistryAuth>) -> Option<ResolvedImage> {
    let view = api.local_view(features::access::Purpose::Listing).await.ok()?;
    let repository = image_name(name);
    let is_from_repository = |used: &model::ContainerSpec| {
        (used.registry_auth.is_some() || ImageReference::new(&used.image).is_pinned() && !used.is_image_pushed)
            && image_name(&used.image) == repository
    };
    let services = view.services().filter(|service| service.spec.task.container().is_some_and(is_from_repository));
    let mut services: Vec<&Service> = services.map(|service| &**service).collect();
    if services.is_empty() || !ImageReference::new(name).is_valid() {
        return None;
    }
    // Only a few logins are tried, and older ones may have expired.
    services.sort_by_key(|service| std::cmp::Reverse(service.meta.version));
    Some(resolve_for(api, &view, services, name, auth).await)
}

/// Returns whether a client got the digest in `image` through another service's login, so that the tasks of `service`
/// cannot pull it.
pub(crate) async fn needs_other_login(api: &Api, view: &Snapshot, service: &Service, image: &str) -> bool {
    let reference = ImageReference::new(image);
    let (Some(digest), Some(own)) = (reference.digest(), service.spec.task.container()) else { return false };
    let tag = reference.without_digest();
    let has_other_login = view.services().filter_map(|other| other.spec.task.container()).any(|other| {
        other.registry_auth.is_some()
            && other.registry_auth != own.registry_auth
            && image_name(&other.image) == image_name(tag)
    });
    has_other_login
        && resolve_deployed(api, tag, None).await.is_some_and(|found| found.digest == digest)
        && resolve_for(api, view, vec![service], tag, None).await.is_denied
}

/// Looks up an image in its registry, with the logins of `services` and of the nodes.
async fn resolve_for(
    api: &Api,
    view: &Snapshot,
    services: Vec<&Service>,
    name: &str,
    auth: Option<&RegistryAuth>,
) -> ResolvedImage {
    let deadline = Instant::now() + REGISTRIES_TIMEOUT;
    let lookup = Lookup { api, view, services, deadline, timeouts: Mutex::default() };
    let (mut evidence, nodes) = (lookup.ask_manager(name, auth).await, lookup.ready_nodes());
    if !evidence.is_resolved() {
        let _timed_out = timeout(NODES_TIMEOUT, lookup.ask_nodes(&nodes, vec![&mut evidence])).await;
    }
    evidence.conclude(nodes.len())
}

impl Lookup<'_> {
    async fn run(&self, wanted: &[Wanted]) -> Result<Vec<ResolvedImage>, Failure> {
        // A limited user's view lacks the pushed images that only the stack's history uses. They are in no registry,
        // but they are not gone.
        let state = self.api.store()?.local();
        let (mut results, mut lookups) = (Vec::new(), Vec::new());
        let mut pinned: BTreeMap<usize, &Digest> = BTreeMap::new();
        for (at, (name, auth)) in wanted.iter().enumerate() {
            if !ImageReference::new(name).is_valid() {
                results.push(unresolved(name, "invalid reference format"));
                continue;
            }
            let record = ImageReference::new(name).is_pinned().then(|| image::find(&state, name)).flatten();
            pinned.extend(record.map(|record| (at, &record.id)));
            results.push(match image::find(self.view, name) {
                Some(pushed) => resolved(name, &pushed.id, pushed.platforms()),
                None if record.is_some() => unresolved(name, "the image is not among those that the user sees"),
                None => {
                    lookups.push(async move { (at, self.ask_manager(name, auth.as_ref()).await) });
                    ResolvedImage::default()
                }
            });
        }
        let lookups = stream::iter(lookups).buffer_unordered(ImageQuery::CONCURRENT_LOOKUPS);
        let lost = async { if pinned.is_empty() { None } else { self.lost_images(&state).await } };
        let (mut all, lost): (Vec<(usize, Evidence)>, _) = futures::future::join(lookups.collect(), lost).await;
        for (at, _) in pinned.into_iter().filter(|(_, id)| lost.as_ref().is_some_and(|lost| lost.contains(*id))) {
            let reason = "no manager has the data of this pushed image";
            results[at] = ResolvedImage { is_gone: true, ..unresolved(&wanted[at].0, reason) };
        }
        let nodes = self.ready_nodes();
        let open: Vec<&mut Evidence> = all.iter_mut().map(|(_, one)| one).filter(|one| one.needs_nodes()).collect();
        let _timed_out = timeout(NODES_TIMEOUT, self.ask_nodes(&nodes, open)).await;
        for (at, evidence) in all {
            results[at] = evidence.conclude(nodes.len());
        }
        // Limited users cannot inspect the engine's images.
        if self.api.is_admin() {
            rebuilds::detect(self.api, &self.services, &mut results).await;
        }
        Ok(results)
    }

    /// Returns the pushed images that no manager has, and that the leader does not restore from a backup. Returns
    /// `None` unless all managers answer.
    async fn lost_images(&self, state: &Snapshot) -> Option<BTreeSet<Digest>> {
        let mut available = timeout(MANAGERS_TIMEOUT, repository(self.api).ok()?.available()).await.ok()?.ok()?;
        if credentials(state).is_ok() {
            available.extend(backed_up_images::select(state).into_iter().map(|image| image.id.clone()));
        }
        Some(
            state
                .images()
                .map(|image| &image.id)
                .filter(|id| !available.contains(*id))
                .cloned()
                .collect::<BTreeSet<_>>(),
        )
    }

    /// Looks up an image through this manager's engine.
    async fn ask_manager(&self, name: &str, auth: Option<&RegistryAuth>) -> Evidence {
        let first = self.ask_registry(name, auth).await;
        let logins = if auth.is_none() && is_refusal(&first) { self.stored_logins(name) } else { Vec::new() };
        let mut evidence = Evidence::new(name, first, auth.is_some(), self.was_pushed(name));
        for login in logins {
            if !evidence.is_resolved() {
                evidence.add_answer(self.ask_registry(name, Some(login)).await);
            }
        }
        evidence
    }

    /// Returns whether a service of the stack refers to this reference as a pushed image.
    fn was_pushed(&self, name: &str) -> bool {
        let specs = self.services.iter().flat_map(|service| service.specs());
        specs.filter_map(|spec| spec.task.container()).any(|used| used.is_image_pushed && used.image == name)
    }

    /// Returns the logins of the stack's services whose image is in the same repository.
    fn stored_logins(&self, name: &str) -> Vec<&RegistryAuth> {
        let (repository, mut logins) = (image_name(name), Vec::new());
        for container in self.services.iter().filter_map(|service| service.spec.task.container()) {
            let login = container.registry_auth.as_ref().filter(|login| !logins.contains(login));
            logins.extend(login.filter(|_| image_name(&container.image) == repository));
        }
        logins.truncate(STORED_LOGINS_MAX);
        logins
    }

    async fn ask_registry(&self, name: &str, auth: Option<&RegistryAuth>) -> RegistryAnswer {
        let (registry, limit) = (logins::registry_of(name), ImageQuery::LOOKUP_TIMEOUT);
        let silent = || RegistryAnswer::Unknown(format!("the registry did not respond within {limit:?}"));
        let late = || RegistryAnswer::Unknown(format!("the lookup of all images exceeded {REGISTRIES_TIMEOUT:?}"));
        if self.timeouts.lock().get(&registry).is_some_and(|count| *count >= TIMEOUTS_MAX) {
            return silent();
        }
        if Instant::now() >= self.deadline {
            return late();
        }
        let Ok(unchanged) = timeout_at(self.deadline, self.find_unchanged(name, auth)).await else { return late() };
        if let Some(answer) = unchanged {
            self.timeouts.lock().remove(&registry);
            return answer;
        }
        let (path, mut headers) = (format!("/distribution/{name}/json"), HeaderMap::new());
        if let Some(mut value) = auth.and_then(|auth| HeaderValue::from_str(&auth.0).ok()) {
            value.set_sensitive(true);
            headers.insert("x-registry-auth", value);
        }
        let fetch = timeout(limit, self.api.fetch_from_engine(&path, &headers));
        let Ok(response) = timeout_at(self.deadline, fetch).await else { return late() };
        let Ok(response) = response else {
            *self.timeouts.lock().entry(registry).or_default() += 1;
            return silent();
        };
        self.timeouts.lock().remove(&registry);
        match response {
            Ok((status, body)) => engine::registry_answer(status, &body),
            Err(failure) => RegistryAnswer::Unknown(failure.message),
        }
    }

    fn known(&self, name: &str) -> KnownImages {
        KnownImages::of(self.view, &self.services, name)
    }

    /// Returns the answer for an image, if its registry names a digest that one of the services has.
    async fn find_unchanged(&self, name: &str, auth: Option<&RegistryAuth>) -> Option<RegistryAnswer> {
        let known = self.known(name);
        known.digests().next()?;
        known.answer(&self.api.deps().engine.registry_digest(name, auth.map(|auth| auth.0.as_str())).await?)
    }

    /// Returns the ready nodes, starting with those that have tasks of the stack.
    fn ready_nodes(&self) -> Vec<&NodeId> {
        let tasks = self.services.iter().flat_map(|service| self.view.tasks_of_service(&service.id));
        let used: BTreeSet<&NodeId> = tasks.filter_map(|task| task.node_id.as_ref()).collect();
        let ready = self.view.nodes().filter(|node| node.status.state == NodeState::Ready);
        let mut nodes: Vec<&NodeId> = ready.map(|node| &node.id).collect();
        nodes.sort_by_key(|id| !used.contains(id));
        nodes
    }

    /// Adds the nodes' answers to the evidence, for as long as they can change a result.
    async fn ask_nodes(&self, nodes: &[&NodeId], mut open: Vec<&mut Evidence>) {
        let known: Vec<KnownImages> = open.iter().map(|evidence| self.known(&evidence.name)).collect();
        let query = ImageQuery {
            images: open.iter().map(|evidence| evidence.name.clone()).collect(),
            known: known.iter().flat_map(KnownImages::digests).cloned().collect(),
        };
        let calls: Vec<_> = nodes.iter().map(|node| self.ask_node(node, &query)).collect();
        let mut answers = stream::iter(calls).buffer_unordered(CONCURRENT_NODES);
        while open.iter().any(|evidence| evidence.needs_nodes()) {
            let Some(answer) = answers.next().await else { return };
            for (evidence, mut access) in open.iter_mut().zip(answer.unwrap_or_default()) {
                if let Some(RegistryAnswer::Found { digest, .. }) = &access.registry {
                    access.registry = known.iter().find_map(|known| known.answer(digest)).or(access.registry);
                }
                evidence.add_node(access);
            }
        }
    }

    /// Returns `None` if the node does not answer.
    async fn ask_node(&self, node: &NodeId, query: &ImageQuery) -> Option<Vec<ImageAccess>> {
        let swarm = &self.api.deps().swarm;
        // The empty query tells a silent node from a slow registry.
        timeout(SILENCE_TIMEOUT, swarm.image_access(node, &ImageQuery::default())).await.ok()?.ok()?;
        swarm.image_access(node, query).await.ok()
    }
}
