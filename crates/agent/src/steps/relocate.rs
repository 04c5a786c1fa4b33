//! The steps that run on the source group when a tenant is moved: `freeze_writes`, `confirm_freeze` and
//! `retire_database`. Also `remove_copy`, which runs on the target of a move that was undone without it.
//!
//! If the agent runs the server, the tenant can still read while its database is frozen. An external server cannot be
//! made to refuse only writes, so there the tenant cannot connect at all.

use std::time::Duration;

use reeve_database::backup::side::SideDatabase;
use reeve_database::freeze::FROZEN;
use reeve_database::identifiers::{Ident, RoleSuffix, literal, quoted};
use reeve_database::online::closing;
use reeve_database::provision::{self, database_settings};
use reeve_database::{Capability, Error, Server, Statement, freeze};
use reeve_domain::TenantId;
use reeve_host::catalog_edits::RESTORE_SEQUENCE_FUNCTIONS;
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_host::sessions::POLL_INTERVAL;
use reeve_proto::v1::MovedStream;
use reeve_proto::v1::step_order::Input;
use tokio::time::Instant;

use super::backup::sequences;
use super::{Context, database, hba, roles};
use crate::cdc::departure::Departure;
use crate::hosting::{Hosting, MAY_END, disable};

/// How long open transactions get to finish when sessions must reconnect.
const GRACE: Duration = Duration::from_secs(2);

/// Whether the tenant has a `SECURITY DEFINER` function. A login can create objects only through such a function.
const HAS_DEFINER_FUNCTIONS: &str = "SELECT EXISTS (SELECT FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace \
    WHERE prosecdef AND nspname NOT IN ('pg_catalog', '_reeve') AND prorettype <> 'event_trigger'::regtype)";
/// Functions that change large objects. Drivers call them through PostgreSQL's fast-path interface, so the only way to
/// block those calls is to revoke `EXECUTE`.
const CHANGE_LARGE_OBJECTS: &str = "lo_put(oid, bigint, bytea), lowrite(integer, bytea), lo_truncate(integer, integer), \
    lo_truncate64(integer, bigint), lo_unlink(oid)";

/// The default settings of a frozen login. `EXPLAIN ANALYZE CREATE TABLE AS` fires no event trigger. To make that
/// statement fail too, the default tablespace is set to `pg_global`, where no table can be created.
const READ_ONLY_DEFAULTS: [(&str, &str); 2] =
    [("default_transaction_read_only", "on"), ("default_tablespace", "pg_global")];

/// Counts the sessions that belong to the logins `$1` and began before `$2`. Ends those that are idle. If `$3` is
/// true, ends the busy sessions too.
const END_EARLIER: &str = "SELECT count(*), count(CASE WHEN state = 'idle' OR $3 THEN pg_terminate_backend(pid) END) \
    FROM pg_stat_activity WHERE usename::text = ANY ($1) AND backend_start < $2::timestamptz";
/// Counts the transactions that began before `$2` in a tenant's database, under any of the tenant's roles. `$1` has
/// the database's name and the tenant's id. If `$3` is true, ends their sessions.
const END_EARLIER_TRANSACTIONS: &str = "SELECT count(*), count(CASE WHEN $3 THEN pg_terminate_backend(pid) END) \
    FROM pg_stat_activity WHERE datname::text = ($1::text[])[1] AND left(usename, 14) = ($1::text[])[2] \
        AND xact_start < $2::timestamptz";

/// The schemas on which the agent's account can grant privileges.
const OWNED_SCHEMAS: &str = "SELECT nspname::text FROM pg_namespace WHERE pg_has_role(nspowner, 'USAGE')";

