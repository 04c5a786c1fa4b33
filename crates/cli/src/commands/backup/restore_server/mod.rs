//! `reeve backup restore-server`: restores a group's whole server into a folder, with only the store and the root key.

mod checks;

use std::fs;
use std::os::unix::fs::{DirBuilderExt, chown};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use clap::Args;
use reeve_domain::backup::wal_archive::wal_key_of;
use reeve_domain::cluster::keys::Ring;
use reeve_storage::backup::clock::Check;
use reeve_storage::backup::pgbackrest::config::{self, Bucket, Credentials};
use reeve_storage::backup::pgbackrest::info::Info;
use reeve_storage::backup::pgbackrest::replay::{self, Stop};
use reeve_storage::backup::pgbackrest::{self, CONFIG_FILE, ROOT, STANZA, absolute};
use reeve_storage::backup::wal::SEGMENT_BYTES;
use reeve_storage::store::Location;
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{Connection, PgConnection};
use tokio::process::{Child, Command};
use zeroize::Zeroizing;

use super::{extract, store};
use crate::args::timestamp::TimeArg;
use crate::failure::{Exit, Failure};
use crate::output::{Page, Show, col, lines, table};
use crate::session::Session;

const NOT_RESTORED: &str = "the server was not restored";
const SUPERUSER: &str = "ctl_agent";
const POLL: Duration = Duration::from_millis(100);
const ERROR_CHARS_MAX: usize = 400;
/// With the socket's name, a longer path does not fit into a Unix socket's address.
const OUT_BYTES_MAX: usize = 90;

/// Only the folder's owner can reach the socket. Without hot standby, recovery needs none of the original's limits.
const SETTINGS: &str = "listen_addresses = ''\nport = 5432\nunix_socket_permissions = 0700\nhot_standby = off\n\
    archive_mode = off\nmax_locks_per_transaction = 512\nmax_logical_replication_workers = 0\n\
    lc_messages = 'C'\ntimezone = 'UTC'\n";

/// The time of the last replayed commit, where replay ended, and the databases.
const RESTORED: &str = "SELECT coalesce(to_json(pg_last_xact_replay_timestamp()) #>> '{}', ''), \
    (pg_last_wal_replay_lsn() - '0/0')::int8, \
    array(SELECT datname::text FROM pg_database WHERE datname ~ '^t_[0-9a-f]{12}$' ORDER BY 1)";

/// Restore a group's whole PostgreSQL server from its WAL archive into a folder; needs no registry
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve backup restore-server /mnt/backups --root-key root.key\n  reeve backup restore-server /mnt/backups vn-1 --root-key root.key --out /srv/vn-1\n  reeve backup restore-server /mnt/backups vn-1 --root-key root.key --print-config\n\nWithout --out, it lists the WAL archives in the store. It needs pgBackRest and the archive's major version of PostgreSQL on this machine. The folder holds every tenant's data and is NOT encrypted. The store is only read."
)]
pub struct RestoreServer {
    /// The store: a folder, or s3://bucket/prefix
    url: String,
    /// The group's name, or the archive's if the group has more than one
    archive: Option<String>,
    /// The cluster's root.key, its recovery key, or the file of `reeve key export`
    #[arg(long, value_name = "FILE")]
    root_key: PathBuf,
    /// A folder that does not exist yet
    #[arg(long, requires = "archive", value_name = "DIR")]
    out: Option<PathBuf>,
    /// Restore to this time, such as '10m ago'; by default, and with `latest`, to the end of the archive
    #[arg(long, requires = "out", value_name = "TIME")]
    time: Option<TimeArg>,
    /// Print pgBackRest's configuration for the archive, with its passphrase, and restore nothing
    #[arg(long, requires = "archive", conflicts_with = "out")]
    print_config: bool,
    /// Where PostgreSQL's programs are; by default where Debian and Red Hat install them
    #[arg(long, value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    /// The user that runs pgBackRest and PostgreSQL when this command runs as root
    #[arg(long, default_value = "postgres", value_name = "USER")]
    run_as: String,
    #[command(flatten)]
    bucket: store::Bucket,
}

