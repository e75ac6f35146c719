//! Parses the benchmark's command line into a [`BenchPlan`]. A row is a numbered group of benchmarks, and a round is
//! one repetition of a measurement. A pass measures each product (Swarmlite, Docker Swarm, Nomad) in turn. If there are
//! several passes, each runs a share of the rounds.

use crate::table::Product;
use std::collections::BTreeSet;
use std::path::PathBuf;
use swarmlite_tests::Outcome;

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Table,
    Json,
}

/// The parsed command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BenchPlan {
    /// The selected rows. Row N measures requirement `bench-N` in the specification.
    pub(crate) rows: BTreeSet<u8>,
    pub(crate) format: Format,
    /// Whether to run fewer rounds.
    pub(crate) quick: bool,
    /// Whether Docker Swarm is measured.
    pub(crate) swarm: bool,
    /// Whether Swarmlite is measured.
    pub(crate) lite: bool,
    /// Whether Nomad is measured.
    nomad: bool,
    /// The value of `--passes`.
    passes: Option<usize>,
    /// The directory for the generated table and chart.
    pub(crate) report: Option<PathBuf>,
    /// The earlier build that row 29 compares with.
    pub(crate) baseline: Option<PathBuf>,
}

/// The number of rounds for one product. Docker Swarm and Nomad get fewer, because their failover is slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rounds {
    pub(crate) kills: usize,
    pub(crate) stops: usize,
    pub(crate) demotions: usize,
    pub(crate) worker_kills: usize,
    pub(crate) leader_changes: usize,
    pub(crate) creates: usize,
    /// The duration of each throughput measurement.
    pub(crate) seconds: u64,
    /// The duration of the idle measurement. It is a multiple of 10 s, the interval at which a node samples resource
    /// usage.
    pub(crate) idle_seconds: u64,
}

// === impl BenchPlan ===

impl BenchPlan {
    /// Parses `--rows 1,2 --format json --quick --no-swarm --no-lite --no-nomad --passes 3 --report DIR`.
    pub(crate) fn parse(args: &[String]) -> Outcome<Self> {
        let mut plan = Self {
            rows: (1..=44).collect(),
            format: Format::Table,
            quick: false,
            swarm: true,
            lite: true,
            nomad: true,
            passes: None,
            report: None,
            baseline: None,
        };
        let mut rest = args.iter();
        while let Some(arg) = rest.next() {
            let (name, attached) =
                arg.split_once('=').map_or((arg.as_str(), None), |(name, value)| (name, Some(value)));
            let mut value = || attached.map(String::from).or_else(|| rest.next().cloned()).unwrap_or_default();
            match name {
                "--quick" => plan.quick = true,
                "--no-swarm" => plan.swarm = false,
                "--no-lite" => plan.lite = false,
                "--no-nomad" => plan.nomad = false,
                "--passes" => plan.passes = Some(parse_passes(&value())?),
                "--report" => match value().as_str() {
                    "" => return Err("--report takes a directory".into()),
                    dir => plan.report = Some(dir.into()),
                },
                "--baseline" => {
                    let path = value();
                    plan.baseline = Some(std::fs::canonicalize(&path).map_err(|e| format!("--baseline {path}: {e}"))?);
                }
                "--rows" => plan.rows = parse_rows(&value())?,
                "--format" => {
                    plan.format = match value().as_str() {
                        "table" => Format::Table,
                        "json" => Format::Json,
                        other => return Err(format!("--format takes `table` or `json`, not `{other}`")),
                    }
                }
                _ => return Err(format!("unknown argument `{arg}`")),
            }
        }
        Ok(plan)
    }

    /// Returns those of `rows` that are selected, in the given order.
    pub(crate) fn selected(&self, rows: &[u8]) -> Vec<u8> {
        rows.iter().copied().filter(|row| self.rows.contains(row)).collect()
    }

    /// Returns the order in which the products are measured. The order is reversed after each pass, so that a change in
    /// the host's speed affects all products alike.
    pub(crate) fn turns(&self) -> Vec<Product> {
        let mut products = Product::ALL.to_vec();
        products.retain(|product| match product {
            Product::Lite => self.lite,
            Product::Swarm => self.swarm,
            Product::Nomad | Product::NomadTuned => self.nomad,
        });
        let mut turns = Vec::new();
        for _ in 0..self.passes() {
            turns.extend_from_slice(&products);
            products.reverse();
        }
        turns
    }