/// The step `freeze_writes`. In a move, it also marks the end of the tenant's changes for its change streams. In a
/// move back, it reports the tenant's sequences.
pub(super) async fn freeze(context: &Context<'_>) -> StepResult {
    let (departure, streams) =
        (Departure::new(context.hosting.server(), &context.tenant.id), streams(context));
    // An earlier attempt may have paused the tenant's writes already, so only the first one waits for the sinks.
    let current = match context.attempt.is_none_or(|(key, _)| key.attempt <= 1) {
        true => departure.catch_up(streams).await?,
        false => Vec::new(),
    };
    let outcome = refuse_writes(context).await?;
    if let Some(Input::ReadSequences(order)) = context.input {
        return sequences::report(context, outcome, order.refuse_reused_ids).await;
    }
    departure.mark_end(streams, &current).await?;
    Ok(departure.report(outcome))
}

/// The step `confirm_freeze`. Also reports how far the tenant's change streams have got.
pub(super) async fn confirm_freeze(context: &Context<'_>) -> StepResult {
    let departure = Departure::new(context.hosting.server(), &context.tenant.id);
    let outcome = check_unchanged(context).await?;
    departure.mark_positions(streams(context)).await?;
    Ok(departure.report(outcome))
}

fn streams<'a>(context: &Context<'a>) -> &'a [MovedStream] {
    match context.input {
        Some(Input::FreezeWrites(input) | Input::ConfirmFreeze(input)) => &input.streams,
        _ => &[],
    }
}

/// Freezes the database. Afterwards no write can commit, except the kinds that `confirm_freeze` detects.
async fn refuse_writes(context: &Context<'_>) -> StepResult {
    let (hosting, tenant) = (context.hosting, &context.tenant.id);
    if let Some(external) = hosting.external() {
        external.admission().check_movable(tenant).await?;
        return external.admission().freeze(tenant).await;
    }
    // If the agent's account cannot freeze the database, this call fails before anything has changed.
    let refuse_ddl = freeze::refuse_ddl(hosting.server())?;
    let database = hosting.server().database(tenant);
    set_read_only(hosting, tenant, true).await?;
    disable::writers(hosting, tenant).await?;
    closing::refuse_emergency_session(hosting.server(), tenant).await?;

    let mut guards = vec![RESTORE_SEQUENCE_FUNCTIONS.to_owned(), freeze::remove(), refuse_ddl];
    if context.tenant.large_objects {
        guards.push(format!(
            "REVOKE EXECUTE ON FUNCTION {}, {CHANGE_LARGE_OBJECTS} FROM PUBLIC, {}",
            database_settings::CREATE_LARGE_OBJECTS,
            Ident::of(tenant).quoted()
        ));
    }
    hosting.server().execute_ending_blockers(&database, &guards).await?;
    // A session that began before the freeze may still be creating a table.
    end_earlier_sessions(hosting, tenant).await?;

    // The set of tables is final now, so add the triggers that refuse writes. `BEGIN READ WRITE` can override a
    // read-only default, but not these triggers.
    hosting.server().execute_ending_blockers(&database, &[freeze::refuse_writes()]).await?;
    Ok(Outcome::Done(Proof::of("PostgreSQL refuses the tenant's writes, and serves its reads")))
}

/// Fails if a sequence has changed or a relation was created since the freeze, because the dump may lack that change.
///
/// From this step on, the source refuses to advance sequences. So the target never repeats a value that the source has
/// handed out.
///
/// `EXPLAIN ANALYZE CREATE TABLE … TABLESPACE … AS` gets past the freeze, and PostgreSQL has no way to refuse it. A
/// login could run that statement through a `SECURITY DEFINER` function. So if the tenant has such a function, this
/// step locks out the tenant's logins. They can connect again after the switch to the target, or after `unfreeze`.
async fn check_unchanged(context: &Context<'_>) -> StepResult {
    let (hosting, tenant) = (context.hosting, &context.tenant.id);
    if let Some(external) = hosting.external() {
        return external.admission().confirm_freeze(tenant).await;
    }
    // A read-write login may have been enabled just as the freeze began.
    disable::writers(hosting, tenant).await?;
    let database = hosting.server().database(tenant);
    let mut session = hosting.server().control(&database).await?;
    let mut statements = vec![freeze::REFUSE_SEQUENCES.to_owned()];
    if freeze::is_of_0_2(&mut session).await? {
        statements.extend([RESTORE_SEQUENCE_FUNCTIONS.to_owned(), freeze::convert_0_2(hosting.server())?]);
    }
    hosting.server().execute_ending_blockers(&database, &statements).await?;
    if sqlx::query_scalar(HAS_DEFINER_FUNCTIONS).fetch_one(&mut session).await? {
        set_connection_limit(hosting, tenant, 0).await?;
        end_earlier_sessions(hosting, tenant).await?;
    }
    // End the transactions that were already open, because they may still be able to call `nextval`. PostgreSQL
    // checks the privilege only when a statement starts, and in some cases only once per transaction.
    end_earlier(hosting, END_EARLIER_TRANSACTIONS, &[database, tenant.to_string()]).await?;
    let changes = freeze::changes(&mut session).await?;
    if !changes.is_empty() {
        let why = format!("{} while the database was copied", changes.join(", "));
        return Err(Error::permanent("WRITTEN_DURING_MOVE", why));
    }
    Ok(Outcome::Done(Proof::of("nothing was created and no sequence has changed since the copy began")))
}

