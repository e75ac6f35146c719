//! Tests the decisions about the data that the nodes `a`, `b` and `c` report.

mod takeover;

use super::{Adoption, Deployment, Findings, Refusal, Search};
use crate::data_gate::Consent;
use model::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::{Store, Transaction};

/// The first deployment of stack `shop` with the service `db`. Node `a` is known to have the Compose project, and
/// the project `blog` has port 80 on node `b`. The volume `legacy` is external.
struct Case {
    service: Service,
    findings: Findings,
    directories: BTreeMap<String, Vec<String>>,
    records: Vec<Volume>,
    others: Vec<Service>,
    policy: model::DeploymentPolicy,
    grant: Option<Grant>,
    /// The nodes whose data has not changed.
    unchanged: Vec<NodeId>,
    /// The Compose project that node a has.
    project: &'static str,
    /// The names of the data that the user has released.
    released: Vec<String>,
    /// Whether node c has ever described its engine.
    has_c_reported: bool,
}

fn id(hostname: &str) -> NodeId {
    testing::node(hostname).id
}

fn container(compose: bool) -> ForeignContainer {
    let member = ComposeMember {
        project: "shop".into(),
        service: "db".into(),
        directory: "/srv/shop".into(),
        files: Vec::new(),
    };
    ForeignContainer { name: "shop-db-1".into(), compose: compose.then_some(member), ..ForeignContainer::default() }
}

impl Case {
    fn mounting(source: &str) -> Case {
        let (mut service, kind) =
            (testing::service("shop_db"), if source.starts_with('/') { MountKind::Bind } else { MountKind::Volume });
        service.spec.mode = Mode::Replicated { replicas: 1 };
        service.progress.data.is_compose = true;
        let mount = Mount { kind, source: source.into(), target: "/data".into(), ..Mount::default() };
        Arc::make_mut(&mut service.spec.task).container_mut().unwrap().mounts.push(mount);
        let findings = ["a", "b", "c"].map(|name| (id(name), DataFindings::default())).into();
        let (directories, records, others, grant, unchanged) = Default::default();
        Case {
            service,
            findings,
            directories,
            records,
            others,
            policy: DeploymentPolicy::DEPLOY,
            grant,
            unchanged,
            project: "shop",
            released: Vec::new(),
            has_c_reported: true,
        }
    }

    fn on(&mut self, node: &str) -> &mut DataFindings {
        self.findings.get_mut(&id(node)).unwrap()
    }

    fn data(&mut self, node: &str, source: &str) -> &mut FoundData {
        let found = FoundData { has_data: true, ..FoundData::default() };
        match source.starts_with('/') {
            true => self.on(node).paths.entry(source.into()).or_insert(found),
            false => self.on(node).volumes.entry(source.parse().unwrap()).or_insert(found),
        }
    }

    fn constrain(&mut self, node: &str) {
        let constraints = vec![format!("node.hostname=={node}").parse().unwrap()];
        Arc::make_mut(&mut self.service.spec.task).placement = Some(Placement { constraints, ..Placement::default() });
    }

    fn decide(&self) -> Adoption {
        let (store, mut tx) = (Store::new(), Transaction::new(Timestamp(1)));
        tx.create(testing::cluster());
        for name in ["a", "b", "c"] {
            let mut node = testing::node(name);
            let description = node.description.as_mut().unwrap();
            description.compose_projects.extend((name == "a").then(|| self.project.to_owned()));
            description.compose_services.extend((name == "a").then(|| (self.project.into(), ["db".into()].into())));
            description.engine.version = if name != "c" || self.has_c_reported { "28.3.0" } else { "" }.into();
            let port = ForeignPort { port: 80, project: Some("blog".into()), ..ForeignPort::default() };
            description.foreign_ports.extend((name == "b").then_some(port));
            tx.create(node);
        }
        self.others.iter().for_each(|other| _ = tx.create(other.clone()));
        self.records.iter().for_each(|record| _ = tx.create(record.clone()));
        store.apply(1, &tx).unwrap();
        let deployment = Deployment {
            stack: "shop",
            policy: self.policy,
            checks_held_routes: false,
            directories: &self.directories,
            external_volumes: &["legacy".to_owned()],
            offers_restore: false,
            consent: Consent { released: &self.released, ..Consent::default() },
        };
        let state = store.snapshot();
        let search = Search::new(&state, [&self.service], Some(deployment), self.grant.as_ref()).unwrap();
        let mut questions = search.change_questions(&self.findings);
        questions.retain(|(node, _)| self.unchanged.contains(node));
        search.decide(&self.findings, &questions, Timestamp(2))
    }

