//! Follows each session through the log, and makes records of its login, its statements and its denied attempts.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use reeve_convert::time;
use reeve_database::identifiers::Ident;
use reeve_database::marks;
use reeve_database::roles::REPLICATOR;
use reeve_database::schema::audited_tables::AUDIT_ROLE;
use reeve_database::schema::rehearsal::BEGIN_REHEARSAL;
use reeve_database::sql::command::{Command, Kind};
use reeve_database::sql::{self, Statement};
use reeve_domain::TenantId;
use reeve_domain::audit::store::reports::EMERGENCY_ACCESS;
use serde::{Deserialize, Serialize};

use super::databases::{Databases, concerns_tenants};
use super::failures::Query;
use super::line::{Event, Line, PgauditEntry};
use super::names::Redactor;
use super::{Owners, Problem, Record, Scope, probes, runs_files, settings, tenant_of};
use crate::installation::emergency_psql;
use crate::members::standbys::STANDBY;

/// How long a login's owner is remembered after the login expires. The login's last session may outlast the expiry.
const OWNER_KEPT_MS: i64 = 3_600_000;
/// A statement gets one record for each tenant that it names, up to this many tenants.
const TENANTS_MAX: usize = 8;
/// The commands that can change a setting, in addition to `set_config`.
const SETTERS: [&str; 12] = [
    "SET",
    "UPDATE",
    "DO",
    "GRANT",
    "ALTER SYSTEM",
    "ALTER ROLE",
    "ALTER DATABASE",
    "CREATE FUNCTION",
    "ALTER FUNCTION",
    "CREATE PROCEDURE",
    "ALTER PROCEDURE",
    "ALTER ROUTINE",
];

/// The state that carries over from one log line to the next. It is saved together with the position in the log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Interpreter {
    /// When the agent began to read the log. The agent has not seen the logins of sessions that started earlier.
    since_ms: i64,
    pub last_ms: i64,
    pub marks: marks::Seen,
    sessions: BTreeMap<String, Session>,
    /// The owners of personal logins by role name, and the requesters of operations by operation id.
    owners: Owners,
    /// For each migration or restore role, the operation that last enabled it.
    operations: BTreeMap<String, String>,
    /// The databases in which a rehearsal's files have begun. Those files can copy a row's value into any name.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    rehearsals: BTreeSet<String>,
    #[serde(skip)]
    pub databases: Databases,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Session {
    line_num: u64,
    os_user: String,
    /// The person who opened the session with `reeve-agent psql`, as that command identified them.
    #[serde(default)]
    emergency_user: Option<String>,
    is_own: bool,
    /// True if the session comes from the agent's connection pool. Such a session serves many operations, so each SQL
    /// script in it carries its own operation id.
    is_pooled: bool,
    operation: String,
    /// Hashes of the statements in the last query that PostgreSQL logged, ignoring their literals. pgaudit may log the
    /// same statements again, and the interpreter uses these hashes to skip the duplicates.
    #[serde(default)]
    logged: HashSet<u64>,
    /// Hashes of the full texts that were logged. They are not saved, because a text may hold a password.
    #[serde(skip)]
    logged_texts: HashSet<u64>,
    /// A hash of pgaudit's last entry, used to skip repeats. pgaudit logs the same entry again for each subcommand.
    #[serde(skip)]
    last_entry: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    query: Option<Query>,
}

/// The results of interpreting a batch of lines.
#[derive(Default)]
pub(super) struct Interpreted {
    pub records: Vec<Record>,
    pub changed: HashMap<Scope, i64>,
    /// For each distinct denial, log gap or table access: its index in `records`, and how often it occurred.
    repeats: HashMap<u64, (usize, u32)>,
    /// By session id, the index in `records` at which the session's last query begins.
    query_starts: HashMap<String, usize>,
}

