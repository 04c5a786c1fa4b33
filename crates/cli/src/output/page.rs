//! Lays out text, key-value pairs and tables for the width of the terminal.
//!
//! ```text
//! view ─► Page (parts) ─► PageOptions (wide, columns, width) ─► text
//! ```
//! Nothing is truncated when the output is not a terminal, because a program may be reading it.

use comfy_table::{CellAlignment, ColumnConstraint, ContentArrangement, Table as Grid, Width, presets};
use unicode_width::UnicodeWidthStr;

use super::printable_lines;
use crate::failure::Failure;

/// The spaces between two columns.
const GAP: usize = 2;
/// The minimum width of a truncated column.
const CUT_MIN: usize = 8;
/// The minimum width of a wrapped column. Narrower text is unreadable.
const WRAP_MIN: usize = 20;
/// Renamed column headings, as `(old, current)`. `--columns` accepts both names.
const RENAMED_HEADINGS: &[(&str, &str)] = &[
    ("AGAIN", "RETRY"),
    ("CHANGE", "ROTATION"),
    ("DOOR", "ACCESS"),
    ("FATE", "OUTCOME"),
    ("HEARD", "SEEN"),
    ("LOOKED AFTER BY", "ACKED BY"),
    ("LOOKED AT", "CHECKED"),
    ("OF", "TOTAL"),
    ("TOLD", "SENT"),
    ("WALLS", "ISOLATION"),
    ("WHY NO ANSWER", "ERROR"),
];

/// Options for laying out a page.
#[derive(Clone, Debug, Default)]
pub struct PageOptions {
    /// Include the columns for `-o wide`, and truncate nothing.
    pub wide: bool,
    pub no_headers: bool,
    /// Show only these columns, in this order. Empty means all.
    pub columns: Vec<String>,
    /// The terminal's width. `None` if the output is not a terminal.
    pub width: Option<usize>,
}

/// A sequence of parts, separated by empty lines.
#[derive(Clone, Debug, Default)]
pub struct Page(Vec<Part>);

#[derive(Clone, Debug)]
struct Part {
    /// The line above the body.
    title: String,
    body: Body,
    /// The line below the body.
    foot: String,
}

#[derive(Clone, Debug)]
enum Body {
    Text(String),
    /// Lines that are word-wrapped to the terminal's width.
    Sentences(String),
    Pairs(Vec<(String, String)>),
    Table(Table),
}

#[derive(Clone, Debug)]
struct Table {
    /// The text to print if the table has no rows.
    instead: String,
    head: Vec<Column>,
    rows: Vec<Vec<String>>,
}

/// Describes a column: its heading, and how the column shrinks if the table is too wide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Column {
    name: &'static str,
    kind: ColumnFit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ColumnFit {
    /// Never truncated or omitted, because users copy ids and names.
    Whole,
    /// Truncated with `…`, or omitted.
    Cut,
    /// Shown in full, or omitted.
    Spare,
    /// Word-wrapped.
    Wrap,
    /// Shown only with `-o wide` or `--columns`.
    Wide,
}

impl From<&'static str> for Column {
    fn from(name: &'static str) -> Column {
        Column { name, kind: ColumnFit::Whole }
    }
}

/// A column that is always shown in full.
pub fn col(name: &'static str) -> Column {
    Column::from(name)
}

/// A column that is truncated if the table is too wide.
pub fn cut(name: &'static str) -> Column {
    Column { name, kind: ColumnFit::Cut }
}

/// A column that is never truncated, but is omitted if the table is too wide.
pub fn spare(name: &'static str) -> Column {
    Column { name, kind: ColumnFit::Spare }
}

/// A column that is word-wrapped if the table is too wide.
pub fn wrap(name: &'static str) -> Column {
    Column { name, kind: ColumnFit::Wrap }
}

/// A column for `-o wide`.
pub fn wide(name: &'static str) -> Column {
    Column { name, kind: ColumnFit::Wide }
}

