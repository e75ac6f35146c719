use super::*;
use ManagerStep::{Concede, Disband, Heal, Regroup, Wait, Yield};
use NodeCondition::{Contested, NoQuorum, Outdated, Quorum, Stopped, Unreadable, Witness};
use YieldReason::{GivenUp, NoChanges, Overruled, Restored};
use model::{Timestamp, testing::id};

/// Describes the manager `node` of the group `managers`. Each letter of `log` is a transaction in the epoch of that name,
/// and a capital one is a user's change. A transaction's time is its index.
fn report(node: u64, managers: &[u64], condition: NodeCondition, log: &str) -> HistoryReport {
    let mut history = History::default();
    for (letter, index) in log.bytes().zip(1..) {
        let changed_at = letter.is_ascii_uppercase().then_some(Timestamp(index));
        history.record(letter.to_ascii_lowercase().into(), index - 1, index, changed_at);
    }
    let managers = managers.iter().map(|n| (id(*n), (*n, format!("10.0.0.{n}:2377")))).collect();
    let addr = format!("10.0.0.{node}:2377");
    HistoryReport { node: id(node), raft_id: node, addr, condition, history, forks: Forks::default(), managers }
}

fn of_three(node: u64, condition: NodeCondition, log: &str) -> HistoryReport {
    report(node, &[1, 2, 3], condition, log)
}

/// Describes manager 1, which has forced a new cluster at this time.
fn forced(nodes: usize, at: u64) -> HistoryReport {
    let mut report = HistoryReport { raft_id: 9, ..report(1, &[1], Quorum(nodes), "AF") };
    report.managers.values_mut().for_each(|(raft_id, _)| *raft_id = report.raft_id);
    report.forks.forced = Some((1000, Timestamp(at)));
    report
}

fn overruling(mut report: HistoryReport, epoch: u8, at: u64) -> HistoryReport {
    report.forks.overrule(&[epoch.into()], Timestamp(at));
    report
}

fn worker(log: &str) -> HistoryReport {
    HistoryReport::of_witness(id(3), of_three(3, Witness, log).history.mark())
}

