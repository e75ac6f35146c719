//! Chooses the backup history from which a swarm is recovered.
//!
//! Each restore of a swarm's state begins a history that continues an earlier one, so one recovery file can lead to
//! several.

use model::Timestamp;

/// What the repository tells about one history of the swarm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct History {
    pub(super) id: String,
    /// The time of its newest backup of any kind.
    pub(super) last_backup: Timestamp,
    /// The histories that it continues, each with the time of the fork. Empty if no state of it can be read.
    pub(super) ancestors: Vec<(String, Timestamp)>,
}

/// The result of [`choose`], as positions in its list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Choice {
    /// The history to recover.
    One(usize),
    /// The user has to choose among these.
    Several(Vec<usize>),
    /// There is no such history.
    None,
}

/// Chooses the history whose ID starts with `wanted`, or else the only one that is not superseded.
pub(super) fn choose(histories: &[History], wanted: Option<&str>) -> Choice {
    let is_candidate = |history: &History| match wanted {
        Some(prefix) => history.id.starts_with(prefix),
        None => !is_superseded(history, histories),
    };
    let candidates: Vec<usize> = (0..histories.len()).filter(|index| is_candidate(&histories[*index])).collect();
    match candidates[..] {
        [] => Choice::None,
        [only] => Choice::One(only),
        _ => Choice::Several(candidates),
    }
}

/// A history is superseded if another continues it, and it has taken no backup since that fork.
fn is_superseded(history: &History, all: &[History]) -> bool {
    let mut forks = all.iter().flat_map(|other| &other.ancestors);
    forks.any(|(ancestor, forked_at)| *ancestor == history.id && history.last_backup <= *forked_at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Choice::{One, Several};

    fn history(id: &str, last_backup: u64, ancestors: &[(&str, u64)]) -> History {
        let ancestors = ancestors.iter().map(|(id, at)| ((*id).to_owned(), Timestamp(*at))).collect();
        History { id: id.into(), last_backup: Timestamp(last_backup), ancestors }
    }

    #[test]
    fn continued_history_is_chosen_unless_the_original_went_on() {
        let (a, b) = (history("a", 10, &[]), history("b", 30, &[("a", 20)]));
        let c = history("c", 50, &[("a", 20), ("b", 40)]);
        for (case, histories, expected) in [
            ("no backups", vec![], Choice::None),
            ("never recovered", vec![a.clone()], One(0)),
            ("recovered once", vec![a.clone(), b.clone()], One(1)),
            ("recovered twice", vec![a.clone(), b.clone(), c.clone()], One(2)),
            ("the middle history was deleted", vec![a.clone(), c], One(1)),
            ("the original went on", vec![history("a", 21, &[]), b.clone()], Several(vec![0, 1])),
            ("two continue it", vec![a.clone(), b, history("d", 45, &[("a", 40)])], Several(vec![1, 2])),
            ("an unreadable one may continue it", vec![a, history("e", 30, &[])], Several(vec![0, 1])),
        ] {
            assert_eq!(choose(&histories, None), expected, "{case}");
        }
    }

    #[test]
    fn user_can_name_any_history() {
        let histories = [history("aa", 10, &[]), history("ab", 30, &[("aa", 20)])];
        for (wanted, expected) in [("aa", One(0)), ("ab", One(1)), ("a", Several(vec![0, 1])), ("b", Choice::None)] {
            assert_eq!(choose(&histories, Some(wanted)), expected, "{wanted}");
        }
    }
}
