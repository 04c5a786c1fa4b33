//! `reeve backup restore-server`: restores a group's whole server into a folder. It needs only the store and the root
//! key.

use std::path::PathBuf;

use clap::Args;
use reeve_domain::backup::wal_archive::wal_key_of;
use reeve_domain::cluster::keys::Ring;
use reeve_server_restore::{Request, SUPERUSER, Step, Target};
use reeve_storage::backup::pgbackrest::config::{self, Bucket, Credentials};
use reeve_storage::backup::pgbackrest::{GOOGLE_KEY_FILE, ROOT};
use reeve_storage::store::{Location, Service};
use serde::Serialize;
use zeroize::Zeroizing;

use super::{extract, store};
use crate::args::timestamp::TimeArg;
use crate::failure::{Exit, Failure};
use crate::output::{Page, Show, col, lines, shell_word, table};
use crate::session::Session;

const NOT_RESTORED: &str = "the server was not restored";

/// Restore a group's whole PostgreSQL server from its WAL archive into a folder.
///
/// This command needs no registry.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve backup restore-server /mnt/backups --root-key root.key\n  reeve backup restore-server /mnt/backups vn-1 --root-key root.key --out /srv/vn-1\n  reeve backup restore-server /mnt/backups vn-1 --root-key root.key --print-config\n\nWithout --out, the command lists the WAL archives in the store. To restore, this machine needs pgBackRest and the major version of PostgreSQL that wrote the archive. The folder holds every tenant's data and is NOT encrypted. The store is only read.\n\nIf replay stops at a gap in the WAL, the command keeps the folder and exits with 10."
)]
pub struct RestoreServer {
    /// The store: a folder, or a URL such as s3://bucket/prefix
    url: String,
    /// The group's name, or the archive's name if the group has several archives
    archive: Option<String>,
    /// The cluster's root.key, its recovery key, or a file from `reeve key export`
    #[arg(long, value_name = "FILE")]
    root_key: PathBuf,
    /// A folder that does not exist yet
    #[arg(long, requires = "archive", value_name = "DIR")]
    out: Option<PathBuf>,
    /// Restore to this time, such as '10m ago'.
    ///
    /// The default is `latest`, which means the end of the archive.
    #[arg(long, requires = "out", value_name = "TIME")]
    time: Option<TimeArg>,
    /// Print pgBackRest's configuration for the archive, instead of restoring.
    ///
    /// The output includes the archive's passphrase.
    #[arg(long, requires = "archive", conflicts_with = "out")]
    print_config: bool,
    /// The folder with PostgreSQL's programs.
    ///
    /// By default, the command searches the folders that Debian and Red Hat use.
    #[arg(long, value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    /// The user that runs pgBackRest and PostgreSQL when this command runs as root
    #[arg(long, default_value = "postgres", value_name = "USER")]
    run_as: String,
    #[command(flatten)]
    bucket: store::Bucket,
}

pub(super) async fn run(args: RestoreServer, session: &Session) -> Result<(), Failure> {
    let root_key = crate::commands::key::load(&args.root_key)?;
    let store = extract::open(&args.url, &args.bucket)?;
    let mut archives = reeve_storage::backup::folders(&store, ROOT).await.map_err(extract::unreadable)?;
    archives.sort();
    let wanted = args.archive.as_ref().map(|name| name.trim().to_ascii_lowercase());
    archives.retain(|name| wanted.as_ref().is_none_or(|wanted| wanted == name || wanted == group_of(name)));
    if args.out.is_none() && !args.print_config {
        let listed = |archive: String| Listed { group: group_of(&archive).to_owned(), archive };
        let archives = archives.into_iter().map(listed).collect();
        return session.print(&Listing { archives });
    }
    let archive = only(&archives, &wanted.unwrap_or_default())?;
    let wal_key = wal_key_of(archive);
    let ring = reeve_storage::backup::read_ring(&store, wal_key).await.map_err(extract::unreadable)?;
    let ring = ring.and_then(|json| serde_json::from_slice::<Ring>(&json).ok());
    let passphrase = root_key.wal_passphrase(wal_key, archive, ring.as_ref());
    let passphrase =
        passphrase.map_err(|error| Failure::error("the archive cannot be decrypted", error.to_string()))?;
    let config = render_config(&args, archive, &passphrase)?;
    let Some(out) = &args.out else {
        return session.out(config.text.trim_end());
    };
    let time = args.time.as_ref().and_then(TimeArg::fixed);
    if time.is_some_and(|time| time.to_wire().seconds > jiff::Timestamp::now().as_second()) {
        return Err(Failure::usage(NOT_RESTORED, "--time is in the future"));
    }
    let target = Target::create(out, &args.run_as).map_err(not_restored)?;
    let restored = tokio::select! {
        restored = restore(&target, &args, &config, session) => restored,
        _ = tokio::signal::ctrl_c() => Err(Failure::new(Exit::Interrupted, NOT_RESTORED, "interrupted")),
    };
    target.clean_up(restored.is_ok());
    let restored = restored?;
    session.print(&restored)?;
    if restored.wal_missing {
        let why = "replay ended before the archive's newest WAL segment, because a segment or a timeline history \
                   file is missing or damaged";
        return Err(Failure::new(Exit::Found, "the restored server lacks the archive's later commits", why).fix(
            "put an intact file back or give the URL of the store's copy, then restore into a new folder; or use \
             this folder without those commits",
        ));
    }
    Ok(())
}

