//! Color and tables for people. Output that is not a terminal stays plain, because scripts read it.

use super::table;
use unicode_width::UnicodeWidthStr as _;

/// The space between two columns of a table that would not fit otherwise.
const NARROW_PADDING: usize = 2;
const TASK_STATE_COLUMN: &str = "CURRENT STATE";
/// The headers of the columns whose first word is a state.
const STATE_COLUMNS: &[&str] = &["BACKUPS", TASK_STATE_COLUMN, "HEALTH", "SEVERITY", "STATE", "STATUS"];
const STATE_COLORS: &[(Color, &[&str])] = &[
    (Color::Green, &["complete", "completed", "healthy", "ok", "ready", "running"]),
    (Color::Yellow, &["degraded", "pending", "preparing", "starting", "warning"]),
    (Color::Red, &["critical", "down", "failed", "failing", "firing", "rejected"]),
];

/// The abilities of an output stream. The default is a file or a pipe.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Screen {
    pub(crate) columns: Option<usize>,
    pub(crate) has_color: bool,
}

/// A style, by its ANSI code.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Color {
    Bold = 1,
    Red = 31,
    Green = 32,
    Yellow = 33,
    Blue = 34,
    Magenta = 35,
    Cyan = 36,
}

impl Color {
    /// Returns the color of the `index`th source in a log. None of them is red, which means an error.
    pub(crate) fn of_source(index: usize) -> Color {
        const ALL: [Color; 5] = [Color::Cyan, Color::Magenta, Color::Green, Color::Blue, Color::Yellow];
        ALL[index % ALL.len()]
    }

    fn of_state(header: &str, cell: &str) -> Option<Color> {
        let word = cell.split(' ').next().filter(|_| STATE_COLUMNS.contains(&header))?.to_ascii_lowercase();
        // Unlike a node, a task that is ready does not run.
        if header == TASK_STATE_COLUMN && word == "ready" {
            return Some(Color::Yellow);
        }
        STATE_COLORS.iter().find(|(_, words)| words.contains(&word.as_str())).map(|(color, _)| *color)
    }
}

impl Screen {
    /// Describes a stream, given whether it is a terminal. See <https://no-color.org>.
    pub(crate) fn detect(is_terminal: bool) -> Screen {
        let is_plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
            || std::env::var_os("TERM").is_none_or(|name| name == "dumb");
        let columns = crate::terminal::size().filter(|_| is_terminal).map(|[_, columns]| columns.into());
        Screen { columns, has_color: is_terminal && !is_plain }
    }

    pub(crate) fn paint(self, color: Color, text: &str) -> String {
        if self.has_color && !text.is_empty() { format!("\x1b[{}m{text}\x1b[0m", color as u8) } else { text.to_owned() }
    }

    /// Aligns tab-separated rows below a header. Returns nothing if there are no rows.
    pub(crate) fn aligned(self, header: &str, rows: impl Iterator<Item = String>) -> Option<String> {
        let rows: String = rows.map(|row| row + "\n").collect();
        (!rows.is_empty()).then(|| self.table(&format!("{header}\n{rows}")))
    }

    /// Aligns tab-separated lines, the first of which is the header. On a narrow terminal, long cells continue on the
    /// next line. No word is cut, so that a name or a URL can still be copied.
    pub(crate) fn table(self, text: &str) -> String {
        let Some(columns) = self.columns else { return table::align(text, table::MIN_WIDTH, table::PADDING) };
        let rows = Vec::from_iter(text.lines().map(|line| Vec::from_iter(line.split('\t'))));
        let Some(header) = rows.first() else { return String::new() };
        let (widths, padding) = fit(&rows, columns);
        let mut out = String::new();
        for (number, row) in rows.iter().enumerate() {
            let cells = Vec::from_iter(row.iter().zip(&widths).map(|(cell, width)| wrap(cell, *width)));
            for line in 0..cells.iter().map(Vec::len).max().unwrap_or(1) {
                let mut gap = 0;
                for (column, cell) in cells.iter().enumerate() {
                    let part = cell.get(line).map_or("", String::as_str);
                    let state = Color::of_state(header[column], row[column]);
                    let color = if number == 0 { Some(Color::Bold) } else { state };
                    if !part.is_empty() {
                        out += &" ".repeat(std::mem::take(&mut gap));
                        out += &color.map_or(part.to_owned(), |color| self.paint(color, part));
                    }
                    gap += widths[column].saturating_sub(part.width()) + padding;
                }
                out.push('\n');
            }
        }
        out
    }
}

/// Returns the width of each column, and the padding. The column with the most to give shrinks first.
fn fit(rows: &[Vec<&str>], columns: usize) -> (Vec<usize>, usize) {
    let count = rows.first().map_or(0, Vec::len);
    let widest = |measure: fn(&str) -> usize| {
        let of_column = |column| rows.iter().filter_map(|row| row.get(column)).map(|cell: &&str| measure(cell)).max();
        Vec::from_iter((0..count).map(|column| of_column(column).unwrap_or(0)))
    };
    let mut widths = widest(str::width);
    let least = widest(|cell| cell.split(' ').map(str::width).max().unwrap_or(0));
    let total = |widths: &[usize], padding: usize| widths.iter().sum::<usize>() + padding * count.saturating_sub(1);
    if total(&widths, table::PADDING) <= columns {
        return (widths, table::PADDING);
    }
    while total(&widths, NARROW_PADDING) > columns {
        let slack = |column: &usize| widths[*column] - least[*column];
        let Some(column) = (0..count).max_by_key(slack).filter(|column| slack(column) > 0) else { break };
        widths[column] -= 1;
    }
    (widths, NARROW_PADDING)
}

fn wrap(cell: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in cell.split(' ') {
        match lines.last_mut().filter(|line| line.width() + word.width() < width) {
            Some(line) => line.extend([" ", word]),
            None => lines.push(word.to_owned()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "NAME\tHEALTH\tURLS\ndown\tdown (no node fits)\thttp://a.org, http://b.org\nweb\thealthy\t\n";

    #[test]
    fn ready_is_green_only_for_a_node() {
        let colors = ["STATUS", "CURRENT STATE", "NAME"].map(|header| Color::of_state(header, "Ready"));
        assert!(matches!(colors, [Some(Color::Green), Some(Color::Yellow), None]), "{colors:?}");
    }

    #[test]
    fn narrow_table_wraps_between_words() {
        let at = |columns| Screen { columns: Some(columns), has_color: false }.table(TABLE);
        assert_eq!(
            at(55),
            "NAME   HEALTH                URLS\ndown   down (no node fits)   http://a.org, http://b.org\nweb    healthy\n"
        );
        assert_eq!(
            at(34),
            "NAME  HEALTH      URLS\ndown  down (no    http://a.org,\n      node fits)  http://b.org\nweb   healthy\n"
        );
        assert!(at(1).contains("http://a.org,\n"));
        assert_eq!(Screen::default().table(TABLE), table::align(TABLE, table::MIN_WIDTH, table::PADDING));
    }

    #[test]
    fn only_states_have_a_color() {
        let text = Screen { columns: Some(80), has_color: true }.table(TABLE);
        assert!(
            text.contains("\ndown   \x1b[31mdown (no node fits)\x1b[0m   http") && text.contains("\x1b[32mhealthy"),
            "{text}"
        );
    }
}
