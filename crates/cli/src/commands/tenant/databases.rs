//! Chooses databases of a server by patterns or from a list, and derives each one's slug, name and domains.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use reeve_domain::values::{Domain, Slug};
use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::is_combining_mark;

use super::apply::spreadsheet::{self, Record, Table};
use super::apply::{file, heading};
use crate::failure::Failure;
use crate::session::Session;

/// The databases of PostgreSQL itself and of hosting providers. No pattern matches them.
const SYSTEM: [&str; 7] =
    ["postgres", "template0", "template1", "rdsadmin", "cloudsqladmin", "azure_maintenance", "azure_sys"];
const COLUMNS: [&str; 4] = ["database", "slug", "name", "domain"];
const SLUG_PLACEHOLDER: &str = "{slug}";
/// Letters that Unicode does not decompose into a base letter and an accent.
const LETTERS: [(char, &str); 9] = [
    ('đ', "d"),
    ('ð', "d"),
    ('ø', "o"),
    ('ł', "l"),
    ('ı', "i"),
    ('ß', "ss"),
    ('æ', "ae"),
    ('œ', "oe"),
    ('þ', "th"),
];

#[derive(Clone, Debug, Default, Args)]
pub struct Selection {
    /// Choose the databases whose name matches, such as 'shop_*'; may be repeated
    ///
    /// * stands for any text, and ? for one character. Case matters. A pattern never matches postgres or a template.
    #[arg(long, value_name = "PATTERN")]
    databases: Vec<String>,
    /// Leave out the databases whose name matches; may be repeated
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,
    /// Choose the databases in a file; - reads standard input
    ///
    /// The file has one name on each line, or is CSV with the column database and, optionally, slug, name and domain.
    #[arg(long, value_name = "FILE")]
    list: Option<PathBuf>,
    /// Remove this text from the start of a database's name, to form the slug
    #[arg(long, value_name = "TEXT")]
    strip_prefix: Option<String>,
    /// Give each tenant this domain, such as '{slug}.example.com'
    #[arg(long, value_name = "TEXT", value_parser = template)]
    domain_template: Option<String>,
}

/// A database, and the tenant that it becomes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chosen {
    pub database: String,
    pub slug: String,
    pub display_name: String,
    pub domains: Vec<String>,
}

/// A row of a list. An empty cell is an empty string.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Listed {
    database: String,
    slug: String,
    name: String,
    domain: String,
}

impl Selection {
    /// Whether none of the flags was given.
    pub fn is_empty(&self) -> bool {
        self.databases.is_empty()
            && self.exclude.is_empty()
            && self.list.is_none()
            && self.strip_prefix.is_none()
            && self.domain_template.is_none()
    }

    /// Returns the listed databases in the list's order, and then those that match a pattern, by name. Call it only
    /// once, because the list may be standard input.
    pub fn choose(&self, on_server: &[String], session: &Session) -> Result<Vec<Chosen>, Failure> {
        if self.databases.is_empty() && self.list.is_none() {
            return Err(
                Failure::usage("no database is chosen", "").fix("add --databases PATTERN or --list FILE")
            );
        }
        let listed = self.list.as_deref().map(|path| read(path, session)).transpose()?;
        self.choose_from(listed.unwrap_or_default(), on_server)
    }

    /// Like [`Selection::choose`], but begins with the databases in `names`, and needs no flag. `slug` and `domains`
    /// are for a single name.
    pub fn choose_named(
        &self,
        names: &[String],
        slug: Option<&str>,
        domains: &[String],
        on_server: &[String],
        session: &Session,
    ) -> Result<Vec<Chosen>, Failure> {
        let row = |name: &String| Listed {
            database: name.clone(),
            slug: slug.unwrap_or_default().to_owned(),
            name: String::new(),
            domain: domains.join(","),
        };
        let listed = self.list.as_deref().map(|path| read(path, session)).transpose()?;
        self.choose_from(names.iter().map(row).chain(listed.unwrap_or_default()).collect(), on_server)
    }

