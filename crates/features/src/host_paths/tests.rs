//! Tests on which nodes a service may start after a search, and after the later answers of the nodes.

use super::{learn, questions};
use crate::existing_data::{Findings, Search};
use control::volume_location::required_paths;
use model::*;
use std::sync::Arc;
use store::{Store, Transaction};

const PATH: &str = "/srv/site";

/// The answer of a node: `-` lacks the path, `e` has an empty directory, `f` has files, `n` has files on a network file
/// system, and `?` does not answer. A string has one letter for each of the nodes `a`, `b`, `c` and `d`.
fn findings(answers: &str) -> Findings {
    let answered = "abcd".chars().zip(answers.chars()).filter(|(_, answer)| *answer != '?');
    let finding = |(name, answer): (char, char)| {
        let found = FoundData { has_data: answer != 'e', is_shared: answer == 'n', ..FoundData::default() };
        let paths = (answer != '-').then(|| (PATH.to_owned(), found)).into_iter().collect();
        (testing::node(&name.to_string()).id, DataFindings { paths, ..DataFindings::default() })
    };
    answered.map(finding).collect()
}

struct Swarm {
    store: Store,
    service: Service,
}

impl Swarm {
    /// Returns nodes `a`, `b` and `c`, and a Compose service with two replicas that is not stored yet.
    fn new(read_only: bool) -> Swarm {
        let mut service = testing::service("shop_web");
        (service.spec.mode, service.progress.data.is_compose) = (Mode::Replicated { replicas: 2 }, true);
        let mount = Mount { kind: MountKind::Bind, source: PATH.into(), read_only, ..Mount::default() };
        Arc::make_mut(&mut service.spec.task).container_mut().unwrap().mounts.push(mount);
        let swarm = Swarm { store: Store::new(), service };
        swarm.commit(|tx| _ = tx.create(testing::cluster()));
        ["a", "b", "c"].into_iter().for_each(|name| swarm.join(name));
        swarm
    }

    fn commit(&self, edit: impl FnOnce(&mut Transaction)) {
        let mut tx = Transaction::new(Timestamp(1));
        edit(&mut tx);
        self.store.apply(self.store.snapshot().index() + 1, &tx).unwrap();
    }

    fn join(&self, name: &str) {
        self.commit(|tx| _ = tx.create(testing::node(name)));
    }

    fn search(&mut self, answers: &str) -> String {
        let state = self.store.snapshot();
        let search = Search::new(&state, [&self.service], None, None).unwrap();
        let changed = search.decide(&findings(answers), &[], Timestamp(2)).services.pop();
        self.keep(changed)
    }

    fn hear(&mut self, answers: &str) -> String {
        self.keep(learn(&self.store.snapshot(), &self.service, &findings(answers)))
    }

    /// Returns the nodes on which a task may start.
    fn keep(&mut self, changed: Option<Service>) -> String {
        changed.into_iter().for_each(|service| self.service = service);
        let state = self.store.snapshot();
        let paths = required_paths(&state, &self.service, &self.service.spec.task);
        let is_usable = |name: &char| {
            let node = state.node(&testing::node(&name.to_string()).id);
            node.is_some_and(|node| paths.iter().all(|path| path.presence.includes(node)))
        };
        "abcd".chars().filter(is_usable).collect()
    }
}

#[test]
fn search_confines_a_service_to_the_nodes_with_its_path() {
    for (answers, if_read_only, if_written) in [
        ("---", "abc", "abc"),
        ("--?", "abc", "abc"),
        ("ff?", "ab", "ab"),
        ("fe-", "a", "ab"),
        ("-e-", "b", "b"),
        ("nne", "ab", "ab"),
    ] {
        assert_eq!([true, false].map(|ro| Swarm::new(ro).search(answers)), [if_read_only, if_written], "{answers}");
    }
}

#[test]
fn late_node_is_usable_once_it_has_the_same_kind_of_path() {
    for (read_only, first, insufficient, sufficient) in
        [(true, "ff-", "???e", "???f"), (false, "ee-", "???-", "???e"), (false, "nn-", "???f", "???n")]
    {
        let mut swarm = Swarm::new(read_only);
        swarm.search(first);
        swarm.join("d");
        assert_eq!([insufficient, sufficient, "----"].map(|answers| swarm.hear(answers)), ["ab", "abd", "abd"]);
    }
}

#[test]
fn only_nodes_that_are_not_known_to_have_the_path_are_asked() {
    let mut swarm = Swarm::new(true);
    swarm.search("f-?");
    swarm.commit(|tx| _ = tx.create(swarm.service.clone()));
    let expected = ["b", "c"].map(|name| (testing::node(name).id, [PATH.to_owned()].into()));
    assert_eq!(questions(&swarm.store.snapshot()), expected.into());
}

#[test]
fn service_without_a_record_is_confined_once_a_node_has_files() {
    let mut swarm = Swarm::new(true);
    assert_eq!(["e--", "fe-", "?ff"].map(|answers| swarm.hear(answers)), ["abc", "a", "abc"]);
}

#[test]
fn silent_node_keeps_its_path_in_another_search() {
    let mut swarm = Swarm::new(true);
    assert_eq!(["ff-", "?-e"].map(|answers| swarm.search(answers)), ["ab", "a"]);
}

#[test]
fn second_node_with_a_network_file_system_makes_it_shared() {
    let mut swarm = Swarm::new(false);
    swarm.search("n--");
    assert!(!swarm.service.progress.data.paths[PATH].is_shared);
    swarm.hear("?n-");
    assert!(swarm.service.progress.data.paths[PATH].is_shared);
}

#[test]
fn constraint_or_label_releases_the_service() {
    let mut swarm = Swarm::new(false);
    assert_eq!(swarm.search("f--"), "a");
    let mut disposable = swarm.service.clone();
    let constraints = vec!["node.hostname!=a".parse().unwrap()];
    Arc::make_mut(&mut swarm.service.spec.task).placement = Some(Placement { constraints, ..Placement::default() });
    assert_eq!(swarm.keep(None), "abc");
    disposable.spec.labels.insert(OnNodeLoss::LABEL.into(), "start-empty".into());
    assert_eq!(swarm.keep(Some(disposable)), "abc");
}

#[test]
fn stack_copy_starts_with_the_record_of_its_original() {
    let mut swarm = Swarm::new(true);
    let mut copy = Service { spec: swarm.service.spec.clone(), ..testing::service("pr_web") };
    copy.spec.labels.insert(STACK_LABEL.into(), "pr".into());
    swarm.search("-f-");
    let mut cluster = Cluster::clone(swarm.store.snapshot().cluster().unwrap());
    cluster.stack_copies.insert("pr".into(), StackCopy::default());
    swarm.commit(|tx| _ = tx.update(cluster).create(swarm.service.clone()));
    assert_eq!(swarm.keep(Some(copy)), "b");
    assert_eq!(swarm.hear("f?-"), "ab");
}