/// The new folder, and who owns it.
struct Target {
    folder: PathBuf,
    /// `None`: the user of this process.
    owner: Option<(u32, u32)>,
}

/// What a server holds after its replay.
struct Replayed {
    /// Empty if no transaction was replayed.
    last_commit: String,
    end_lsn: u64,
    databases: Vec<String>,
    warnings: Vec<String>,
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
        return session.out(config.trim_end());
    };
    let time = args.time.as_ref().and_then(TimeArg::fixed);
    if time.is_some_and(|time| time.to_wire().seconds > jiff::Timestamp::now().as_second()) {
        return Err(Failure::usage(NOT_RESTORED, "--time is in the future"));
    }
    let target = Target::create(out, &args.run_as)?;
    let restored = tokio::select! {
        restored = target.restore(session, &args, &config) => restored,
        _ = tokio::signal::ctrl_c() => Err(Failure::new(Exit::Interrupted, NOT_RESTORED, "interrupted")),
    };
    // It holds the passphrase and the bucket's keys.
    let _ = fs::remove_file(target.folder.join(CONFIG_FILE));
    if restored.is_err() {
        // This command created it, and half a server is of no use.
        let _ = fs::remove_dir_all(&target.folder);
    }
    session.print(&restored?)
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
        .fix("name one; of two that differ only in their last number, the higher is the newer")),
    }
}

/// pgBackRest's configuration for reading an archive.
fn render_config(
    args: &RestoreServer,
    archive: &str,
    passphrase: &str,
) -> Result<Zeroizing<String>, Failure> {
    let location =
        Location::parse(&store::url_of(&args.url)?).map_err(|why| Failure::usage(NOT_RESTORED, why))?;
    let (root, bucket) = match location {
        Location::Folder(root) => (root, None),
        Location::Bucket { bucket, prefix } => {
            let (options, keys) = args.bucket.to_wire()?;
            let bucket = Bucket {
                name: bucket,
                endpoint: options.endpoint,
                region: options.region,
                virtual_hosted: options.virtual_hosted,
                credentials: match keys {
                    Some(keys) => Credentials::Keys(keys.access_key, keys.secret_key),
                    None => Credentials::InstanceRole,
                },
                ca_file: args.bucket.ca_file.clone(),
            };
            (PathBuf::from(prefix), Some(bucket))
        }
    };
    let settings = config::repository(&root.join(ROOT).join(archive), passphrase, bucket).map_err(failed)?;
    let lines = config::lines(&settings).map_err(|why| Failure::usage(NOT_RESTORED, why))?;
    let mut text = Zeroizing::new(lines);
    text.insert_str(0, "# The stanza is named reeve.\n[global]\nlog-level-file=off\n");
    Ok(text)
}

impl Target {
    fn create(out: &Path, run_as: &str) -> Result<Target, Failure> {
        let folder = absolute(out).map_err(failed)?;
        let text = folder.to_str().unwrap_or("\n");
        if text.len() > OUT_BYTES_MAX || text.contains(|c: char| c.is_control() || "\",".contains(c)) {
            let why = format!(
                "PostgreSQL's socket goes into --out, so its path must have at most {OUT_BYTES_MAX} bytes, and no comma or double quote"
            );
            return Err(Failure::usage(NOT_RESTORED, why));
        }
        let owner = rustix::process::geteuid().is_root().then(|| user(run_as)).transpose()?;
        fs::DirBuilder::new().mode(0o700).create(&folder).map_err(|error| {
            Failure::usage(format!("{text} cannot be created"), error.to_string())
                .fix("name a new folder inside one that exists")
        })?;
        let target = Target { folder, owner };
        target.give(&target.folder)?;
        Ok(target)
    }