impl Interpreted {
    /// Adds the record. If an equal record was already added, only raises that record's count, because any client can
    /// cause thousands of equal records.
    pub(super) fn push_counted(&mut self, record: Record) {
        let who =
            (&record.role, &record.database, &record.client, &record.application_user, &record.operation_id);
        let key = hash((who, &record.action, &record.object, &record.statement, &record.detail));
        let (index, count) = self.repeats.entry(key).or_insert((self.records.len(), 0));
        *count += 1;
        match self.records.get_mut(*index) {
            Some(first) => {
                first.detail = format!("{} ({count} times)", record.detail).trim_start().to_owned()
            }
            None => self.records.push(record),
        }
    }
}

impl Interpreter {
    pub(super) fn new(since_ms: i64) -> Interpreter {
        Interpreter { since_ms, ..Interpreter::default() }
    }

    /// Remembers these owners, and returns whether any was new.
    pub(super) fn learn_owners(&mut self, owners: &Owners) -> bool {
        let last_ms = self.last_ms;
        let is_needed = |expires: u64| (last_ms - OWNER_KEPT_MS).max(0).unsigned_abs() < expires;
        self.owners.retain(|_, (_, expires)| is_needed(expires.0));
        let known = self.owners.len();
        let needed = owners.iter().filter(|(_, (_, expires))| is_needed(expires.0));
        self.owners.extend(needed.map(|(role, owner)| (role.clone(), owner.clone())));
        self.owners.len() > known
    }

    /// Whether a session is the agent's own. `None` if the interpreter has not seen the session's login.
    pub(super) fn is_own_session(&self, id: &str) -> Option<bool> {
        self.sessions.get(id).map(|session| session.is_own)
    }

    pub(super) fn read(&mut self, line: &Line, redactor: &mut Redactor<'_>, found: &mut Interpreted) {
        if !self.databases.is_foreign_session(line) {
            return self.read_line(line, redactor, found);
        }
        // A foreign session is followed too, because it can change roles and tenants' databases.
        let mut all = Interpreted::default();
        self.read_line(line, redactor, &mut all);
        found.changed.extend(all.changed);
        for record in all.records {
            if record.kind == "gap" {
                found.push_counted(record);
            } else if concerns_tenants(&record) {
                found.records.push(record);
            }
        }
    }

    fn read_line(&mut self, line: &Line, redactor: &mut Redactor<'_>, found: &mut Interpreted) {
        self.last_ms = line.time_ms;
        let event = match &line.lost {
            Some(why) => {
                let unknown = Session::default();
                let session = self.sessions.get(&line.session_id).unwrap_or(&unknown);
                // Part of this line was lost. Do not attribute the loss to a client that is still logging in, because
                // such a client can claim any user name.
                found.push_counted(match line.is_logging_in() {
                    true => Problem::LogLost.record(why),
                    false => Problem::LogLost.record_from(self.base(line, session), why.clone()),
                });
                Event::Other
            }
            None => line.event(),
        };
        if line.user.is_empty() {
            return self.read_servers(event, found);
        }
        let known = self.sessions.remove(&line.session_id);
        let is_login = matches!(event, Event::Authenticated(_) | Event::Authorized(_));
        let is_statement = matches!(event, Event::Statement(_) | Event::Pgaudit(_));
        let has_gap = match &known {
            Some(session) => session.line_num + 1 != line.line_num,
            None => is_statement && line.session_start_ms() > self.since_ms,
        };
        if has_gap {
            found.push_counted(
                Problem::LogLost.record("lines of a session are missing from PostgreSQL's log"),
            );
        }
        let is_authenticated = known.is_some() || is_login || !line.is_logging_in();
        let is_kept = (known.is_some() || is_login || is_statement) && !line.ends_session();
        let mut session = known.unwrap_or_default();
        session.line_num = line.line_num;
        // A later error may be about a query whose text is unknown.
        if has_gap || line.lost.is_some() || matches!(event, Event::Ambiguous) {
            session.query = None;
        }
        let start = found.records.len();
        match is_authenticated {
            true => self.read_sessions(line, event, &mut session, redactor, found),
            false if matches!(event, Event::Refused) => refuse_unauthenticated(line, &self.databases, found),
            false => {}
        }
        if self.is_rehearsal(line, &session) {
            for record in &mut found.records[start..] {
                record.statement.clear();
                record.object.clear();
            }
        }
        if is_kept {
            self.sessions.insert(line.session_id.clone(), session);
        }
    }

