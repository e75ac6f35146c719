//! The results table: one line per benchmark, with each product's result and the target.
//!
//! A *row* is a numbered group of related benchmarks, so one row can span several lines of the table. A run can measure
//! a row several times. Each repetition is a *pass*, and the table merges the samples of all passes.

use crate::lines::{BENCHMARKS, Benchmark, Unit};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The result of one benchmark for one product.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Measurement {
    /// The value, in the benchmark's unit.
    pub(crate) value: f64,
    /// Additional text, such as the parts of a ratio.
    detail: String,
    /// The individual results, in ascending order.
    samples: Vec<f64>,
    statistic: Statistic,
}

/// How a value is derived from its samples.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Statistic {
    Median,
    Maximum,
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
    Nomad,
    /// Nomad with short heartbeats.
    NomadTuned,
}

/// All results of a run.
#[derive(Debug, Default)]
pub(crate) struct ResultTable {
    cells: BTreeMap<(Product, &'static str), Cell>,
    /// The host's load average when each row was measured.
    loads: BTreeMap<(Product, u8), f64>,
    initial_load: f64,
    /// One message for each failed attempt to measure a row. The cells do not show every failure, because one
    /// successful pass is enough to fill a cell.
    failures: Vec<String>,
    /// The version of all temporary engines, and therefore of Docker Swarm.
    pub(crate) docker_version: Option<String>,
}

/// Returns the one-minute load average.
pub(crate) fn load_average() -> f64 {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_whitespace().next().and_then(|word| word.parse().ok()).unwrap_or_default()
}

// === impl Measurement ===

impl Measurement {
    pub(crate) fn new(value: f64) -> Self {
        Self::median_of(vec![value])
    }

    pub(crate) fn with_detail(value: f64, detail: impl Into<String>) -> Self {
        Self::new(value).detail(detail)
    }

    /// Returns the median of `times` in seconds.
    pub(crate) fn median(times: &[Duration]) -> Self {
        Self::median_of(times.iter().map(Duration::as_secs_f64).collect())
    }

    pub(crate) fn median_of(samples: Vec<f64>) -> Self {
        Self::summarize(samples, Statistic::Median)
    }

    /// Returns the maximum of `times` in seconds.
    pub(crate) fn worst(times: &[Duration]) -> Self {
        Self::summarize(times.iter().map(Duration::as_secs_f64).collect(), Statistic::Maximum)
    }

    /// Creates a measurement that counts faults. The table shows the highest count of any pass, because a median would
    /// hide rare faults.
    pub(crate) fn faults(count: f64) -> Self {
        Self::summarize(vec![count], Statistic::Maximum)
    }

    /// Sets the additional text.
    pub(crate) fn detail(self, detail: impl Into<String>) -> Self {
        Self { detail: detail.into(), ..self }
    }

    /// Returns the smallest and the largest sample.
    pub(crate) fn range(&self) -> (f64, f64) {
        (self.samples.first().copied().unwrap_or_default(), self.samples.last().copied().unwrap_or_default())
    }

    fn summarize(mut samples: Vec<f64>, statistic: Statistic) -> Self {
        samples.sort_by(f64::total_cmp);
        let at = |index: usize| samples.get(index).copied().unwrap_or_default();
        let last = samples.len().saturating_sub(1);
        let value = match statistic {
            Statistic::Median => f64::midpoint(at(last / 2), at(samples.len() / 2)),
            Statistic::Maximum => at(last),
        };
        Self { value, detail: String::new(), samples, statistic }
    }

    /// Adds the samples of earlier passes.
    fn merge(mut self, earlier: &Self) -> Self {
        self.samples.extend(&earlier.samples);
        let prefix = if self.detail == earlier.detail { "" } else { "last pass: " };
        Self::summarize(self.samples, self.statistic).detail(format!("{prefix}{}", self.detail))
    }

    /// Returns the number and the range of the samples, followed by the additional text.
    fn describe(&self, unit: Unit) -> String {
        let (count, (min, max)) = (self.samples.len(), self.range());
        let samples = match self.statistic {
            _ if count < 2 => return self.detail.clone(),
            Statistic::Median => format!("median of {count}, {} to {}", unit.format(min), unit.format(max)),
            Statistic::Maximum => format!("worst of {count}"),
        };
        if self.detail.is_empty() { samples } else { format!("{samples}; {}", self.detail) }
    }
}

// === impl ResultTable ===

impl ResultTable {
    /// Creates an empty table and records the current load average.
    pub(crate) fn new() -> Self {
        Self { initial_load: load_average(), ..Self::default() }
    }

