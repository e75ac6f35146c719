//! Aligns columns like Go's `text/tabwriter` with Docker's settings: cells are at least ten columns wide and three
//! spaces apart, and the last cell of a line is not padded.

use std::io::Write as _;
use tabwriter::TabWriter;

/// Docker's minimum column width.
pub const MIN_WIDTH: usize = 10;
/// Docker's space between columns.
pub const PADDING: usize = 3;

/// Replaces tabs with spaces so that columns line up. As in `tabwriter`, a cell belongs to a column only if a tab
/// follows it. If a line has no cell in a column, that column's width is computed separately for the lines above and
/// below it.
pub fn align(text: &str, min_width: usize, padding: usize) -> String {
    // In Go, the minimum width includes the padding.
    let mut table = TabWriter::new(Vec::new()).minwidth(min_width.saturating_sub(padding)).padding(padding);
    table.write_all(text.as_bytes()).expect("a vector accepts every write");
    String::from_utf8_lossy(&table.into_inner().expect("a vector accepts every write")).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_have_minimum_width_and_grow() {
        let got = align("ID\tNAME\tMODE\nabc\ta-long-service-name\treplicated\n", MIN_WIDTH, PADDING);
        assert_eq!(got, "ID        NAME                  MODE\nabc       a-long-service-name   replicated\n");
    }

    #[test]
    fn line_without_a_cell_ends_the_column() {
        let got = align("a\tb\n\nlonger-than-ten\tb", MIN_WIDTH, PADDING);
        assert_eq!(got, "a         b\n\nlonger-than-ten   b");
    }

    #[test]
    fn width_counts_the_columns_of_a_terminal() {
        assert_eq!(align("é\tx\n店\ty", 0, 1), "é  x\n店 y");
    }
}
