//! The alert rule for volumes whose services continued without their latest writes, after an automatic restore or a
//! failover. A user's own restore from a backup, or revert, has no alert, because the user has confirmed it.

use super::condition::{AlertKind, Condition, TEXT_BYTES_MAX};
use crate::protection::stale_copies::{remove_command, revert_command};
use control::eligibility::is_down;
use model::{STACK_LABEL, Volume, WriteLoss};
use std::time::Duration;
use store::Snapshot;
use text::shell_word;

/// Returns the condition of the volume's latest loss. It is due at once, because each new write makes it harder to go
/// back. It lasts until a user reverts to the copy that has the writes, or removes it.
pub(super) fn condition(snapshot: &Snapshot, volume: &Volume) -> Option<Condition> {
    let mut users = volume.copies.iter().flat_map(|copy| &copy.services).filter_map(|s| snapshot.service_named(s));
    let stack = users.find(|service| !snapshot.is_of_stack_copy(service))?.spec.labels.get(STACK_LABEL);
    let (copy, until, loss) = volume.lost_writes()?;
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
    // A revert would lose more than the seconds that a standby lacks.
    let rescue = match stack.filter(|_| matches!(loss, WriteLoss::Standby(_))) {
        Some(stack) => format!(
            "`swarmlite deploy --data-from {} --lost-writes lost-writes` starts a copy with them",
            shell_word(stack)
        ),
        None => format!("`{revert}` goes back to them"),
    };
    let remedy = match snapshot.node(copy.node) {
        None => format!("they were on the removed node {host}; to accept that, run `{remove}`"),
        node if is_down(node) => {
            format!("if node {host} returns, {rescue}; `{remove}` gives them up")
        }
        Some(_) => format!("node {host} has them: {rescue}, and `{remove}` deletes them"),
    };
    let mut summary = format!("volume {name} {event}; {remedy}");
    // The limit of a message must not cut a command short.
    if summary.len() > TEXT_BYTES_MAX {
        summary = format!("volume {name} {event}; {}", remedy.replace(&format!(" {name}"), " VOLUME"));
    }
    let condition = Condition::new(AlertKind::WritesLost.key(name), summary, Duration::ZERO);
    Some(Condition { is_critical: loss != WriteLoss::Failover, since: Some(until), ..condition })
}
