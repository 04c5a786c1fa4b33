//! Lists the old logins that can still connect to adopted databases, and refuses them when a tenant is sealed.

use reeve_domain::TenantId;

use super::REFUSED;
use super::apply::Editor;
use super::poolers::Poolers;
use super::record::Record;
use super::survey::Survey;
use super::take_over::{survey, take_pending};
use super::{consumers, old_tool, other_owners};
use crate::admission;
use crate::error::Error;
use crate::identifiers::quoted;
use crate::progress::Progress;
use crate::server::{Server, Statement};

/// The CTE `old (tenant, datname, id, name, is_administrator)`. The agent's account is a member of the former owners,
/// so it counts only if it was an owner itself.
macro_rules! with_old_logins {
    ($query:literal) => {
        concat!(
            "WITH RECURSIVE open AS MATERIALIZED (SELECT * FROM {adopted} a WHERE NOT is_sealed AND (former IN {our_roles}) IS TRUE),
            others AS MATERIALIZED (SELECT oid FROM pg_roles WHERE rolname <> session_user AND oid NOT IN {our_roles}),
            reached (tenant, datname, id) AS (
                SELECT tenant, datname, former FROM open
                UNION SELECT r.tenant, r.datname, m.member FROM reached r JOIN pg_auth_members m ON m.roleid = r.id
                WHERE m.member IN (TABLE others)),
            old (tenant, datname, id, name, is_administrator) AS (
                SELECT tenant, datname, oid, rolname::text, rolsuper FROM reached JOIN pg_roles ON oid = id
                WHERE rolcanlogin AND (tenant, oid::text) NOT IN (SELECT tenant, unnest(poolers) FROM open)
                UNION ALL SELECT tenant, datname, oid, rolname::text, true FROM open, pg_roles
                WHERE is_used_by_account AND rolname = session_user) ",
            $query
        )
    };
}

const LOGINS: &str =
    with_old_logins!("SELECT tenant, name, is_administrator, 0::bigint FROM old ORDER BY 1, 2");
const SESSIONS: &str = with_old_logins!(
    "SELECT o.tenant, o.name, o.is_administrator, count(a.pid) FROM old o LEFT JOIN pg_stat_activity a
        ON a.datname = o.datname AND a.usesysid = o.id AND a.backend_type IN ('client backend', 'walsender')
            AND NOT (a.usename = session_user AND starts_with(a.application_name, 'reeve'))
    GROUP BY 1, 2, 3 ORDER BY 1, 2"
);
const END_SESSIONS: &str = with_old_logins!(
    "SELECT pg_terminate_backend(a.pid) FROM old o JOIN pg_stat_activity a ON a.datname = o.datname AND a.usesysid = o.id
    WHERE NOT o.is_administrator AND (o.tenant = ANY ($1) OR $2)
    -- The consumers that sealing has spared can read tables.
    UNION ALL SELECT pg_terminate_backend(a.pid) FROM {adopted} d JOIN pg_stat_activity a ON a.datname = d.datname
    WHERE d.is_sealed AND (d.tenant = ANY ($1) OR $2) AND (d.former IN {our_roles}) IS TRUE
        AND a.usesysid IN (SELECT member FROM pg_auth_members WHERE roleid = d.former AND member IN (TABLE others))
        AND a.usesysid::text NOT IN (SELECT unnest(d.poolers))"
);
/// The statements that end every membership of an old role in the roles of the tenant `$1`, and that revoke the old
/// roles' privileges on its database `$2`. They spare the logins `$3`.
const REVOCATIONS: &str = "SELECT DISTINCT format('REVOKE %s FROM %s', roleid::regrole, member::regrole) FROM pg_auth_members \
        WHERE starts_with(pg_get_userbyid(roleid), $1) AND roleid IN {our_roles} \
            AND member NOT IN {our_roles} AND pg_get_userbyid(member) <> session_user \
            AND NOT (pg_get_userbyid(member)::text = ANY ($3) AND pg_get_userbyid(roleid) = $1 || '_former') \
    UNION SELECT format('REVOKE ALL ON DATABASE %I FROM %s', datname, a.grantee::regrole) FROM pg_database, aclexplode(datacl) a \
        WHERE datname = $2 AND oid IN {our_databases} AND a.grantee <> 0 \
            AND a.grantee NOT IN {our_roles} AND pg_get_userbyid(a.grantee) <> session_user \
            AND pg_get_userbyid(a.grantee)::text <> ALL ($3)";
