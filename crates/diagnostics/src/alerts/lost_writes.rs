//! The alert rule for volumes whose services continued without their latest writes, after an automatic restore or a
//! failover. A user's own restore from a backup, or revert, has no alert, because the user has confirmed it.

use super::condition::{AlertKind, Condition, TEXT_BYTES_MAX};
use crate::protection::stale_copies::{remove_command, revert_command};
use control::eligibility::is_down;
use model::{Volume, WriteLoss};
use std::time::Duration;
use store::Snapshot;

/// Returns the condition of the volume's latest loss. It is due at once, because each new write makes it harder to go
/// back. It lasts until a user reverts to the copy that has the writes, or removes it.
pub(super) fn condition(snapshot: &Snapshot, volume: &Volume) -> Option<Condition> {
    let mut users = volume.copies.iter().flat_map(|copy| &copy.services).filter_map(|s| snapshot.service_named(s));
    users.find(|service| !snapshot.is_of_stack_copy(service))?;
    let losses =
        volume.unused_copies().filter_map(|copy| Some((copy.staleness?.used_until, copy.staleness?.loss?, copy)));
    let (until, loss, copy) = losses.max_by_key(|(until, ..)| *until)?;
    let (name, host, end) = (volume.id.as_str(), copy.host, until.to_utc_text());
    let event = match loss {
        WriteLoss::Restore(backup) => {
            format!("was restored automatically, and its writes from {} to {end} are lost", backup.to_utc_text())
        }
        WriteLoss::Standby(round) => {
            format!("continued from its standby, and its writes from {} to {end} are lost", round.to_utc_text())
        }
        WriteLoss::Failover => format!("started empty on another node, and all its writes until {end} are lost"),
        WriteLoss::Fork => format!("lacks the writes until {end} from a history that the swarm has given up"),
    };
    let (revert, remove) = (revert_command(volume, &copy), remove_command(snapshot, volume, &copy));
    let remedy = match snapshot.node(copy.node) {
        None => format!("they were on the removed node {host}; to accept that, run `{remove}`"),
        node if is_down(node) => {
            format!("if node {host} returns, `{revert}` goes back to them; `{remove}` gives them up")
        }
        Some(_) => format!("node {host} has them: `{revert}` goes back to them, and `{remove}` deletes them"),
    };
    let mut summary = format!("volume {name} {event}; {remedy}");
    // The limit of a message must not cut a command short.
    if summary.len() > TEXT_BYTES_MAX {
        summary = format!("volume {name} {event}; {}", remedy.replace(&format!(" {name}"), " VOLUME"));
    }
    let condition = Condition::new(AlertKind::WritesLost.key(name), summary, Duration::ZERO);
    Some(Condition { is_critical: loss != WriteLoss::Failover, since: Some(until), ..condition })
}
