//! Tests the checks of the authorization invariants: removed and demoted nodes lose their rights (S25), a caller's
//! claims about its identity have no effect (S26), and every RPC is in the authorization table (S27).

use model::*;
use std::sync::Arc;
use store::{Change, Commit, Event, Snapshot, Store, Transaction};
use swarmlite_invariants::*;

fn id<T: std::str::FromStr<Err = InvalidId>>(c: char) -> T {
    c.to_string().repeat(25).parse().unwrap()
}

fn node(c: char, role: Role, raft_id: Option<u64>) -> Node {
    Node {
        id: id(c),
        spec: NodeSpec { role, ..NodeSpec::default() },
        manager: raft_id.map(|raft_id| ManagerStatus { raft_id, addr: "10.0.0.1:2377".into() }),
        ..testing::node("h1")
    }
}

fn cluster(removed: &[char]) -> Cluster {
    Cluster { removed_nodes: removed.iter().map(|c| (id(*c), Timestamp(u64::MAX))).collect(), ..testing::cluster() }
}

#[derive(Default)]
struct Fixture {
    store: Store,
    index: u64,
}

impl Fixture {
    /// Creates manager `m`, worker `w`, demoted manager `d` (still in the Raft group) and removed node `r`.
    fn new() -> Fixture {
        let mut fixture = Fixture::default();
        fixture.commit(vec![
            Change::Put(cluster(&['r']).into()),
            Change::Put(node('m', Role::Manager, Some(1)).into()),
            Change::Put(node('w', Role::Worker, None).into()),
            Change::Put(node('d', Role::Worker, Some(2)).into()),
        ]);
        fixture
    }

    fn commit(&mut self, changes: Vec<Change>) -> (Snapshot, Arc<Commit>, Snapshot) {
        let (before, mut stream) = (self.store.snapshot(), self.store.changes());
        self.index += 1;
        self.store.apply(self.index, &Transaction { at: Timestamp(1), changes, ..Transaction::default() }).unwrap();
        let Some(Event::Commit(commit)) = stream.try_next() else { panic!("nothing was changed") };
        (before, commit, self.store.snapshot())
    }

    fn violations(&mut self, changes: Vec<Change>) -> Vec<&'static str> {
        let (before, commit, after) = self.commit(changes);
        check_commit(&before, &commit, &after).into_iter().map(|v| v.invariant).collect()
    }
}

// Promise: S25, S27
#[test]
fn unauthorized_calls_are_violations() {
    use AccessClass::{Anyone, Managers, Members, Raft, Unlisted};
    let state = Fixture::new().store.snapshot();
    let (worker, manager) = (Role::Worker, Role::Manager);
    for (caller, certificate, access, violated, issued_from) in [
        ('m', manager, Managers, None, 1),
        ('m', manager, Raft, None, 1),
        ('m', worker, Managers, Some("S25"), 1),
        ('m', worker, Raft, Some("S25"), 1),
        ('w', worker, Members, None, 1),
        ('w', manager, Managers, Some("S25"), 1),
        ('d', manager, Managers, None, 1),
        ('r', manager, Anyone, None, 1),
        ('r', manager, Members, Some("S25"), 1),
        ('r', manager, Raft, Some("S25"), 1),
        ('r', worker, Managers, Some("S25"), 1),
        ('m', manager, Unlisted, Some("S27"), 1),
        // A lagging replica does not know a node that just joined, but must still accept its Raft traffic.
        ('n', manager, Raft, None, 9),
        ('n', manager, Raft, Some("S25"), 1),
        ('w', manager, Raft, Some("S25"), 1),
        ('n', manager, Managers, Some("S25"), 1),
    ] {
        let call = |admitted| ObservedCall {
            caller: id(caller),
            certificate,
            issued_from,
            access,
            path: "/a/b".into(),
            admitted,
        };
        let found = check_call(&state, &call(true));
        assert_eq!(
            found.first().map(|v| v.invariant),
            violated,
            "{caller} at {access:?} as {certificate:?}: {found:?}"
        );
        assert!(check_call(&state, &call(false)).is_empty(), "a denial is never a violation");
    }
}

// Promise: S26
#[test]
fn caller_claims_must_have_no_effect() {
    let call = ObservedCall {
        caller: id('w'),
        certificate: Role::Worker,
        issued_from: 1,
        access: AccessClass::Managers,
        path: "/a/b".into(),
        admitted: false,
    };
    assert!(check_claims(&call, false, false).is_empty());
    assert!(check_claims(&call, true, true).is_empty());
    assert_eq!(check_claims(&call, false, true)[0].invariant, "S26");
}

// Promise: S25
#[test]
fn removed_node_loses_rights_and_never_returns() {
    let gone = || Change::Remove(id::<NodeId>('w').into());
    assert_eq!(Fixture::new().violations(vec![gone()]), ["S25"]);
    let mut fixture = Fixture::new();
    assert!(fixture.violations(vec![gone(), Change::Put(cluster(&['r', 'w']).into())]).is_empty());
    assert_eq!(fixture.violations(vec![Change::Put(node('w', Role::Worker, None).into())]), ["S25"]);
}

// Promise: S25
#[test]
fn raft_id_reuse_is_a_violation() {
    let (mut fixture, mut checker) = (Fixture::new(), HistoryChecker::new());
    let mut put = |change: Node| checker.observe(&fixture.commit(vec![Change::Put(change.into())]).1);
    assert!(put(node('m', Role::Manager, Some(7))).is_empty());
    assert!(put(node('m', Role::Manager, None)).is_empty());
    assert!(put(node('m', Role::Manager, Some(8))).is_empty(), "promoted again, under another id");
    assert_eq!(put(node('w', Role::Manager, Some(7)))[0].invariant, "S25");
}
