//! Collects the tenants' rows, and prints them as a table, JSON or CSV.

use serde::Serialize;
use serde::ser::SerializeStruct;
use serde_json::{Map, Value};
use unicode_normalization::UnicodeNormalization;

use super::execute::{Column, Kind, Rows};
use crate::output::{self, Page, Show, printable, table};

const TENANT: &str = "tenant";
/// The maximum total size of all tenants' rows. The rows stay in memory until they are printed together.
const BYTES_MAX: usize = 512 << 20;

#[derive(Default)]
pub(super) struct Results {
    /// The columns of the first tenant that succeeded.
    columns: Vec<Column>,
    rows: Vec<(String, Vec<Option<String>>)>,
    bytes: usize,
    succeeded: usize,
    pub failed: Vec<Failed>,
}

#[derive(Serialize)]
pub(super) struct Failed {
    pub tenant: String,
    pub error: String,
}

impl Results {
    pub(super) fn add(&mut self, tenant: &str, outcome: Result<Rows, String>) {
        let error = match outcome {
            Err(error) => error,
            Ok(result) if self.succeeded > 0 && result.columns != self.columns => {
                "earlier tenants returned different columns; name and cast each column in the query"
                    .to_owned()
            }
            Ok(result) if self.bytes + result.bytes > BYTES_MAX => {
                format!("the rows exceed {} MiB in total; select fewer tenants", BYTES_MAX >> 20)
            }
            Ok(result) => {
                self.columns = result.columns;
                self.bytes += result.bytes;
                self.succeeded += 1;
                self.rows.extend(result.rows.into_iter().map(|row| (tenant.to_owned(), row)));
                return;
            }
        };
        let tenant = tenant.to_owned();
        self.failed.push(Failed { tenant, error });
    }

    /// The headings, with the tenant's column first. A duplicate name gets a number, so that JSON keys are unique.
    fn headings(&self) -> Vec<String> {
        let mut names = vec![TENANT.to_owned()];
        for column in &self.columns {
            let (mut name, mut number) = (column.name.clone(), 1);
            while names.contains(&name) {
                number += 1;
                name = format!("{}_{number}", column.name);
            }
            names.push(name);
        }
        names
    }

    fn objects(&self) -> Vec<Map<String, Value>> {
        let headings = self.headings();
        let objects = self.rows.iter().map(|(tenant, row)| {
            let values = self.columns.iter().zip(row).map(|(column, cell)| column.kind.json(cell.as_deref()));
            let values = std::iter::once(Value::from(tenant.as_str())).chain(values);
            headings.iter().cloned().zip(values).collect()
        });
        objects.collect()
    }

    /// As in PostgreSQL's CSV, NULL is an empty cell, and an empty text is `""`.
    pub(super) fn csv(&self) -> String {
        let headings: Vec<String> = self.headings().iter().map(|name| csv_cell(Kind::Text, name)).collect();
        let mut text = headings.join(",") + "\n";
        for (tenant, row) in &self.rows {
            text.push_str(tenant);
            for (column, cell) in self.columns.iter().zip(row) {
                text.push(',');
                text.extend(cell.as_deref().map(|cell| csv_cell(column.kind, cell)));
            }
            text.push('\n');
        }
        text
    }
}

fn csv_cell(kind: Kind, cell: &str) -> String {
    let text = as_text(kind, cell);
    match text.is_empty() || text.contains([',', '"', '\n', '\r']) {
        true => format!("\"{}\"", text.replace('"', "\"\"")),
        false => text,
    }
}

/// Puts an apostrophe before a text that a spreadsheet would run as a formula.
fn as_text(kind: Kind, cell: &str) -> String {
    let start = cell.trim_start();
    let is_formula = match start.strip_prefix(['+', '-', '＋', '－']) {
        Some(rest) => !is_quantity(rest),
        None => start.starts_with(['=', '@', '＝', '＠']),
    };
    if kind == Kind::Text && is_formula { format!("'{cell}") } else { cell.to_owned() }
}

/// Whether the text after a sign is nothing, an amount, an interval or a phone number. Those call no function.
fn is_quantity(text: &str) -> bool {
    let is_symbol = |c: char| c == '$' || !(c.is_ascii() || c.is_alphanumeric());
    let starts_with_digit = text.trim_start_matches(is_symbol).starts_with(|c: char| c.is_ascii_digit());
    let is_plain = |c: char| c.is_alphanumeric() || " .,:+-".contains(c) || is_symbol(c);
    // Some spreadsheets read full-width punctuation as ASCII.
    text.is_empty() || (starts_with_digit && text.nfkc().all(is_plain))
}