    /// Adds the result of one pass to a cell.
    pub(crate) fn put(&mut self, column: Product, id: &str, mut measurement: Measurement) {
        let line = find_benchmark(id);
        eprintln!(
            "  {column}: {} {}: {} {}",
            line.row,
            line.description,
            line.unit.format(measurement.value),
            measurement.describe(line.unit)
        );
        if let Some(earlier) = self.measurement(column, line.id) {
            measurement = measurement.merge(earlier);
        }
        self.loads.insert((column, line.row), load_average());
        self.cells.insert((column, line.id), Cell::Measured(measurement));
    }

    /// Records `reason` in every empty cell of a row.
    pub(crate) fn mark_missing(&mut self, column: Product, row: u8, reason: &str) {
        eprintln!("  {column}: {row} NOT MEASURED: {reason}");
        let reason = reason.lines().next().unwrap_or_default();
        self.failures.push(format!("{column}, row {row}: {reason}"));
        for line in BENCHMARKS.iter().filter(|line| line.row == row) {
            self.cells.entry((column, line.id)).or_insert_with(|| Cell::Missing(reason.to_string()));
        }
    }

    pub(crate) fn measurement(&self, column: Product, id: &'static str) -> Option<&Measurement> {
        match self.cells.get(&(column, id)) {
            Some(Cell::Measured(measurement)) => Some(measurement),
            _ => None,
        }
    }

    fn value(&self, column: Product, id: &'static str) -> Option<f64> {
        self.measurement(column, id).map(|measurement| measurement.value)
    }

    pub(crate) fn has_column(&self, column: Product) -> bool {
        self.cells.keys().any(|(product, _)| *product == column)
    }

    /// Returns a line that names the version of Docker, or an empty string.
    pub(crate) fn docker_note(&self) -> String {
        let note = |version: &str| format!("Docker Swarm and the engines of all products are version {version}.\n");
        self.docker_version.as_deref().map(note).unwrap_or_default()
    }

    /// Renders the failures as a Markdown list, or returns an empty string.
    pub(crate) fn failure_list(&self) -> String {
        if self.failures.is_empty() {
            return String::new();
        }
        format!("\nNot measured in at least one pass:\n\n- {}\n", self.failures.join("\n- "))
    }

    /// Returns the factor by which Swarmlite's result is better than Docker Swarm's.
    fn advantage(&self, line: &Benchmark) -> Option<f64> {
        let (ours, theirs) = (self.value(Product::Lite, line.id)?, self.value(Product::Swarm, line.id)?);
        let (good, bad) = if line.unit.more_is_better() { (ours, theirs) } else { (theirs, ours) };
        (bad > 0.0 && good > 0.0).then_some(good / bad)
    }

    /// Returns whether the target is met, or `None` if there is no target or no result.
    pub(crate) fn meets_target(&self, line: &Benchmark) -> Option<bool> {
        line.target.is_met(self.value(Product::Lite, line.id)?, self.value(Product::Swarm, line.id))
    }

    /// Returns the benchmarks that have at least one cell.
    pub(crate) fn requested(&self) -> impl Iterator<Item = &'static Benchmark> {
        BENCHMARKS.iter().filter(|line| self.cells.keys().any(|(_, id)| *id == line.id))
    }

    /// Renders the table as Markdown.
    pub(crate) fn render(&self) -> String {
        let extra: Vec<Product> =
            [Product::Nomad, Product::NomadTuned].into_iter().filter(|product| self.has_column(*product)).collect();
        let mut text =
            String::from("\n| row | what | Docker Swarm | Swarmlite | × | to reach | reached | load (Swarm · ours) |");
        text.extend(extra.iter().map(|product| format!(" {product} |")));
        text.push_str(&format!("\n|{}\n", "---|".repeat(8 + extra.len())));
        for line in self.requested() {
            let times = self.advantage(line).map_or_else(String::new, |times| format!("{times:.1}"));
            let reached = self.meets_target(line).map_or("", |reached| if reached { "yes" } else { "NO" });
            text.push_str(&format!(
                "| {} | {} | {} | {} | {times} | {} | {reached} | {} · {} |",
                line.row,
                line.description,
                self.cell(Product::Swarm, line),
                self.cell(Product::Lite, line),
                line.target,
                self.load(Product::Swarm, line.row),
                self.load(Product::Lite, line.row),
            ));
            text.extend(extra.iter().map(|product| format!(" {} |", self.cell(*product, line))));
            text.push('\n');
        }
        text.push_str(&format!(
            "\n× is the factor by which Swarmlite outperforms Docker Swarm in the same run. {} cores; \
             load average {:.1} at the start, {:.1} at the end.\n",
            cores(),
            self.initial_load,
            load_average()
        ));
        text + &self.docker_note() + &self.failure_list()
    }