/// An archive is named GROUP.SYSTEM_IDENTIFIER.EPOCH.
fn group_of(archive: &str) -> &str {
    archive.rsplitn(3, '.').last().unwrap_or(archive)
}

fn only<'a>(archives: &'a [String], wanted: &str) -> Result<&'a str, Failure> {
    match archives {
        [archive] => Ok(archive),
        [] => Err(Failure::new(Exit::NotFound, format!("the store has no WAL archive of {wanted}"), "")
            .fix("run this with only the store and --root-key to list its archives")),
        several => Err(Failure::new(
            Exit::Conflict,
            format!("group {wanted} has more than one WAL archive"),
            several.join(", "),
        )
        .fix("name one; if two differ only in their last number, the higher number is newer")),
    }
}

/// pgBackRest's configuration for reading an archive.
struct Config {
    text: Zeroizing<String>,
    /// The key of a Google service account, which pgBackRest reads from a file of its own.
    google_key: Option<Zeroizing<String>>,
}

fn render_config(args: &RestoreServer, archive: &str, passphrase: &str) -> Result<Config, Failure> {
    let location =
        Location::parse(&store::url_of(&args.url)?).map_err(|why| Failure::usage(NOT_RESTORED, why))?;
    let mut google_key = None;
    let (root, bucket) = match &location {
        Location::Folder(root) => (root.clone(), None),
        Location::Bucket { service, bucket, prefix } => {
            let (options, keys) = args.bucket.to_wire(&location)?;
            if *service == Service::Google {
                google_key = keys.as_ref().map(|keys| Zeroizing::new(keys.secret_key.clone()));
            }
            // A restore uses a copy of the key, because pgBackRest may run as a user who cannot read the original.
            let copy = args.out.as_ref().map(|out| out.join(GOOGLE_KEY_FILE));
            let bucket = Bucket {
                service: service.clone(),
                name: bucket.clone(),
                endpoint: options.endpoint,
                region: options.region,
                virtual_hosted: options.virtual_hosted,
                credentials: match keys {
                    Some(keys) => Credentials::Keys(keys.access_key, keys.secret_key),
                    None => Credentials::InstanceRole,
                },
                ca_file: args.bucket.ca_file.clone(),
                kms_key_id: options.sse_kms_key_id,
                google_key_file: copy.or_else(|| args.bucket.google_key_file()).unwrap_or_default(),
            };
            (PathBuf::from(prefix), Some(bucket))
        }
    };
    let settings = config::repository(&root.join(ROOT).join(archive), passphrase, bucket).map_err(failed)?;
    let lines = config::lines(&settings).map_err(|why| Failure::usage(NOT_RESTORED, why))?;
    let mut text = Zeroizing::new(lines);
    text.insert_str(0, "# The stanza is named reeve.\n[global]\nlog-level-file=off\n");
    Ok(Config { text, google_key })
}

