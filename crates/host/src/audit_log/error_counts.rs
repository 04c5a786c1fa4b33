//! Counts the errors of tenants' sessions in the lines that the collector reads.

use std::collections::HashSet;

use reeve_database::identifiers::Ident;
use reeve_domain::monitoring::errors::{LoggedError, deadlock_statements};
use reeve_domain::{Stamp, TenantId};

use super::interpret::{Interpreter, is_application};
use super::line::Line;
use super::names::Redactor;
use super::{Auditing, probes, tenant_of};

const DEADLOCK: &str = "40P01";
/// The errors that count before a client has authenticated: too many connections, and a refused login.
const LOGIN_ERRORS: [&str; 3] = ["53300", "28000", "28P01"];
const STATEMENTS_MAX: usize = 4;
const STATEMENT_CHARS_MAX: usize = 500;

/// If the line is an error of a tenant's application, personal login or old login, returns the tenant. Call this
/// before the interpreter reads the line, because the interpreter forgets a session at a fatal error.
pub(super) fn tenant_of_error(line: &Line, interpreter: &Interpreter) -> Option<TenantId> {
    if !line.is_error() || line.state_code.is_empty() {
        return None;
    }
    let is_counted = match interpreter.is_own_session(&line.session_id) {
        Some(is_own) => !is_own,
        // PostgreSQL refuses some connections before it has set the process's title.
        None if line.is_logging_in() || matches!(line.ps.as_str(), "" | "initializing") => {
            LOGIN_ERRORS.contains(&line.state_code.as_str())
                && !probes::is_probe(&line.remote_host, line.remote_port, line.time_ms)
                && !probes::is_refused_login(&line.user, line.time_ms)
        }
        None => true,
    };
    let is_tenants = is_application(&line.user) || Ident::parse_login(&line.user).is_some();
    let tenant = tenant_of(&line.user).filter(|_| is_tenants);
    tenant.or_else(|| interpreter.databases.tenant_of_old_login(line)).filter(|_| is_counted)
}

/// Adds one round's errors to the counts.
pub(super) fn count(errors: &[(TenantId, Line)], redactor: &mut Redactor<'_>, auditing: &Auditing) {
    // The counts keep only the statements of the latest deadlock, so the earlier deadlocks need no redaction.
    let (mut seen, mut latest) = (HashSet::new(), HashSet::new());
    for (index, (_, line)) in errors.iter().enumerate().rev() {
        let table = line.context.lines().next().and_then(|first| first.split('"').nth(1));
        if line.state_code == DEADLOCK && !line.is_relayed() && seen.insert((&line.user, table)) {
            latest.insert(index);
        }
    }
    for (index, (tenant, line)) in errors.iter().enumerate() {
        let error = LoggedError {
            sqlstate: &line.state_code,
            function: &line.func_name,
            message: &line.message,
            context: &line.context,
            query_id: line.query_id,
            is_raised: line.is_relayed() && !line.is_missing_field(),
            is_personal: Ident::parse_login(&line.user).is_some(),
        };
        let statements = if latest.contains(&index) { statements(line, redactor) } else { Vec::new() };
        let at = Stamp(line.time_ms.unsigned_abs());
        auditing.names.with(|known| auditing.errors.lock().add(tenant, at, &error, known, statements));
    }
}

/// The redacted statements of a deadlock.
fn statements(line: &Line, redactor: &mut Redactor<'_>) -> Vec<String> {
    let texts = deadlock_statements(&line.detail).into_iter().take(STATEMENTS_MAX);
    let redacted = texts.map(|text| {
        let parts = redactor.statements(&line.dbname, text, false, true);
        let parts: Vec<String> = parts.into_iter().map(|one| one.text).collect();
        parts.join("; ").chars().take(STATEMENT_CHARS_MAX).collect::<String>()
    });
    redacted.collect()
}