    async fn restore(
        &self,
        session: &Session,
        args: &RestoreServer,
        config: &str,
    ) -> Result<Restored, Failure> {
        let folder = self.folder.display();
        self.write(CONFIG_FILE, &format!("{config}lock-path={folder}\nspool-path={folder}\n"))?;
        let info = self.pgbackrest(&["info".to_owned(), "--output=json".to_owned()]).await?;
        let info = read_info(&info)?;
        let bin_dir = find_programs(args.bin_dir.as_deref(), info.postgres())?;
        if let Some(time) = &args.time {
            session.say(&time.explain_for_archive());
        }
        let target = args.time.as_ref().and_then(TimeArg::fixed).map(|time| time.to_wire());
        let time = target.map(|time| jiff::Timestamp::new(time.seconds, time.nanos));
        let time = time.transpose().map_err(failed)?;
        let stop = time.map_or(Stop::End, Stop::Time);

        let list = ["repo-ls", "--recurse", "archive/reeve"].map(str::to_owned);
        let files = self.pgbackrest(&list).await?;
        // If the last history file is lost, a base backup of its timeline can still be restored.
        let written = info.newest_segment().map_or(0, |segment| segment.timeline);
        let timeline = newest_timeline(&files).filter(|timeline| *timeline >= written);

        session.say("restoring a base backup");
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let mut restore = pgbackrest::restore_args(&self.folder).map_err(failed)?;
        restore.push(format!("--process-max={}", cores.min(16)));
        if let Some((_, time)) = stop.setting() {
            // With these, pgBackRest chooses a base backup from before that time.
            restore.extend(["--type=time".to_owned(), format!("--target={time}")]);
        }
        self.pgbackrest(&restore).await?;

        session.say("replaying WAL");
        let mut replayed = self.replay(&bin_dir, timeline, stop).await?;
        if let Some(target) = time.map(jiff::Timestamp::as_microsecond) {
            let last = replayed.last_commit.parse().ok().map(jiff::Timestamp::as_microsecond);
            let mut check = Check::new(target, replayed.end_lsn, last);
            if let Err(failure) = checks::read_wal(self, &files, &bin_dir, replayed.end_lsn, &mut check).await
            {
                check = Check::default();
                let warning = format!("jumps of the server's clock were not checked: {}", failure.why);
                replayed.warnings.push(warning);
            }
            if let Some(lsn) = check.replay_to() {
                session.say("the server's clock has jumped; restoring again, to a later position");
                for name in ["data", "tablespaces"] {
                    // If something stays, pgBackRest refuses the folder.
                    let _ = fs::remove_dir_all(self.folder.join(name));
                }
                self.pgbackrest(&restore).await?;
                replayed = self.replay(&bin_dir, timeline, Stop::Lsn(lsn)).await?;
            }
            replayed.warnings.extend(check.warnings());
        }
        for warning in &replayed.warnings {
            session.complain(&format!("warning: {}", warning.replace(char::is_control, " ")));
        }
        let newest_start = info.newest_segment().map_or(0, |segment| segment.number * SEGMENT_BYTES);
        let is_cut_short = time.is_none() && newest_start >= replayed.end_lsn;
        if is_cut_short {
            session.complain("warning: replay ended before the archive's newest WAL segment; a segment or a timeline history file is missing or damaged");
        }
        Ok(Restored {
            data_dir: format!("{folder}/data"),
            socket_dir: folder.to_string(),
            bin_dir: bin_dir.display().to_string(),
            owner: self.owner.map(|_| args.run_as.clone()).unwrap_or_default(),
            last_commit: replayed.last_commit,
            wal_missing: is_cut_short,
            databases: replayed.databases,
            warnings: replayed.warnings,
        })
    }