    fn choose_from(&self, mut rows: Vec<Listed>, on_server: &[String]) -> Result<Vec<Chosen>, Failure> {
        rows.retain(|row| !self.excludes(&row.database));
        let missing = rows.iter().filter(|row| !on_server.contains(&row.database));
        let missing: Vec<String> = missing.map(|row| format!("{:?}", row.database)).collect();
        if !missing.is_empty() {
            return Err(Failure::usage("the list names databases that the server lacks", missing.join(", "))
                .fix("correct the list; case matters in a database's name"));
        }
        let mut candidates: Vec<&String> =
            on_server.iter().filter(|name| !SYSTEM.contains(&name.as_str())).collect();
        candidates.sort();
        let is_unused = |pattern: &&String| !candidates.iter().any(|name| is_match(pattern, name));
        if let Some(pattern) = self.databases.iter().find(is_unused) {
            return Err(Failure::usage(format!("no database matches {pattern:?}"), "")
                .fix("put the pattern in quotes, so that the shell leaves it alone; case matters"));
        }
        // A mistyped exclusion would otherwise choose the very database that it was meant to leave out.
        let is_unused = |pattern: &&String| !on_server.iter().any(|name| is_match(pattern, name));
        if let Some(pattern) = self.exclude.iter().find(is_unused) {
            return Err(Failure::usage(format!("no database matches --exclude {pattern:?}"), "")
                .fix("correct the pattern, or leave it out; case matters"));
        }
        for name in candidates {
            let is_wanted = self.databases.iter().any(|pattern| is_match(pattern, name));
            if is_wanted && !self.excludes(name) && !rows.iter().any(|row| row.database == *name) {
                rows.push(Listed { database: name.clone(), ..Listed::default() });
            }
        }
        if rows.is_empty() {
            return Err(Failure::usage("no database is chosen", "the list is empty, or all are excluded"));
        }
        let chosen = rows.into_iter().map(|row| self.tenant(row)).collect::<Result<Vec<_>, _>>()?;
        check_unique(&chosen)?;
        Ok(chosen)
    }

    fn excludes(&self, database: &str) -> bool {
        self.exclude.iter().any(|pattern| is_match(pattern, database))
    }

    fn tenant(&self, row: Listed) -> Result<Chosen, Failure> {
        let Listed { database, slug, name, domain } = row;
        let stripped = self.strip_prefix.as_deref().and_then(|prefix| database.strip_prefix(prefix));
        let slug = match slug.is_empty() {
            true => slug_of(stripped.unwrap_or(&database)).ok_or_else(|| {
                let why = "a slug has up to 40 Latin letters, digits and hyphens";
                Failure::usage(format!("no slug can be formed from the database {database:?}"), why)
                    .fix("give it a slug in a --list file, or leave it out with --exclude")
            })?,
            false => slug.to_lowercase(),
        };
        let invalid = |what: &str, why: String| {
            Failure::usage(format!("the {what} for the database {database:?} is not valid"), why)
        };
        Slug::parse(&slug).map_err(|error| invalid("slug", format!("{slug:?} {error}")))?;
        let domain = match &self.domain_template {
            Some(template) if domain.is_empty() => template.replace(SLUG_PLACEHOLDER, &slug),
            _ => domain,
        };
        let mut domains = Vec::new();
        for text in domain.split([',', ';', ' ', '\n']).filter(|text| !text.is_empty()) {
            let parsed =
                Domain::parse(text).map_err(|error| invalid("domain", format!("{text:?} {error}")))?;
            domains.push(parsed.as_str().to_owned());
        }
        let display_name = if name.is_empty() { slug.clone() } else { name };
        Ok(Chosen { database, slug, display_name, domains })
    }
}

