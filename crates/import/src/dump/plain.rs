//! Turns a plain SQL dump into the entries and data blocks of an archive.
//!
//! Only statements that pg_dump writes are accepted: definitions, rows, sequence values and large objects. Any other
//! statement could depend on the order of execution, and loading the archive does not preserve that order.

use std::io::{self, Write};

use super::input::Reader;
use super::script::{Item, Script, Words};
use super::toc::{DATA, Entry, POST_DATA, PRE_DATA};
use super::writer::{LARGE_OBJECTS_BLOCK, ROWS_BLOCK, Writer};
use super::{Encoding, invalid, names};

/// Statements that are left out of the archive. Most of them only configure psql's session, or repeat something that
/// `pg_restore` does anyway.
const SKIPPED: &str = "begin|commit|analyze|vacuum|\
    start transaction|reset|set session authorization|set role|set statement_timeout|\
    set lock_timeout|set idle_in_transaction_session_timeout|set transaction_timeout|set check_function_bodies|\
    set xmloption|set client_min_messages|set row_security|set escape_string_warning|set default_table_access_method|\
    set session_replication_role|select pg_catalog . lo_unlink|select * from pg_catalog . pg_restore_relation_stats|\
    select * from pg_catalog . pg_restore_attribute_stats|comment on database|drop database";
const OF_A_SERVER: &str = "create role|create user|alter role|alter user|create tablespace|drop role";
/// The kinds of entry that come after the rows.
const AFTER_ROWS: &str = "INDEX|INDEX ATTACH|CONSTRAINT|FK CONSTRAINT|CHECK CONSTRAINT|TRIGGER|RULE|POLICY|ROW SECURITY|\
    STATISTICS|EVENT TRIGGER|MATERIALIZED VIEW DATA";
/// Maps a statement's first words to its kind of entry. These statements get the same kind whether or not the dump has
/// pg_dump's `-- Name: ...` comments.
const KINDS: [(&str, &str); 9] = [
    ("grant|revoke|alter default privileges", "ACL"),
    ("comment on", "COMMENT"),
    ("security label", "SECURITY LABEL"),
    ("refresh materialized view", "MATERIALIZED VIEW DATA"),
    ("select pg_catalog . setval|select setval", "SEQUENCE SET"),
    ("select pg_catalog . lo_create", "BLOB"),
    ("create database", "DATABASE"),
    ("alter database|alter role", "DATABASE PROPERTIES"),
    ("create publication|alter publication", "PUBLICATION"),
];

/// Writes the rows, and returns the entries.
pub(super) fn convert(
    reader: Reader,
    given: Option<Encoding>,
    writer: &mut Writer<'_>,
) -> io::Result<Vec<Entry>> {
    let mut converter = Converter {
        script: Script::new(reader, given)?,
        writer,
        given,
        entries: Vec::new(),
        heading: None,
        schema: Some("public".to_owned()),
        tablespace: String::new(),
        has_oids: false,
        has_objects: false,
        lacks_end: false,
        block: Block::None,
    };
    while let Some(item) = converter.script.next()? {
        match item {
            Item::Comment(text) => converter.comment(&text)?,
            Item::Command(text) => converter.command(&text)?,
            Item::Statement { sql, is_valid } => converter.statement(&sql, is_valid)?,
        }
    }
    converter.finish()
}

struct Converter<'a, 'w> {
    script: Script,
    writer: &'a mut Writer<'w>,
    given: Option<Encoding>,
    entries: Vec<Entry>,
    /// The entry parsed from the latest heading. A heading is the `-- Name: ...` comment that pg_dump writes before
    /// each definition.
    heading: Option<Entry>,
    /// The schema of unqualified names. Since 2018, pg_dump empties the search path and qualifies every name.
    schema: Option<String>,
    tablespace: String,
    has_oids: bool,
    /// Whether an object has been defined yet. Statements before the first object come from `--clean` and `--create`.
    has_objects: bool,
    /// pg_dump's opening comment has been read, but not its closing comment.
    lacks_end: bool,
    block: Block,
}

/// The data block that the next statement may continue.
#[derive(PartialEq, Eq)]
enum Block {
    None,
    Inserts { table: String, count: u64 },
    LargeObjects { is_open: bool },
}

impl Converter<'_, '_> {
    fn comment(&mut self, text: &str) -> io::Result<()> {
        match text {
            "-- PostgreSQL database dump" => self.lacks_end = true,
            "-- PostgreSQL database dump complete" => self.lacks_end = false,
            "-- PostgreSQL database cluster dump" => return Err(self.several_databases()),
            _ if text.starts_with("-- MySQL dump") || text.starts_with("-- MariaDB dump") => {
                return Err(invalid("the dump is from MySQL or MariaDB, not from PostgreSQL"));
            }
            _ => self.heading = heading(text).or(self.heading.take()),
        }
        Ok(())
    }

