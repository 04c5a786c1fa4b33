//! Reads a tenant list from CSV as spreadsheets save it.

use super::Problems;
use super::column::{Cell, Column, Position, Row, trim};

const DELIMITERS: [u8; 4] = *b",;\t|";
/// How many non-empty rows at the start of the file are searched for the header.
const HEADER_ROWS_MAX: usize = 20;
/// A sentinel that is appended as the last row, to detect an unclosed quote. After such a quote, the `csv` crate reads
/// the rest of the file as one cell, so the sentinel does not appear as a row of its own.
const END: &str = "\0";
/// What spreadsheets in several languages call a row of totals.
const TOTALS: [&str; 13] = [
    "total",
    "totals",
    "subtotal",
    "grand total",
    "sum",
    "summe",
    "gesamt",
    "ergebnis",
    "somme",
    "totale",
    "totaal",
    "tổng",
    "tổng cộng",
];

pub struct Record {
    pub number: u64,
    pub cells: Vec<String>,
}

/// A header row, and the rows after it except comments and repeated headers.
pub struct Table {
    pub header: Record,
    pub body: Vec<Record>,
}

pub(super) fn rows(text: &str, problems: &mut Problems) -> Result<Vec<Row>, String> {
    let Table { header, body } =
        table(text, known_columns)?.ok_or("it has no header row with a slug column")?;
    let columns = columns(&header, problems);
    let mut rows = Vec::new();
    for record in &body {
        let row = row(record, &columns, problems);
        if row.cells.iter().any(|(column, _)| !column.is_skipped()) && !is_total(record, problems) {
            rows.push(row);
        }
    }
    Ok(rows)
}

/// Whether the row is a word such as `Total` and nothing but numbers. Without a number, it could also be a tenant.
fn is_total(record: &Record, problems: &mut Problems) -> bool {
    let mut cells = record.cells.iter().filter(|cell| !cell.is_empty());
    let label = cells.next().map_or("", |cell| cell.trim_end_matches(':'));
    let is_label = label.starts_with(char::is_uppercase) && TOTALS.contains(&label.to_lowercase().as_str());
    if !is_label || cells.clone().any(|cell| cell.contains(char::is_alphabetic)) {
        return false;
    }
    let position = Position::Row(record.number);
    match cells.next() {
        Some(_) => problems.skip(format!("{position} is ignored, because it holds totals")),
        None => problems.add(
            position,
            format!("{label:?} looks like a total; delete the row, or write a tenant's slug in lower case"),
        ),
    }
    true
}

/// Chooses the header row and the delimiter for which `known_columns` counts the most columns. Returns `None` if it
/// counts none in any row.
pub fn table(text: &str, known_columns: fn(&Record) -> usize) -> Result<Option<Table>, String> {
    let (declared, text) = declared_delimiter(text);
    let text = format!("{text}\n{END}");
    let delimiters = declared.map_or(DELIMITERS.to_vec(), |delimiter| vec![delimiter]);
    let mut best: Option<(usize, u8, usize)> = None;
    for delimiter in delimiters {
        for (at, record) in records(&text, delimiter).take(HEADER_ROWS_MAX).enumerate() {
            let known = known_columns(&record);
            if known > best.map_or(0, |(most, ..)| most) {
                best = Some((known, delimiter, at));
            }
        }
    }
    let Some((_, delimiter, at)) = best else {
        return Ok(None);
    };
    let mut records: Vec<Record> = records(&text, delimiter).skip(at).collect();
    if let Some(last) = records.pop().filter(|last| last.cells != [END]) {
        return Err(format!("row {} opens a quote (\") that is never closed", last.number));
    }
    let mut records = records.into_iter();
    Ok(records.next().map(|header| {
        let body = records.filter(|record| record.cells != header.cells && !is_comment(record)).collect();
        Table { header, body }
    }))
}

/// Strips a first line such as `sep=;`. Excel hides that line, so it is not counted as a row.
fn declared_delimiter(text: &str) -> (Option<u8>, &str) {
    let (first, rest) = text.split_once('\n').unwrap_or((text, ""));
    match first.trim_start_matches('"').to_lowercase().as_bytes() {
        [b's', b'e', b'p', b'=', delimiter, ..] => (Some(*delimiter), rest),
        _ => (None, text),
    }
}

/// The non-empty records, with trimmed cells.
fn records(text: &str, delimiter: u8) -> impl Iterator<Item = Record> {
    let reader = csv::ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(delimiter)
        .from_reader(text.as_bytes());
    let mut number = 0;
    // The reader cannot fail, because the input is in memory and rows may differ in length. If it did fail, `rows`
    // would notice that `END` is missing.
    let records = reader.into_byte_records().map_while(Result::ok).map(move |record| {
        // Blank lines count toward the row number, but the `csv` crate skips them. A record's position points to the
        // first skipped line, so count the blank lines from there.
        let start = record.position().map_or(0, |position| position.byte() as usize);
        let blank = text.as_bytes().iter().skip(start).take_while(|byte| **byte == b'\n');
        number += blank.count() as u64 + 1;
        let cells = record.iter().map(|cell| trim(&String::from_utf8_lossy(cell)).to_owned());
        Record { number, cells: cells.collect() }
    });
    records.filter(|record| record.cells.iter().any(|cell| !cell.is_empty()))
}

/// Counts the cells that are column names. Returns 0 if no cell names the slug column.
fn known_columns(record: &Record) -> usize {
    let known = record.cells.iter().filter_map(|cell| Column::parse(cell).ok());
    let known: Vec<Column> = known.filter(|column| !column.is_skipped()).collect();
    if known.contains(&Column::Slug) { known.len() } else { 0 }
}

fn is_comment(record: &Record) -> bool {
    matches!(&record.cells[..], [first, others @ ..] if first.starts_with('#') && others.iter().all(String::is_empty))
}

/// Parses the header row. A column without a heading is `None`.
fn columns(header: &Record, problems: &mut Problems) -> Vec<Option<Column>> {
    let mut columns = Vec::new();
    for heading in &header.cells {
        let column = (!heading.is_empty()).then(|| Column::parse(heading));
        let column = column.map(|column| match column {
            Ok(column) if !column.is_skipped() && columns.contains(&Some(column.clone())) => {
                Err(format!("there are two {} columns", column.name()))
            }
            other => other,
        });
        columns.push(column.map(|column| {
            column.unwrap_or_else(|why| {
                problems.add(Position::Row(header.number), why);
                Column::Ignored
            })
        }));
    }
    columns
}

fn row(record: &Record, columns: &[Option<Column>], problems: &mut Problems) -> Row {
    let position = Position::Row(record.number);
    let mut cells = Vec::new();
    for (at, text) in record.cells.iter().enumerate() {
        match (columns.get(at).cloned().flatten(), Cell::text(text)) {
            (_, None) | (Some(Column::Ignored), _) => {}
            (Some(column), Some(cell)) => cells.push((column, cell)),
            (None, Some(_)) => {
                let why = "has no heading; add one, or put quotes around a cell that holds the delimiter";
                problems.add(position, format!("column {} {why}", at + 1));
            }
        }
    }
    Row { position, cells }
}
