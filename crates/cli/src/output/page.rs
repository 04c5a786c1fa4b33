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

/// Between two columns.
const GAP: usize = 2;
/// What is left of a column that gives way.
const CUT_MIN: usize = 8;
/// Words in a narrower column are no longer read.
const WRAP_MIN: usize = 20;
/// Headings of earlier releases and their current names. `--columns` accepts both.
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

/// How a page is looked at.
#[derive(Clone, Debug, Default)]
pub struct PageOptions {
    /// With the columns that are for `-o wide`, and nothing shortened.
    pub wide: bool,
    pub no_headers: bool,
    /// Only these, in this order; all when there is none.
    pub columns: Vec<String>,
    /// Of the terminal; none elsewhere.
    pub width: Option<usize>,
}

/// Parts with an empty line between them.
#[derive(Clone, Debug, Default)]
pub struct Page(Vec<Part>);

#[derive(Clone, Debug)]
struct Part {
    /// In the line above it.
    title: String,
    body: Body,
    /// In the line below it.
    foot: String,
}

#[derive(Clone, Debug)]
enum Body {
    Text(String),
    /// Lines whose words go over several where there is no room.
    Sentences(String),
    Pairs(Vec<(String, String)>),
    Table(Table),
}

#[derive(Clone, Debug)]
struct Table {
    /// Instead of a table without rows.
    instead: String,
    head: Vec<Column>,
    rows: Vec<Vec<String>>,
}

/// A column's name, and what happens to it where there is not room for all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Column {
    name: &'static str,
    kind: ColumnFit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ColumnFit {
    /// Always whole: ids and names are copied.
    Whole,
    /// Ends in `…`, or is left out.
    Cut,
    /// Whole, or left out.
    Spare,
    /// Its words go over several lines.
    Wrap,
    /// Only there when asked for.
    Wide,
}

impl From<&'static str> for Column {
    fn from(name: &'static str) -> Column {
        Column { name, kind: ColumnFit::Whole }
    }
}

/// A column that stays whole.
pub fn col(name: &'static str) -> Column {
    Column::from(name)
}

/// A column that is shortened where there is no room.
pub fn cut(name: &'static str) -> Column {
    Column { name, kind: ColumnFit::Cut }
}

/// A column that stays whole, and can be missed where there is no room.
pub fn spare(name: &'static str) -> Column {
    Column { name, kind: ColumnFit::Spare }
}

/// A column of sentences.
pub fn wrap(name: &'static str) -> Column {
    Column { name, kind: ColumnFit::Wrap }
}

/// A column for `-o wide`.
pub fn wide(name: &'static str) -> Column {
    Column { name, kind: ColumnFit::Wide }
}

/// Columns that line up, without lines between them.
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

/// Names on the left, values on the right; what has no value is left out.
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

    /// Lines whose words go over several where there is no room, each behind its own indent.
    pub fn sentences(text: impl Into<String>) -> Page {
        Page::of(Body::Sentences(text.into()))
    }

    /// With another part below it.
    pub fn and(mut self, below: impl Into<Page>) -> Page {
        self.0.extend(below.into().0);
        self
    }

    /// With a line right above its first part.
    pub fn under(mut self, title: impl Into<String>) -> Page {
        if let Some(first) = self.0.first_mut() {
            first.title = title.into();
        }
        self
    }

    /// With a line right below its last part.
    pub fn over(mut self, foot: impl Into<String>) -> Page {
        if let Some(last) = self.0.last_mut() {
            last.foot = foot.into();
        }
        self
    }

    /// With words in place of a table without rows.
    pub fn or(mut self, instead: &str) -> Page {
        if let Some(Body::Table(table)) = self.0.first_mut().map(|first| &mut first.body) {
            table.instead = instead.to_owned();
        }
        self
    }

    /// Edits the cells of tables and the values of pairs, except under the heading "principal": that id is for copying.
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

    /// As a file shows it.
    pub fn plain(&self) -> String {
        self.laid_out(&PageOptions::default())
    }

    /// As it was asked for. A column that is nowhere is said to be none.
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

    /// Only these columns, in this order.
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

    /// Makes it fit, as far as what stays whole lets it: sentences are wrapped, then columns are cut from the right. When
    /// that is not enough, the last that can be missed is left out. Says how broad the sentences may be, if they must be
    /// told.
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

    /// How broad each column is.
    fn broad(&self, no_headers: bool) -> Vec<usize> {
        let broadest = |(at, column): (usize, &Column)| {
            let cells = self.rows.iter().filter_map(|row| row.get(at));
            let lines = cells.flat_map(|cell| cell.lines()).map(UnicodeWidthStr::width);
            let head = if no_headers { 0 } else { column.name.width() };
            lines.max().unwrap_or_default().max(head)
        };
        self.head.iter().enumerate().map(broadest).collect()
    }

    /// How narrow each can be made.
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
    // Only the column that is told a width of its own is ever narrower than what is in it.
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