/// Lists the old logins `$2` that can still connect to the database `$1`.
const STILL_ADMITTED: &str = "SELECT rolname::text FROM pg_roles \
    WHERE rolname::text = ANY ($2) AND has_database_privilege(oid, $1::text, 'CONNECT') ORDER BY 1";
const END_REFUSED: &str = "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity \
    WHERE datname = $1 AND backend_type IN ('client backend', 'walsender') AND usesysid NOT IN {our_roles} \
        AND NOT has_database_privilege(usesysid, datid, 'CONNECT')";

/// Lists the roles that someone else has allowed to connect to the database `$1` of the tenant `$2`.
const ADMITTED_BY_OTHERS: &str = "SELECT DISTINCT rolname::text FROM pg_database d, aclexplode(datacl) a, pg_roles r \
    WHERE datname = $1 AND d.oid IN {our_databases} AND a.privilege_type = 'CONNECT' AND r.oid = a.grantee \
        AND r.oid NOT IN {our_roles} AND rolname <> session_user AND NOT rolsuper AND rolname !~ '^(t_[0-9a-f]{12}|pg_)' \
        AND NOT EXISTS (SELECT FROM pg_auth_members WHERE member = r.oid AND roleid = to_regrole($2 || '_former')::oid \
            AND NOT r.rolinherit AND NOT pg_has_role(member, roleid, 'USAGE'))";

/// A login from before the adoption that can connect to the tenant's database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OldLogin {
    pub tenant: TenantId,
    pub role: String,
    /// A superuser, or the agent's account. Reeve cannot refuse it.
    pub is_administrator: bool,
}

/// The old logins of all tenants that are not sealed.
pub async fn old_logins(server: &Server) -> Result<Vec<OldLogin>, Error> {
    Ok(list(server, LOGINS).await?.into_iter().map(|(login, _)| login).collect())
}

/// Like [`old_logins`], with each login's number of sessions in the tenant's database.
pub async fn old_sessions(server: &Server) -> Result<Vec<(OldLogin, u32)>, Error> {
    list(server, SESSIONS).await
}

async fn list(server: &Server, query: &str) -> Result<Vec<(OldLogin, u32)>, Error> {
    let mut rows: Vec<(String, String, bool, i64)> =
        sqlx::query_as(server.fill(query)).fetch_all(server).await?;
    let consumers = consumers::list(server).await?;
    rows.retain(|(tenant, role, ..)| !consumers.iter().any(|(id, name)| id == tenant && name == role));
    let parse = |(tenant, role, is_administrator, count): (String, String, bool, i64)| {
        Some((OldLogin { tenant: TenantId::parse(&tenant).ok()?, role, is_administrator }, count as u32))
    };
    Ok(rows.into_iter().filter_map(parse).collect())
}

/// Ends the old logins' sessions in the databases of these tenants, or of `all`. Returns how many there were.
pub async fn end_old_sessions(server: &Server, tenants: &[String], all: bool) -> Result<u64, Error> {
    let ended = sqlx::query(server.fill(END_SESSIONS)).bind(tenants).bind(all).fetch_all(server).await?;
    Ok(ended.len() as u64)
}

/// [`admission::set`] for a tenant that may be adopted. Closing it also refuses the logins that were admitted since.
pub async fn set_admission(server: &Server, tenant: &TenantId, is_open: bool) -> Result<bool, Error> {
    if !is_open && server.is_adopted(tenant) {
        enlist(server, tenant).await?;
    }
    admission::set(server, tenant, is_open).await
}

/// Turns the roles that an administrator has allowed to connect to an unsealed database into old logins. A suspension
/// then refuses them too, and a release keeps their privilege.
pub async fn enlist(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    let query = sqlx::query_scalar(server.fill(ADMITTED_BY_OTHERS)).bind(server.database(tenant));
    let roles: Vec<String> = query.bind(tenant.as_str()).fetch_all(server).await?;
    if roles.is_empty() {
        return Ok(());
    }
    let Some(mut record) = Record::read(server, tenant).await?.filter(|record| !record.is_sealed) else {
        return Ok(());
    };
    roles.iter().for_each(|role| record.add_user(role));
    record.follow_renames(server).await?;
    let mut statements = vec![admission::lock(tenant), record.statement()?];
    statements.extend(record.memberships(server, |role| roles.iter().any(|one| one == role)));
    let database = quoted(&record.database);
    statements.extend(
        roles.iter().map(|role| format!("REVOKE CONNECT ON DATABASE {database} FROM {}", quoted(role))),
    );
    statements.push(admission::follow(server, tenant));
    server.execute_ending_blockers("postgres", &statements).await
}