    fn command(&self, text: &str) -> io::Result<()> {
        match text.split_whitespace().next() {
            Some("\\connect" | "\\c") if self.has_objects => Err(self.several_databases()),
            // pg_dump writes `\encoding SQL_ASCII` before it connects to a database with an unusual name.
            Some("\\restrict" | "\\unrestrict" | "\\connect" | "\\c" | "\\encoding") => Ok(()),
            _ => Err(self.script.error("Reeve does not run psql commands; remove this command")),
        }
    }

    fn statement(&mut self, sql: &str, is_valid: bool) -> io::Result<()> {
        let words = Words::of(sql, self.script.standard_strings);
        let count = words.0.len();
        if words.starts("insert into") {
            return self.insert(sql, &words, is_valid);
        }
        if !is_valid {
            let place = format!("the statement on line {}", self.script.line);
            return Err(self.script.encoding.refusal(&place));
        }
        let is_table_wide =
            words.starts("alter table") && words.has_at(count.saturating_sub(2), "trigger all");
        if count == 0 || words.starts(SKIPPED) || is_table_wide || self.is_cleanup(&words) {
            Ok(())
        } else if words.starts("set|select pg_catalog . set_config ( 'search_path' , ''") {
            self.set(&words)
        } else if words
            .starts("select pg_catalog . lo_open|select pg_catalog . lowrite|select pg_catalog . lo_close")
        {
            self.large_object(&words)
        } else if words.starts("copy") && words.has_at(count.saturating_sub(2), "from stdin") {
            self.copy(sql, &words)
        } else if words.starts("alter")
            && words.has_at(count.saturating_sub(3), "owner to")
            && !words.has_at(3, "rename")
        {
            if let Some(entry) = self.entries.last_mut() {
                entry.owner = words.value(count - 1);
            }
            Ok(())
        } else if words.starts(OF_A_SERVER) && !words.has("in database") && !words.has_at(1, "user mapping") {
            Err(self.several_databases())
        } else {
            self.define(sql, &words)
        }
    }

    /// Whether a statement comes from `pg_dump --clean`. Such a dump first drops every object, and may first replace a
    /// view with an empty placeholder view.
    fn is_cleanup(&self, words: &Words<'_>) -> bool {
        let drops = words.starts("drop") || words.starts("alter") && words.has("drop");
        let is_placeholder =
            self.heading.is_none() && words.starts("create or replace view") && words.has("as select null");
        !self.has_objects && (drops || is_placeholder || words.starts("update pg_catalog . pg_database"))
    }

    fn set(&mut self, words: &Words<'_>) -> io::Result<()> {
        let value = words.value(3);
        match words.value(1).as_str() {
            "client_encoding" if self.script.is_unicode => {}
            "client_encoding" => self.script.encoding = Encoding::choose(Some(&value), self.given)?,
            "standard_conforming_strings" => self.script.standard_strings = value != "off",
            "search_path" => self.schema = Some(value).filter(|schema| !schema.is_empty()),
            "pg_catalog" => self.schema = None,
            "default_tablespace" => self.tablespace = value,
            "default_with_oids" => self.has_oids = value == "true",
            _ => return Err(self.not_from_pg_dump()),
        }
        Ok(())
    }

    fn define(&mut self, sql: &str, words: &Words<'_>) -> io::Result<()> {
        self.end_block()?;
        let known = KINDS.iter().find(|(start, _)| words.starts(start));
        let known = known.map(|(_, kind)| *kind);
        let is_definition = words.starts("create|alter") || words.starts("drop") && words.has("if exists");
        if known.is_none() && !is_definition {
            return Err(self.not_from_pg_dump());
        }
        if known == Some("DATABASE") && self.entries.iter().any(|entry| entry.kind == "DATABASE") {
            return Err(self.several_databases());
        }
        // Use the heading only if it matches this statement. In a hand-edited file, the two may not match.
        let heading = self.heading.take().filter(|heading| match known {
            Some(kind) => heading.kind == kind,
            None => KINDS.iter().all(|(_, kind)| heading.kind != *kind),
        });
        let kind = known.map(str::to_owned).or_else(|| kind_of(words));
        let mut entry = match (heading, kind) {
            (Some(heading), _) => heading,
            (None, kind) => {
                // A statement such as ALTER TABLE ... CLUSTER ON only changes an earlier definition. Append it to the
                // previous entry.
                let is_open =
                    |last: &&mut Entry| !last.has_data && KINDS.iter().all(|(_, kind)| last.kind != *kind);
                if let (None, Some(last)) = (&kind, self.entries.last_mut().filter(is_open)) {
                    last.definition += &format!("{sql}\n");
                    return Ok(());
                }
                self.describe(kind.unwrap_or_else(|| "ALTER".to_owned()), words)
            }
        };
        self.has_objects |= !entry.kind.starts_with("DATABASE") && entry.kind != "ACL";
        entry.definition = format!("{sql}\n");
        entry.tablespace.clone_from(&self.tablespace);
        entry.has_oids = self.has_oids && entry.kind == "TABLE";
        self.push(entry);
        Ok(())
    }