    /// Whether the line is of Reeve's work in a rehearsal. A person's session there is recorded as usual.
    fn is_rehearsal(&self, line: &Line, session: &Session) -> bool {
        self.rehearsals.contains(&line.dbname) && (session.is_own || runs_files(&line.user))
    }

    fn read_servers(&mut self, event: Event<'_>, found: &mut Interpreted) {
        match event {
            Event::Started => self.sessions.clear(),
            Event::Reloaded(name, value) => {
                let is_wanted = value.is_some_and(|value| settings::WANTED.contains(&(name, value)));
                if let Some(name) = settings::watched(name).filter(|_| !is_wanted) {
                    let detail = format!("a reload of the configuration changed {name}");
                    found.records.push(Record {
                        time: Some(time::from_micros(self.last_ms * 1_000)),
                        source: "postgres".to_owned(),
                        ..Problem::LoggingChanged.record(detail)
                    });
                }
            }
            _ => {}
        }
    }

    fn read_sessions(
        &mut self,
        line: &Line,
        event: Event<'_>,
        session: &mut Session,
        redactor: &mut Redactor<'_>,
        found: &mut Interpreted,
    ) {
        let is_agent = session.is_own && line.user == marks::SUPERUSER;
        // The agent's probes deliberately try what a tenant must not be able to do.
        let is_probe = session.is_own && is_application(&line.user);
        if line.fails_statement() {
            self.note_failure(line, &event, session, found);
        }
        match event {
            Event::Authenticated(os_user) => session.os_user = printable(os_user.unwrap_or_default()),
            Event::Authorized(application_name) => {
                self.log_in(line, application_name, session, found);
                // Records show an object's name only if the name was found in the database's catalog. Read the
                // catalog now, before the person who logged in can drop any objects.
                if !session.is_own
                    && is_fully_logged(&line.user)
                    && !self.is_routine(line)
                    && !self.databases.is_foreign_session(line)
                {
                    redactor.refresh(&line.dbname, true);
                }
            }
            Event::Statement(text) => {
                if let Some(reason) =
                    emergency_psql::reason_in(text).filter(|_| session.emergency_user.is_some())
                {
                    found.records.push(Record {
                        kind: "login".to_owned(),
                        action: EMERGENCY_ACCESS.to_owned(),
                        detail: reason.chars().map(sql::visible).collect(),
                        ..self.base(line, session)
                    });
                    return;
                }
                let statements = match session.is_own || runs_files(&line.user) {
                    true => redactor.trusted_statements(text),
                    false => redactor.statements(&line.dbname, text, true, is_application(&line.user)),
                };
                session.logged = statements.iter().map(identity).collect();
                session.logged_texts = HashSet::from([hash(text)]);
                if is_agent {
                    self.rehearsals.extend((text == BEGIN_REHEARSAL).then(|| line.dbname.clone()));
                    self.note_script(text, &statements, session);
                }
                if !is_probe {
                    let start = found.records.len();
                    record_all(&self.base(line, session), session, text, &statements, &self.databases, found);
                    session.query = Query::new(line, &statements, &found.records[start..]);
                    found.query_starts.insert(line.session_id.clone(), start);
                }
            }
            Event::Raised if is_agent => {
                let Some(text) = line.message.strip_prefix(marks::ANNOUNCED) else {
                    return;
                };
                let statements = redactor.trusted_statements(text);
                self.note_script(text, &statements, session);
                record_all(&self.base(line, session), session, text, &statements, &self.databases, found);
            }
            Event::Pgaudit(entry) if entry.is_access && !session.is_own => {
                found.push_counted(access(self.base(line, session), &entry, redactor));
            }
            Event::Pgaudit(entry) if !entry.is_access => {
                record_nested(self.base(line, session), &entry, session, redactor, &self.databases, found)
            }
            Event::Cascade(objects) => {
                let base = self.base(line, session);
                found.records.extend(objects.into_iter().map(|object| Record {
                    kind: Kind::Ddl.name().to_owned(),
                    action: "DROP CASCADE".to_owned(),
                    object: printable(object),
                    ..base.clone()
                }));
            }
            Event::Refused if !is_probe => {
                found.push_counted(Record {
                    kind: "refused".to_owned(),
                    detail: if self.is_rehearsal(line, session) {
                        String::new()
                    } else {
                        redactor.message(line)
                    },
                    ..failure(self.base(line, session), line, redactor)
                });
            }
            Event::Failed if !session.is_own && is_fully_logged(&line.user) => {
                found.records.push(Record {
                    kind: Kind::Statement.name().to_owned(),
                    detail: "it failed before it ran".to_owned(),
                    ..failure(self.base(line, session), line, redactor)
                });
            }
            Event::Ambiguous => self.record_by_tag(line, session, found),
            Event::FunctionCall if !session.is_own && is_fully_logged(&line.user) => {
                found.records.push(Record {
                    kind: Kind::Statement.name().to_owned(),
                    action: "FUNCTION CALL".to_owned(),
                    object: printable(line.message.split('"').nth(1).unwrap_or_default()),
                    ..self.base(line, session)
                });
            }
            _ => {}
        }
    }

