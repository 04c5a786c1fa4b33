//! Renders the PgBouncer settings that `pgbouncer.ini` reads through `%include`.

use std::path::Path;

use super::{FileFormat, ServingTenant, UnsupportedValue};

/// The name of PgBouncer's admin database. A tenant with this slug cannot have an entry in the file.
const RESERVED: &str = "pgbouncer";

const FIRST_LINE: &str =
    ";; Written by `reeve pgbouncer-ini`, and written anew when anything changes. For [pgbouncer]:\n";

/// Ends a new server connection if the server is a standby, as a former primary is while DNS still points to it.
/// PgBouncer ignores errors of a `connect_query`, but treats an ended session as a failed login, and tries again after
/// `server_login_retry`. Only the login role may end its session, so the query leaves the session's default role.
const REFUSE_STANDBY: &str = "SET LOCAL ROLE NONE; \
    SELECT pg_catalog.pg_terminate_backend(pg_catalog.pg_backend_pid()) WHERE pg_catalog.pg_is_in_recovery()";

/// The format of a `[databases]` section.
pub(crate) const SHAPE: FileFormat = FileFormat { head, entry, is_ours };

/// Renders the file's header. The TLS and authentication settings appear only as comments, for the operator to copy
/// into `pgbouncer.ini`. Setting them here would need a second `[pgbouncer]` section, and a second section would reset
/// the settings that the operator made in the first.
fn head(ca: &Path) -> String {
    format!(
        "{FIRST_LINE};; server_tls_sslmode = verify-full\n;; server_tls_ca_file = {}\n\
         ;; auth_type = hba\n;; auth_hba_file = {}\n\n[databases]\n",
        ca.display(),
        ca.with_extension("hba").display(),
    )
}

/// Whether every line of the text has a form that `head` or `entry` writes.
fn is_ours(text: &str) -> bool {
    let is_line = |line: &str| {
        let is_entry = line.contains(" = host='") && line.contains("' user='t_") && line.ends_with('\'');
        let is_hint = line.starts_with(";; server_tls_") || line.starts_with(";; auth_");
        is_entry || is_hint || matches!(line, "" | "[databases]")
    };
    text.strip_prefix(FIRST_LINE).is_some_and(|rest| rest.lines().all(is_line))
}

fn entry(one: &ServingTenant<'_>, _: &Path) -> Result<String, UnsupportedValue> {
    let (write, of) = (one.write, one.resolution);
    let quoted = |what, value: &str| {
        let is_plain = !value.is_empty() && !value.contains(char::is_control);
        let quoted = || format!("'{}'", value.replace('\'', "''"));
        is_plain.then(quoted).ok_or(UnsupportedValue(what))
    };
    if of.slug == RESERVED {
        return Err(UnsupportedValue("slug"));
    }
    // At a reload, PgBouncer replaces the server connections of each entry that has changed. The comment changes the
    // entry when a new primary has the same address as the former one.
    let on_connect = format!("/* placement {}, epoch {} */ {REFUSE_STANDBY}", of.placement_number, of.epoch);
    Ok(format!(
        "{} = host={} port={} dbname={} user={} password={} connect_query='{on_connect}'\n",
        of.slug,
        quoted("host", &write.host)?,
        write.port,
        quoted("dbname", &of.database)?,
        quoted("user", &of.role)?,
        quoted("password", one.password)?,
    ))
}