    /// The entry for a statement that has no heading.
    fn describe(&self, kind: String, words: &Words<'_>) -> Entry {
        let last_word = kind.rsplit(' ').next().unwrap_or_default();
        let mut at = words.after(last_word).unwrap_or(2);
        while ["if", "not", "exists", "only"].iter().any(|word| words.has_at(at, word)) {
            at += 1;
        }
        let (schema, name) = match kind.as_str() {
            "COMMENT" => (None, format!("{} {}", words.value(2).to_uppercase(), words.value(3))),
            _ => words.name(at),
        };
        let has_no_schema =
            ["SCHEMA", "EXTENSION"].contains(&kind.as_str()) || words.starts("comment on extension");
        let schema = schema.or_else(|| self.schema.clone()).filter(|_| !has_no_schema);
        Entry { kind, schema: schema.unwrap_or_default(), name, ..Entry::default() }
    }

    fn push(&mut self, entry: Entry) -> i64 {
        let id = self.entries.len() as i64 + 1;
        self.entries.push(Entry { id, ..entry });
        id
    }

    fn rows_of(&self, (schema, name): (Option<String>, String)) -> Entry {
        Entry {
            kind: "TABLE DATA".to_owned(),
            schema: schema.or_else(|| self.schema.clone()).unwrap_or_default(),
            name,
            ..Entry::default()
        }
    }

    fn begin_block(&mut self, block: u8, entry: Entry) -> io::Result<()> {
        self.end_block()?;
        (self.has_objects, self.heading) = (true, None);
        let id = self.push(Entry { has_data: true, ..entry });
        self.writer.begin(block, id)
    }

    fn end_block(&mut self) -> io::Result<()> {
        match std::mem::replace(&mut self.block, Block::None) {
            Block::None => Ok(()),
            Block::Inserts { .. } => self.writer.end(),
            Block::LargeObjects { is_open: false } => self.writer.int(0),
            Block::LargeObjects { is_open: true } => {
                Err(self.script.error("an earlier large object was not closed"))
            }
        }
    }

    fn copy(&mut self, sql: &str, words: &Words<'_>) -> io::Result<()> {
        let mut entry = self.rows_of(words.name(1));
        entry.copy = format!("{sql}\n");
        let (table, encoding, mut number) = (entry.qualified_name(), self.script.encoding, 0);
        self.begin_block(ROWS_BLOCK, entry)?;
        while let Some(row) = self.script.row()? {
            number += 1;
            match row {
                Some(row) => self.writer.write_all(row.as_bytes())?,
                None => self.writer.refuse(&table, number, encoding),
            }
        }
        self.writer.write_all(b"\\.\n\n\n")?;
        self.writer.end()
    }

    fn insert(&mut self, sql: &str, words: &Words<'_>, is_valid: bool) -> io::Result<()> {
        let entry = self.rows_of(words.name(2));
        let (table, sql) = (entry.qualified_name(), names::insert(sql, &entry.schema));
        let count = match &self.block {
            Block::Inserts { table: open, count } if *open == table => count + 1,
            _ => self.begin_block(ROWS_BLOCK, entry).map(|()| 1)?,
        };
        match is_valid {
            true => writeln!(self.writer, "{sql}")?,
            false => self.writer.refuse(&table, count, self.script.encoding),
        }
        self.block = Block::Inserts { table, count };
        Ok(())
    }

    /// Handles a call of `lo_open('OID', mode)`, `lowrite(0, '\xHEX')` or `lo_close(0)`.
    fn large_object(&mut self, words: &Words<'_>) -> io::Result<()> {
        if !matches!(self.block, Block::LargeObjects { .. }) {
            let entry = Entry { kind: "BLOBS".to_owned(), name: "BLOBS".to_owned(), ..Entry::default() };
            self.begin_block(LARGE_OBJECTS_BLOCK, entry)?;
        }
        let (function, was_open) = (words.value(3), self.block == Block::LargeObjects { is_open: true });
        self.block = Block::LargeObjects { is_open: function != "lo_close" };
        match (function.as_str(), was_open) {
            ("lo_open", false) => {
                let oid = words.value(5).parse::<u32>().map_err(|_| self.not_from_pg_dump())?;
                self.writer.int(oid.cast_signed().into())
            }
            ("lowrite", true) => {
                let text = words.value(7);
                let digits = text.trim_start_matches('\\').strip_prefix('x');
                let bytes = digits.and_then(|digits| hex::decode(digits).ok());
                let bytes = bytes.ok_or_else(|| self.not_from_pg_dump())?;
                self.writer.write_all(&bytes)
            }
            ("lo_close", true) => self.writer.end(),
            _ => Err(self.not_from_pg_dump()),
        }
    }