    /// Records that the session's last query has failed, if the error in `line` is about that query.
    fn note_failure(&self, line: &Line, event: &Event<'_>, session: &mut Session, found: &mut Interpreted) {
        let Some(query) = session.query.take() else {
            return;
        };
        match found.query_starts.remove(&line.session_id) {
            Some(start) => query.mark(line, &mut found.records[start..]),
            // A refusal gets a record of its own.
            None if matches!(event, Event::Refused) => {}
            None => found.records.extend(query.late_record(line, self.base(line, session))),
        }
    }

    fn log_in(
        &mut self,
        line: &Line,
        application_name: &str,
        session: &mut Session,
        found: &mut Interpreted,
    ) {
        if let Some(operation) = self.marks.accept(application_name) {
            (session.is_own, session.is_pooled) = (true, operation.is_empty());
            session.operation = operation;
        }
        if let Some(operation) = self.operations.get(&line.user) {
            session.operation.clone_from(operation);
        }
        // `reeve-agent psql` puts the person's name into `application_name`, but any client could forge it. Trust the
        // name only from a superuser on the local socket, who could edit the log anyway.
        if line.user == marks::SUPERUSER && !session.is_own && !session.os_user.is_empty() {
            session.emergency_user = emergency_psql::user_in(application_name).map(|user| printable(&user));
        }
        if !session.is_own && !self.is_routine(line) {
            found.records.push(Record {
                kind: "login".to_owned(),
                action: "LOGIN".to_owned(),
                detail: match session.emergency_user {
                    Some(_) => format!("with reeve-agent psql, as the OS user {}", session.os_user),
                    None => String::new(),
                },
                ..self.base(line, session)
            });
        }
    }

    /// Notes the operation that one of the agent's scripts belongs to, and the roles that the script enables for it.
    fn note_script(&mut self, text: &str, statements: &[Statement], session: &mut Session) {
        if session.is_pooled {
            session.operation = marks::operation_of(text).unwrap_or_default();
        }
        for statement in statements.iter().filter(|one| one.command.kind == Kind::Role) {
            let has = |word: &str| statement.words.iter().any(|known| known == word);
            let is_temporary = |role: &&String| role.ends_with("_mig") || role.contains("_new_");
            let Some(role) = statement.words.iter().find(is_temporary) else {
                continue;
            };
            if has("login") && has("password") {
                self.operations.insert(role.clone(), session.operation.clone());
            } else if has("nologin") || has("drop") {
                self.operations.remove(role);
            }
            if let Some(database) = role.strip_suffix("_mig").filter(|_| has("drop")) {
                self.rehearsals.remove(database);
            }
        }
    }