    /// Returns the node to which the accepted change ties the service.
    fn home(&self) -> Option<NodeId> {
        let adoption = self.decide();
        assert_eq!(adoption.refusals, []);
        let by_volume = adoption.volumes.iter().find_map(|volume| volume.copy_of(&self.service.spec.name));
        let mut paths = adoption.services.iter().flat_map(|service| service.progress.data.paths.values());
        by_volume.map(|copy| &copy.node).or_else(|| paths.find(|at| !at.is_shared)?.with_data.first()).cloned()
    }

    #[track_caller]
    fn assert_refused(&self, words: &str) {
        let refusals = self.decide().refusals;
        assert!(matches!(&refusals[..], [(_, Refusal::Unsafe(text))] if text.contains(words)), "{refusals:?}");
    }

    /// Checks that the change is refused until the user releases the data with this name.
    #[track_caller]
    fn assert_withheld(&mut self, name: &str) {
        self.assert_refused(&format!("--release-data {name}`"));
        self.released = vec![name.to_owned()];
        assert_eq!(self.decide().refusals, []);
        self.released.clear();
    }

    #[track_caller]
    fn assert_warned(&self, words: &str) {
        let Adoption { warnings, refusals, .. } = self.decide();
        assert!(refusals.is_empty() && warnings.concat().contains(words), "{warnings:?} {refusals:?}");
    }
}

const SOURCES: [&str; 2] = ["shop_rows", "/srv/rows"];

#[test]
fn empty_stack_names_the_project_that_it_leaves_unused() {
    let mut case = Case::mounting("shop_rows");
    assert_eq!(case.decide().other_projects, None);
    case.project = "store";
    assert!(case.decide().other_projects.unwrap().contains("set `name: store`"));
    case.data("a", "shop_rows");
    assert_eq!(case.decide().other_projects, None);
}

// Promise: data-first-deployment
#[test]
fn new_stack_does_not_start_empty_beside_a_stopped_project_with_its_services_and_volumes() {
    let beside = |volume: &str, is_running: bool| {
        let mut case = Case { project: "store", ..Case::mounting("shop_rows") };
        let mut found = ForeignContainer { is_running, ..container(true) };
        found.compose.as_mut().unwrap().project = "store".into();
        found.mounts = vec![ForeignMount { source: volume.into(), target: "/data".into(), ..ForeignMount::default() }];
        case.on("a").similar.push(found);
        case.data("a", volume);
        case
    };
    beside("store_rows", false).assert_withheld("store");
    assert_eq!(beside("store_rows", true).decide().refusals, []);
    assert_eq!(beside("store_records", false).decide().refusals, []);
    Case { policy: DeploymentPolicy::STACK_DEPLOY, ..beside("store_rows", false) }.assert_withheld("store");
}

#[test]
fn silent_node_stops_a_new_stack_only_if_it_may_have_its_data() {
    let silent = |node: &str, project, has_c_reported| {
        let mut case = Case { project, has_c_reported, ..Case::mounting("shop_rows") };
        case.findings.remove(&id(node));
        case
    };
    silent("a", "shop", true).assert_withheld("shop");
    silent("a", "store", true).assert_withheld("store");
    silent("c", "shop", false).assert_withheld("shop");
    silent("c", "shop", true).assert_warned("node c could not be searched");
}

#[test]
fn empty_stack_does_not_take_the_port_of_another_project() {
    let mut case = Case::mounting("shop_rows");
    let publishing = |port| Some(EndpointSpec { ports: vec![testing::port(port)], ..EndpointSpec::default() });
    case.service.spec.endpoint = publishing(81);
    assert_eq!(case.home(), None);
    case.service.spec.endpoint = publishing(80);
    case.assert_refused("set `name: blog`");
    case.policy = model::DeploymentPolicy::STACK_DEPLOY;
    assert_eq!(case.home(), None);
    case.policy = model::DeploymentPolicy::DEPLOY;
    case.data("b", "shop_rows");
    assert_eq!(case.home(), Some(id("b")));
}

#[test]
fn empty_stack_does_not_repeat_the_route_of_another_stack() {
    let (mut case, mut other) = (Case::mounting("shop_rows"), testing::service("store_web"));
    let route = |text: &str| vec![text.parse::<NativeRoute>().unwrap()];
    other.spec.labels.insert(STACK_LABEL.into(), "store".into());
    other.spec.routes = route("shop.test=80");
    case.others.push(other);
    case.service.spec.routes = route("shop.test/api");
    assert_eq!(case.home(), None);
    case.service.spec.routes = route("shop.test=8000");
    case.assert_refused("set `name: store`");
    case.data("b", "shop_rows");
    assert_eq!(case.home(), Some(id("b")));
}

#[test]
fn only_node_with_data_is_used() {
    for source in SOURCES {
        let mut case = Case::mounting(source);
        assert_eq!(case.home(), None);
        case.data("a", source).has_data = false;
        case.data("b", source);
        assert_eq!(case.home(), Some(id("b")));
    }
}

