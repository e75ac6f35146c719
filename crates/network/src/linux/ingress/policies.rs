//! Reads and changes the policy routing rules (`ip rule`) of the ingress network.
//!
//! A VPN's rules can claim every packet, and no fixed priority precedes them: wg-quick adds its rules without one, so
//! the kernel puts them first. The [`EntryRule`]s therefore move in front of the rules of other software. They match
//! only Swarmlite's own packets.

use crate::balance::ChangeListener;
use crate::ingress::{EntryRule, GATEWAY, RoutingPolicy, SWARMLITE_MARK_MASK, TO_CONTAINERS, TO_NODES, TO_NODES_MASK};
use crate::linux::netlink::Netlink;
use crate::linux::{MIN_WATCH_INTERVAL, WATCH_INTERVAL};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::RouteProtocol;
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage, RuleUidRange};
use std::collections::BTreeSet;
use std::io;
use tokio::sync::Mutex;
use tokio::time::sleep;

/// Rules with a lower priority number stay in front of the entry rules. This leaves room for rules that are added
/// without a priority: at 0, the kernel would reverse their order.
const MIN_OVERTAKEN_PRIORITY: u32 = 10;
/// The priority of the entry rules if no other rule precedes them.
const ENTRY_PRIORITY: u32 = 889;
const SKIP_PRIORITY: u32 = 890;
const MARKED_PRIORITY: u32 = 891;
const UNREACHABLE_PRIORITY: u32 = 898;
const END_PRIORITY: u32 = 899;
/// The priority of the fallback rule, which comes after the host's default rules.
const FALLBACK_PRIORITY: u32 = 32_768;
/// The table of the host's own addresses. Some software moves its rule away from priority 0.
const LOCAL_TABLE: u32 = 255;

/// Serializes changes, so that a move does not bring back a removed rule.
static CHANGE_LOCK: Mutex<()> = Mutex::const_new(());

/// The relevant fields of a kernel rule.
struct KernelRule {
    priority: u32,
    table: u32,
    /// `None` if the rule is not Swarmlite's.
    policy: Option<RoutingPolicy>,
}

async fn list(host: &Netlink) -> io::Result<Vec<KernelRule>> {
    Ok(host.policies().await?.iter().map(KernelRule::parse).collect())
}

/// Returns Swarmlite's rules.
pub(super) async fn read(host: &Netlink) -> io::Result<BTreeSet<RoutingPolicy>> {
    Ok(list(host).await?.iter().filter_map(|rule| rule.policy).collect::<BTreeSet<_>>())
}

pub(super) async fn add(host: &Netlink, policy: RoutingPolicy) -> io::Result<()> {
    let _guard = CHANGE_LOCK.lock().await;
    let priority = match fixed_priority(policy) {
        Some(priority) => priority,
        None => entry_priority(&list(host).await?),
    };
    put(host, policy, priority).await
}

pub(super) async fn remove(host: &Netlink, policy: RoutingPolicy) -> io::Result<()> {
    let _guard = CHANGE_LOCK.lock().await;
    if let Some(priority) = fixed_priority(policy) {
        return host.remove_policy(message(policy, priority)).await;
    }
    for rule in list(host).await? {
        if rule.policy == Some(policy) {
            host.remove_policy(message(policy, rule.priority)).await?;
        }
    }
    Ok(())
}

async fn put(host: &Netlink, policy: RoutingPolicy, priority: u32) -> io::Result<()> {
    let mut message = message(policy, priority);
    // Mark the rule as created by the kernel, so that systemd-networkd keeps it. That service removes the rules of
    // other programs, for example when it starts or an interface goes down.
    message.attributes.push(RuleAttribute::Protocol(RouteProtocol::Kernel));
    host.put_policy(message).await
}