/// A table with aligned columns and no borders.
pub fn table<C: Into<Column>>(
    head: impl IntoIterator<Item = C>,
    rows: impl IntoIterator<Item = Vec<String>>,
) -> Page {
    Page::of(Body::Table(Table {
        instead: String::new(),
        head: head.into_iter().map(Into::into).collect(),
        rows: rows.into_iter().collect(),
    }))
}

/// Returns a page with names on the left and values on the right. Pairs with an empty value are omitted.
pub fn pairs<'a>(pairs: impl IntoIterator<Item = (&'a str, String)>) -> Page {
    let pairs = pairs.into_iter().filter(|(_, value)| !value.is_empty());
    Page::of(Body::Pairs(pairs.map(|(name, value)| (name.to_owned(), value)).collect()))
}

impl From<String> for Page {
    fn from(text: String) -> Page {
        match text.is_empty() {
            true => Page::default(),
            false => Page::of(Body::Text(text)),
        }
    }
}

impl From<&str> for Page {
    fn from(text: &str) -> Page {
        Page::from(text.to_owned())
    }
}

impl Page {
    fn of(body: Body) -> Page {
        Page(vec![Part { title: String::new(), body, foot: String::new() }])
    }

    /// Lines that are word-wrapped to the terminal's width, each keeping its own indent.
    pub fn sentences(text: impl Into<String>) -> Page {
        Page::of(Body::Sentences(text.into()))
    }

    /// Appends another page below this one.
    pub fn and(mut self, below: impl Into<Page>) -> Page {
        self.0.extend(below.into().0);
        self
    }

    /// Sets the line directly above the first part.
    pub fn under(mut self, title: impl Into<String>) -> Page {
        if let Some(first) = self.0.first_mut() {
            first.title = title.into();
        }
        self
    }

    /// Sets the line directly below the last part.
    pub fn over(mut self, foot: impl Into<String>) -> Page {
        if let Some(last) = self.0.last_mut() {
            last.foot = foot.into();
        }
        self
    }

    /// Sets the text to print if the table has no rows.
    pub fn or(mut self, instead: &str) -> Page {
        if let Some(Body::Table(table)) = self.0.first_mut().map(|first| &mut first.body) {
            table.instead = instead.to_owned();
        }
        self
    }

    /// Removes the pairs that have this name.
    pub fn without(mut self, name: &str) -> Page {
        for part in &mut self.0 {
            if let Body::Pairs(pairs) = &mut part.body {
                pairs.retain(|(known, _)| known != name);
            }
        }
        self
    }

    /// Edits the cells of tables and the values of pairs. Values under the heading "principal" are left unchanged,
    /// because users copy those ids into commands.
    pub fn edit_values(&mut self, edit: impl Fn(&mut String)) {
        let edit = |heading: &str, value: &mut String| {
            if !heading.eq_ignore_ascii_case("principal") {
                edit(value);
            }
        };
        for part in &mut self.0 {
            match &mut part.body {
                Body::Pairs(pairs) => pairs.iter_mut().for_each(|(name, value)| edit(name, value)),
                Body::Table(table) => {
                    let cells = table.rows.iter_mut().flat_map(|row| table.head.iter().zip(row));
                    cells.for_each(|(column, cell)| edit(column.name, cell));
                }
                Body::Text(_) | Body::Sentences(_) => {}
            }
        }
    }

    /// Renders the page without a width limit.
    pub fn plain(&self) -> String {
        self.laid_out(&PageOptions::default())
    }

    /// Renders the page with these options. If `options.columns` is set, one table must have all of those columns, or
    /// the call fails.
    pub fn shown(&self, options: &PageOptions) -> Result<String, Failure> {
        if options.columns.is_empty() {
            return Ok(self.laid_out(options));
        }
        let wanted = |table: &&Table| options.columns.iter().all(|name| table.column(name).is_some());
        match self.tables().find(wanted) {
            Some(table) => Ok(table.of(&options.columns).text(&PageOptions {
                wide: true,
                columns: Vec::new(),
                ..options.clone()
            })),
            None => Err(self.no_such_column(&options.columns)),
        }
    }