/// What would make [`seal`] refuse the tenant. Changes nothing.
pub async fn sealing_obstacles(server: &Server, tenant: &TenantId) -> Result<Vec<String>, Error> {
    let Some(record) = Record::read(server, tenant).await?.filter(|record| !record.is_sealed) else {
        return Ok(Vec::new());
    };
    let (survey, progress) = (survey(server, &record.database).await?, Progress::default());
    let mut editor = Editor::open(server, &record.database, &progress).await?;
    let poolers = Poolers::find(&mut editor.session).await?;
    let mut found = obstacles(&mut editor, &record, &survey, &poolers).await?;
    match super::check_copies(server, tenant).await {
        Err(error) if error.is_permanent() => found.push(error.to_string()),
        result => result?,
    }
    Ok(found)
}

async fn obstacles(
    editor: &mut Editor<'_>,
    record: &Record,
    survey: &Survey,
    poolers: &Poolers,
) -> Result<Vec<String>, Error> {
    let objects = editor.objects().await?;
    let mut obstacles = other_owners::obstacles(&record.renaming, survey, &objects, editor.server);
    obstacles.extend(poolers.obstacle());
    Ok(obstacles)
}

/// Refuses the tenant's old logins, and ends their sessions. Returns the logins that could connect until now. They
/// would also lose the database's copies, so call [`super::hand_back_copies`] first.
pub async fn seal(server: &Server, tenant: &TenantId) -> Result<Vec<OldLogin>, Error> {
    let Some(mut record) = Record::read(server, tenant).await? else {
        return Err(Error::permanent(REFUSED, "the server has no record of this tenant's adoption"));
    };
    let (survey, progress) = (survey(server, &record.database).await?, Progress::default());
    let mut editor = Editor::open(server, &record.database, &progress).await?;
    if !record.is_sealed {
        let poolers = Poolers::find(&mut editor.session).await?;
        let obstacles = obstacles(&mut editor, &record, &survey, &poolers).await?;
        if !obstacles.is_empty() {
            return Err(Error::permanent(REFUSED, obstacles.join(". ")));
        }
        poolers.record(server, &mut record).await?;
    }
    let mut logins = old_logins(server).await?;
    logins.retain(|login| login.tenant == *tenant);
    let revocations =
        sqlx::query_scalar(server.fill(REVOCATIONS)).bind(tenant.as_str()).bind(&record.database);
    let consumers = consumers::of(server, tenant).await?;
    let spared = Vec::from_iter(record.poolers.iter().chain(&consumers).cloned());
    let revocations: Vec<Statement> = revocations.bind(spared).fetch_all(server).await?;
    let admissions = consumers::admissions(server, &record, &consumers);
    let statements = [vec![admission::lock(tenant)], revocations, admissions].concat();
    server.execute_ending_blockers("postgres", &statements).await?;

    // A REVOKE of what another role has granted only gives a warning.
    let ordinary = logins.iter().filter(|login| !login.is_administrator);
    let names: Vec<&str> = ordinary.map(|login| login.role.as_str()).collect();
    let left: Vec<String> =
        sqlx::query_scalar(STILL_ADMITTED).bind(&record.database).bind(names).fetch_all(server).await?;
    if !left.is_empty() {
        let (lock, follow) = (admission::lock(tenant), admission::follow(server, tenant));
        let undo = [vec![lock], record.memberships(server, |_| true), vec![follow]].concat();
        server.in_one_transaction("postgres", &undo).await?;
        let why = format!(
            "{} can still connect to database {}, through a grant or a membership that Reeve did not make; revoke \
             it on the server",
            left.join(", "),
            quoted(&record.database)
        );
        return Err(Error::permanent(REFUSED, why));
    }
    sqlx::query(server.fill(END_REFUSED)).bind(&record.database).execute(server).await?;
    if !record.is_sealed && take_pending(&mut editor, &mut record, &survey, true).await? {
        record.finish(&editor.objects().await?);
    }
    editor.run("the history table", &[old_tool::DROP_TRIGGERS.to_owned()]).await?;
    record.is_sealed = true;
    record.save(server).await?;
    // A login that had passed PostgreSQL's check before the revocation shows its session only now.
    sqlx::query(server.fill(END_REFUSED)).bind(&record.database).execute(server).await?;
    Ok(logins)
}