/// Moves the entry rules whenever other software adds or removes a rule, until the future is dropped.
pub(in crate::linux) async fn keep_in_front() {
    let changes = ChangeListener::ipv4_rules();
    loop {
        let moved = move_entry_rules().await;
        if let Err(error) = &moved {
            tracing::warn!(%error, "failed to move the ingress network's routing rules before other rules; retrying");
        }
        match &changes {
            Ok(changes) if moved.is_ok() => drop(changes.next().await),
            _ => sleep(WATCH_INTERVAL).await,
        }
        // Avoid a busy loop if another process keeps changing the rules.
        sleep(MIN_WATCH_INTERVAL).await;
    }
}

async fn move_entry_rules() -> io::Result<()> {
    let _guard = CHANGE_LOCK.lock().await;
    let host = Netlink::host()?;
    let rules = list(&host).await?;
    let priority = entry_priority(&rules);
    for rule in rules {
        if let Some(policy @ RoutingPolicy::Entry(_)) = rule.policy
            && rule.priority != priority
        {
            put(&host, policy, priority).await?;
            host.remove_policy(message(policy, rule.priority)).await?;
        }
    }
    Ok(())
}

/// Returns the priority just before the first rule of other software.
fn entry_priority(rules: &[KernelRule]) -> u32 {
    let others = rules.iter().filter(|rule| rule.policy.is_none() && rule.table != LOCAL_TABLE);
    let overtaken = others.filter(|rule| rule.priority >= MIN_OVERTAKEN_PRIORITY);
    overtaken.map(|rule| rule.priority - 1).fold(ENTRY_PRIORITY, u32::min)
}

fn fixed_priority(policy: RoutingPolicy) -> Option<u32> {
    match policy {
        RoutingPolicy::Entry(_) => None,
        RoutingPolicy::SkipUnmarked | RoutingPolicy::SkipForwarded => Some(SKIP_PRIORITY),
        RoutingPolicy::Marked(_) => Some(MARKED_PRIORITY),
        RoutingPolicy::Unreachable => Some(UNREACHABLE_PRIORITY),
        RoutingPolicy::End => Some(END_PRIORITY),
        RoutingPolicy::Fallback => Some(FALLBACK_PRIORITY),
    }
}

fn message(policy: RoutingPolicy, priority: u32) -> RuleMessage {
    use RuleAttribute::{FwMark, FwMask, Goto, Iifname, Priority, Source, Table, UidRange};
    let mut message = RuleMessage::default();
    message.header.family = AddressFamily::Inet;
    // Limit the `Gateway` and `Fallback` rules to UID 0, so that unprivileged processes cannot use them to reach
    // containers. The kernel's own route lookups use UID 0 and still match.
    let only_root = UidRange(RuleUidRange { start: 0, end: 0 });
    (message.header.action, message.attributes) = match policy {
        RoutingPolicy::Entry(EntryRule::Gateway) => {
            message.header.src_len = 32;
            (RuleAction::ToTable, vec![Source(GATEWAY.into()), only_root, Table(TO_CONTAINERS)])
        }
        RoutingPolicy::Entry(EntryRule::ToContainers) => {
            (RuleAction::ToTable, vec![FwMark(TO_CONTAINERS), FwMask(TO_NODES_MASK), Table(TO_CONTAINERS)])
        }
        RoutingPolicy::Entry(EntryRule::FromHost) => (
            RuleAction::Goto,
            vec![Iifname("lo".into()), FwMark(TO_CONTAINERS), FwMask(u32::MAX), Goto(MARKED_PRIORITY)],
        ),
        RoutingPolicy::Entry(EntryRule::ToNodes) => {
            (RuleAction::Goto, vec![FwMark(TO_NODES), FwMask(TO_NODES_MASK), Goto(MARKED_PRIORITY)])
        }
        RoutingPolicy::SkipUnmarked => {
            message.header.flags = RuleFlags::Invert;
            (RuleAction::Goto, vec![FwMark(TO_CONTAINERS), FwMask(SWARMLITE_MARK_MASK), Goto(END_PRIORITY)])
        }
        RoutingPolicy::SkipForwarded => {
            (RuleAction::Goto, vec![FwMark(TO_CONTAINERS), FwMask(TO_NODES_MASK), Goto(END_PRIORITY)])
        }
        RoutingPolicy::Marked(mark) => (RuleAction::ToTable, vec![FwMark(mark), FwMask(u32::MAX), Table(mark)]),
        RoutingPolicy::Unreachable => {
            (RuleAction::Unreachable, vec![FwMark(TO_CONTAINERS), FwMask(SWARMLITE_MARK_MASK)])
        }
        RoutingPolicy::End => (RuleAction::Nop, Vec::new()),
        RoutingPolicy::Fallback => (RuleAction::ToTable, vec![only_root, Table(TO_CONTAINERS)]),
    };
    message.attributes.push(Priority(priority));
    message
}