    fn tables(&self) -> impl Iterator<Item = &Table> {
        self.0.iter().filter_map(|part| match &part.body {
            Body::Table(table) => Some(table),
            Body::Text(_) | Body::Sentences(_) | Body::Pairs(_) => None,
        })
    }

    fn no_such_column(&self, wanted: &[String]) -> Failure {
        let is_known = |name: &&String| self.tables().any(|table| table.column(name).is_some());
        let what = match wanted.iter().find(|name| !is_known(name)) {
            Some(unknown) => format!("there is no column {unknown}"),
            None => "these columns belong to different tables".to_owned(),
        };
        let named = |table: &Table| {
            let names = table.head.iter().map(|column| column.name);
            let names: Vec<&str> = names.filter(|name| !name.is_empty()).collect();
            names.join(", ")
        };
        let there: Vec<String> = self.tables().map(named).collect();
        let why = match there.is_empty() {
            true => "this output has no table".to_owned(),
            false => format!("available columns: {}", there.join("; or: ")),
        };
        Failure::usage(what, why).fix("names are case-insensitive; write `-` for a space")
    }

    fn laid_out(&self, options: &PageOptions) -> String {
        let parts = self.0.iter().map(|part| part.text(options));
        let parts: Vec<String> = parts.filter(|text| !text.is_empty()).collect();
        parts.join("\n\n")
    }
}

impl Part {
    fn text(&self, options: &PageOptions) -> String {
        let body = match &self.body {
            Body::Text(text) => text.clone(),
            Body::Sentences(text) => match options.width.filter(|_| !options.wide) {
                Some(max_width) => {
                    let indent = |line: &str| line.len() - line.trim_start().len();
                    let lines = text.lines().map(|line| folded(line, max_width, indent(line) + 2));
                    lines.collect::<Vec<_>>().join("\n")
                }
                None => text.clone(),
            },
            Body::Pairs(pairs) => lined_up(pairs),
            Body::Table(table) => table.text(options),
        };
        let lines = [&self.title, &body, &self.foot];
        let lines: Vec<&str> =
            lines.into_iter().map(String::as_str).filter(|line| !line.is_empty()).collect();
        printable_lines(&lines.join("\n"))
    }
}

impl Table {
    fn column(&self, name: &str) -> Option<usize> {
        let plain = |name: &str| name.replace(['-', '_'], " ").to_uppercase();
        let name = plain(name.trim());
        let mut columns = self.head.iter();
        let renamed = RENAMED_HEADINGS.iter().find(|(former, _)| *former == name);
        let renamed = renamed.map(|(_, current)| *current);
        columns.position(|column| {
            (!name.is_empty() && plain(column.name) == name) || renamed == Some(column.name)
        })
    }

    /// Returns a table with only these columns, in this order.
    fn of(&self, names: &[String]) -> Table {
        let at: Vec<usize> = names.iter().filter_map(|name| self.column(name)).collect();
        Table { instead: String::new(), ..self.only(&at) }
    }

    fn only(&self, at: &[usize]) -> Table {
        let row = |row: &Vec<String>| at.iter().filter_map(|i| row.get(*i).cloned()).collect();
        Table {
            head: at.iter().filter_map(|i| self.head.get(*i).copied()).collect(),
            rows: self.rows.iter().map(row).collect(),
            ..self.clone()
        }
    }

    fn text(&self, options: &PageOptions) -> String {
        if self.rows.is_empty() && !self.instead.is_empty() && !options.no_headers {
            return self.instead.clone();
        }
        let every = 0..self.head.len();
        let there = every.filter(|i| options.wide || self.head[*i].kind != ColumnFit::Wide);
        let mut table = self.only(&there.collect::<Vec<_>>());
        // Cells are escaped before their widths are measured.
        for cell in table.rows.iter_mut().flatten() {
            *cell = if cell.is_empty() { "-".to_owned() } else { printable_lines(cell) };
        }
        let max_width = options.width.filter(|_| !options.wide);
        let wrapped = max_width.and_then(|max_width| table.give_way(max_width, options.no_headers));
        table.grid(wrapped, options)
    }