    fn record_by_tag(&self, line: &Line, session: &mut Session, found: &mut Interpreted) {
        // In PostgreSQL's line, the statement's text cannot be separated from the name of the prepared statement.
        // pgaudit logs the text without that name. Clear the hashes, so that pgaudit's entry is not skipped as a
        // duplicate.
        session.logged.clear();
        session.logged_texts.clear();
        let words: Vec<String> = line.ps.split(' ').map(str::to_ascii_lowercase).collect();
        let statement =
            Statement { command: Command::of(&words, false), is_ambiguous: true, ..Statement::default() };
        record_all(&self.base(line, session), session, "", &[statement], &self.databases, found);
    }

    /// Whether the session's logins are too frequent to record. An adopted database's old logins are its application's,
    /// except for the usual superuser.
    fn is_routine(&self, line: &Line) -> bool {
        is_application(&line.user)
            || [REPLICATOR, STANDBY].contains(&line.user.as_str())
            || (line.user != "postgres" && self.databases.tenant_of_old_login(line).is_some())
    }

    /// The fields that all records of an authenticated session have in common.
    fn base(&self, line: &Line, session: &Session) -> Record {
        let tenant = tenant_of(&line.user).or_else(|| self.databases.tenant(&line.dbname));
        let login = Ident::parse_login(&line.user).and_then(|_| line.user.get(17..));
        let person = match self.owners.get(&line.user).or_else(|| self.owners.get(&session.operation)) {
            Some((owner, _)) => owner.clone(),
            None if session.is_own || session.os_user.is_empty() => String::new(),
            None => format!("os:{}", session.emergency_user.as_ref().unwrap_or(&session.os_user)),
        };
        Record {
            time: Some(time::from_micros(line.time_ms * 1_000)),
            tenant_id: tenant.map(|id| id.to_string()).unwrap_or_default(),
            role: printable(&line.user),
            database: printable(&line.dbname),
            person,
            login_id: login.map(|digits| format!("l_{digits}")).unwrap_or_default(),
            operation_id: session.operation.clone(),
            application_user: match is_application(&line.user) {
                true => printable(&line.application_user()),
                false => String::new(),
            },
            client: line.remote_host.clone(),
            session: line.session_id.clone(),
            source: "postgres".to_owned(),
            ..Record::default()
        }
    }
}

/// Records a failed authentication. Unfamiliar user and database names are hidden, because the client may have typed a
/// password in their place.
fn refuse_unauthenticated(line: &Line, databases: &Databases, found: &mut Interpreted) {
    if probes::is_probe(&line.remote_host, line.remote_port, line.time_ms) {
        return;
    }
    let shown =
        |name: &str| match databases.tenant(name).is_some() || name.starts_with("ctl_") || name == "postgres"
        {
            true => printable(name),
            false => "?".to_owned(),
        };
    let tenant = databases.tenant(&line.dbname).or_else(|| tenant_of(&line.user));
    let detail = match line.state_code.as_str() {
        "28P01" => "the password is wrong or has expired",
        _ => "the HBA rules do not admit it",
    };
    found.push_counted(Record {
        time: Some(time::from_micros(line.time_ms * 1_000)),
        tenant_id: tenant.map(|id| id.to_string()).unwrap_or_default(),
        kind: "refused".to_owned(),
        action: "LOGIN".to_owned(),
        role: shown(&line.user),
        database: shown(&line.dbname),
        sqlstate: line.state_code.clone(),
        client: line.remote_host.clone(),
        session: line.session_id.clone(),
        detail: detail.to_owned(),
        source: "postgres".to_owned(),
        ..Record::default()
    });
}

fn failure(base: Record, line: &Line, redactor: &mut Redactor<'_>) -> Record {
    let mut statements = redactor.statements(&line.dbname, &line.statement, false, false);
    // If the query has several statements, record no text. The log does not show which statement failed, and each
    // statement already has a record.
    let statement = statements.pop().filter(|_| statements.is_empty());
    let action = match &statement {
        _ if line.is_logging_in() => "LOGIN",
        Some(statement) => statement.command.action.as_str(),
        None => line.ps.as_str(),
    };
    Record {
        action: action.to_owned(),
        statement: statement.map(|one| one.text).unwrap_or_default(),
        sqlstate: line.state_code.clone(),
        ..base
    }
}

