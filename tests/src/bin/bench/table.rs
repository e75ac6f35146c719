//! The results table: one line per benchmark, with Docker Swarm's result and the target.

use crate::lines::{BENCHMARKS, Benchmark};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The result of one benchmark for one product.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Measurement {
    /// The value, in the benchmark's unit.
    pub(crate) value: f64,
    /// Additional text, such as the worst case and the number of rounds.
    pub(crate) detail: String,
}

/// The content of a table cell.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Cell {
    Measured(Measurement),
    /// The reason why the benchmark was not measured.
    Missing(String),
}

/// The product that a column describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Product {
    Lite,
    Swarm,
}

/// All results of a run.
#[derive(Debug, Default)]
pub(crate) struct ResultTable {
    cells: BTreeMap<(Product, &'static str), Cell>,
    /// The host's load average when each row was measured.
    loads: BTreeMap<(Product, u8), f64>,
    initial_load: f64,
}

/// Returns the one-minute load average.
pub(crate) fn load_average() -> f64 {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_whitespace().next().and_then(|word| word.parse().ok()).unwrap_or_default()
}

// === impl Measurement ===

impl Measurement {
    pub(crate) fn new(value: f64) -> Self {
        Self { value, detail: String::new() }
    }

    pub(crate) fn with_detail(value: f64, detail: impl Into<String>) -> Self {
        Self { value, detail: detail.into() }
    }

    /// Returns the median of `times` in seconds, with the maximum as detail.
    pub(crate) fn median(times: &[Duration]) -> Self {
        let mut sorted = times.to_vec();
        sorted.sort_unstable();
        let median = sorted.get(sorted.len() / 2).copied().unwrap_or_default().as_secs_f64();
        let worst = sorted.last().copied().unwrap_or_default().as_secs_f64();
        Self { value: median, detail: format!("median of {}, worst {worst:.2} s", sorted.len()) }
    }

    /// Returns the maximum of `times` in seconds.
    pub(crate) fn worst(times: &[Duration]) -> Self {
        let worst = times.iter().max().copied().unwrap_or_default();
        Self { value: worst.as_secs_f64(), detail: format!("of {}", times.len()) }
    }
}

// === impl ResultTable ===

impl ResultTable {
    /// Creates an empty table and records the current load average.
    pub(crate) fn new() -> Self {
        Self { initial_load: load_average(), ..Self::default() }
    }

    /// Fills a cell.
    pub(crate) fn put(&mut self, column: Product, id: &str, measurement: Measurement) {
        let line = find_benchmark(id);
        eprintln!(
            "  {column}: {} {}: {} {}",
            line.row,
            line.description,
            line.unit.format(measurement.value),
            measurement.detail
        );
        self.loads.insert((column, line.row), load_average());
        self.cells.insert((column, line.id), Cell::Measured(measurement));
    }

    /// Records `reason` in every empty cell of a row.
    pub(crate) fn mark_missing(&mut self, column: Product, row: u8, reason: &str) {
        eprintln!("  {column}: {row} NOT MEASURED: {reason}");
        let reason = reason.lines().next().unwrap_or_default();
        for line in BENCHMARKS.iter().filter(|line| line.row == row) {
            self.cells.entry((column, line.id)).or_insert_with(|| Cell::Missing(reason.to_string()));
        }
    }

    fn value(&self, column: Product, id: &'static str) -> Option<f64> {
        match self.cells.get(&(column, id)) {
            Some(Cell::Measured(measurement)) => Some(measurement.value),
            _ => None,
        }
    }

    /// Returns the factor by which Swarmlite's result is better than Docker Swarm's.
    fn advantage(&self, line: &Benchmark) -> Option<f64> {
        let (ours, theirs) = (self.value(Product::Lite, line.id)?, self.value(Product::Swarm, line.id)?);
        let (good, bad) = if line.unit.more_is_better() { (ours, theirs) } else { (theirs, ours) };
        (bad > 0.0 && good > 0.0).then_some(good / bad)
    }

    /// Returns whether the target is met, or `None` if there is no target or no result.
    fn meets_target(&self, line: &Benchmark) -> Option<bool> {
        line.target.is_met(self.value(Product::Lite, line.id)?, self.advantage(line))
    }

    /// Returns the benchmarks that have at least one cell.
    fn requested(&self) -> impl Iterator<Item = &'static Benchmark> {
        BENCHMARKS.iter().filter(|line| self.cells.keys().any(|(_, id)| *id == line.id))
    }