    fn passes(&self) -> usize {
        self.passes.unwrap_or(if self.quick { 1 } else { 3 })
    }

    /// Divides a product's rounds among the passes, rounding up.
    pub(crate) fn rounds_per_pass(&self, product: Product) -> Rounds {
        let total = if product == Product::Lite { self.lite_rounds() } else { self.peer_rounds() };
        let share = |rounds: usize| rounds.div_ceil(self.passes());
        Rounds {
            kills: share(total.kills),
            stops: share(total.stops),
            demotions: share(total.demotions),
            worker_kills: share(total.worker_kills),
            // Leader changes alternate between a kill and a graceful stop. To cover both, give each pass at least two
            // changes if the total allows it.
            leader_changes: share(total.leader_changes).max(total.leader_changes.min(2)),
            creates: share(total.creates),
            ..total
        }
    }

    pub(crate) fn lite_rounds(&self) -> Rounds {
        if self.quick {
            Rounds {
                kills: 5,
                stops: 3,
                demotions: 2,
                worker_kills: 1,
                leader_changes: 1,
                creates: 1,
                seconds: 2,
                idle_seconds: 10,
            }
        } else {
            Rounds {
                kills: 20,
                stops: 10,
                demotions: 5,
                worker_kills: 5,
                leader_changes: 4,
                creates: 3,
                seconds: 4,
                idle_seconds: 20,
            }
        }
    }

    fn peer_rounds(&self) -> Rounds {
        if self.quick {
            Rounds { kills: 1, stops: 1, demotions: 1, ..self.lite_rounds() }
        } else {
            Rounds { kills: 5, stops: 4, demotions: 2, worker_kills: 3, leader_changes: 2, ..self.lite_rounds() }
        }
    }
}

fn parse_passes(text: &str) -> Outcome<usize> {
    match text.parse() {
        Ok(passes @ 1..=100) => Ok(passes),
        _ => Err(format!("--passes takes a number from 1 to 100, not `{text}`")),
    }
}

fn parse_rows(list: &str) -> Outcome<BTreeSet<u8>> {
    list.split(',')
        .map(|word| match word.trim().parse() {
            Ok(row @ 1..=44) => Ok(row),
            _ => Err(format!("--rows takes comma-separated numbers from 1 to 44, not `{list}`")),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Outcome<BenchPlan> {
        BenchPlan::parse(&line.split_whitespace().map(String::from).collect::<Vec<_>>())
    }

    #[test]
    fn parses_valid_arguments() {
        let plan = parse("--rows 6,1 --format=json --quick --no-swarm").expect("valid arguments");
        assert_eq!(plan.selected(&[9, 6, 7, 1]), [6, 1]);
        assert_eq!((plan.format, plan.quick, plan.swarm, plan.lite), (Format::Json, true, false, true));
        assert_eq!(parse("").expect("an empty command line is valid").rows.len(), 44);
    }

    #[test]
    fn products_alternate_and_share_their_rounds() {
        let plan = parse("--no-nomad --passes 2").expect("valid arguments");
        assert_eq!(plan.turns(), [Product::Lite, Product::Swarm, Product::Swarm, Product::Lite]);
        assert_eq!([Product::Lite, Product::Swarm].map(|product| plan.rounds_per_pass(product).kills), [10, 3]);
        assert_eq!(parse("--quick").expect("valid arguments").turns(), Product::ALL);
    }

    #[test]
    fn rejects_invalid_arguments() {
        for (line, expected) in [
            ("--rows 0", "--rows takes comma-separated numbers from 1 to 44, not `0`"),
            ("--rows", "--rows takes comma-separated numbers from 1 to 44, not ``"),
            ("--format xml", "--format takes `table` or `json`, not `xml`"),
            ("--passes 0", "--passes takes a number from 1 to 100, not `0`"),
            ("--report", "--report takes a directory"),
            ("--fast", "unknown argument `--fast`"),
        ] {
            assert_eq!(parse(line), Err(expected.into()), "{line}");
        }
    }
}