    fn load(&self, column: Product, row: u8) -> String {
        self.loads.get(&(column, row)).map_or_else(|| "–".into(), |load| format!("{load:.1}"))
    }

    fn cell(&self, column: Product, line: &Benchmark) -> String {
        match self.cells.get(&(column, line.id)) {
            Some(Cell::Measured(measurement)) => {
                let (value, detail) = (line.unit.format(measurement.value), measurement.describe(line.unit));
                if detail.is_empty() { value } else { format!("{value} ({detail})") }
            }
            Some(Cell::Missing(_)) => "not measured".into(),
            None => "–".into(),
        }
    }

    /// Renders the table as JSON.
    pub(crate) fn json(&self) -> Value {
        let cell = |column, line: &Benchmark| match self.cells.get(&(column, line.id)) {
            Some(Cell::Measured(measurement)) => {
                json!({
                    "value": measurement.value,
                    "min": measurement.range().0,
                    "max": measurement.range().1,
                    "samples": measurement.samples,
                    "detail": measurement.describe(line.unit),
                    "load_average": self.loads.get(&(column, line.row)),
                })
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
                    "nomad": cell(Product::Nomad, line),
                    "nomad_tuned": cell(Product::NomadTuned, line),
                    "times_as_good": self.advantage(line),
                    "target": line.target.to_string(),
                    "reached": self.meets_target(line),
                })
            })
            .collect();
        json!({
            "cores": cores(),
            "docker_version": self.docker_version,
            "load_average": { "start": self.initial_load, "end": load_average() },
            "rows": rows,
            "failures": self.failures,
        })
    }
}

// === impl Product ===

impl Product {
    pub(crate) const ALL: [Self; 4] = [Self::Lite, Self::Swarm, Self::Nomad, Self::NomadTuned];
}

impl fmt::Display for Product {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lite => "Swarmlite",
            Self::Swarm => "Docker Swarm",
            Self::Nomad => "Nomad",
            Self::NomadTuned => "Nomad (tuned)",
        })
    }
}

pub(crate) fn cores() -> usize {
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
        let (median, worst) = (Measurement::median(&times), Measurement::worst(&times));
        assert_eq!((median.value, worst.value), (2.0, 3.0));
        assert_eq!(median.describe(Unit::Seconds), "median of 3, 1.00 s to 3.00 s");
        assert_eq!(worst.describe(Unit::Seconds), "worst of 3");
    }

    #[test]
    fn passes_are_merged_without_hiding_faults() {
        let mut table = ResultTable::new();
        for (seconds, restarts) in [(9.0, 0.0), (1.0, 1.0), (2.0, 0.0), (3.0, 0.0)] {
            table.put(Product::Lite, "worker", Measurement::new(seconds));
            table.put(Product::Lite, "restarted", Measurement::faults(restarts));
        }
        table.mark_missing(Product::Lite, 3, "timed out");
        assert_eq!(table.value(Product::Lite, "worker"), Some(2.5));
        assert_eq!(table.value(Product::Lite, "restarted"), Some(1.0));
        assert!(table.render().ends_with("- Swarmlite, row 3: timed out\n"));
    }

    #[test]
    fn table_compares_with_docker_swarm() {
        let mut table = ResultTable::new();
        table.put(Product::Swarm, "writes-16", Measurement::new(400.0));
        table.put(Product::Lite, "writes-16", Measurement::new(3000.0));
        let text = table.render();
        assert!(text.contains("| 400/s | 3,000/s | 7.5 | ≥ 12× Docker Swarm | NO |"), "{text}");
        assert_eq!(table.json()["rows"][0]["reached"], false);
    }

    #[test]
    fn missing_row_shows_the_reason() {
        let mut table = ResultTable::new();
        table.put(Product::Lite, "binary", Measurement::new(12.0));
        table.mark_missing(Product::Swarm, 10, "no dockerd\nmore");
        let text = table.render();
        assert!(text.contains("| not measured | 12.0 MB |  |  |  |"), "{text}");
        assert_eq!(table.json()["rows"][0]["docker_swarm"]["missing"], "no dockerd");
    }
}