    /// Runs PostgreSQL until its recovery has ended, and shuts it down. Replaces every configuration file of the backup.
    async fn replay(&self, bin_dir: &Path, timeline: Option<u32>, target: Stop) -> Result<Replayed, Failure> {
        let socket_dir = self.folder.display().to_string().replace('\\', r"\\").replace('\'', "''");
        let settings = format!("{SETTINGS}unix_socket_directories = '\"{socket_dir}\"'\n");
        self.write("data/postgresql.conf", &settings)?;
        self.write("data/postgresql.auto.conf", "")?;
        self.write("data/pg_hba.conf", "local all all trust\n")?;
        self.write("data/pg_ident.conf", "")?;
        let pgbackrest = format!("pgbackrest --config=\"$(pwd -P)/../{CONFIG_FILE}\" --stanza={STANZA}");
        let mut options = vec![
            format!("--restore_command={}", replay::restore_command(&pgbackrest)),
            "--recovery_target_action=promote".to_owned(),
        ];
        options.extend(timeline.map(|timeline| format!("--recovery_target_timeline={timeline}")));
        options.extend(target.setting().map(|(name, value)| format!("--{name}={value}")));
        let server = self.start(bin_dir, &options, "recovery.log").await?;
        let options = PgConnectOptions::new_without_pgpass().socket(&self.folder).port(5432);
        let options = options.username(SUPERUSER).database("postgres").ssl_mode(PgSslMode::Disable);
        let mut connection = PgConnection::connect_with(&options).await.map_err(failed)?;
        let (last_commit, end_lsn, databases): (_, i64, Vec<String>) =
            sqlx::query_as(RESTORED).fetch_one(&mut connection).await.map_err(failed)?;
        let restored = Replayed {
            warnings: checks::unlogged_tables(&options, &databases).await?,
            last_commit,
            end_lsn: end_lsn.unsigned_abs(),
            databases,
        };
        // An unlogged sequence that the WAL created is unreadable until crash recovery resets it from its flushed init fork.
        sqlx::raw_sql("CHECKPOINT").execute(&mut connection).await.map_err(failed)?;
        connection.close().await.map_err(failed)?;
        stop(server, Signal::QUIT).await?;
        let server = self.start(bin_dir, &[], "restart.log").await?;
        match stop(server, Signal::INT).await?.success() {
            true => Ok(restored),
            false => Err(failed("PostgreSQL did not shut down cleanly")),
        }
    }

    /// Waits until PostgreSQL accepts sessions.
    async fn start(&self, bin_dir: &Path, options: &[String], log_name: &str) -> Result<Child, Failure> {
        let log_path = self.folder.join(log_name);
        let log = fs::File::create(&log_path).map_err(failed)?;
        let mut command = self.command(&bin_dir.join("postgres"));
        command.arg("-D").arg(self.folder.join("data")).args(options);
        command.stdout(log.try_clone().map_err(failed)?).stderr(log);
        let mut server = command.spawn().map_err(failed)?;
        while !replay::is_ready(&self.folder.join("data")) {
            if server.try_wait().map_err(failed)?.is_some() {
                return Err(replay_failure(&String::from_utf8_lossy(
                    &fs::read(&log_path).unwrap_or_default(),
                )));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(server)
    }

    async fn pgbackrest(&self, args: &[String]) -> Result<String, Failure> {
        let mut command = self.command(Path::new("pgbackrest"));
        command.args(pgbackrest::options(&self.folder, "off").map_err(failed)?);
        let output = command.args(args).output().await.map_err(|error| {
            failed(format!("pgbackrest cannot be run: {error}")).fix("install the package pgbackrest")
        })?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(failed(summary(&String::from_utf8_lossy(&output.stderr)))),
        }
    }

    /// This process's environment does not configure it.
    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        pgbackrest::clear_environment(&mut command);
        if let Some((uid, gid)) = self.owner {
            command.uid(uid).gid(gid);
        }
        command.current_dir("/").env("LC_ALL", "C.UTF-8").stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    fn write(&self, name: &str, text: &str) -> Result<(), Failure> {
        let path = self.folder.join(name);
        let file = reeve_storage::files::AtomicWrite::new(&path).owner(self.owner);
        file.write(text.as_bytes()).map_err(failed)
    }

    fn give(&self, path: &Path) -> Result<(), Failure> {
        let (uid, gid) = self.owner.unzip();
        chown(path, uid, gid).map_err(failed)
    }
}

async fn stop(mut server: Child, signal: Signal) -> Result<ExitStatus, Failure> {
    if let Some(pid) = server.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
        kill_process(pid, signal).map_err(failed)?;
    }
    server.wait().await.map_err(failed)
}