impl Serialize for Results {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut results = to.serialize_struct("Results", 4)?;
        results.serialize_field("columns", &self.headings())?;
        results.serialize_field("rows", &self.objects())?;
        results.serialize_field("succeeded", &self.succeeded)?;
        results.serialize_field("failed", &self.failed)?;
        results.end()
    }
}

impl Show for Results {
    fn page(&self) -> Page {
        // Headings must be `'static`. The leak is harmless, because the program exits after printing this table.
        let head = self.headings().into_iter().map(|name| output::col(printable(&name).leak()));
        let rows = self.rows.iter().map(|(tenant, row)| {
            let cells = row.iter().map(|cell| cell.as_deref().map_or_else(|| "NULL".to_owned(), printable));
            std::iter::once(tenant.clone()).chain(cells).collect()
        });
        table(head, rows).or("no rows")
    }

    fn lines(&self) -> Vec<String> {
        output::lines(&self.objects())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rows(columns: &[(&str, Kind)], cells: &[Option<&str>], bytes: usize) -> Result<Rows, String> {
        let column = |(name, kind): &(&str, Kind)| Column { name: (*name).to_owned(), kind: *kind };
        Ok(Rows {
            columns: columns.iter().map(column).collect(),
            rows: vec![cells.iter().map(|cell| cell.map(str::to_owned)).collect()],
            bytes,
            has_row_security: false,
        })
    }

    #[test]
    fn csv_guards_only_a_formula_at_the_start_of_a_cell() {
        for (kind, cell, expected) in [
            (Kind::Text, "=1+1", "'=1+1"),
            (Kind::Text, " @SUM(A1)", "' @SUM(A1)"),
            (Kind::Text, "-2+SUM(A1)", "'-2+SUM(A1)"),
            (Kind::Text, "+1+app|x!A0", "'+1+app|x!A0"),
            (Kind::Text, "－2+SUM（A1）", "'－2+SUM（A1）"),
            (Kind::Text, "- rest", "'- rest"),
            (Kind::Text, "Plan:\n- rest; +2 days", "Plan:\n- rest; +2 days"),
            (Kind::Text, "-", "-"),
            (Kind::Text, "-$5.00", "-$5.00"),
            (Kind::Text, "-5,00 €", "-5,00 €"),
            (Kind::Text, "-1 days +04:00:00", "-1 days +04:00:00"),
            (Kind::Text, "+84 28 3855-4137", "+84 28 3855-4137"),
            (Kind::Integer, "-5", "-5"),
            (Kind::Decimal, "-Infinity", "-Infinity"),
        ] {
            assert_eq!(as_text(kind, cell), expected);
        }
    }

    #[test]
    fn csv_tells_an_empty_text_from_null() {
        let columns = ["a", "b", "c,d"].map(|name| (name, Kind::Text));
        let mut results = Results::default();
        results.add("t", rows(&columns, &[Some(""), None, Some("x\"\ny")], 1));
        assert_eq!(results.csv(), "tenant,a,b,\"c,d\"\nt,\"\",,\"x\"\"\ny\"\n");
    }

    #[test]
    fn only_tenants_with_the_same_columns_are_combined() {
        let columns = [("tenant", Kind::Text), ("n", Kind::Integer), ("n", Kind::Boolean)];
        let mut results = Results::default();
        results.add("a", Err("down".to_owned()));
        results.add("b", rows(&columns, &[Some("x\u{1b}[2J"), Some("-1"), Some("t")], 1));
        results.add("c", rows(&columns, &[None, None, None], 1));
        results.add("d", rows(&columns[..1], &[None], 1));
        results.add("e", rows(&columns, &[None, None, None], BYTES_MAX));

        let failed: Vec<&str> = results.failed.iter().map(|failed| failed.tenant.as_str()).collect();
        assert_eq!(failed, ["a", "d", "e"]);
        assert_eq!(
            serde_json::to_value(&results).unwrap()["rows"],
            json!([
                {"tenant": "b", "tenant_2": "x\u{1b}[2J", "n": -1, "n_2": true},
                {"tenant": "c", "tenant_2": null, "n": null, "n_2": null},
            ])
        );
        assert_eq!(results.csv(), "tenant,tenant_2,n,n_2\nb,x\u{1b}[2J,-1,t\nc,,,\n");
        let table = results.table();
        assert!(table.contains("NULL") && !table.contains('\u{1b}'), "{table}");
    }
}
