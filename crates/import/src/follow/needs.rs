//! Checks that the source meets an import's requirements, and lists the objects that the import will create or alter
//! there. This module only reads from the source.

use std::time::Duration;

use futures::future::LocalBoxFuture;
use reeve_database::identifiers::quoted;
use reeve_database::online::plan;
use reeve_database::online::tables::{self, Tables};
use sqlx::{PgConnection, Row};

use super::closing::{self, Closer};
use super::queue::{self, Free};
use super::source::{Foreign, failed, refused};
use super::{FollowError, other_slots};
use crate::pg_dump::{INSTALL, PgDump};

/// An import needs this many replication slots, and as many WAL senders. One slot streams the changes. The second slot
/// is used to compare the copy with the source.
pub const SLOTS: i64 = 2;
const NAMES_MAX: usize = 5;

const FACTS: &str = "SELECT quote_ident(rolname) AS role, pg_is_in_recovery() AS is_standby, \
        current_setting('wal_level') = 'logical' AS is_logical, \
        rolsuper OR rolreplication OR coalesce(pg_has_role(to_regrole('rds_replication')::oid, 'MEMBER'), false) AS replicates, \
        pg_has_role(datdba, 'USAGE') AND has_database_privilege(d.oid, 'CREATE') AS owns, \
        CASE WHEN to_regrole('rds_superuser') IS NOT NULL THEN 'rds' \
            WHEN to_regrole('cloudsqlsuperuser') IS NOT NULL THEN 'cloud-sql' \
            WHEN to_regrole('azure_pg_admin') IS NOT NULL THEN 'azure' ELSE '' END AS provider, \
        EXISTS (SELECT FROM pg_subscription WHERE subdbid = d.oid AND subenabled) AS subscribes \
    FROM pg_roles, pg_database d WHERE rolname = current_user AND datname = current_database()";
/// This query and the next two take the OIDs of the relations as `$1`.
const OTHER_OWNERS: &str = "SELECT DISTINCT relowner::regrole::text FROM pg_class \
    WHERE oid = ANY ($1::bigint[]::oid[]) AND NOT pg_has_role(relowner, 'USAGE') ORDER BY 1";
const UNREADABLE: &str = "SELECT oid::regclass::text FROM pg_class WHERE oid = ANY ($1::bigint[]::oid[]) \
    AND NOT (has_table_privilege(oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE')) ORDER BY 1";
const HIDING_ROWS: &str = "SELECT oid::regclass::text FROM pg_class WHERE oid = ANY ($1::bigint[]::oid[]) \
    AND relrowsecurity AND row_security_active(oid) ORDER BY 1";

/// An import's requirements on its source, and whether each is met.
pub struct Needs<'a> {
    pub list: Vec<Need>,
    /// `None` unless every need is met.
    pub plan: Option<Plan<'a>>,
}

pub struct Need {
    pub what: String,
    /// How to meet the need. `None` if it is met.
    pub remedy: Option<String>,
}

/// The objects that an import will create or alter on its source. Names and notes may contain control characters.
pub struct Plan<'a> {
    pub closer: Closer<'a>,
    /// The name of the publication and the slots.
    pub name: String,
    /// The number of tables in the publication.
    pub published: usize,
    /// The tables that get `REPLICA IDENTITY FULL`.
    pub keyless: Vec<String>,
    /// The logical slots of other tools from which no consumer is streaming. A consumer cannot connect once the
    /// database is closed.
    pub idle_slots: Vec<String>,
    pub notes: Vec<String>,
}

impl<'a> Needs<'a> {
    pub fn check(
        foreign: &'a Foreign,
        max_pause: Option<Duration>,
    ) -> LocalBoxFuture<'a, Result<Needs<'a>, FollowError>> {
        Box::pin(check(foreign, max_pause))
    }
}

fn need(is_met: bool, what: impl Into<String>, remedy: impl Into<String>) -> Need {
    Need { what: what.into(), remedy: (!is_met).then(|| remedy.into()) }
}

async fn check(foreign: &Foreign, max_pause: Option<Duration>) -> Result<Needs<'_>, FollowError> {
    let closer = Closer::open(foreign).await?;
    let mut inside = foreign.session.lock().await;
    let tables = tables::list(&mut inside).await.map_err(failed)?;
    let (mut needs, mut notes) = of_server(foreign, &mut inside, &tables).await?;
    needs.push(need(
        closer.is_some(),
        "a login to another database of the server, from which the switch closes the source database",
        "let the role connect to the database postgres, with GRANT CONNECT and in pg_hba.conf",
    ));
    let has_pg_dump = PgDump::major().is_some_and(|major| major >= foreign.major);
    needs.push(need(has_pg_dump, format!("pg_dump {} or later on this machine", foreign.major), INSTALL));
    // Try a replication connection only once the other needs are met. Otherwise the connection error would only
    // repeat a problem that is already listed.
    if needs.iter().all(|need| need.remedy.is_none()) {
        if queue::enter(&mut inside, i32::MAX).await?.is_none() {
            let login = foreign.source.replication().await.err();
            queue::leave(&mut inside).await?;
            let remedy = login.as_ref().map(ToString::to_string).unwrap_or_default();
            needs.push(need(login.is_none(), "a replication connection", remedy));
        } else {
            notes.push(
                "not checked: a replication connection, because other imports use the WAL senders".to_owned(),
            );
        }
        let plan = plan::inspect(&foreign.source).await.map_err(failed)?;
        needs.push(need(
            plan.obstacles.is_empty(),
            "tables that can be published",
            plan.obstacles.join("; "),
        ));
        if let Some(limit) = max_pause {
            let expected = Duration::from_millis(plan.expected_pause_ms);
            let what =
                format!("a pause within --max-pause; the last changes are expected to take {expected:?}");
            needs.push(need(expected <= limit, what, "raise --max-pause"));
        }
        notes.extend(plan.notes);
    }

    let Some(closer) = closer.filter(|_| needs.iter().all(|need| need.remedy.is_none())) else {
        return Ok(Needs { list: needs, plan: None });
    };
    let keyless = plan::keyless(&foreign.source, &mut inside, &tables).await.map_err(failed)?;
    let idle_slots = other_slots::idle(&mut inside, &foreign.database).await.map_err(refused)?;
    let plan = Plan {
        closer,
        name: foreign.source.name().to_owned(),
        published: tables.published.len(),
        keyless: keyless.into_iter().map(|table| table.to_string()).collect(),
        idle_slots,
        notes,
    };
    Ok(Needs { list: needs, plan: Some(plan) })
}