/// From the output of `pgbackrest repo-ls`. PostgreSQL's own search ends at the first number that has no history file.
fn newest_timeline(files: &str) -> Option<u32> {
    let names = files.lines().filter_map(|path| path.rsplit('/').next()?.strip_suffix(".history"));
    names.filter_map(|name| u32::from_str_radix(name, 16).ok()).max()
}

/// Parses the output of `pgbackrest info`, and refuses an archive without a base backup.
fn read_info(output: &str) -> Result<Info, Failure> {
    if output.contains("[FormatError]") || output.contains("[CryptoError]") {
        let failure = failed("the archive cannot be decrypted, or its backup.info is damaged");
        return Err(failure.fix("give the root.key of the cluster that wrote it, and keep its folder's name"));
    }
    let info = Info::parse(output).map_err(failed)?;
    if info.backup.is_empty() {
        let why = format!("pgBackRest finds no base backup: {}", summary(&info.status().message));
        return Err(failed(why).fix("check that PostgreSQL's user can read the store"));
    }
    Ok(info)
}

fn find_programs(given: Option<&Path>, version: &str) -> Result<PathBuf, Failure> {
    let candidates = match given {
        Some(folder) => vec![absolute(folder).map_err(failed)?],
        None => vec![
            format!("/usr/lib/postgresql/{version}/bin").into(),
            format!("/usr/pgsql-{version}/bin").into(),
        ],
    };
    let found = candidates.into_iter().find(|folder| folder.join("postgres").exists());
    found.ok_or_else(|| {
        Failure::usage(NOT_RESTORED, format!("the archive is of PostgreSQL {version}, which was not found"))
            .fix("install it, or name its programs' folder with --bin-dir")
    })
}

fn replay_failure(log: &str) -> Failure {
    if log.contains(replay::TARGET_NOT_REACHED) {
        return failed("the archive has no commit after that time, or lacks a WAL segment before it")
            .fix("choose an earlier time, or leave out --time to see how far the archive can be replayed");
    }
    let errors =
        log.lines().filter(|line| ["ERROR:", "FATAL:", "PANIC:"].iter().any(|level| line.contains(level)));
    failed(format!("PostgreSQL stopped: {}", summary(&errors.take(2).collect::<Vec<_>>().join("; "))))
}

fn summary(error: &str) -> String {
    pgbackrest::summary(error, ERROR_CHARS_MAX)
}

/// PostgreSQL refuses to run as root.
fn user(name: &str) -> Result<(u32, u32), Failure> {
    let users = fs::read_to_string("/etc/passwd").map_err(failed)?;
    let ids = users.lines().find_map(|line| {
        let mut fields = line.strip_prefix(name)?.strip_prefix(':')?.split(':').skip(1);
        Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
    });
    ids.filter(|(uid, _)| *uid != 0).ok_or_else(|| {
        Failure::usage(NOT_RESTORED, format!("{name} is not an unprivileged user on this machine"))
            .fix("name one with --run-as")
    })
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
    /// Empty: the user that ran the command.
    owner: String,
    /// Empty if no transaction was replayed.
    last_commit: String,
    wal_missing: bool,
    /// Each is named after its tenant's id.
    databases: Vec<String>,
    warnings: Vec<String>,
}

impl Show for Restored {
    fn page(&self) -> Page {
        let quoted = |text: &str| shlex::try_quote(text).unwrap_or_default().into_owned();
        let sudo = match self.owner.as_str() {
            "" => String::new(),
            owner => format!("sudo -u {} ", quoted(owner)),
        };
        let until = match self.last_commit.as_str() {
            "" => "as of its base backup".to_owned(),
            at => format!("up to the commit at {at}"),
        };
        format!(
            "restored {} tenants' databases {until}. PostgreSQL is stopped; to read them:\n  \
             {sudo}{}/pg_ctl -D {} start\n  {sudo}psql -h {} -U {SUPERUSER} -d postgres -c '\\l'",
            self.databases.len(),
            quoted(&self.bin_dir),
            quoted(&self.data_dir),
            quoted(&self.socket_dir),
        )
        .into()
    }
}