    fn finish(mut self) -> io::Result<Vec<Entry>> {
        self.end_block()?;
        if self.lacks_end {
            return Err(invalid(
                "the dump lacks pg_dump's last comment, \"PostgreSQL database dump complete\"; \
                 check that the file is complete",
            ));
        }
        if !self.has_objects {
            return Err(invalid("the dump holds no definitions and no rows"));
        }
        let strings = if self.script.standard_strings { "on" } else { "off" };
        let mut session = vec![
            ("ENCODING", String::new()),
            ("STDSTRINGS", format!("SET standard_conforming_strings = '{strings}';\n")),
        ];
        if self.schema.is_none() {
            let empty = "SELECT pg_catalog.set_config('search_path', '', false);\n";
            session.push(("SEARCHPATH", empty.to_owned()));
        }
        let first_id = self.entries.len() as i64 + 1;
        let session = (first_id..).zip(session).map(|(id, (kind, definition))| Entry {
            id,
            kind: kind.to_owned(),
            name: kind.to_owned(),
            section: PRE_DATA,
            definition,
            ..Entry::default()
        });
        Ok(session.chain(in_sections(self.entries)).collect())
    }

    fn several_databases(&self) -> io::Error {
        self.script
            .error("this line refers to a whole server or a second database; dump one database, with pg_dump")
    }

    fn not_from_pg_dump(&self) -> io::Error {
        self.script.error(
            "pg_dump writes no such statement; remove it, or run the file in a database of your own and import that",
        )
    }
}

/// Parses `-- Name: note; Type: TABLE; Schema: public; Owner: app`.
fn heading(comment: &str) -> Option<Entry> {
    let (name, rest) = comment.strip_prefix("-- Name: ")?.rsplit_once("; Type: ")?;
    let (kind, rest) = rest.split_once("; Schema: ")?;
    let schema = rest.split_once("; Owner:").map_or(rest, |(schema, _)| schema);
    Some(Entry {
        kind: kind.to_owned(),
        schema: if schema == "-" { "" } else { schema }.to_owned(),
        name: name.to_owned(),
        ..Entry::default()
    })
}

/// The kind of object that a statement defines, spelled as in pg_dump, such as `FK CONSTRAINT`. `None` if the
/// statement only changes an earlier definition.
fn kind_of(words: &Words<'_>) -> Option<String> {
    const ALTERED: [(&str, &str); 6] = [
        ("foreign key", "FK CONSTRAINT"),
        ("check (", "CHECK CONSTRAINT"),
        ("add constraint", "CONSTRAINT"),
        ("enable row level security", "ROW SECURITY"),
        ("attach partition", "TABLE ATTACH"),
        ("set default", "DEFAULT"),
    ];
    const MODIFIERS: [&str; 6] = ["or", "replace", "unique", "unlogged", "constraint", "trusted"];
    if words.starts("drop") {
        return Some("DROP".to_owned());
    }
    if words.starts("alter") {
        let (_, kind) = ALTERED.iter().find(|(keywords, _)| words.has(keywords))?;
        return Some(if words.starts("alter index") { "INDEX ATTACH" } else { kind }.to_owned());
    }
    let at = (1..).find(|at| !MODIFIERS.iter().any(|word| words.has_at(*at, word)))?;
    let kind = match words.value(at).as_str() {
        first @ ("materialized" | "event" | "procedural") => format!("{first} {}", words.value(at + 1)),
        first => first.to_owned(),
    };
    Some(kind.to_uppercase())
}

/// Sorts the entries into pg_dump's sections: pre-data, data and post-data. The order within a section is kept.
fn in_sections(mut entries: Vec<Entry>) -> Vec<Entry> {
    let is_data = |entry: &Entry| entry.has_data || entry.kind == "SEQUENCE SET";
    let last_rows = entries.iter().rposition(|entry| entry.has_data);
    let mut previous = PRE_DATA;
    for (index, entry) in entries.iter_mut().enumerate() {
        entry.section = match entry.kind.as_str() {
            _ if is_data(entry) => DATA,
            kind if AFTER_ROWS.split('|').any(|late| late == kind) => POST_DATA,
            "TABLE" | "SEQUENCE" | "BLOB" => PRE_DATA,
            // pg_dump moves a definition to the post-data section if it depends on an index or a constraint. Keep
            // such a definition there.
            kind if previous == POST_DATA && (kind == "COMMENT" || Some(index) > last_rows) => POST_DATA,
            _ => PRE_DATA,
        };
        previous = entry.section;
    }
    entries.sort_by_key(|entry| entry.section);
    entries
}