// Promise: history-verdict
#[test]
fn both_sides_reach_opposite_verdicts() {
    let (yields, stops) = (Verdict::Yields, Verdict::Contested { stops: true });
    for (case, own, other, expected) in [
        ("equal", of_three(1, Quorum(3), "Aa"), of_three(2, Quorum(3), "Aa"), Verdict::Same),
        ("lagging", of_three(1, Quorum(3), "Aa"), of_three(2, Quorum(3), "AaB"), Verdict::Ancestor),
        (
            "lagging behind a manager's join",
            of_three(1, Quorum(3), "Aa"),
            report(4, &[1, 2, 3, 4], Quorum(4), "AaA"),
            Verdict::Ancestor,
        ),
        ("old worker", worker("Aa"), of_three(1, Quorum(3), "AaB"), Verdict::Ancestor),
        // A mark names only the last change, so it cannot show that the worker has seen the manager's too.
        ("only a worker has the change", worker("AaAa"), of_three(1, Quorum(3), "Aa"), stops),
        ("a worker has seen only statuses", worker("Aaa"), of_three(1, Quorum(3), "Ab"), yields(NoChanges)),
        (
            "restored to its time alone",
            report(1, &[1], Quorum(1), "Ab"),
            of_three(2, Quorum(2), "AA"),
            yields(Restored),
        ),
        ("a user has changed it since", report(1, &[1], Quorum(1), "AB"), of_three(2, Quorum(2), "AA"), stops),
        ("and it remembers more nodes", report(1, &[1], Quorum(9), "AB"), of_three(2, Quorum(2), "AA"), stops),
        ("the same with two", report(1, &[1], Quorum(1), "Ab"), report(2, &[1, 2], NoQuorum, "Aa"), yields(Restored)),
        ("long after that", report(2, &[1, 2], NoQuorum, "AA"), report(1, &[1], Quorum(1), "AB"), stops),
        ("below its floor", of_three(1, Outdated, "Ab"), of_three(2, Quorum(2), "AA"), yields(Restored)),
        ("below its floor, with a change", of_three(1, Outdated, "AB"), of_three(2, Quorum(2), "AA"), stops),
        ("only it has a change", of_three(2, Quorum(2), "Ab"), of_three(1, Outdated, "AA"), yields(NoChanges)),
        ("restored majority", of_three(1, Quorum(2), "Abb"), of_three(3, Stopped, "AA"), yields(NoChanges)),
        ("the same with changes", of_three(3, Stopped, "AA"), of_three(1, Quorum(2), "AbB"), stops),
        ("no changes at all", of_three(3, NoQuorum, "Aaaa"), of_three(1, Quorum(2), "Ab"), yields(NoChanges)),
        ("forced in a partition", forced(1, 5), of_three(2, Quorum(2), "AB"), stops),
        ("the forced side is larger", of_three(2, Quorum(2), "AB"), forced(3, 5), stops),
        ("the old side has not changed", of_three(2, Quorum(2), "Ab"), forced(1, 5), yields(NoChanges)),
        ("it has committed nothing at all", of_three(2, Quorum(5), "A"), forced(1, 5), yields(NoChanges)),
        ("the same without a quorum", of_three(2, NoQuorum, "A"), forced(1, 5), Verdict::Ancestor),
        ("a former manager returns", of_three(2, NoQuorum, "AB"), forced(1, 5), yields(GivenUp)),
        ("it has carried on", of_three(2, NoQuorum, "AbbbbB"), forced(1, 5), stops),
        ("it has conceded", of_three(2, Contested, "AB"), forced(3, 5), stops),
        (
            "the forced side has conceded",
            HistoryReport { condition: Contested, ..forced(1, 5) },
            of_three(2, Quorum(2), "AB"),
            stops,
        ),
        ("its worker", worker("AB"), forced(1, 5), yields(GivenUp)),
        ("chosen", of_three(2, Quorum(2), "AB"), overruling(forced(1, 5), b'b', 6), yields(Overruled)),
        (
            "both were chosen",
            overruling(forced(1, 5), b'b', 6),
            overruling(of_three(2, Quorum(2), "AB"), b'f', 7),
            yields(Overruled),
        ),
    ] {
        let opposite = match expected {
            Verdict::Ancestor => Verdict::Descendant,
            Verdict::Yields(reason) => Verdict::Prevails(reason),
            Verdict::Contested { .. } => Verdict::Contested { stops: false },
            same => same,
        };
        assert_eq!((compare(&own, &other), compare(&other, &own)), (expected, opposite), "{case}");
    }
}

fn round(own: HistoryReport, peers: &[HistoryReport]) -> Round {
    let voters = own.managers.values().map(|(raft_id, _)| *raft_id).filter(|_| own.votes()).collect();
    Round { own, voters, peers: peers.to_vec() }
}

