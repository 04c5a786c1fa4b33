//! Searches PostgreSQL's log for errors from Reeve's own work on a tenant. The search returns the errors unredacted,
//! including the data values that are removed from an operation's error message.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use reeve_convert::time;
use reeve_database::{Error, sql};
use reeve_domain::TenantId;
use reeve_proto::v1::{DatabaseError, MemberErrors};

use crate::audit_log::databases::Databases;
use crate::audit_log::line::Line;
use crate::audit_log::{is_reeves_role, tenant_of};
use crate::handle::Host;

const ERRORS_MAX: usize = 10;
const CHARS_MAX: usize = 8_000;
/// If a log line is longer than this, only the fields before its message are parsed.
const LINE_BYTES_MAX: u64 = 16 << 20;
/// After this long the search opens no more files, so that its result reaches the registry in time.
const SEARCH_FOR: Duration = Duration::from_millis(1_500);

/// The tenant's latest errors, newest first.
pub async fn find(host: &Host, tenant: TenantId) -> Result<MemberErrors, Error> {
    let files = host.installation().json_logs()?;
    let databases = host.auditing().databases.clone();
    let search = tokio::task::spawn_blocking(move || search(&files, &tenant, &databases));
    Ok(search.await.map_err(io::Error::other)??)
}

/// Collects the tenant's latest errors. `files` must be sorted newest first.
fn search(files: &[PathBuf], tenant: &TenantId, databases: &Databases) -> io::Result<MemberErrors> {
    let (began, mut found) = (Instant::now(), MemberErrors::default());
    for path in files {
        let (first_ms, errors) = match read(path, tenant, databases) {
            // The agent has just deleted the file to enforce the log retention limits.
            Err(error) if error.kind() == io::ErrorKind::NotFound => break,
            result => result?,
        };
        found.since_time = first_ms.map(|ms| time::from_micros(ms * 1_000)).or(found.since_time);
        found.errors.extend(errors.into_iter().rev());
        if found.errors.len() >= ERRORS_MAX {
            found.errors.truncate(ERRORS_MAX);
            found.since_time = found.errors.last().and_then(|oldest| oldest.time);
            break;
        }
        if began.elapsed() > SEARCH_FOR {
            break;
        }
    }
    if found.since_time.is_none() {
        "PostgreSQL's log is empty".clone_into(&mut found.not_checked);
    }
    Ok(found)
}

/// Returns the time of the file's first line, and the tenant's last errors in the file, oldest first.
fn read(
    path: &Path,
    tenant: &TenantId,
    databases: &Databases,
) -> io::Result<(Option<i64>, Vec<DatabaseError>)> {
    let (mut file, mut bytes) = (BufReader::new(File::open(path)?), Vec::new());
    let (mut first_ms, mut errors) = (None, Vec::new());
    let marks =
        [r#""error_severity":"ERROR""#, r#""error_severity":"FATAL""#].map(memchr::memmem::Finder::new);
    while (&mut file).take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes)? > 0 {
        let is_wanted = first_ms.is_none() || marks.iter().any(|mark| mark.find(&bytes).is_some());
        let parse = || {
            Line::parse(&bytes)
                .or_else(|| Line::parse_start(&bytes, "the message is too long to be shown".into()))
        };
        if let Some(line) = is_wanted.then(parse).flatten() {
            first_ms.get_or_insert(line.time_ms);
            // The condition below skips clients that are still logging in, because they may claim any name.
            let owner = tenant_of(&line.user).or_else(|| databases.tenant(&line.dbname));
            if is_failure(&line)
                && !line.is_logging_in()
                && is_reeves_role(&line.user)
                && owner.as_ref() == Some(tenant)
            {
                errors.push(to_wire(line));
                errors.drain(..errors.len().saturating_sub(ERRORS_MAX));
            }
        }
        bytes.clear();
    }
    Ok((first_ms, errors))
}

/// Whether the line is an unexpected error. Loading a backup always causes a few expected errors. They come from
/// probing large objects, creating Reeve's own schema, and terminating the load's sessions.
fn is_failure(line: &Line) -> bool {
    let expected = [
        "permission denied for function lo_",
        "schema \"_reeve\" already exists",
        "terminating connection due to admin",
    ];
    line.is_error() && !expected.iter().any(|start| line.message.starts_with(start))
}

fn to_wire(line: Line) -> DatabaseError {
    let shown = |text: &str| {
        let one_line = text.chars().map(|c| if c == '\n' { ' ' } else { sql::visible(c) });
        one_line.take(CHARS_MAX).collect()
    };
    DatabaseError {
        time: Some(time::from_micros(line.time_ms * 1_000)),
        message: shown(line.lost.as_ref().unwrap_or(&line.message)),
        detail: shown(&line.detail),
        hint: shown(&line.hint),
        context: shown(&line.context),
        role: line.user,
        sqlstate: line.state_code,
    }
}
