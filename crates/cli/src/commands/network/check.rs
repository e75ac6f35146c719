//! The `network check` command, which tests connectivity between nodes.

use crate::client::decode;
use crate::context::Context;
use crate::error::CliError;
use crate::format::{count, json, table};
use clap::Args;
use docker_api::{CheckedNode, NetworkCheck, NetworkCheckRequest, PathCounts};

/// Arguments of `network check`.
#[derive(Args, Debug, Default)]
pub(crate) struct CheckArgs {
    /// Format output: 'json'
    #[arg(short, long, value_name = "string")]
    format: Option<String>,
    /// Hostnames or IDs of the nodes to test (default all); a single node is tested against all others
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
}

/// The usual limit on table rows. The table can grow to twice this size to fit the nodes that have problems.
const MAX_ROWS: usize = 15;
/// The limit on listed problems.
const MAX_FAULTS: usize = 20;

/// Parses a `--format` flag whose only value is `json`.
pub(crate) fn is_json_format(format: Option<&str>) -> Result<bool, CliError> {
    match format.unwrap_or_default() {
        format @ ("" | "json") => Ok(format == "json"),
        other => Err(CliError::text(format!("unknown format {other:?}: only 'json' is supported"))),
    }
}

/// Runs the connectivity check. Exits with status 1 if it finds a problem.
pub(crate) async fn run(ctx: &Context, args: CheckArgs) -> Result<(), CliError> {
    let is_json = is_json_format(args.format.as_deref())?;
    let has_named_nodes = !args.nodes.is_empty();
    let path = "/swarmlite/networks/check";
    let raw = ctx.client.post(path, &[], &NetworkCheckRequest { nodes: args.nodes }).await?;
    let operation = format!("POST {path}");
    let check: NetworkCheck = decode(&operation, &raw)?;
    if is_json {
        ctx.line(json::compact(&decode(&operation, &raw)?))?;
    } else {
        ctx.out(&format_report(&check, has_named_nodes))?;
    }
    if check.faults.is_empty() { Ok(()) } else { Err(CliError::Silent(1)) }
}

/// Formats the table of nodes and the list of faults.
pub(crate) fn format_report(check: &NetworkCheck, has_named_nodes: bool) -> String {
    let at_fault = check.nodes.iter().filter(|n| !n.ok).count();
    let shown = check.nodes.len().min(at_fault.clamp(MAX_ROWS, 2 * MAX_ROWS));
    let rows: String = check.nodes[..shown].iter().map(format_row).collect();
    let table = format!("NODE\tCONTROL\tGOSSIP\tDATA PATH\tMTU\tCLOCK\n{rows}");
    let mut out = table::align(&table, 0, table::PADDING);
    match check.nodes.len() - shown {
        0 => {}
        more if shown >= at_fault => out.push_str(&format!("and {} without problems\n", count(more, "more node"))),
        more => out.push_str(&format!("and {} (use --format json to see all)\n", count(more, "more node"))),
    }
    if check.left_out == 1 {
        out.push_str("1 other node was not tested (too many for one check); to test a node, pass its name\n");
    } else if check.left_out > 1 {
        out.push_str(&format!(
            "{} other nodes were not tested (too many for one check); to test a node, pass its name\n",
            check.left_out
        ));
    }
    out.push('\n');
    if check.faults.is_empty() {
        out.push_str(if check.nodes.len() < 2 {
            "There is no other node to test.\n"
        } else if has_named_nodes || check.left_out > 0 {
            "All tested connections work.\n"
        } else {
            "All nodes can reach each other.\n"
        });
    }
    check.faults.iter().take(MAX_FAULTS).for_each(|fault| out.push_str(&format!("- {fault}\n")));
    match check.faults.len().saturating_sub(MAX_FAULTS) {
        0 => {}
        more => out.push_str(&format!("and {} (use --format json to see all)\n", count(more, "more problem"))),
    }
    out
}

fn format_row(node: &CheckedNode) -> String {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".into());
    let paths = |paths: &Option<PathCounts>| {
        or_dash(paths.as_ref().map(|w| match w.open == w.tried {
            true => "ok".into(),
            false => format!("{} of {}", w.open, w.tried),
        }))
    };
    let clock = node.clock_ahead_ms.map(|ms| match ms.unsigned_abs() {
        0..1000 => "ok".into(),
        _ => format!("{:+.1} s", ms as f64 / 1000.0),
    });
    format!(
        "{}\t{}\t{}\t{}\t{}\t{}\n",
        node.hostname,
        paths(&node.control),
        paths(&node.gossip),
        paths(&node.data_path),
        or_dash(node.mtu.map(|mtu| mtu.to_string())),
        or_dash(clock)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, open: u64, ok: bool) -> CheckedNode {
        CheckedNode {
            hostname: name.into(),
            control: Some(PathCounts { open: 1, tried: 1 }),
            gossip: Some(PathCounts { open, tried: 2 }),
            mtu: Some(1450),
            clock_ahead_ms: Some(if ok { 3 } else { -2500 }),
            ok,
            ..CheckedNode::default()
        }
    }

    #[test]
    fn report_limits_rows_and_lists_faults() {
        let check = NetworkCheck {
            nodes: vec![node("h2", 1, false), node("h1", 2, true)],
            faults: vec!["h2 receives no gossip from h1".into()],
            left_out: 0,
        };
        let want = "\
NODE   CONTROL   GOSSIP   DATA PATH   MTU    CLOCK
h2     ok        1 of 2   -           1450   -2.5 s
h1     ok        ok       -           1450   ok

- h2 receives no gossip from h1
";
        assert_eq!(format_report(&check, false), want);
        let many = NetworkCheck {
            nodes: (0..100).map(|n| node(&format!("h{n}"), 2, true)).collect(),
            faults: Vec::new(),
            left_out: 300,
        };
        let shown = format_report(&many, false);
        assert_eq!(shown.lines().count(), 1 + MAX_ROWS + 4, "{shown}");
        assert!(shown.ends_with(
            "and 85 more nodes without problems\n300 other nodes were not tested (too many for one check); to test a \
             node, pass its name\n\nAll tested connections work.\n"
        ));
    }
}