// Promise: history-regroup
#[test]
fn group_is_replaced_only_after_all_managers_have_stopped() {
    let (oldest, older) = (of_three(1, Outdated, "A"), of_three(2, Outdated, "AA"));
    let (voting, stopped) = (of_three(3, NoQuorum, "AAA"), of_three(3, Stopped, "AAA"));
    let (working, forced) = (of_three(2, Quorum(2), "AAAb"), forced(3, 5));
    let with = |first: &HistoryReport, second: &HistoryReport| vec![first.clone(), second.clone()];
    for (case, own, peers, expected) in [
        ("all answer", voting.clone(), with(&oldest, &older), Disband),
        ("one is missing", voting.clone(), vec![oldest.clone()], Wait),
        ("two can elect a leader", voting.clone(), with(&oldest, &of_three(2, NoQuorum, "AA")), Wait),
        ("the newest", stopped.clone(), with(&oldest, &older), Regroup),
        ("not the newest", older.clone(), with(&oldest, &stopped), Wait),
        ("one still votes", stopped.clone(), with(&oldest, &of_three(2, NoQuorum, "AA")), Wait),
        ("without its log", of_three(3, Unreadable, "AAA"), with(&oldest, &older), Wait),
        ("a fork", stopped.clone(), with(&oldest, &of_three(2, Outdated, "AB")), Wait),
        ("one is a worker again", of_three(2, Stopped, "AA"), with(&oldest, &worker("A")), Regroup),
        ("one was demoted since", of_three(2, Stopped, "AA"), with(&oldest, &worker("AAA")), Wait),
        ("alone", report(1, &[1], Stopped, "A"), vec![], Wait),
        ("the others have a quorum", oldest.clone(), vec![working.clone()], Heal(&working)),
        ("they have not overruled it", of_three(1, Outdated, "Ac"), vec![working.clone()], Wait),
        ("a worker stops nobody", of_three(1, Quorum(3), "A"), vec![worker("AA")], Wait),
        ("no changes", of_three(2, Quorum(2), "Ab"), vec![forced.clone()], Yield(&forced, NoChanges)),
        ("idle beside a forced cluster", of_three(2, Quorum(5), "A"), vec![forced.clone()], Yield(&forced, NoChanges)),
        ("fewer nodes", of_three(2, Quorum(2), "AB"), vec![forced.clone()], Concede(&forced)),
    ] {
        assert_eq!(next_step(&round(own, &peers)), expected, "{case}");
    }
}

#[test]
fn short_loss_of_quorum_does_not_decide_a_contested_fork() {
    let (own, conceded) = (of_three(2, NoQuorum, "AB"), HistoryReport { condition: Contested, ..forced(1, 5) });
    assert_eq!(compare(&own, &conceded), Verdict::Contested { stops: false });
}

#[test]
fn epoch_is_overruled_only_after_all_its_managers_have_stopped_and_lost() {
    let forks_after = |peers: &[HistoryReport]| {
        let mut forks = Forks::default();
        round(of_three(1, Quorum(2), "AA"), peers).update(&mut forks, Timestamp(9));
        (forks.overruled, forks.rivals.len())
    };
    let outdated = || of_three(3, Outdated, "Ab");
    assert_eq!(forks_after(&[outdated()]), (vec![(b'b'.into(), Timestamp(9))], 0));
    assert_eq!(forks_after(&[outdated(), of_three(2, NoQuorum, "Ab")]), (vec![], 0));
    assert_eq!(forks_after(&[outdated(), of_three(2, Stopped, "ABB")]), (vec![], 1));
    assert_eq!(forks_after(&[of_three(3, Stopped, "Ab")]), (vec![], 0));
}

// Promise: history-recovers
#[test]
fn change_on_a_restored_manager_is_kept_until_an_administrator_chooses() {
    let (restored, mut swarm) = (report(1, &[1], Quorum(1), "AB"), of_three(2, Quorum(2), "AA"));
    assert_eq!(next_step(&round(restored.clone(), std::slice::from_ref(&swarm))), Concede(&swarm));
    for condition in [Contested, Outdated] {
        let stopped = HistoryReport { condition, ..restored.clone() };
        swarm.forks = Forks::default();
        round(swarm.clone(), std::slice::from_ref(&stopped)).update(&mut swarm.forks, Timestamp(9));
        assert_eq!((swarm.forks.overruled.len(), swarm.forks.rivals.len()), (0, 1), "{condition:?}");
        assert_eq!(next_step(&round(stopped.clone(), std::slice::from_ref(&swarm))), Wait, "{condition:?}");
        swarm.forks.overrule_rivals(Timestamp(10));
        assert_eq!(next_step(&round(stopped, std::slice::from_ref(&swarm))), Heal(&swarm), "{condition:?}");
    }
}