/// Builds the record of a read or a write of an audited table.
fn access(base: Record, entry: &PgauditEntry, redactor: &mut Redactor<'_>) -> Record {
    let statements =
        redactor.statements(&base.database, &entry.text, !entry.text.ends_with("<REDACTED>"), true);
    let texts: Vec<String> = statements.into_iter().map(|one| one.text).collect();
    Record {
        kind: "access".to_owned(),
        action: printable(&entry.command),
        object: printable(&entry.object),
        statement: sql::without_middle(texts.join("; ")),
        source: "pgaudit".to_owned(),
        ..base
    }
}

/// Records the statements of a pgaudit entry, except those that PostgreSQL has just logged itself.
fn record_nested(
    base: Record,
    entry: &PgauditEntry,
    session: &mut Session,
    redactor: &mut Redactor<'_>,
    databases: &Databases,
    found: &mut Interpreted,
) {
    let (text, this) = (entry.text.as_str(), hash((&entry.statement_id, &entry.text)));
    if std::mem::replace(&mut session.last_entry, this) == this || session.logged_texts.contains(&hash(text))
    {
        return;
    }
    // pgaudit truncates a statement after the word "password", so the text may not be valid SQL.
    let is_valid = !text.ends_with("<REDACTED>");
    let mut statements = match session.is_own {
        true => sql::statements(text, is_valid, &|_| true),
        // Redact even a migration's text, because a DO block may have built the text from the tenant's rows.
        false => redactor.statements(&base.database, text, is_valid, runs_files(&base.role)),
    };
    // Some versions of pgaudit log the entire script again for each statement in it.
    if statements.len() > 1 {
        session.logged_texts.insert(hash(text));
    }
    statements.retain(|one| one.command.kind != Kind::Statement && !session.logged.contains(&identity(one)));
    let base = Record { object: printable(&entry.object), source: "pgaudit".to_owned(), ..base };
    record_all(&base, session, text, &statements, databases, found);
}

fn record_all(
    base: &Record,
    session: &Session,
    text: &str,
    statements: &[Statement],
    databases: &Databases,
    found: &mut Interpreted,
) {
    if statements.len() >= sql::STATEMENTS_MAX {
        let detail = format!("only the first {} statements of a query are recorded", sql::STATEMENTS_MAX);
        found.records.push(Problem::LogLost.record_from(base.clone(), detail));
    }
    let is_tenants = tenant_of(&base.role).is_some();
    let mut words = statements.iter().flat_map(|one| &one.words);
    // Each of the agent's scripts concerns at most one tenant. A DO block does not name that tenant, so look for the
    // tenant in all statements of the script.
    let scripts_tenant = words.find_map(|word| tenant_of(word)).filter(|_| session.is_own);
    for statement in statements {
        let Command { kind, action } = &statement.command;
        if *kind == Kind::Statement && (session.is_own || !is_fully_logged(&base.role)) {
            continue;
        }
        let mut record = Record {
            kind: kind.name().to_owned(),
            action: action.clone(),
            statement: statement.text.clone(),
            ..base.clone()
        };
        if statement.is_ambiguous {
            record.detail = "the logged text is ambiguous; its ambiguous parts are left out".to_owned();
        }
        // If a tenant's role ran the statement, ignore the tenants that it names. Otherwise one tenant could add
        // records to another tenant's audit log.
        let mut tenants: BTreeSet<TenantId> = TenantId::parse(&base.tenant_id).into_iter().collect();
        if !is_tenants && *kind != Kind::Statement {
            // An adopted database's name is an ordinary word, which a table or a role may have too.
            let is_about_database = statement.words.iter().any(|word| word == "database");
            let tenant =
                |word: &String| if is_about_database { databases.tenant(word) } else { tenant_of(word) };
            let named = statement.words.iter().filter_map(tenant);
            tenants.extend(named.chain(scripts_tenant.clone()).take(TENANTS_MAX));
        }
        let at_ms = base.time.as_ref().and_then(time::micros).unwrap_or_default() / 1_000;
        let scopes = scopes(base, session, statement, &tenants);
        found.changed.extend(scopes.into_iter().map(|scope| (scope, at_ms)));

        // Detect changes to the audit settings. Skip tenants' roles, because PostgreSQL does not let them change
        // these settings.
        let setting = changed_setting(statement, text).filter(|_| !is_tenants && !session.is_own);
        let tampering = setting.map(|name| {
            let detail = format!("a statement of {} changes {name}", base.role);
            Problem::LoggingChanged.record_from(record.clone(), detail)
        });
        // pgaudit audits the tables on which the audit role has grants, so a statement that names this role may
        // change which tables are audited. Do not report such a statement in a migration, because the migration's
        // transaction also restores those grants.
        let unmarks = *kind == Kind::Role && !session.is_own && !runs_files(&base.role);
        let tampering = tampering.or_else(|| {
            let detail = format!("a statement of {} may change which tables are audited", base.role);
            let names_role = unmarks && text.to_ascii_lowercase().contains(AUDIT_ROLE);
            names_role.then(|| Problem::LoggingChanged.record_from(record.clone(), detail))
        });
        for action in std::iter::once(action).chain(&statement.other_actions) {
            record.action.clone_from(action);
            found.records.extend(
                tenants.iter().map(|tenant| Record { tenant_id: tenant.to_string(), ..record.clone() }),
            );
            found.records.extend(tenants.is_empty().then(|| record.clone()));
        }
        found.records.extend(tampering);
    }
}

