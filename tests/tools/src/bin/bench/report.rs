//! Generates the table and the chart of the benchmarks page from the results of one run.

use crate::lines::{Benchmark, Target};
use crate::nomad;
use crate::table::{self, Measurement, Product, ResultTable};
use std::fmt::Write as _;
use std::path::Path;
use swarmlite_tests::Outcome;

/// The IDs of the benchmarks in the chart. The chart omits benchmarks that were not measured.
const CHARTED: &[&str] =
    &["killed", "silent", "worker", "create-3", "create-100", "writes-16", "reads-16", "memory", "cpu", "tcp-8"];
/// The dimensions of the chart, in pixels.
const WIDTH: usize = 720;
const LINE_HEIGHT: usize = 20;
const BAR_START: f64 = 130.0;
const BAR_LENGTH: f64 = 480.0;

/// Writes `results.json`, `results.md` and `results.svg` into an existing directory.
pub(crate) fn write(table: &ResultTable, dir: &Path) -> Outcome<()> {
    for (extension, text) in [("json", format!("{:#}\n", table.json())), ("md", markdown(table)), ("svg", chart(table))]
    {
        let path = dir.join("results").with_extension(extension);
        std::fs::write(&path, text).map_err(|error| format!("failed to write {}: {error}", path.display()))?;
    }
    Ok(())
}

fn markdown(table: &ResultTable) -> String {
    let products: Vec<Product> = Product::ALL.into_iter().filter(|product| table.has_column(*product)).collect();
    let names: Vec<String> = products.iter().map(Product::to_string).collect();
    let mut text = String::from("![Bar chart of the main results in the following table](results.svg)\n\n");
    let _ = writeln!(text, "| Measurement | {} | Target |\n|{}", names.join(" | "), "---|".repeat(names.len() + 2));
    for line in table.requested() {
        let cells: Vec<String> = products.iter().map(|product| cell(table, *product, line)).collect();
        let mut description = line.description.to_owned();
        if let Some(first) = description.get_mut(..1) {
            first.make_ascii_uppercase();
        }
        let target = if line.target == Target::None { "–".into() } else { line.target.to_string() };
        let _ = writeln!(text, "| {description} | {} | {target} |", cells.join(" | "));
    }
    let _ = writeln!(text, "\nAll results are from one run on {} cores.", table::cores());
    text.push_str(&table.docker_note());
    if table.has_column(Product::Nomad) {
        let settings = nomad::TUNED_HEARTBEATS.join("` and `");
        let _ = writeln!(text, "Nomad is version {}. Its tuned cluster has `{settings}`.", nomad::VERSION);
    }
    text + &table.failure_list()
}

/// Formats one figure and the range of its samples. A result that misses its target is bold.
fn cell(table: &ResultTable, product: Product, line: &Benchmark) -> String {
    let Some(result) = table.measurement(product, line.id) else { return "–".into() };
    let mut text = line.unit.format(result.value);
    if product == Product::Lite && table.meets_target(line) == Some(false) {
        text = format!("**{text}**");
    }
    let (min, max) = result.range();
    if min < max { format!("{text} ({})", line.unit.format_range(result.value, (min, max))) } else { text }
}

/// Draws one group of bars per benchmark. Each group has its own linear scale, which starts at zero.
fn chart(table: &ResultTable) -> String {
    let mut lines = Vec::new();
    for line in table.requested().filter(|line| CHARTED.contains(&line.id)) {
        let result = |product| Some((product, table.measurement(product, line.id)?));
        let results: Vec<(Product, &Measurement)> = Product::ALL.into_iter().filter_map(result).collect();
        let Some(largest) = results.iter().map(|(_, result)| result.range().1).reduce(f64::max) else { continue };
        let better = if line.unit.more_is_better() { "higher" } else { "lower" };
        let title = line.description.replace('&', "&amp;").replace('<', "&lt;");
        lines.push(format!(r#"<text x="12" font-weight="bold">{title} ({better} is better)</text>"#));
        let scale = if largest > 0.0 { BAR_LENGTH / largest } else { 0.0 };
        lines.extend(results.iter().map(|(product, result)| bar(line, *product, result, scale)));
        lines.push(String::new());
    }
    lines.push(r#"<text x="12">Bars show the median, and lines show the range.</text>"#.into());
    let height = (lines.len() + 1) * LINE_HEIGHT;
    let mut svg = format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"
  font-family="sans-serif" font-size="13">
<rect width="100%" height="100%" fill="white"/>
"#
    );
    for (index, line) in lines.iter().enumerate().filter(|(_, line)| !line.is_empty()) {
        let _ = writeln!(svg, r#"<g transform="translate(0 {})">{line}</g>"#, (index + 1) * LINE_HEIGHT);
    }
    svg + "</svg>\n"
}

/// Draws one result. `scale` is the number of pixels per unit.
fn bar(line: &Benchmark, product: Product, result: &Measurement, scale: f64) -> String {
    let color = if product == Product::Lite { "#3b82f6" } else { "#b6bec9" };
    let (min, max) = result.range();
    let (from, to) = (BAR_START + min * scale, BAR_START + max * scale);
    [
        format!(r#"<text x="12">{product}</text>"#),
        format!(r#"<rect x="{BAR_START}" y="-12" width="{:.1}" height="14" fill="{color}"/>"#, result.value * scale),
        format!(r#"<path d="M{from:.1} -5H{to:.1}" stroke="black"/>"#),
        format!(r#"<text x="{:.1}">{}</text>"#, to + 8.0, line.unit.format(result.value)),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_and_chart_show_the_median_and_range() {
        let mut table = ResultTable::new();
        table.put(Product::Lite, "worker", Measurement::new(3.0));
        table.put(Product::Nomad, "worker", Measurement::median_of(vec![12.0, 24.0, 18.0]));
        let text = markdown(&table);
        assert!(text.contains("| Measurement | Swarmlite | Nomad | Target |\n|---|---|---|---|\n"), "{text}");
        assert!(text.contains("\n| Worker killed, "), "{text}");
        assert!(text.contains("| **3.00 s** | 18.00 s (12.00–24.00) | ≤ 2.50 s |"), "{text}");
        let svg = chart(&table);
        for part in [r#"width="60.0""#, r#"width="360.0""#, "M370.0 -5H610.0"] {
            assert!(svg.contains(part), "{part} is not in {svg}");
        }
    }
}