    /// Shrinks the table to `max_width` where possible. Returns the index and width of the column to wrap, if any.
    ///
    /// First, `Cut` and `Spare` columns are omitted, rightmost first, until the remaining columns fit at their minimum
    /// widths. Then the `Wrap` column is wrapped. Finally, `Cut` columns are truncated, rightmost first.
    fn give_way(&mut self, max_width: usize, no_headers: bool) -> Option<(usize, usize)> {
        let mut broad = self.broad(no_headers);
        while needed(&self.least(&broad)) > max_width {
            let missed = |column: &Column| matches!(column.kind, ColumnFit::Cut | ColumnFit::Spare);
            let Some(last) = self.head.iter().rposition(missed) else {
                break;
            };
            let others: Vec<usize> = (0..self.head.len()).filter(|at| *at != last).collect();
            *self = self.only(&others);
            broad = self.broad(no_headers);
        }
        let least = self.least(&broad);
        let mut over = needed(&broad).saturating_sub(max_width);
        let mut give = |at: usize| {
            let given = over.min(broad[at] - least[at]);
            over -= given;
            (given > 0).then_some((at, broad[at] - given))
        };
        let sentences = self.head.iter().position(|column| column.kind == ColumnFit::Wrap);
        let wrapped = sentences.and_then(&mut give);
        let columns = self.head.iter().enumerate().rev();
        let cuts = columns.filter(|(_, column)| column.kind == ColumnFit::Cut);
        let cuts: Vec<(usize, usize)> = cuts.filter_map(|(at, _)| give(at)).collect();
        for (at, left) in cuts {
            for cell in self.rows.iter_mut().filter_map(|row| row.get_mut(at)) {
                *cell = shortened(cell, left);
            }
        }
        wrapped
    }

    /// The full width of each column.
    fn broad(&self, no_headers: bool) -> Vec<usize> {
        let broadest = |(at, column): (usize, &Column)| {
            let cells = self.rows.iter().filter_map(|row| row.get(at));
            let lines = cells.flat_map(|cell| cell.lines()).map(UnicodeWidthStr::width);
            let head = if no_headers { 0 } else { column.name.width() };
            lines.max().unwrap_or_default().max(head)
        };
        self.head.iter().enumerate().map(broadest).collect()
    }

    /// The minimum width of each column.
    fn least(&self, broad: &[usize]) -> Vec<usize> {
        let least = |(column, broad): (&Column, &usize)| match column.kind {
            ColumnFit::Whole | ColumnFit::Spare | ColumnFit::Wide => *broad,
            ColumnFit::Cut => CUT_MIN.max(column.name.width()).min(*broad),
            ColumnFit::Wrap => WRAP_MIN.min(*broad),
        };
        self.head.iter().zip(broad).map(least).collect()
    }

    fn grid(&self, wrapped: Option<(usize, usize)>, options: &PageOptions) -> String {
        let mut grid = Grid::new();
        grid.load_style(presets::NOTHING);
        let is_named = self.head.iter().any(|column| !column.name.is_empty());
        if is_named && !options.no_headers {
            grid.set_header(self.head.iter().map(|column| column.name));
        }
        for row in &self.rows {
            grid.add_row(row);
        }
        finished(&mut grid, wrapped)
    }
}

fn needed(broad: &[usize]) -> usize {
    broad.iter().sum::<usize>() + GAP * broad.len().saturating_sub(1)
}

fn lined_up(pairs: &[(String, String)]) -> String {
    let mut grid = Grid::new();
    grid.load_style(presets::NOTHING);
    for (name, value) in pairs {
        grid.add_row([printable_lines(name), printable_lines(value)]);
    }
    finished(&mut grid, None)
}