/// Forms a slug: lower case, without accents, and with one hyphen for each run of other characters. Returns `None` if
/// the result is empty or too long.
pub fn slug_of(database: &str) -> Option<String> {
    let mut slug = String::new();
    for letter in database.nfkd().flat_map(char::to_lowercase).filter(|letter| !is_combining_mark(*letter)) {
        match LETTERS.iter().find(|(special, _)| *special == letter) {
            Some((_, plain)) => slug.push_str(plain),
            None if letter.is_ascii_alphanumeric() => slug.push(letter),
            None if slug.ends_with('-') => {}
            None => slug.push('-'),
        }
    }
    let slug = slug.trim_matches('-');
    Slug::parse(slug).is_ok().then(|| slug.to_owned())
}

fn template(text: &str) -> Result<String, String> {
    match text.contains(SLUG_PLACEHOLDER) {
        true => Ok(text.to_owned()),
        false => Err(format!("it must contain {SLUG_PLACEHOLDER}, as in {SLUG_PLACEHOLDER}.example.com")),
    }
}

fn check_unique(chosen: &[Chosen]) -> Result<(), Failure> {
    let mut owners: BTreeMap<(&str, &str), &str> = BTreeMap::new();
    for Chosen { database, slug, domains, .. } in chosen {
        if owners.insert(("database", database.as_str()), database.as_str()).is_some() {
            return Err(Failure::usage(format!("the list names the database {database:?} twice"), ""));
        }
        let domains = domains.iter().map(|domain| ("domain", domain.as_str()));
        for (kind, value) in domains.chain([("slug", slug.as_str())]) {
            if let Some(first) = owners.insert((kind, value), database.as_str()) {
                let what =
                    format!("the databases {first:?} and {database:?} would both get the {kind} {value}");
                return Err(Failure::usage(what, "").fix(format!(
                    "give one of them another {kind} in a --list file, or leave it out with --exclude"
                )));
            }
        }
    }
    Ok(())
}

fn is_match(pattern: &str, name: &str) -> bool {
    let name: Vec<char> = name.chars().collect();
    // `ends[n]` is whether the pattern so far matches the first `n` characters.
    let mut ends = vec![false; name.len() + 1];
    ends[0] = true;
    for wanted in pattern.chars() {
        ends = match wanted {
            '*' => (0..=name.len()).map(|length| ends[..=length].contains(&true)).collect(),
            _ => {
                let next =
                    name.iter().zip(&ends).map(|(letter, end)| *end && (wanted == '?' || wanted == *letter));
                std::iter::once(false).chain(next).collect()
            }
        };
    }
    ends[name.len()]
}

fn read(path: &Path, session: &Session) -> Result<Vec<Listed>, Failure> {
    let warn = |message: String| session.print_warning(&format!("warning: {}: {message}", path.display()));
    file::read(path).and_then(|file| parse(&file.text, warn)).map_err(|why| {
        Failure::usage(format!("{} cannot be read", path.display()), why)
            .fix("write one database on each line, or CSV with the header database,slug,name,domain")
    })
}

fn parse(text: &str, warn: impl Fn(String)) -> Result<Vec<Listed>, String> {
    let Some(Table { header, body }) = spreadsheet::table(text, known_columns)? else {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        return Ok(lines.map(|line| Listed { database: line.to_owned(), ..Listed::default() }).collect());
    };
    let is_unknown =
        |heading: &&String| !heading.is_empty() && !heading.starts_with('#') && column(heading).is_none();
    for unknown in header.cells.iter().filter(is_unknown) {
        heading::refuse_near_miss(unknown, COLUMNS.into_iter())?;
        warn(heading::ignored(unknown));
    }
    for name in COLUMNS {
        if header.cells.iter().filter(|heading| column(heading) == Some(name)).count() > 1 {
            return Err(format!("there are two {name} columns"));
        }
    }
    let mut rows = Vec::new();
    for record in &body {
        let cell = |name: &str| {
            let at = header.cells.iter().position(|heading| column(heading) == Some(name));
            at.and_then(|at| record.cells.get(at)).cloned().unwrap_or_default()
        };
        if record.cells.iter().skip(header.cells.len()).any(|text| !text.is_empty()) {
            return Err(format!("row {} has more cells than the header", record.number));
        }
        let row = Listed {
            database: cell("database"),
            slug: cell("slug"),
            name: cell("name"),
            domain: cell("domain"),
        };
        if row.database.is_empty() {
            return Err(format!("row {} names no database", record.number));
        }
        rows.push(row);
    }
    Ok(rows)
}