    /// Renders the table as Markdown.
    pub(crate) fn render(&self) -> String {
        let mut text = String::from(
            "\n| row | what | Docker Swarm | Swarmlite | × | to reach | reached | load (Swarm · ours) |\n|---|---|---|---|---|---|---|---|\n",
        );
        for line in self.requested() {
            let times = self.advantage(line).map_or_else(String::new, |times| format!("{times:.1}"));
            let reached = self.meets_target(line).map_or("", |reached| if reached { "yes" } else { "NO" });
            text.push_str(&format!(
                "| {} | {} | {} | {} | {times} | {} | {reached} | {} · {} |\n",
                line.row,
                line.description,
                self.cell(Product::Swarm, line),
                self.cell(Product::Lite, line),
                line.target,
                self.load(Product::Swarm, line.row),
                self.load(Product::Lite, line.row),
            ));
        }
        text.push_str(&format!(
            "\n× is how many times as good Swarmlite is as Docker Swarm in the same run. {} cores; load average {:.1} at the start, {:.1} at the end.\n",
            cores(),
            self.initial_load,
            load_average()
        ));
        text
    }

    fn load(&self, column: Product, row: u8) -> String {
        self.loads.get(&(column, row)).map_or_else(|| "–".into(), |load| format!("{load:.1}"))
    }

    fn cell(&self, column: Product, line: &Benchmark) -> String {
        match self.cells.get(&(column, line.id)) {
            Some(Cell::Measured(measurement)) if measurement.detail.is_empty() => line.unit.format(measurement.value),
            Some(Cell::Measured(measurement)) => {
                format!("{} ({})", line.unit.format(measurement.value), measurement.detail)
            }
            Some(Cell::Missing(reason)) => format!("not measured: {}", reason.replace('|', "/")),
            None => "–".into(),
        }
    }

    /// Renders the table as JSON.
    pub(crate) fn json(&self) -> Value {
        let cell = |column, line: &Benchmark| match self.cells.get(&(column, line.id)) {
            Some(Cell::Measured(measurement)) => {
                json!({ "value": measurement.value, "detail": measurement.detail, "load_average": self.loads.get(&(column, line.row)) })
            }
            Some(Cell::Missing(reason)) => json!({ "missing": reason }),
            None => Value::Null,
        };
        let rows: Vec<Value> = self
            .requested()
            .map(|line| {
                json!({
                    "row": line.row,
                    "id": line.id,
                    "what": line.description,
                    "unit": line.unit.name(),
                    "docker_swarm": cell(Product::Swarm, line),
                    "swarmlite": cell(Product::Lite, line),
                    "times_as_good": self.advantage(line),
                    "target": line.target.to_string(),
                    "reached": self.meets_target(line),
                })
            })
            .collect();
        json!({
            "cores": cores(),
            "load_average": { "start": self.initial_load, "end": load_average() },
            "rows": rows,
        })
    }
}

impl fmt::Display for Product {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lite => "swarmlite",
            Self::Swarm => "docker swarm",
        })
    }
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn find_benchmark(id: &str) -> &'static Benchmark {
    BENCHMARKS.iter().find(|line| line.id == id).expect("unknown benchmark ID")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_and_worst_describe_the_samples() {
        let times = [3, 1, 2].map(Duration::from_secs);
        assert_eq!(Measurement::median(&times), Measurement::with_detail(2.0, "median of 3, worst 3.00 s"));
        assert_eq!(Measurement::worst(&times), Measurement::with_detail(3.0, "of 3"));
    }

    #[test]
    fn table_compares_with_docker_swarm() {
        let mut table = ResultTable::new();
        table.put(Product::Swarm, "writes-16", Measurement::new(400.0));
        table.put(Product::Lite, "writes-16", Measurement::new(3000.0));
        let text = table.render();
        assert!(text.contains("| 400 /s | 3000 /s | 7.5 | ≥ 10 × Swarm's | NO |"), "{text}");
        assert_eq!(table.json()["rows"][0]["reached"], false);
    }

    #[test]
    fn missing_row_shows_the_reason() {
        let mut table = ResultTable::new();
        table.put(Product::Lite, "binary", Measurement::new(12.0));
        table.mark_missing(Product::Swarm, 10, "no dockerd\nmore");
        let text = table.render();
        assert!(text.contains("| not measured: no dockerd | 12.0 MB |  | ≤ 30.0 MB | yes |"), "{text}");
        assert_eq!(table.json()["rows"][0]["docker_swarm"]["missing"], "no dockerd");
    }
}