fn finished(grid: &mut Grid, wrapped: Option<(usize, usize)>) -> String {
    grid.set_content_arrangement(match wrapped {
        Some(_) => ContentArrangement::Dynamic,
        None => ContentArrangement::Disabled,
    });
    // Disable the limit on the table's total width, so that only the wrapped column is narrower than its content.
    grid.set_width(u16::MAX);
    for (at, column) in grid.column_iter_mut().enumerate() {
        column.set_padding((0, GAP as u16));
        column.set_cell_alignment(CellAlignment::Left);
        if let Some((_, max_width)) = wrapped.filter(|(which, _)| *which == at) {
            let max_width = u16::try_from(max_width + GAP).unwrap_or(u16::MAX);
            column.set_constraint(ColumnConstraint::UpperBoundary(Width::Fixed(max_width)));
        }
    }
    let lines: Vec<String> = grid.lines().map(|line| line.trim_end().to_owned()).collect();
    lines.join("\n")
}

/// Word-wraps a line to `max_width`, without splitting words. Continuation lines are indented by `hang` spaces.
pub fn folded(line: &str, max_width: usize, hang: usize) -> String {
    let hang = " ".repeat(hang);
    let mut lines = vec![String::new()];
    for (at, word) in line.split(' ').enumerate() {
        let Some(last) = lines.last_mut() else { break };
        let is_first = at == 0 || last.trim().is_empty();
        if is_first || last.width() + 1 + word.width() <= max_width {
            last.push_str(if at == 0 { "" } else { " " });
            last.push_str(word);
        } else {
            lines.push(format!("{hang}{word}"));
        }
    }
    lines.join("\n")
}

