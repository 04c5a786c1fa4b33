//! The steps of a move that run on the group that the tenant leaves: `freeze_writes` and `retire_database`.

use std::time::Duration;

use reeve_domain::TenantId;
use reeve_proto::v1::step_order::Input;
use tokio::time::Instant;

use super::sessions::POLL_INTERVAL;
use super::{Context, Outcome, Proof, StepResult, database, roles};
use crate::backup::SideDatabase;
use crate::postgres::identifiers::{Ident, RoleSuffix, literal, quoted};
use crate::postgres::{Error, Instance, Statement};

/// The comment on a frozen login. With it, the isolation check accepts the read-only default.
const FROZEN: &str = "reeve: read-only for a move";
/// For transactions that are open when sessions must reconnect.
const GRACE: Duration = Duration::from_secs(2);

/// A read-only default can be overridden, as `BEGIN READ WRITE` does, and a trigger cannot. `pg_dump` leaves out both
/// the functions in `pg_catalog` and internal triggers.
const ADD_TRIGGERS: [&str; 3] = [
    "CREATE FUNCTION pg_catalog.reeve_refuse_write() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
     RAISE read_only_sql_transaction USING MESSAGE = 'the database is read-only while it moves to another server'; END $$",
    "DO $$ DECLARE one regclass; BEGIN \
     FOR one IN SELECT oid FROM pg_class WHERE relkind IN ('r', 'p') AND relpersistence <> 't' AND oid >= 16384 LOOP \
     EXECUTE format('CREATE TRIGGER reeve_refuse_write BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON %s \
     FOR EACH STATEMENT EXECUTE FUNCTION pg_catalog.reeve_refuse_write()', one); END LOOP; END $$",
    "UPDATE pg_trigger SET tgisinternal = true WHERE tgfoid = 'pg_catalog.reeve_refuse_write'::regproc",
];
const DROP_TRIGGERS: &str = "DROP FUNCTION IF EXISTS pg_catalog.reeve_refuse_write() CASCADE";

/// Ends those sessions of the logins `$1` that began before `$2` and are idle, or with `$3` all of them. Counts them all.
const END_EARLIER: &str = "SELECT count(*), count(CASE WHEN state = 'idle' OR $3 THEN pg_terminate_backend(pid) END) \
    FROM pg_stat_activity WHERE usename::text = ANY ($1) AND backend_start < $2::timestamptz";

/// Afterwards no write can commit. The read-only default also stops `nextval`, which no trigger sees.
pub(super) async fn freeze(context: &Context<'_>) -> StepResult {
    let (host, tenant) = (context.host, &context.tenant.id);
    set_read_only(host, tenant, true).await?;
    // Creating a trigger waits for the table's writers.
    let statements = [DROP_TRIGGERS].into_iter().chain(ADD_TRIGGERS);
    host.execute_ending_blockers(
        tenant.as_str(),
        &statements.map(str::to_owned).collect::<Vec<_>>(),
    )
    .await?;
    Ok(Outcome::Done(Proof::of(
        "PostgreSQL refuses the tenant's writes, and serves its reads",
    )))
}

pub(super) async fn unfreeze(context: &Context<'_>) -> StepResult {
    let (host, tenant) = (context.host, &context.tenant.id);
    if database::exists(host, tenant).await? {
        host.execute_ending_blockers(tenant.as_str(), &[DROP_TRIGGERS.to_owned()])
            .await?;
    }
    set_read_only(host, tenant, false).await?;
    Ok(Outcome::Done(Proof::of(
        "PostgreSQL accepts the tenant's writes again",
    )))
}

/// A session keeps the default that it began with, so the earlier ones are ended.
async fn set_read_only(host: &Instance, tenant: &TenantId, is_on: bool) -> Result<(), Error> {
    let logins = [RoleSuffix::A, RoleSuffix::B].map(|suffix| Ident::role(tenant, suffix));
    let (change, comment) = match is_on {
        true => ("SET default_transaction_read_only = on", literal(FROZEN)),
        false => ("RESET default_transaction_read_only", "NULL".to_owned()),
    };
    let statements = logins.iter().map(Ident::quoted).flat_map(|login| {
        [
            format!("ALTER ROLE {login} {change}"),
            format!("COMMENT ON ROLE {login} IS {comment}"),
        ]
    });
    host.execute_ending_blockers("postgres", &statements.collect::<Vec<_>>())
        .await?;
    let changed: String = sqlx::query_scalar("SELECT clock_timestamp()::text")
        .fetch_one(host)
        .await?;
    let (names, began) = (logins.map(|login| login.as_str().to_owned()), Instant::now());
    loop {
        let end = sqlx::query_scalar(END_EARLIER).bind(&names[..]).bind(&changed);
        let left: i64 = end.bind(began.elapsed() >= GRACE).fetch_one(host).await?;
        if left == 0 {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Keeps the database under another name, and makes all kept ones independent of the tenant's roles.
pub(super) async fn retire(context: &Context<'_>) -> StepResult {
    let (host, tenant) = (context.host, &context.tenant.id);
    let Some(Input::RetireDatabase(order)) = context.input else {
        return Err(Error::permanent("BAD_ORDER", "it lacks the step's input"));
    };
    let kept = SideDatabase::new(host, tenant, &order.keep_as)?;
    if database::exists(host, tenant).await? {
        let end =
            sqlx::query("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE datname = $1");
        end.bind(tenant.as_str()).execute(host).await?;
        let rename = format!(
            "ALTER DATABASE {} RENAME TO {}",
            quoted(tenant.as_str()),
            quoted(kept.name())
        );
        host.execute_ending_blockers("postgres", &[rename]).await?;
    }
    let roles: Vec<String> = roles::existing(host, tenant)
        .await?
        .iter()
        .map(|role| quoted(role))
        .collect();
    let roles = roles.join(", ");
    let disown: [Statement; 2] = [
        format!("REASSIGN OWNED BY {roles} TO ctl_owner"),
        format!("DROP OWNED BY {roles}"),
    ];
    let names = sqlx::query_scalar(
        "SELECT datname::text FROM pg_database WHERE datname ~ ('^' || $1 || '_old_[0-9a-f]{16}$')",
    );
    let names: Vec<String> = names.bind(tenant.as_str()).fetch_all(host).await?;
    for name in names {
        let allow = |is_on: bool| {
            [format!(
                "ALTER DATABASE {} ALLOW_CONNECTIONS {is_on}",
                quoted(&name)
            )]
        };
        if !roles.is_empty() {
            host.execute_ending_blockers("postgres", &allow(true)).await?;
            host.execute_ending_blockers(&name, &disown).await?;
        }
        host.execute_ending_blockers("postgres", &allow(false)).await?;
    }
    Ok(Outcome::Done(Proof::of(format!(
        "the former database is kept as {}",
        kept.name()
    ))))
}