/// A line in several, none broader than there is room, as far as its words let it; those below begin so far in.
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

/// As many letters of each line as there is room for, and `…` for the others.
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
    fn a_file_gets_everything_and_a_terminal_what_fits() {
        let plain = "\
above

title
ID              DOMAINS
t_0123456789ab  one.example,two.example,three.example
t_1             -";
        assert_eq!(two().plain(), plain);
        assert_eq!(two().shown(&with_width(Some(53))).unwrap(), plain, "it fits to the letter");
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
    fn sentences_go_over_several_lines_and_stay_in_their_column() {
        let rows = [vec!["serving".to_owned(), "a b c d e f ".repeat(6)], vec!["x".into(), "y".into()]];
        let page = table([col("WHAT"), wrap("WHY")], rows);
        let text = page.shown(&with_width(Some(40))).unwrap();
        assert!(text.lines().all(|line| line.width() <= 40), "{text}");
        assert!(text.lines().count() > 4, "{text}");
        assert!(text.lines().nth(2).unwrap().starts_with("         "), "{text}");
        assert_eq!(page.plain().lines().count(), 3);
    }

    #[test]
    fn what_can_be_missed_goes_before_what_is_copied_and_the_last_goes_first() {
        let rows = [["one", "two", "three", "a sentence of many words and more"].map(str::to_owned).to_vec()];
        let page = table([col("ID"), spare("GROUP"), spare("SCHEMA"), wrap("WHY")], rows);
        let heads = |width| page.shown(&with_width(Some(width))).unwrap().lines().next().unwrap().to_owned();
        assert_eq!(heads(54), "ID   GROUP  SCHEMA  WHY");
        assert_eq!(heads(40), "ID   GROUP  SCHEMA  WHY", "the sentence gives way first");
        assert_eq!(heads(39), "ID   GROUP  WHY");
        assert_eq!(heads(25), "ID   WHY");
        assert_eq!(heads(5), "ID   WHY", "what stays, stays");
    }

    #[test]
    fn columns_are_chosen_by_name_and_an_unknown_one_names_those_there_are() {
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
    fn words_stand_in_for_a_table_without_rows_but_not_for_a_program() {
        let none = table(["A"], []).or("nothing");
        assert_eq!(none.plain(), "nothing");
        let bare = PageOptions { no_headers: true, ..PageOptions::default() };
        assert_eq!(none.shown(&bare).unwrap(), "");
        assert_eq!(table(["A"], []).plain(), "A");
    }

    #[test]
    fn a_sentence_goes_on_below_itself_and_its_words_stay_whole() {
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
        assert_eq!(sentences.plain(), text, "a file gets it whole");
    }

    #[test]
    fn broad_letters_count_twice() {
        assert_eq!(shortened("日本語テキスト", 7), "日本語…");
        assert_eq!(shortened("short", 5), "short");
        assert_eq!(shortened("shorter", 5), "shor…");
    }
}