/// Truncates each line to `max_width`, ending it with `…`.
pub fn shortened(text: &str, max_width: usize) -> String {
    let line = |line: &str| {
        if line.width() <= max_width {
            return line.to_owned();
        }
        let mut short = String::new();
        for letter in line.chars() {
            short.push(letter);
            if short.width() >= max_width {
                short.pop();
                break;
            }
        }
        format!("{}…", short.trim_end())
    };
    text.lines().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two() -> Page {
        let row = |a: &str, b: &str, c: &str| vec![a.to_owned(), b.to_owned(), c.to_owned()];
        let rows = [row("t_0123456789ab", "one.example,two.example,three.example", "w"), row("t_1", "", "x")];
        Page::from("above").and(table([col("ID"), cut("DOMAINS"), wide("LOOKED AT")], rows).under("title"))
    }

    fn with_width(width: Option<usize>) -> PageOptions {
        PageOptions { width, ..PageOptions::default() }
    }

    #[test]
    fn only_terminal_output_is_truncated() {
        let plain = "\
above

title
ID              DOMAINS
t_0123456789ab  one.example,two.example,three.example
t_1             -";
        assert_eq!(two().plain(), plain);
        assert_eq!(two().shown(&with_width(Some(53))).unwrap(), plain, "it fits exactly");
        let narrow = two().shown(&with_width(Some(40))).unwrap();
        assert!(narrow.contains("t_0123456789ab  one.example,two.example…"), "{narrow}");
        assert!(narrow.lines().all(|line| line.width() <= 40), "{narrow}");
        let least = two().shown(&with_width(Some(24))).unwrap();
        assert!(least.contains("t_0123456789ab  one.exa…"), "{least}");
        let none = two().shown(&with_width(Some(10))).unwrap();
        assert!(
            none.contains("\nt_0123456789ab\n") && !none.contains("DOMAINS"),
            "an id is never cut: {none}"
        );
        let wide = PageOptions { wide: true, width: Some(40), ..PageOptions::default() };
        let wide = two().shown(&wide).unwrap();
        assert!(wide.contains("three.example  w") && wide.contains("LOOKED AT"), "{wide}");
    }

    #[test]
    fn wrapped_text_stays_in_its_column() {
        let rows = [vec!["serving".to_owned(), "a b c d e f ".repeat(6)], vec!["x".into(), "y".into()]];
        let page = table([col("WHAT"), wrap("WHY")], rows);
        let text = page.shown(&with_width(Some(40))).unwrap();
        assert!(text.lines().all(|line| line.width() <= 40), "{text}");
        assert!(text.lines().count() > 4, "{text}");
        assert!(text.lines().nth(2).unwrap().starts_with("         "), "{text}");
        assert_eq!(page.plain().lines().count(), 3);
    }

    #[test]
    fn optional_columns_are_omitted_from_the_right() {
        let rows = [["one", "two", "three", "a sentence of many words and more"].map(str::to_owned).to_vec()];
        let page = table([col("ID"), spare("GROUP"), spare("SCHEMA"), wrap("WHY")], rows);
        let heads = |width| page.shown(&with_width(Some(width))).unwrap().lines().next().unwrap().to_owned();
        assert_eq!(heads(54), "ID   GROUP  SCHEMA  WHY");
        assert_eq!(heads(40), "ID   GROUP  SCHEMA  WHY", "text is wrapped first");
        assert_eq!(heads(39), "ID   GROUP  WHY");
        assert_eq!(heads(25), "ID   WHY");
        assert_eq!(heads(5), "ID   WHY", "required columns are never omitted");
    }

    #[test]
    fn columns_are_chosen_by_name_and_the_error_for_an_unknown_name_lists_all_columns() {
        let of = |names: &[&str], no_headers| {
            two().shown(&PageOptions {
                columns: names.iter().map(|name| (*name).to_owned()).collect(),
                no_headers,
                ..PageOptions::default()
            })
        };
        assert_eq!(
            of(&["looked-at", "ID"], false).unwrap(),
            "LOOKED AT  ID\nw          t_0123456789ab\nx          t_1"
        );
        assert!(of(&["id"], true).unwrap().eq("t_0123456789ab\nt_1"));
        let failure = of(&["ID", "nope"], false).unwrap_err();
        assert_eq!(failure.exit, crate::failure::Exit::Usage);
        assert_eq!(failure.what, "there is no column nope");
        assert_eq!(failure.why, "available columns: ID, DOMAINS, LOOKED AT");
    }

    #[test]
    fn a_renamed_column_can_be_chosen_by_its_former_heading() {
        let page = table(["GROUP", "ACCESS"], [vec!["vn-1".to_owned(), "open".to_owned()]]);
        let options = PageOptions { columns: vec!["door".to_owned()], ..PageOptions::default() };
        assert_eq!(page.shown(&options).unwrap(), "ACCESS\nopen");
    }

    #[test]
    fn an_empty_table_prints_its_placeholder_unless_headers_are_off() {
        let none = table(["A"], []).or("nothing");
        assert_eq!(none.plain(), "nothing");
        let bare = PageOptions { no_headers: true, ..PageOptions::default() };
        assert_eq!(none.shown(&bare).unwrap(), "");
        assert_eq!(table(["A"], []).plain(), "A");
    }

    #[test]
    fn wrapping_keeps_the_indent_and_does_not_split_words() {
        let text = "✓ one two three\n    four five six\n  averyveryverylongword end";
        let sentences = Page::sentences(text);
        let folded = "\
✓ one two
  three
    four five
      six
  averyveryverylongword
    end";
        assert_eq!(sentences.shown(&with_width(Some(13))).unwrap(), folded);
        assert_eq!(sentences.shown(&with_width(Some(80))).unwrap(), text);
        assert_eq!(sentences.plain(), text, "plain output is not wrapped");
    }

    #[test]
    fn wide_characters_count_as_two_columns() {
        assert_eq!(shortened("日本語テキスト", 7), "日本語…");
        assert_eq!(shortened("short", 5), "short");
        assert_eq!(shortened("shorter", 5), "shor…");
    }
}
