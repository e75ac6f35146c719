//! Renders lists of objects according to `--format`, `--quiet` and `--no-trunc`.

use super::screen::Screen;
use super::template::{GoTemplate, LABELS, TemplateError};
use serde_json::{Map, Value as Json};

/// One object in a list, as the fields available to `{{.Field}}`.
pub(crate) type Row = Map<String, Json>;

/// The table layout for one type of object.
pub(crate) struct TableView {
    /// The template of the default table.
    pub(crate) table: &'static str,
    /// The template of `--quiet`.
    pub(crate) quiet: &'static str,
    /// The header of each field.
    pub(crate) headers: &'static [(&'static str, &'static str)],
}

// === impl TableView ===

impl TableView {
    /// Renders rows. `format` is the `--format` value: empty or `table` for the default table, `table TEMPLATE`, `json`
    /// or `TEMPLATE`.
    pub(crate) fn render(&self, rows: &[Row], format: Option<&str>, quiet: bool) -> Result<String, TemplateError> {
        self.render_for(Screen::default(), rows, format, quiet)
    }

    /// Like [`TableView::render`], but adapts the default table to a terminal. Docker's own commands must not use it.
    pub(crate) fn render_for(
        &self,
        screen: Screen,
        rows: &[Row],
        format: Option<&str>,
        quiet: bool,
    ) -> Result<String, TemplateError> {
        let screen = if format.is_none() { screen } else { Screen::default() };
        let format = format.unwrap_or_default().trim();
        let is_table = format.is_empty() || format == "table" || format.starts_with("table ");
        match () {
            () if quiet && is_table => self.lines(rows, self.quiet),
            () if format == "json" => {
                let line = |row: &Row| {
                    let mut row = row.clone();
                    row.remove(LABELS);
                    super::json::compact(&Json::Object(row)) + "\n"
                };
                Ok(rows.iter().map(line).collect())
            }
            () if is_table => {
                let custom = format.strip_prefix("table").unwrap_or_default().trim();
                let template = if custom.is_empty() { self.table } else { custom };
                let headers = self.headers.iter().map(|(k, v)| ((*k).to_owned(), Json::from(*v))).collect();
                let header = GoTemplate::for_headers(template)?.render(&Json::Object(headers))?;
                let text = format!("{header}\n{}", self.lines(rows, template)?);
                Ok(screen.table(&text))
            }
            () => self.lines(rows, format),
        }
    }

    fn lines(&self, rows: &[Row], template: &str) -> Result<String, TemplateError> {
        let template = GoTemplate::new(template)?;
        rows.iter().map(|row| Ok(template.render(&Json::Object(row.clone()))? + "\n")).collect()
    }
}

/// Builds a [`Row`].
macro_rules! row {
    ($($key:literal: $value:expr),* $(,)?) => {{
        let mut row = $crate::format::view::Row::new();
        $(row.insert($key.to_owned(), serde_json::Value::from($value));)*
        row
    }};
}
pub(crate) use row;

#[cfg(test)]
mod tests {
    use super::*;

    const VIEW: TableView = TableView {
        table: "{{.ID}}\t{{.Name}}",
        quiet: "{{.ID}}",
        headers: &[("ID", "ID"), ("Name", "NAME"), ("Mode", "MODE")],
    };

    // Promise: cli-format
    #[test]
    fn label_function_looks_up_by_name() {
        let rows = [row! {"ID": "1", "Label": serde_json::json!({"a": "1,b=2", "x.y_z-0": "3"})}];
        for (format, want) in [
            ("{{.Label \"a\"}}|{{$.Label \"x.y_z-0\"}}|{{.Label \"none\"}}|.Label x", "1,b=2|3||.Label x\n"),
            ("table {{.ID}}\\t{{upper (.Label \"x.y_z-0\")}}", "ID        y z 0\n1         3\n"),
            ("{{if eq (.Label \"a\") \"1\"}}one{{end}}", "\n"),
            ("{{json .}}", "{\"ID\":\"1\"}\n"),
            ("json", "{\"ID\":\"1\"}\n"),
        ] {
            assert_eq!(VIEW.render(&rows, Some(format), false).as_deref(), Ok(want), "{format}");
        }
    }

    #[test]
    fn every_format_shows_the_same_rows() {
        let rows =
            [row! {"ID": "1", "Name": "web", "Mode": "replicated"}, row! {"ID": "22", "Name": "db", "Mode": "global"}];
        for (format, quiet, want) in [
            (None, false, "ID        NAME\n1         web\n22        db\n"),
            (Some("table"), false, "ID        NAME\n1         web\n22        db\n"),
            (None, true, "1\n22\n"),
            (Some("table {{.Name}}"), true, "1\n22\n"),
            (
                Some("table {{.Name}}\\t{{upper .Mode}}"),
                false,
                "NAME      MODE\nweb       REPLICATED\ndb        GLOBAL\n",
            ),
            (Some("{{.Name}}"), true, "web\ndb\n"),
            (Some("{{.ID}}\\t{{.Name}}\\n"), false, "1\tweb\n\n22\tdb\n\n"),
            (
                Some("json"),
                false,
                "{\"ID\":\"1\",\"Mode\":\"replicated\",\"Name\":\"web\"}\n{\"ID\":\"22\",\"Mode\":\"global\",\"Name\":\"db\"}\n",
            ),
        ] {
            assert_eq!(VIEW.render(&rows, format, quiet).as_deref(), Ok(want), "{format:?} {quiet}");
        }
        assert!(VIEW.render(&rows, Some("{{.Nope}}"), false).is_err());
        assert!(VIEW.render(&rows, Some("{{.Label \"a\"}}"), false).is_err());
        assert_eq!(VIEW.render(&[], None, false).as_deref(), Ok("ID        NAME\n"));
        // Docker checks the template even when there is nothing to show.
        assert!(VIEW.render(&[], Some("{{.Na"), false).is_err());
    }
}
