//! `reeve tenant export`: dumps a tenant's database in a format that plain `pg_restore` can read.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use clap::Args;
use reeve_client::v1;
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::args::dry_run::{self, DryRunArgs};
use crate::commands::mask::{self, MaskArgs};
use crate::failure::{Exit, Failure, refused};
use crate::output::{Page, Show, bytes, shell_word};
use crate::session::Session;
use crate::transfer::{self, Connection, FRAME_BYTES_MAX, Stopped};

/// Dump a tenant's database in a format that pg_restore can read
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve tenant export cho-ray cho-ray.dump\n  reeve tenant export cho-ray - | pg_restore --no-owner --dbname scratch\n  reeve tenant export cho-ray test.dump --mask mask.toml\n\nThe dump is in pg_dump's custom format, and is NOT encrypted. It comes directly from the tenant's database host. Only admins may export, and the audit log records each export."
)]
pub struct Export {
    /// The tenant's id or slug
    tenant: String,
    /// A file that does not exist yet, or - for standard output
    file: PathBuf,
    #[command(flatten)]
    masking: MaskArgs,
    #[command(flatten)]
    trial: DryRunArgs,
}

#[derive(Serialize)]
struct Exported {
    tenant: String,
    file: String,
    size_bytes: u64,
    operation: String,
    masked: bool,
}

impl Show for Exported {
    fn page(&self) -> Page {
        let (file, word, size) = (&self.file, shell_word(&self.file), bytes(self.size_bytes));
        format!("wrote {file} ({size}); load it with `pg_restore --no-owner --dbname NAME {word}`").into()
    }
}

pub async fn run(args: Export, session: &Session) -> Result<(), Failure> {
    let not_exported = format!("{} was not exported", args.tenant);
    let to_stdout = args.file == Path::new("-");
    if to_stdout && io::stdout().is_terminal() {
        let failure = Failure::usage(not_exported, "a dump is binary, and standard output is a terminal");
        return Err(failure.fix("name a file, or pipe it into a program"));
    }
    let partial = (!to_stdout).then(|| create(&args.file)).transpose();
    let partial = partial.map_err(|failure| failure.doing(&not_exported))?;
    let operation = start(&args, session, &not_exported).await?.unwrap_or_default();
    if args.trial.dry_run {
        let would = format!("{} would be exported to {}", args.tenant, args.file.display());
        return dry_run::print_result(session, would, dry_run::unborn(operation));
    }
    let Some(partial) = partial else {
        let to_stdout = async |agent| receive(session, agent, tokio::io::stdout()).await.map(drop);
        transfer::run(session, &operation.id, to_stdout).await?;
        return say_what_it_lacks(&args, session, &operation.id).await;
    };
    let file = partial.as_file().try_clone().map_err(cannot_write)?;
    let mut size_bytes = 0;
    let to_file = async |agent| {
        size_bytes = receive(session, agent, tokio::fs::File::from(file)).await?;
        Ok(())
    };
    transfer::run(session, &operation.id, to_file).await?;
    partial.as_file().sync_all().map_err(cannot_write)?;
    partial.persist_noclobber(&args.file).map_err(|error| cannot_write(error.error))?;
    say_what_it_lacks(&args, session, &operation.id).await?;
    session.print(&Exported {
        tenant: operation.tenant_slug,
        file: args.file.display().to_string(),
        size_bytes,
        operation: operation.id,
        masked: args.masking.mask.is_some(),
    })
}

async fn start(
    args: &Export,
    session: &Session,
    not_exported: &str,
) -> Result<Option<v1::Operation>, Failure> {
    let (request_id, tenant, validate_only) = (session.request_id(), args.tenant.clone(), args.trial.dry_run);
    let Some((rules, secret_key)) = args.masking.read()? else {
        let request = v1::ExportTenantRequest { request_id, tenant, validate_only };
        let response = session.api()?.backups().export_tenant(session.ask(request)).await;
        return Ok(response.map_err(refused(not_exported))?.into_inner().operation);
    };
    let request =
        v1::ExportMaskedRequest { request_id, tenant, rules: Some(rules), secret_key, validate_only };
    let response = session.api()?.masks().export_masked(session.ask(request)).await;
    Ok(response.map_err(refused(not_exported))?.into_inner().operation)
}

/// Prints the agent's warnings about anything that a plain `pg_restore` will not restore. For a masked export, also
/// prints the constraints that masking could not check.
async fn say_what_it_lacks(args: &Export, session: &Session, operation: &str) -> Result<(), Failure> {
    let ended = crate::wait::quietly(session, operation).await?;
    let proof = ended.steps.iter().flat_map(|step| &step.proof).map(String::as_str);
    let (warnings, others): (Vec<&str>, Vec<&str>) =
        proof.partition(|line| line.starts_with(reeve_domain::machine::frozen_text::WARNING));
    for warning in warnings {
        session.print_warning(warning);
    }
    if args.masking.mask.is_some() {
        for line in mask::warn_of_unchecked(session, others.into_iter()).1 {
            session.print_note(&line);
        }
    }
    Ok(())
}

/// Creates a private temporary file next to `path`. The temporary file is removed unless the caller persists it.
pub(crate) fn create(path: &Path) -> Result<tempfile::NamedTempFile, Failure> {
    if path.symlink_metadata().is_ok() {
        let failure = Failure::new(Exit::Conflict, format!("{} exists", path.display()), "");
        return Err(failure.fix("name another file, or move it away"));
    }
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    let mut builder = tempfile::Builder::new();
    let builder = builder.prefix("reeve-export-").suffix(".part");
    builder.tempfile_in(folder.unwrap_or(Path::new("."))).map_err(cannot_write)
}

/// Receives the dump, and returns its size. The dump is complete only once a frame of length 0 arrives.
pub(crate) async fn receive(
    session: &Session,
    mut agent: Connection,
    mut to: impl AsyncWrite + Unpin,
) -> Result<u64, Stopped> {
    let bar = transfer::bar(session, "received", None);
    let local = |error| Stopped::Here(cannot_write(error));
    let (mut buffer, mut size) = (vec![0; FRAME_BYTES_MAX], 0);
    while let length @ 1.. = agent.read_u32().await.map_err(Stopped::Agent)? {
        let too_long = || Stopped::Agent(io::Error::other(format!("it sent a frame of {length} bytes")));
        let frame = buffer.get_mut(..length as usize).ok_or_else(too_long)?;
        agent.read_exact(frame).await.map_err(Stopped::Agent)?;
        to.write_all(frame).await.map_err(local)?;
        size += u64::from(length);
        bar.set_position(size);
    }
    to.flush().await.map_err(local)?;
    Ok(size)
}

pub(crate) fn cannot_write(error: io::Error) -> Failure {
    Failure::error("the dump cannot be written", error.to_string())
}