/// Returns the sets of objects that a statement may have changed. `audit_watch` uses them to find catalog changes that
/// no logged statement explains.
fn scopes(
    base: &Record,
    session: &Session,
    statement: &Statement,
    tenants: &BTreeSet<TenantId>,
) -> Vec<Scope> {
    let Command { kind, action } = &statement.command;
    if *kind == Kind::Statement {
        return Vec::new();
    }
    let mut scopes = vec![Scope::Inside(base.database.clone())];
    if *kind != Kind::Role && action != "DO" && !action.ends_with("DATABASE") {
        return scopes;
    }
    let is_tenants = tenant_of(&base.role).is_some();
    if is_tenants || session.is_own {
        scopes.extend(tenants.iter().cloned().map(Scope::Tenant));
    }
    if !is_tenants {
        let words = statement.words.iter().map(|word| match word.as_str() {
            "current_user" | "current_role" | "session_user" => &base.role,
            _ => word,
        });
        scopes.extend(words.cloned().map(Scope::Named));
        let is_opaque = action == "DO" || statement.words.len() >= sql::WORDS_MAX;
        scopes.extend((is_opaque && (!session.is_own || tenants.is_empty())).then_some(Scope::Shared));
    }
    scopes
}

/// The name of an audit setting that the statement may change. The name can also appear in a literal.
fn changed_setting(statement: &Statement, text: &str) -> Option<&'static str> {
    let original = text.get(statement.range.clone())?.to_ascii_lowercase();
    if !SETTERS.contains(&statement.command.action.as_str()) && !original.contains("set_config") {
        return None;
    }
    let mut words = original.split(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '.');
    let is_hidden = original.contains("set_config($");
    let named = words.find_map(settings::watched);
    named.or(is_hidden.then_some("a setting whose name is a parameter"))
}

pub(super) fn is_application(role: &str) -> bool {
    tenant_of(role).is_some() && matches!(role.get(14..), Some("_a" | "_b"))
}

/// Whether all of the role's statements are recorded, and not only its DDL.
fn is_fully_logged(role: &str) -> bool {
    tenant_of(role).is_none() || Ident::parse_login(role).is_some()
}

/// A hash that is the same whether PostgreSQL or pgaudit logged the statement. It does not depend on which names in
/// the statement were redacted.
fn identity(statement: &Statement) -> u64 {
    hash(statement.words.split(|word| word.contains("password")).next())
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

pub(crate) fn printable(name: &str) -> String {
    name.chars().take(200).map(sql::visible).collect()
}