async fn set_connection_limit(hosting: &Hosting, tenant: &TenantId, limit: u32) -> Result<(), Error> {
    let statements =
        logins(tenant).map(|login| format!("ALTER ROLE {} CONNECTION LIMIT {limit}", login.quoted()));
    hosting.server().execute_ending_blockers("postgres", &statements).await
}

pub(super) async fn unfreeze(context: &Context<'_>) -> StepResult {
    let (hosting, tenant) = (context.hosting, &context.tenant.id);
    if let Some(external) = hosting.external() {
        return external.admission().unfreeze(tenant).await;
    }
    if provision::exists(hosting.server(), tenant).await? {
        let database = hosting.server().database(tenant);
        let mut statements = vec![RESTORE_SEQUENCE_FUNCTIONS.to_owned(), freeze::remove()];
        if context.tenant.large_objects {
            statements.push(format!("GRANT EXECUTE ON FUNCTION {CHANGE_LARGE_OBJECTS} TO PUBLIC"));
        }
        hosting.server().execute_ending_blockers(&database, &statements).await?;
        database_settings::catch_up(context.hosting.server(), context.tenant).await?;
    }
    set_read_only(hosting, tenant, false).await?;
    set_connection_limit(hosting, tenant, context.tenant.connection_limit).await?;
    Ok(Outcome::Done(Proof::of("PostgreSQL accepts the tenant's writes again")))
}

/// Sets or resets the read-only defaults. Also ends the existing sessions, because a session keeps the defaults that
/// it began with.
async fn set_read_only(hosting: &Hosting, tenant: &TenantId, is_on: bool) -> Result<(), Error> {
    let comment = if is_on { literal(FROZEN) } else { "NULL".to_owned() };
    let mut statements = Vec::new();
    for login in logins(tenant).iter().map(Ident::quoted) {
        statements.extend(READ_ONLY_DEFAULTS.map(|(name, value)| match is_on {
            true => format!("ALTER ROLE {login} SET {name} = {value}"),
            false => format!("ALTER ROLE {login} RESET {name}"),
        }));
        statements.push(format!("COMMENT ON ROLE {login} IS {comment}"));
    }
    hosting.server().execute_ending_blockers("postgres", &statements).await?;
    end_earlier_sessions(hosting, tenant).await
}

async fn end_earlier_sessions(hosting: &Hosting, tenant: &TenantId) -> Result<(), Error> {
    let names = logins(tenant).map(|login| login.as_str().to_owned());
    end_earlier(hosting, END_EARLIER, &names).await
}

