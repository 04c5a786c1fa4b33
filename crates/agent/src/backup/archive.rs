//! Feeds a `pg_dump` archive that arrives as a stream to `pg_restore`, a selection of its entries at a time.
//!
//! The table of contents is at the start of an archive. That much is kept in memory, and can be read several times.

use std::io::Write;
use std::os::unix::fs::PermissionsExt;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use reeve_schema::Statement;
use tempfile::NamedTempFile;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{ChildStdout, Command};

use super::program::{self, Failure, Program};
use crate::executor::progress::Progress;
use crate::postgres::{Error, Instance};

const CONTENTS_BYTES_MAX: usize = 64 << 20;
/// What belongs to the server that the dump came from.
const LEFT_OUT: [&str; 5] = [
    "--no-owner",
    "--no-tablespaces",
    "--no-publications",
    "--no-subscriptions",
    "--no-security-labels",
];

pub(super) type Chunks<'a> = BoxStream<'a, Result<Bytes, Error>>;

/// When an entry of the archive is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pass {
    /// Schemas and extensions, some of which exist already or need a superuser.
    Extensions,
    Objects,
    /// They name roles, and would hide rows from the load.
    Policies,
    /// They name roles.
    Privileges,
    Never,
    /// Large objects.
    Refused,
}

pub(super) struct Archive<'a> {
    host: &'a Instance,
    head: Vec<Bytes>,
    rest: Chunks<'a>,
    entries: Vec<(u32, Pass)>,
}

impl<'a> Archive<'a> {
    /// Reads the table of contents.
    pub(super) async fn open(host: &'a Instance, mut rest: Chunks<'a>) -> Result<Archive<'a>, Error> {
        let (program, mut stdin, stdout) =
            Program::spawn(program::command(host, "pg_restore").arg("--list"))?;
        let feeding = async {
            let (mut head, mut bytes) = (Vec::new(), 0);
            while let Some(chunk) = rest.try_next().await? {
                bytes += chunk.len();
                head.push(chunk.clone());
                // It exits when it has read the table of contents.
                if stdin.write_all(&chunk).await.is_err() {
                    break;
                }
                if bytes > CONTENTS_BYTES_MAX {
                    return Err(Error::permanent(
                        "LOAD_FAILED",
                        "the dump's definitions take more than 64 MiB",
                    ));
                }
            }
            drop(stdin);
            Ok(head)
        };
        let (head, listing) = tokio::try_join!(feeding, read_all(stdout))?;
        program.wait().await.map_err(unreadable)?;
        let entries: Vec<_> = String::from_utf8_lossy(&listing)
            .lines()
            .filter_map(entry)
            .collect();
        if entries.iter().any(|(_, pass)| *pass == Pass::Refused) {
            let why = "the dump has large objects, which tenants cannot create. Move them into bytea columns, or leave \
                       them out with pg_dump --no-blobs";
            return Err(Error::permanent("LOAD_FAILED", why));
        }
        Ok(Archive {
            host,
            head,
            rest,
            entries,
        })
    }

    /// The statements of a pass that has no table data, without those that set up the session.
    ///
    /// It takes `&mut self` because the stream is not `Sync`.
    pub(super) async fn statements(&mut self, pass: Pass) -> Result<Vec<Statement>, Error> {
        if self.entries.iter().all(|(_, of)| *of != pass) {
            return Ok(Vec::new());
        }
        let mut command = program::command(self.host, "pg_restore");
        let _list = self.select(command.arg("--file=-"), pass)?;
        let (program, mut stdin, stdout) = Program::spawn(&mut command)?;
        let feeding = async {
            for chunk in &self.head {
                if stdin.write_all(chunk).await.is_err() {
                    break;
                }
            }
            drop(stdin);
        };
        let ((), script) = tokio::join!(feeding, read_all(stdout));
        program.wait().await.map_err(unreadable)?;
        let invalid = |why: String| Error::permanent("LOAD_FAILED", why);
        let script = String::from_utf8(script?).map_err(|_| {
            invalid("the dump is not in UTF-8; make it with pg_dump --encoding=UTF8".to_owned())
        })?;
        let mut statements =
            reeve_schema::split("the dump", &script).map_err(|error| invalid(error.to_string()))?;
        statements.retain(|one| {
            !["SET ", "RESET ", "SELECT "]
                .iter()
                .any(|word| one.sql.starts_with(word))
        });
        Ok(statements)
    }

    /// Restores the objects and their rows with a `pg_restore` that is connected, and reads the stream to its end.
    pub(super) async fn restore(mut self, mut command: Command, progress: &Progress) -> Result<(), Error> {
        let _list = self.select(command.args(["--exit-on-error", "--verbose"]), Pass::Objects)?;
        let (program, mut stdin, _) = Program::spawn(&mut command)?;
        let mut head = self.head.into_iter();
        let mut has_ended = false;
        loop {
            let chunk = match head.next() {
                Some(chunk) => Some(chunk),
                None => self.rest.try_next().await?,
            };
            let Some(chunk) = chunk else {
                has_ended = true;
                progress.note("building indexes");
                break;
            };
            if stdin.write_all(&chunk).await.is_err() {
                break;
            }
            progress.advance(chunk.len() as u64);
        }
        drop(stdin);
        program.wait().await.map_err(restore_failed)?;
        while !has_ended && self.rest.try_next().await?.is_some() {}
        Ok(())
    }

    /// Limits a `pg_restore` to one pass. The returned file must exist until it has ended.
    fn select(&self, command: &mut Command, pass: Pass) -> Result<NamedTempFile, Error> {
        let ids = self.entries.iter().filter(|(_, of)| *of == pass);
        // Both the agent and PostgreSQL's user can use this folder. The file holds only numbers.
        let mut list = tempfile::Builder::new()
            .prefix(".reeve-restore")
            .tempfile_in(&self.host.settings().socket_dir)?;
        list.as_file()
            .set_permissions(std::fs::Permissions::from_mode(0o644))?;
        list.write_all(
            ids.map(|(id, _)| format!("{id};\n"))
                .collect::<String>()
                .as_bytes(),
        )?;
        command.args(LEFT_OUT).arg("--use-list").arg(list.path());
        Ok(list)
    }
}

