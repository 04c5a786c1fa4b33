//! Flyway's rules for one file: its name, its settings and its checksum.

use flate2::Crc;
use memchr::memchr2_iter;

use crate::file::without_bom;
use crate::version_number::{Version, is_number};
use crate::{Error, File};

/// The width of `flyway_schema_history.version`.
const VERSION_CHARS_MAX: usize = 50;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Prefix {
    Versioned,
    Undo,
    Baseline,
    Repeatable,
}

/// A file name without `.sql`, such as `V1_2__add_orders`.
pub(crate) struct Name {
    pub(crate) prefix: Prefix,
    /// The version with dots between its parts, as Flyway shows it. Empty for a repeatable migration.
    pub(crate) version: String,
    pub(crate) description: String,
}

impl Name {
    pub(crate) fn parse(name: &str) -> Option<Name> {
        let (letter, rest) = name.split_at_checked(1)?;
        let prefix = match letter {
            "V" => Prefix::Versioned,
            "U" => Prefix::Undo,
            "B" => Prefix::Baseline,
            "R" => Prefix::Repeatable,
            _ if Name::lacks_prefix(name) => Prefix::Versioned,
            _ => return None,
        };
        let rest = if Name::lacks_prefix(name) { name } else { rest };
        let (version, description) = rest.split_once("__").unwrap_or((rest, ""));
        let fits = match prefix {
            Prefix::Repeatable => version.is_empty(),
            _ => version.len() <= VERSION_CHARS_MAX && version.split(['.', '_']).all(is_number),
        };
        fits.then(|| Name {
            prefix,
            version: version.replace('_', "."),
            description: description.replace('_', " "),
        })
    }

    /// Whether the name has no prefix letter, like `20240611__add_orders`. Flyway accepts such names if its setting
    /// `sqlMigrationPrefix` is empty.
    pub(crate) fn lacks_prefix(name: &str) -> bool {
        name.starts_with(|c: char| c.is_ascii_digit()) && name.contains("__")
    }

    pub(crate) fn order(&self) -> Version {
        Version::new(self.version.split('.'))
    }
}

// A migration is stored as one file, so the settings from its `.sql.conf` file are appended to the SQL as comments.
const NO_TRANSACTION: &[u8] = b"\n-- .sql.conf: executeInTransaction=false\n";
const NO_PLACEHOLDERS: &[u8] = b"\n-- .sql.conf: placeholderReplacement=false\n";

#[derive(Default)]
pub(crate) struct Settings {
    pub(crate) no_transaction: bool,
    pub(crate) no_placeholders: bool,
}

impl Settings {
    /// Reads a `.sql.conf` file.
    pub(crate) fn parse(conf: &File) -> Result<Settings, Error> {
        let mut settings = Settings::default();
        for (line, number) in conf.text()?.lines().map(str::trim).zip(1..) {
            if line.is_empty() || line.starts_with(['#', '!']) {
                continue;
            }
            let (key, value) = line.split_once(['=', ':']).unwrap_or((line, ""));
            match (key.trim(), value.trim().to_ascii_lowercase().as_str()) {
                ("executeInTransaction", value @ ("true" | "false")) => {
                    settings.no_transaction = value == "false"
                }
                ("placeholderReplacement", value @ ("true" | "false")) => {
                    settings.no_placeholders = value == "false"
                }
                ("encoding", "utf-8" | "utf8") | ("shouldExecute", "true") => {}
                _ => {
                    return Err(Error::at(
                        &conf.path,
                        number,
                        format!("the setting {line} is not supported"),
                        "keep only executeInTransaction and placeholderReplacement, each true or false",
                    ));
                }
            }
        }
        Ok(settings)
    }

    pub(crate) fn attach(&self, file: &mut File) {
        if self.no_transaction {
            file.bytes.extend_from_slice(NO_TRANSACTION);
        }
        if self.no_placeholders {
            file.bytes.extend_from_slice(NO_PLACEHOLDERS);
        }
    }

    /// Reverses `attach`. Returns the settings, and the file's bytes without the appended settings.
    pub(crate) fn detach(file: &File) -> (Settings, &[u8]) {
        let mut bytes = file.bytes.as_slice();
        let mut strip = |line| bytes.strip_suffix(line).map(|rest| bytes = rest).is_some();
        let no_placeholders = strip(NO_PLACEHOLDERS);
        let no_transaction = strip(NO_TRANSACTION);
        (Settings { no_transaction, no_placeholders }, bytes)
    }
}

/// Flyway's checksum of a file: the CRC-32 of its lines without their line endings, as a signed number.
pub(crate) fn checksum(file: &File) -> i32 {
    let bytes = without_bom(crate::notes::detach(file).1);
    let mut crc = Crc::new();
    let mut from = 0;
    for at in memchr2_iter(b'\r', b'\n', bytes) {
        crc.update(&bytes[from..at]);
        from = at + 1;
    }
    crc.update(&bytes[from..]);
    crc.sum().cast_signed()
}

/// Each `${name}` in a text, with its offset.
pub(crate) fn placeholders(text: &str) -> impl Iterator<Item = (usize, &str)> {
    memchr::memmem::find_iter(text.as_bytes(), b"${").filter_map(|at| {
        let name = &text[at + 2..];
        let length = name.find(|c: char| !c.is_alphanumeric() && !"_-.:".contains(c))?;
        (length > 0 && name[length..].starts_with('}')).then(|| (at, &text[at..at + length + 3]))
    })
}