/// Checks the requirements that can be verified from the server's catalogs. Also returns notes for the user.
async fn of_server(
    foreign: &Foreign,
    session: &mut PgConnection,
    tables: &Tables,
) -> Result<(Vec<Need>, Vec<String>), FollowError> {
    let facts = sqlx::query(FACTS).fetch_one(&mut *session).await.map_err(refused)?;
    let (role, provider): (&str, &str) = (facts.get("role"), facts.get("provider"));
    let Free { slots, senders, .. } = Free::read(session).await?;
    let all =
        [&tables.published, &tables.unlogged, &tables.views, &tables.extension_tables, &tables.sequences];
    let all: Vec<i64> = all.into_iter().flat_map(|list| tables::oids(list)).collect();
    let owners = names(session, OTHER_OWNERS, &tables::oids(&tables.published)).await?;
    let (unreadable, hiding) =
        (names(session, UNREADABLE, &all).await?, names(session, HIDING_ROWS, &all).await?);
    let mut staying = closing::backends(session, &foreign.database).await.map_err(failed)?;
    staying.retain(|one| !(one.can_be_ended && one.is_visible));

    // Since PostgreSQL 16, a plain GRANT leaves a membership that is not inherited as it is.
    let inherit = if foreign.major >= 16 { " WITH INHERIT TRUE" } else { "" };
    let replication = match provider {
        "rds" => format!("GRANT rds_replication TO {role}{inherit}"),
        _ => format!("ALTER ROLE {role} REPLICATION"),
    };
    let needs = vec![
        need(
            true,
            format!("PostgreSQL 13 or later, without a pooler; the server runs {}", foreign.major),
            "",
        ),
        need(
            !facts.get::<bool, _>("is_standby"),
            "a primary",
            "this server is a standby; give the primary's address",
        ),
        need(facts.get("is_logical"), "wal_level = logical", enable_decoding(provider)),
        need(
            slots >= SLOTS,
            format!("{SLOTS} free replication slots; the server has {slots}"),
            "raise max_replication_slots and restart the server, or drop a slot that is not used",
        ),
        need(
            senders >= SLOTS,
            format!("{SLOTS} free WAL senders; the server has {senders}"),
            "raise max_wal_senders and restart the server",
        ),
        need(facts.get("replicates"), "the right to replicate", replication),
        need(
            facts.get("owns"),
            "ownership of the database",
            format!("import as its owner, or ALTER DATABASE {} OWNER TO {role}", quoted(&foreign.database)),
        ),
        need(
            owners.is_empty(),
            "ownership of every table",
            format!("import as a superuser, or GRANT {} TO {role}{inherit}", owners.join(", ")),
        ),
        need(
            unreadable.is_empty(),
            "the right to read every table and sequence",
            format!("grant {role} SELECT on these, and USAGE on their schemas: {}", some(&unreadable)),
        ),
        need(
            hiding.is_empty(),
            "no row hidden by row-level security",
            format!("ALTER ROLE {role} BYPASSRLS, because policies apply to the role in {}", some(&hiding)),
        ),
        need(
            staying.iter().all(|one| one.is_superuser),
            "the right to see the transactions of the database's sessions, and to end them",
            format!("GRANT pg_read_all_stats, pg_signal_backend TO {role}{inherit}"),
        ),
    ];
    let mut notes = Vec::new();
    if let Some(superuser) = staying.iter().find(|one| one.is_superuser) {
        notes.push(format!(
            "the superuser {} has a session, which {role} cannot terminate; the switch waits until all such \
             sessions end",
            superuser.role
        ));
    }
    if facts.get("subscribes") {
        notes.push(
            "the database's subscriptions stop at the switch, and the tenant gets none of their later rows"
                .to_owned(),
        );
    }
    Ok((needs, notes))
}

fn enable_decoding(provider: &str) -> &'static str {
    match provider {
        "rds" => {
            "set rds.logical_replication = 1 in the instance's parameter group (on Aurora, the cluster's), and reboot"
        }
        "cloud-sql" => "set the database flag cloudsql.logical_decoding to on, which restarts the instance",
        "azure" => "set the server parameter wal_level to logical, and restart the server",
        _ => "ALTER SYSTEM SET wal_level = logical, and restart the server",
    }
}

async fn names(
    session: &mut PgConnection,
    query: &'static str,
    oids: &[i64],
) -> Result<Vec<String>, FollowError> {
    let found: Vec<String> =
        sqlx::query_scalar(query).bind(oids).fetch_all(session).await.map_err(refused)?;
    Ok(found.iter().map(|name| name.replace(char::is_control, "?")).collect())
}

fn some(names: &[String]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
