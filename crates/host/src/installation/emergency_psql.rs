//! Builds the psql commands for a person's emergency superuser session, and recognizes such sessions in PostgreSQL's
//! log.
//!
//! The person's name is in each session's `application_name`. The person's reason is in an SQL comment that is sent
//! first. Both reach the audit log through PostgreSQL's own log, so the session works even if the agent and the
//! registry are down.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs, io};

use anyhow::{Context, bail, ensure};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use reeve_database::marks::{EMERGENCY_REASON, EMERGENCY_SESSION, SUPERUSER};
use reeve_database::online::closing;
use reeve_database::server::settings::SessionSettings;

use super::binaries;
use super::os_user::{OsUser, user_of};

/// The maximum length of a reason, in characters.
const REASON_MAX: usize = 500;
/// PostgreSQL cuts an `application_name` after this many bytes.
const APPLICATION_NAME_MAX: usize = 63;

/// The instance's paths, port and OS user, from the agent's configuration.
pub struct Instance<'a> {
    pub bin_dir: Option<&'a Path>,
    pub data_dir: &'a Path,
    pub socket_dir: &'a Path,
    pub port: u16,
    pub run_as: Option<&'a str>,
}

/// Checks the reason given for a superuser session, and returns it with surrounding whitespace trimmed.
pub fn parse_reason(text: &str) -> Result<String, String> {
    let reason = text.trim();
    match reason.chars().count() {
        0 => Err("say why you need a superuser; the audit log keeps the reason".to_owned()),
        1..=REASON_MAX if !reason.contains(char::is_control) => Ok(reason.to_owned()),
        _ => Err(format!("must be one line of at most {REASON_MAX} characters")),
    }
}

/// Returns the name of the person who runs this process. That is the user who called sudo, or else the user who logged
/// in to the machine.
pub fn person() -> String {
    let by_sudo = env::var("SUDO_USER").ok();
    let by_sudo = by_sudo.filter(|user| !["", "root"].contains(&user.as_str()));
    by_sudo.unwrap_or_else(|| {
        // The kernel keeps the login uid through `su` and nested uses of sudo.
        // `u32::MAX` means that the process does not belong to a login.
        let logged_in = fs::read_to_string("/proc/self/loginuid").unwrap_or_default();
        let logged_in = logged_in.trim().parse().ok().filter(|uid| *uid != u32::MAX);
        let uid = logged_in.unwrap_or_else(|| rustix::process::getuid().as_raw());
        user_of(uid).unwrap_or_else(|_| format!("uid-{uid}"))
    })
}

/// Writes the reason to PostgreSQL's log, and prepares the person's session.
///
/// Fails if the database is closed or frozen because its tenant is moving to another server. The session's writes
/// would not reach that server. A read-only session is no safe alternative, because PostgreSQL 15 lets such a session
/// change large objects.
pub async fn prepare(
    instance: &Instance<'_>,
    database: &str,
    person: &str,
    reason: &str,
) -> anyhow::Result<Command> {
    let version = data_version(instance.data_dir)?;
    let program = binaries::find(instance.bin_dir, Some(&version)).await?.join("psql");
    let owner = OsUser::find(instance.run_as)?;
    // The group's timeouts and the tenant's search path must not apply to a superuser, so override them.
    let settings = SessionSettings::superuser(version.parse().unwrap_or_default()).with([
        ("log_statement", "all"),
        ("client_min_messages", "notice"),
        ("idle_in_transaction_session_timeout", "10min"),
    ]);
    let psql = || {
        let mut command = Command::new(&program);
        if let Some((uid, gid)) = owner.ids {
            // libpq looks for its files in HOME, but PostgreSQL's OS user has no permission to read root's home.
            command.uid(uid).gid(gid).env_remove("HOME");
        }
        // A variable such as PGSERVICE or PGHOSTADDR would make psql connect to another server.
        for (name, _) in env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"PG")) {
            command.env_remove(name);
        }
        command
            .arg("--no-psqlrc")
            .env("PGHOST", instance.socket_dir)
            .env("PGPORT", instance.port.to_string())
            .env("PGUSER", SUPERUSER)
            .env("PGDATABASE", database)
            .env("PGAPPNAME", application_name(person))
            .env("PGOPTIONS", settings.text())
            // psql's history file would store tenants' data on disk.
            .env("PSQL_HISTORY", "/dev/null");
        command
    };
    let logged = psql()
        .args([
            "--no-password",
            "--command",
            &format!("{EMERGENCY_REASON}{reason}"),
            "--tuples-only",
            "--command",
            &closing::is_moving_query(),
        ])
        .env("PGCLIENTENCODING", "UTF8")
        .env("PGCONNECT_TIMEOUT", "30")
        .current_dir("/")
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("cannot run {}", program.display()))?;
    ensure!(
        logged.status.success(),
        "cannot open the database {database}. PostgreSQL must be running on this host, and the database must exist. \
         If the tenant has moved, `reeve tenant get` shows its new group\n{}",
        String::from_utf8_lossy(&logged.stderr).trim_end()
    );
    ensure!(
        logged.stdout.trim_ascii() != b"t",
        "the tenant is moving away from this server, and the move would lose your writes. Wait for the move or cancel \
         it. If you can do neither, open the database postgres, and enter `\\connect {database}` there"
    );
    Ok(psql())
}