#[test]
fn data_on_several_nodes_stops_only_deploy_until_a_constraint_decides() {
    for source in SOURCES {
        let mut case = Case::mounting(source);
        case.data("a", source);
        case.data("b", source);
        case.assert_refused("has data on nodes a, b");
        case.policy = model::DeploymentPolicy::STACK_DEPLOY;
        case.assert_warned("has data on nodes a, b");
        case.policy = model::DeploymentPolicy::DEPLOY;
        case.constrain("b");
        assert_eq!(case.home(), Some(id("b")));
    }
}

#[test]
fn shared_storage_ties_nothing() {
    for source in SOURCES {
        let mut case = Case::mounting(source);
        case.data("a", source).is_shared = true;
        case.data("b", source).is_shared = true;
        assert_eq!(case.home(), None);
        assert_eq!(case.decide().services[0].progress.data.paths[source].lacking, [id("c")].into());
    }
}

#[test]
fn record_wins_and_the_other_data_is_protected() {
    let mut case = Case::mounting("shop_rows");
    case.data("b", "shop_rows");
    case.records = case.decide().volumes;
    case.data("a", "shop_rows");
    assert_eq!(case.home(), Some(id("b")));
    case.assert_warned("swarmlite volume revert --node a shop_rows");
    assert!(case.decide().volumes[0].copies.iter().any(|copy| copy.node == id("a") && copy.is_foreign()));
}

#[test]
fn running_container_is_a_writer_unless_sharing_is_meant() {
    for source in SOURCES {
        let mut case = Case::mounting(source);
        case.data("a", source).writers = vec![container(false)];
        case.assert_refused("docker stop shop-db-1");
        case.policy = model::DeploymentPolicy::STACK_DEPLOY;
        case.assert_warned("docker stop shop-db-1");
        case.data("a", source).writers = vec![container(true)];
        case.assert_refused("docker compose -p shop stop");
        case.service.spec.labels.insert(labels::VOLUME_SHARED.into(), "true".into());
        assert_eq!(case.home(), Some(id("a")));
        case.service.spec.labels.clear();
        Arc::make_mut(&mut case.service.spec.task).container_mut().unwrap().mounts[0].read_only = true;
        assert_eq!(case.home(), Some(id("a")));
    }
}

#[test]
fn silent_node_stops_only_its_own_project() {
    let mut case = Case::mounting("shop_rows");
    case.findings.remove(&id("b"));
    case.assert_warned("node b could not be searched");
    case.findings.remove(&id("a"));
    case.assert_refused("node a has Compose project shop");
}

#[test]
fn project_directory_and_anonymous_volume_are_adopted() {
    let (mut case, anonymous) = (Case::mounting("shop_data"), "f".repeat(64));
    case.directories.insert("shop_data".into(), vec!["/srv/shop/data".into()]);
    case.data("a", "/srv/shop/data");
    case.data("a", &anonymous);
    let mount = ForeignMount { source: anonymous.clone(), target: "/rows".into(), ..ForeignMount::default() };
    case.on("a").containers.push(ForeignContainer { mounts: vec![mount], ..container(true) });
    let adoption = case.decide();
    let origins: Vec<_> = adoption.volumes.iter().map(|volume| volume.copies[0].origin.clone()).collect();
    assert_eq!(origins, [CopyOrigin::Volume, CopyOrigin::Directory("/srv/shop/data".into())]);
    assert_eq!(adoption.services[0].progress.data.kept_volumes["/rows"].as_str(), anonymous);
}

#[test]
fn limited_user_needs_a_grant_for_a_foreign_volume() {
    for mode in [Mode::Replicated { replicas: 1 }, Mode::Replicated { replicas: 2 }, Mode::Global] {
        let mut case = Case::mounting("shop_rows");
        (case.grant, case.service.spec.mode) = (Some(Grant::default()), mode);
        case.data("a", "shop_rows");
        assert!(matches!(case.decide().refusals[..], [(_, Refusal::Denied(_))]));
        case.grant.as_mut().unwrap().names.insert(GrantedName::Volume, ["shop_rows".parse().unwrap()].into());
        assert_eq!(case.decide().refusals, []);
    }
}

#[test]
fn unanswered_path_is_neither_data_nor_proof_that_there_is_none() {
    let mut case = Case::mounting("/srv/rows");
    case.on("b").unanswered.insert("/srv/rows".into());
    assert_eq!(case.home(), None);
    case.assert_warned("node b could not be searched");
    case.data("c", "/srv/rows");
    assert_eq!(case.home(), Some(id("c")));
    case.on("a").unanswered.insert("/srv/rows".into());
    case.assert_refused("node a has Compose project shop");
}

#[test]
fn external_volume_that_no_node_has_needs_consent() {
    let mut case = Case::mounting("legacy");
    case.assert_withheld("legacy");
    case.data("b", "legacy").has_data = false;
    for case in [case, Case::mounting("shop_rows")] {
        assert_eq!(case.decide().refusals, []);
    }
}
