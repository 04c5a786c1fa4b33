//! Opens a dump from a file, a folder, standard input or a live database.

use std::io;
use std::path::Path;

use super::{Dump, Encoding};
use crate::pg_dump::{self, PgDump};

/// Why a dump was not opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The URL's scheme is not PostgreSQL's. The error does not quote the URL, which may hold a password.
    #[error("the URL does not begin with postgresql://")]
    OtherUrl,
    #[error("pg_dump could not be started")]
    PgDump(#[source] io::Error),
    #[error("the file cannot be read")]
    File(#[source] io::Error),
    /// `InvalidData`, `InvalidInput` and `UnexpectedEof` mean that the dump is at fault.
    #[error("the dump cannot be read")]
    Content(#[source] io::Error),
}

impl Dump {
    /// Reads the definitions and the migration history. `from` is a path, `-` for standard input, or a `postgresql://`
    /// URL. For a URL, this function runs `pg_dump`. If `snapshot` names an exported snapshot, `pg_dump` uses it.
    pub fn open(
        from: &str,
        snapshot: Option<&str>,
        encoding: Option<Encoding>,
        history_table: &str,
    ) -> Result<Dump, OpenError> {
        let dump = match from.split_once("://") {
            Some(("postgres" | "postgresql", _)) => {
                Dump::of_stream(PgDump::start(from, snapshot, &[]).map_err(OpenError::PgDump)?, encoding)
            }
            Some(_) => return Err(OpenError::OtherUrl),
            None if from == "-" => Dump::of_stream(io::stdin(), encoding),
            None => match Dump::of_path(Path::new(from), encoding) {
                Err(error) if error.raw_os_error().is_some() => return Err(OpenError::File(error)),
                opened => opened,
            },
        };
        let mut dump = dump.map_err(OpenError::Content)?;
        dump.is_followed = snapshot.is_some();
        if from.contains("://") {
            dump.time_zone = pg_dump::time_zone(from);
            dump.settings = pg_dump::settings(from);
            dump.source_id = pg_dump::source_id(from);
        }
        let again = |tables: Vec<(&str, &str)>| match from.contains("://") {
            true => {
                let output = PgDump::start(from, snapshot, &tables).map_err(io::Error::other)?;
                Dump::of_stream(output, encoding).map(Some)
            }
            false if from != "-" && Path::new(from).is_file() => {
                Dump::of_path(Path::new(from), encoding).map(Some)
            }
            false => Ok(None),
        };
        dump.read_history(history_table, again).map_err(OpenError::Content)?;
        Ok(dump)
    }
}