/// Repeats `query` until it counts no session.
async fn end_earlier(hosting: &Hosting, query: &'static str, names: &[String]) -> Result<(), Error> {
    let now: String =
        sqlx::query_scalar("SELECT clock_timestamp()::text").fetch_one(hosting.server()).await?;
    let began = Instant::now();
    loop {
        let end = sqlx::query_scalar(query).bind(names).bind(&now);
        let left: i64 = end.bind(began.elapsed() >= GRACE).fetch_one(hosting.server()).await?;
        if left == 0 {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn logins(tenant: &TenantId) -> [Ident; 2] {
    [RoleSuffix::A, RoleSuffix::B].map(|suffix| Ident::role(tenant, suffix))
}

/// Renames the tenant's database to an `_old_` name instead of dropping it. Then removes all dependencies on the
/// tenant's roles from each of its `_old_` databases, so that the roles can be dropped.
pub(super) async fn retire(context: &Context<'_>) -> StepResult {
    let (hosting, tenant) = (context.hosting, &context.tenant.id);
    let Some(Input::RetireDatabase(order)) = context.input else {
        return Err(Error::permanent("BAD_ORDER", "the step was sent without its input"));
    };
    let kept = SideDatabase::new(hosting.server(), tenant, &order.keep_as)?;
    if provision::exists(hosting.server(), tenant).await? {
        let database = hosting.server().database(tenant);
        hosting.drop_slots(Some(&database)).await?;
        let end = sqlx::query(hosting.server().fill(&format!(
            "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE datname = $1 AND {MAY_END}"
        )));
        end.bind(&database).execute(hosting.server()).await?;
        let rename = format!("ALTER DATABASE {} RENAME TO {}", quoted(&database), quoted(kept.name()));
        hosting.server().execute_ending_blockers("postgres", &[rename]).await?;
    }
    let roles = provision::tenant_roles::existing(hosting.server(), tenant).await?;
    let names = sqlx::query_scalar(hosting.server().fill(
        "SELECT datname::text FROM pg_database WHERE datname ~ ('^' || $1 || '_old_[0-9a-f]{16}$') \
         AND oid IN {our_databases}",
    ));
    let names: Vec<String> = names.bind(tenant.as_str()).fetch_all(hosting.server()).await?;
    for name in names {
        let allow = |is_on: bool| [format!("ALTER DATABASE {} ALLOW_CONNECTIONS {is_on}", quoted(&name))];
        if !roles.is_empty() {
            hosting.server().execute_ending_blockers("postgres", &allow(true)).await?;
            disown(hosting.server(), &name, &roles).await?;
        }
        // Reset the settings too: the isolation check accepts them only while the tenant's roles exist.
        let [close] = allow(false);
        let reset = format!("ALTER DATABASE {} RESET ALL", quoted(&name));
        hosting.server().execute_ending_blockers("postgres", &[close, reset]).await?;
    }
    Ok(Outcome::Done(Proof::of(format!("the former database is kept as {}", kept.name()))))
}

/// Reassigns the objects that `roles` own in `database`, and revokes the privileges of `roles`. The new owner is the
/// role that owns the tenants' databases.
async fn disown(server: &Server, database: &str, roles: &[String]) -> Result<(), Error> {
    let owner = quoted(server.owner_role());
    let mut statements: Vec<Statement> = Vec::new();
    // Unless a superuser reassigns a function, the new owner needs `CREATE` on the function's schema.
    if !server.capabilities().has(Capability::ActAsAnyRole) {
        let schemas: Vec<String> =
            sqlx::query_scalar(OWNED_SCHEMAS).fetch_all(&mut server.control(database).await?).await?;
        let grant = |schema: &String| format!("GRANT CREATE ON SCHEMA {} TO {owner}", quoted(schema));
        statements.extend(schemas.iter().map(grant));
    }
    statements.extend(reeve_database::roles::disown(server, roles, &owner));
    server.execute_ending_blockers(database, &statements).await
}

/// Undoes a move's steps on its target. Keeps any database that was left here when the tenant moved away earlier.
pub(super) async fn remove_copy(context: &Context<'_>) -> StepResult {
    let outcomes =
        [hba::close(context).await?, database::undo_create(context).await?, roles::drop(context).await?];
    let lines =
        outcomes.into_iter().flat_map(|(Outcome::Done(proof) | Outcome::AlreadyTrue(proof))| proof.lines);
    Ok(Outcome::Done(Proof { lines: lines.collect(), ..Proof::default() }))
}