fn data_version(data_dir: &Path) -> anyhow::Result<String> {
    let folder = data_dir.display();
    match fs::read_to_string(data_dir.join("PG_VERSION")) {
        Ok(version) => Ok(version.trim().to_owned()),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            bail!("you may not read {folder}; run this command with sudo")
        }
        Err(error) => Err(error).with_context(|| format!("{folder} holds no PostgreSQL instance")),
    }
}

fn application_name(person: &str) -> String {
    // Leave common punctuation unencoded, so that typical names stay short and readable in pg_stat_activity.
    const ENCODED: &percent_encoding::AsciiSet =
        &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_').remove(b'@');
    let mut name = format!("{EMERGENCY_SESSION}{}", utf8_percent_encode(person, ENCODED));
    name.truncate(APPLICATION_NAME_MAX);
    name
}

/// Extracts the person's name from an `application_name` that `prepare` set. Returns `None` for any other value.
pub(crate) fn user_in(application_name: &str) -> Option<String> {
    let encoded = application_name.strip_prefix(EMERGENCY_SESSION)?;
    let user = percent_decode_str(encoded).decode_utf8_lossy();
    (!user.is_empty()).then(|| user.into_owned())
}

/// Extracts the reason if `query` is the SQL comment that `prepare` sends. If a line break and more SQL follow the
/// comment, the query counts as an ordinary query and the result is `None`.
pub(crate) fn reason_in(query: &str) -> Option<String> {
    let rest = query.strip_prefix(EMERGENCY_REASON)?;
    parse_reason(rest).ok().filter(|reason| reason == rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_round_trips_through_application_name() {
        for person in ["ann", "ann.le@example.org", "CORP\\ann le", "ngọc"] {
            let name = application_name(person);
            assert!(name.is_ascii() && !name.contains(' '), "{name}");
            assert_eq!(user_in(&name).as_deref(), Some(person));
        }
        assert_eq!(user_in("psql"), None);
        assert_eq!(user_in(EMERGENCY_SESSION), None);
    }

    #[test]
    fn a_reason_is_one_line_and_cannot_hide_a_statement() {
        let query = |rest: &str| reason_in(&format!("{EMERGENCY_REASON}{rest}"));
        assert_eq!(query("sự cố 'A'; 4411").as_deref(), Some("sự cố 'A'; 4411"));
        for rest in ["x\nDROP TABLE a", "x\rDROP TABLE a", "\nDROP TABLE a", " ", &"x".repeat(501)] {
            assert_eq!(query(rest), None, "{rest:?}");
        }
    }
}