/// Parses a line such as `215; 1259 16386 TABLE public patient owner`.
fn entry(line: &str) -> Option<(u32, Pass)> {
    let (id, rest) = line.split_once("; ")?;
    let what = rest.splitn(3, ' ').nth(2)?;
    let is = |kinds: &[&str]| kinds.iter().any(|kind| what.starts_with(kind));
    let pass = if is(&["SCHEMA ", "EXTENSION "]) {
        Pass::Extensions
    } else if is(&["COMMENT - EXTENSION "]) {
        Pass::Never
    } else if is(&["POLICY ", "ROW SECURITY "]) || (is(&["COMMENT "]) && what.contains(" POLICY ")) {
        Pass::Policies
    } else if is(&["BLOB"]) {
        Pass::Refused
    } else if is(&["ACL ", "DEFAULT ACL "]) {
        Pass::Privileges
    } else {
        Pass::Objects
    };
    Some((id.parse().ok()?, pass))
}

/// Closes the pipe of a program that prints more than the table of contents can hold, which fails it.
async fn read_all(stdout: ChildStdout) -> Result<Vec<u8>, Error> {
    let mut output = Vec::new();
    stdout
        .take(2 * CONTENTS_BYTES_MAX as u64)
        .read_to_end(&mut output)
        .await?;
    Ok(output)
}

fn unreadable(failure: Failure) -> Error {
    let advice = match failure.mentions("unsupported version") {
        true => "Make the dump with a pg_dump that is no newer than this server",
        false => "Make the dump with pg_dump --format=custom",
    };
    Error::permanent(
        "LOAD_FAILED",
        format!("pg_restore cannot read the dump: {failure}. {advice}"),
    )
}

fn restore_failed(failure: Failure) -> Error {
    let message = format!("pg_restore failed: {failure}");
    if failure.mentions("No space left on device") {
        Error::permanent("NO_SPACE", message)
    } else if failure.is_rejection && !failure.mentions("canceling statement") {
        Error::permanent("LOAD_FAILED", message)
    } else {
        Error::retry("LOAD_FAILED", message)
    }
}