/// Restores into the new folder, and prints the progress.
async fn restore(
    target: &Target,
    args: &RestoreServer,
    config: &Config,
    session: &Session,
) -> Result<Restored, Failure> {
    let time = args.time.as_ref().and_then(TimeArg::fixed).map(|time| time.to_wire());
    let time = time.map(|time| jiff::Timestamp::new(time.seconds, time.nanos));
    let request = Request {
        config: config.text.as_str(),
        google_key: config.google_key.as_ref().map(|key| key.as_str()),
        bin_dir: args.bin_dir.as_deref(),
        time: time.transpose().map_err(failed)?,
    };
    let report = |step: Step| match step {
        Step::ArchiveRead => {
            if let Some(time) = &args.time {
                session.print_note(&time.explain_for_archive());
            }
        }
        Step::Restoring => session.print_note("restoring a base backup"),
        Step::Replaying => session.print_note("replaying WAL"),
        Step::RestoringAgain => {
            session.print_note("the server's clock has jumped; restoring again, to a later position")
        }
    };
    let server = target.restore(request, &report).await.map_err(not_restored)?;
    for warning in &server.warnings {
        session.print_warning(&format!("warning: {}", warning.replace(char::is_control, " ")));
    }
    let folder = target.folder().display();
    Ok(Restored {
        data_dir: format!("{folder}/data"),
        socket_dir: folder.to_string(),
        bin_dir: server.bin_dir.display().to_string(),
        owner: if target.is_given_away() { args.run_as.clone() } else { String::new() },
        last_commit: server.last_commit,
        wal_missing: server.is_cut_short,
        databases: server.databases,
        warnings: server.warnings,
    })
}

fn not_restored(error: reeve_server_restore::Error) -> Failure {
    use reeve_server_restore::Error;
    let message = error.to_string();
    match error {
        Error::UnfitPath { bytes_max } => {
            let why = format!(
                "PostgreSQL creates its socket in the --out folder, so that folder's path must have at most {bytes_max} bytes, and no comma or double quote"
            );
            Failure::usage(NOT_RESTORED, why)
        }
        Error::NotCreated { source, .. } => {
            Failure::usage(message, source.to_string()).fix("name a new folder inside one that exists")
        }
        Error::UnfitUser(_) => {
            Failure::usage(NOT_RESTORED, message).fix("name an unprivileged user with --run-as")
        }
        Error::NoPgbackrest(_) => failed(message).fix("install the package pgbackrest"),
        Error::NoPostgres(_) => Failure::usage(NOT_RESTORED, message)
            .fix("install that version, or give the folder with its programs in --bin-dir"),
        Error::Unreadable => failed(message).fix(
            "give the root.key of the cluster that wrote the archive, and do not rename the archive's folder",
        ),
        Error::NoBaseBackup(_) => failed(message).fix("check that PostgreSQL's user can read the store"),
        Error::Damaged(_) => failed(message)
            .fix("no older base backup is intact; if the store has a copy, give the copy's URL instead"),
        Error::TimeNotReached => failed(message)
            .fix("choose an earlier time, or leave out --time to see how far the archive can be replayed"),
        Error::Failed(_) => failed(message),
    }
}

fn failed(why: impl ToString) -> Failure {
    Failure::error(NOT_RESTORED, why.to_string())
}

#[derive(Serialize)]
struct Listed {
    group: String,
    archive: String,
}

#[derive(Serialize)]
struct Listing {
    archives: Vec<Listed>,
}

impl Show for Listing {
    fn lines(&self) -> Vec<String> {
        lines(&self.archives)
    }

    fn page(&self) -> Page {
        let rows = self.archives.iter().map(|one| vec![one.group.clone(), one.archive.clone()]);
        table(["GROUP", "ARCHIVE"].map(col), rows)
            .or("no WAL archive was found; give the URL that the store was added with")
    }
}

#[derive(Serialize)]
struct Restored {
    data_dir: String,
    socket_dir: String,
    bin_dir: String,
    /// The folder's owner. Empty if it is the user that ran the command.
    owner: String,
    /// Empty if no transaction was replayed.
    last_commit: String,
    wal_missing: bool,
    /// The restored databases. Each is named after its tenant's id.
    databases: Vec<String>,
    warnings: Vec<String>,
}

impl Show for Restored {
    fn page(&self) -> Page {
        let sudo = match self.owner.as_str() {
            "" => String::new(),
            owner => format!("sudo -u {} ", shell_word(owner)),
        };
        let until = match self.last_commit.as_str() {
            "" => "as of its base backup".to_owned(),
            at => format!("up to the commit at {at}"),
        };
        format!(
            "restored {} tenants' databases {until}. PostgreSQL is stopped; to read them:\n  \
             {sudo}{}/pg_ctl -D {} start\n  {sudo}psql -h {} -U {SUPERUSER} -d postgres -c '\\l'",
            self.databases.len(),
            shell_word(&self.bin_dir),
            shell_word(&self.data_dir),
            shell_word(&self.socket_dir),
        )
        .into()
    }
}