// === impl KernelRule ===

impl KernelRule {
    fn parse(message: &RuleMessage) -> KernelRule {
        let (mut priority, mut table, mut mark) = (0, 0, 0);
        for attribute in &message.attributes {
            match attribute {
                RuleAttribute::Priority(number) => priority = *number,
                RuleAttribute::Table(number) => table = *number,
                RuleAttribute::FwMark(number) => mark = *number,
                _ => {}
            }
        }
        let entry = |rule| Some(RoutingPolicy::Entry(rule));
        let is_inverted = message.header.flags.contains(RuleFlags::Invert);
        let policy = match (priority, message.header.action, mark, table) {
            (..=ENTRY_PRIORITY, RuleAction::ToTable, 0, TO_CONTAINERS) => entry(EntryRule::Gateway),
            (..=ENTRY_PRIORITY, RuleAction::ToTable, TO_CONTAINERS, TO_CONTAINERS) => entry(EntryRule::ToContainers),
            (..=ENTRY_PRIORITY, RuleAction::Goto, TO_CONTAINERS, _) => entry(EntryRule::FromHost),
            (..=ENTRY_PRIORITY, RuleAction::Goto, TO_NODES, _) => entry(EntryRule::ToNodes),
            (SKIP_PRIORITY, RuleAction::Goto, TO_CONTAINERS, _) if is_inverted => Some(RoutingPolicy::SkipUnmarked),
            (SKIP_PRIORITY, RuleAction::Goto, TO_CONTAINERS, _) => Some(RoutingPolicy::SkipForwarded),
            (MARKED_PRIORITY, RuleAction::ToTable, ..) if table & SWARMLITE_MARK_MASK == TO_CONTAINERS => {
                Some(RoutingPolicy::Marked(table))
            }
            (UNREACHABLE_PRIORITY, RuleAction::Unreachable, TO_CONTAINERS, _) => Some(RoutingPolicy::Unreachable),
            (END_PRIORITY, RuleAction::Nop, ..) => Some(RoutingPolicy::End),
            (FALLBACK_PRIORITY, RuleAction::ToTable, _, TO_CONTAINERS) => Some(RoutingPolicy::Fallback),
            _ => None,
        };
        KernelRule { priority, table, policy }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rule_is_recognized() {
        for policy in RoutingPolicy::BASE.into_iter().chain([RoutingPolicy::Marked(0x5308_0002)]) {
            let priority = fixed_priority(policy).unwrap_or(104);
            assert_eq!(KernelRule::parse(&message(policy, priority)).policy, Some(policy));
        }
    }

    #[test]
    fn entry_rules_precede_other_software() {
        let among = |others: &[(u32, u32)]| {
            let own = KernelRule::parse(&message(RoutingPolicy::Entry(EntryRule::Gateway), 50));
            let others = others.iter().map(|&(priority, table)| KernelRule { priority, table, policy: None });
            entry_priority(&others.chain([own]).collect::<Vec<_>>())
        };
        assert_eq!(among(&[(0, LOCAL_TABLE), (5270, 52), (32_766, 254)]), 889);
        assert_eq!(among(&[(887, 254), (888, 51_820)]), 886);
        assert_eq!(among(&[(9, 2004), (100, LOCAL_TABLE), (105, 254)]), 104);
    }
}