/// Reads a heading, in any case and also in the plural. `datname` is what a query of `pg_database` prints.
fn column(heading: &str) -> Option<&'static str> {
    let heading = heading.to_lowercase().replace("datname", "database");
    COLUMNS.into_iter().find(|name| *name == heading.trim_end_matches('s'))
}

/// Counts the cells that are column names. Returns 0 if no cell names the database column.
fn known_columns(record: &Record) -> usize {
    let known: Vec<&str> = record.cells.iter().filter_map(|cell| column(cell)).collect();
    if known.contains(&"database") { known.len() } else { 0 }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        selection: Selection,
    }

    fn choose(flags: &str, list: &str) -> Result<Vec<String>, String> {
        let on_server = ["shop_b", "postgres", "template1", "shop_a", "Shop_A", "crm"].map(str::to_owned);
        let selection = Line::parse_from(["reeve"].into_iter().chain(flags.split_whitespace())).selection;
        let chosen = selection.choose_from(parse(list, drop)?, &on_server).map_err(|failure| failure.what)?;
        let shown = |one: Chosen| {
            format!("{}|{}|{}|{}", one.database, one.slug, one.display_name, one.domains.join(" "))
        };
        Ok(chosen.into_iter().map(shown).collect())
    }

    #[test]
    fn a_slug_is_lower_case_without_accents() {
        for (database, slug) in [
            ("Chợ_Rẫy", Some("cho-ray")),
            ("ĐÀ  NẴNG", Some("da-nang")),
            ("_straße.2_", Some("strasse-2")),
            ("東京", None),
        ] {
            assert_eq!(slug_of(database).as_deref(), slug, "{database}");
        }
        assert_eq!(slug_of(&"a".repeat(41)), None);
    }

    #[test]
    fn patterns_and_lists_choose_databases() {
        for (flags, list, expected) in [
            ("--databases * --exclude ?hop_*", "", &["crm|crm|crm|"][..]),
            (
                "--databases shop_? --strip-prefix shop_ --domain-template {slug}.Example",
                "",
                &["shop_a|a|a|a.example", "shop_b|b|b|b.example"][..],
            ),
            ("", "datname,owner\ncrm,app\n", &["crm|crm|crm|"][..]),
            ("", "# old\nshop_b\n\ncrm\n", &["shop_b|shop-b|shop-b|", "crm|crm|crm|"][..]),
            (
                "--databases c* --domain-template {slug}.example",
                "Database;Slug;Name;Domain\ncrm;sales;Sales, Inc.;a.example, b.example\nshop_a;;;\n",
                &["crm|sales|Sales, Inc.|a.example b.example", "shop_a|shop-a|shop-a|shop-a.example"][..],
            ),
        ] {
            assert_eq!(choose(flags, list).unwrap(), expected, "{flags} {list}");
        }
    }

    #[test]
    fn mistakes_are_refused() {
        for (flags, list, why) in [
            ("--databases *", "", "would both get the slug shop-a"),
            ("--databases post*", "", "no database matches"),
            ("--databases crm --exclude CRM", "", "no database matches --exclude"),
            ("", "crm\ngone\n", "the server lacks"),
            ("", "crm\ncrm\n", "twice"),
            ("", "database,slgu\ncrm,eu\n", "did you mean slug?"),
            ("", "database,datname\ncrm,shop_a\n", "two database columns"),
            ("", "database,slug\ncrm,a_b\n", "is not valid"),
        ] {
            let message = choose(flags, list).unwrap_err();
            assert!(message.contains(why), "{flags} {list}: {message}");
        }
    }
}
