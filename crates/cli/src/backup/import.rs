//! `reeve tenant import`: creates a tenant from a dump, or from a live PostgreSQL database.
//!
//! `pg_dump` runs on this machine, so a database host never connects to an address that a user names.

use std::io;
use std::process::Stdio;

use clap::Args;
use reeve_client::v1;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

use super::transfer::{self, Connection, FRAME_BYTES_MAX, Stopped};
use crate::args::differences::DifferencesArgs;
use crate::failure::Failure;
use crate::session::Session;
use crate::tenant::create::{self, Create};
use crate::wait::{self, ExpectedOutcome};

/// How a dump in pg_dump's custom format begins.
const MAGIC: &[u8] = b"PGDMP";

/// Create a tenant from a dump, or from a live PostgreSQL database
#[derive(Debug, Args)]
#[command(
    mut_arg("schema_version", |arg| arg.help(
        "The version of the channel that the database is at, by number or name; by default read from its migration history"
    )),
    after_help = "Examples:\n  reeve tenant import cho-ray --region vn --from cho-ray.dump --schema-version 3\n  PGPASSWORD=... reeve tenant import cho-ray --region vn --from postgresql://app@old.example/ehr\n\nThe dump is loaded as the tenant's own migration role, without its owners and privileges. A live database is read with this machine's pg_dump and is not changed; what is written to it afterwards is not imported."
)]
pub struct Import {
    /// A dump from `pg_dump --format custom`, - for standard input, or a postgresql:// URL
    #[arg(long, value_name = "FILE|URL")]
    from: String,
    #[command(flatten)]
    differences: DifferencesArgs,
    #[command(flatten)]
    create: Create,
}

/// A dump whose first bytes have been read and are right.
struct Dump {
    rest: Box<dyn AsyncRead + Unpin>,
    size: Option<u64>,
    pg_dump: Option<Child>,
}

pub async fn run(
    Import {
        from,
        differences,
        create: args,
    }: Import,
    session: &Session,
) -> Result<(), Failure> {
    let not_imported = format!("{} was not imported", args.slug);
    let dump = Dump::open(&from)
        .await
        .map_err(|failure| failure.doing(&not_imported))?;
    let import = v1::Import {
        schema_version: args.version(session).await?,
        accept_differences: differences.accept_differences,
    };
    let Some(operation) = create::start(&args, 0, Some(import), session).await? else {
        return Ok(());
    };
    transfer::run(session, &operation.id, async |agent| {
        dump.send(session, agent).await
    })
    .await?;
    wait::answer(session, Some(operation), &args.wait, ExpectedOutcome::Done).await
}

impl Dump {
    async fn open(from: &str) -> Result<Dump, Failure> {
        let mut dump = match from.split_once("://") {
            Some(("postgres" | "postgresql", _)) => Dump::of_database(from)?,
            // Not repeated: it may hold a password.
            Some(_) => {
                let failure = Failure::usage("--from is a URL, but not a postgresql:// one", "");
                return Err(failure.fix("download the dump first, or pipe it in with --from -"));
            }
            None if from == "-" => Dump::of(tokio::io::stdin(), None),
            None => Dump::of_file(from).await?,
        };
        let mut head = Vec::new();
        let mut first = (&mut dump.rest).take(MAGIC.len() as u64);
        first.read_to_end(&mut head).await.map_err(cannot_read)?;
        if head == MAGIC {
            return Ok(dump);
        }
        dump.finish().await?;
        let (why, fix) = match head.as_slice() {
            [] => ("it is empty", "check the command that made it"),
            [0x1f, 0x8b, ..] => (
                "it is compressed with gzip",
                "run `gunzip -c FILE | reeve tenant import ... --from -`",
            ),
            _ => (
                "it may be plain SQL or a tar archive",
                "make one with `pg_dump --format custom`, or give the database's URL with --from",
            ),
        };
        Err(Failure::usage("the dump is not in pg_dump's custom format", why).fix(fix))
    }

    fn of(reader: impl AsyncRead + Unpin + 'static, size: Option<u64>) -> Dump {
        Dump {
            rest: Box::new(reader),
            size,
            pg_dump: None,
        }
    }

    async fn of_file(path: &str) -> Result<Dump, Failure> {
        let unreadable = |error: io::Error| Failure::usage(format!("cannot read {path}"), error.to_string());
        let file = tokio::fs::File::open(path).await.map_err(unreadable)?;
        let metadata = file.metadata().await.map_err(unreadable)?;
        if metadata.is_dir() {
            let failure = Failure::usage(format!("{path} is a folder"), "");
            return Err(failure
                .fix("make a dump with `pg_dump --format custom`, or give the database's URL with --from"));
        }
        Ok(Dump::of(file, metadata.is_file().then_some(metadata.len())))
    }

    /// pg_dump's own messages go to standard error.
    fn of_database(url: &str) -> Result<Dump, Failure> {
        let mut command = Command::new("pg_dump");
        command.args(["--format=custom", "--no-privileges", "--dbname", url]);
        let child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn();
        let mut child = child.map_err(|error| {
            Failure::error("pg_dump could not be started", error.to_string()).fix(
                "install PostgreSQL's client (Debian: postgresql-client), of the source's version or later",
            )
        })?;
        let output = child
            .stdout
            .take()
            .ok_or_else(|| cannot_read(io::ErrorKind::BrokenPipe.into()))?;
        Ok(Dump {
            pg_dump: Some(child),
            ..Dump::of(output, None)
        })
    }

    async fn send(mut self, session: &Session, mut agent: Connection) -> Result<(), Stopped> {
        let bar = transfer::bar(session, "sent", self.size);
        let mut buffer = vec![0; FRAME_BYTES_MAX];
        buffer[..MAGIC.len()].copy_from_slice(MAGIC);
        let mut length = MAGIC.len();
        while length > 0 {
            agent.write_u32(length as u32).await.map_err(Stopped::Agent)?;
            agent.write_all(&buffer[..length]).await.map_err(Stopped::Agent)?;
            agent.flush().await.map_err(Stopped::Agent)?;
            bar.inc(length as u64);
            let read = self.rest.read(&mut buffer).await;
            length = read.map_err(|error| Stopped::Here(cannot_read(error)))?;
        }
        // Without the last frame, the agent discards what a failed pg_dump has written.
        self.finish().await.map_err(Stopped::Here)?;
        agent.write_u32(0).await.map_err(Stopped::Agent)?;
        agent.flush().await.map_err(Stopped::Agent)?;
        // The agent closes when it has read everything. The operation says whether it did.
        let _ = agent.read_u8().await;
        Ok(())
    }

    async fn finish(self) -> Result<(), Failure> {
        drop(self.rest);
        let Some(mut pg_dump) = self.pg_dump else {
            return Ok(());
        };
        match pg_dump.wait().await.map_err(cannot_read)? {
            status if status.success() => Ok(()),
            status => Err(Failure::error("pg_dump failed", status.to_string()).fix("its message is above")),
        }
    }
}

fn cannot_read(error: io::Error) -> Failure {
    Failure::error("the dump cannot be read", error.to_string())
}
