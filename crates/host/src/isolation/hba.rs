//! Isolation rule F8: `pg_hba.conf` matches what the agent wrote and admits no forbidden connection.

use reeve_database::Error;
use reeve_database::isolation::{CheckTarget, found, tenant};
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};
use sqlx::PgConnection;

use crate::handle::Host;

/// Finds lines that cannot be parsed, and rules that allow too much. Examples are rules that allow connections without
/// TLS, with an insecure method, from any address, or for replication.
///
/// Two rules are exempt and may allow any address. The first lets a group's members connect to each other with a
/// certificate. The second is for moving a tenant: it lets the old server connect to the tenant's new database with a
/// certificate and a password.
///
/// `$1` lists the databases of the tenants that the check is not about. Their rules are only parsed. `$2` is whether
/// the server was taken over. Its former rules follow the line that rejects `ctl_agent`, and rule F17 judges them.
const OPEN: &str = "WITH listed AS MATERIALIZED (SELECT * FROM pg_hba_file_rules \
        WHERE error IS NOT NULL OR cardinality(database) > 1 OR database[1] NOT IN (SELECT unnest($1::text[]))), \
    rules AS (SELECT * FROM listed WHERE error IS NOT NULL OR NOT $2 OR coalesce(line_number < ( \
        SELECT min(line_number) FROM listed WHERE auth_method = 'reject' AND 'ctl_agent' = ANY (user_name)), true)) \
    SELECT NULL, 'pg_hba.conf has lines that cannot be read', NULL, format('%s lines', count(*)) \
    FROM rules WHERE error IS NOT NULL HAVING count(*) > 0 \
    UNION ALL \
    SELECT coalesce(substring(array_to_string(database, ',') from '^t_[0-9a-f]{12}$'), \
        CASE WHEN $2 THEN substring(user_name[1] from '^t_[0-9a-f]{12}') END), \
    format('%s %s %s %s %s', type, array_to_string(database, ','), array_to_string(user_name, ','), \
        coalesce(address, ''), auth_method), why, '' \
    FROM rules CROSS JOIN LATERAL (VALUES \
        (auth_method IN ('trust', 'md5', 'password', 'ident'), 'uses an insecure authentication method'), \
        (type IN ('host', 'hostnossl', 'hostgssenc') AND auth_method <> 'reject', 'allows connections without TLS'), \
        (type IN ('host', 'hostssl', 'hostnossl') AND auth_method <> 'reject' \
            AND (address = 'all' OR netmask IN ('0.0.0.0', '::')), 'allows any address'), \
        ('replication' = ANY (database) AND auth_method <> 'reject' \
            AND NOT (type = 'hostssl' AND user_name = ARRAY['ctl_standby']), 'allows replication'), \
        (auth_method <> 'reject' AND 'all' = ANY (user_name), 'allows any role'), \
        (type = 'local' AND auth_method <> 'reject' \
            AND NOT (user_name <@ ARRAY['ctl_agent', 'ctl_dump'] AND auth_method = 'peer') \
            AND NOT (user_name = ARRAY['+ctl_load'] AND database = ARRAY['sameuser'] AND auth_method = 'scram-sha-256') \
            AND NOT (array_to_string(user_name, ',') ~ '^t_[0-9a-f]{12}_mig$' AND auth_method = 'scram-sha-256'), \
            'allows Unix socket connections') \
    ) AS odd (broken, why) WHERE error IS NULL AND odd.broken \
        AND NOT (type = 'hostssl' AND user_name = ARRAY['+ctl_move'] AND database = ARRAY['sameuser'] \
            AND auth_method = 'scram-sha-256' AND coalesce('clientcert=verify-ca' = ANY (options), false)) \
        AND NOT (type = 'hostssl' AND user_name = ARRAY['ctl_replicator'] AND auth_method = 'cert' \
            AND database <@ ARRAY['replication', 'postgres'] AND coalesce('map=members' = ANY (options), false))";

pub(super) async fn check(
    host: &Host,
    session: &mut PgConnection,
    target: CheckTarget<'_>,
) -> Result<Vec<ObservedFinding>, Error> {
    type Row = (Option<String>, String, Option<String>, String);
    let others = host.hba().allowlists().into_keys().filter(|tenant| !target.is_about(tenant));
    let others: Vec<String> = others.map(|tenant| host.server().database(&tenant)).collect();
    let query = sqlx::query_as(OPEN).bind(others).bind(host.installation().is_taken_over());
    let open: Vec<Row> = query.fetch_all(&mut *session).await?;
    let findings = open.into_iter().map(|(of, what, why, detail)| {
        let subject = why.map_or(what.clone(), |why| format!("{what}: {why}"));
        found(Rule::Hba, tenant(of), subject, detail)
    });
    let mut all: Vec<ObservedFinding> = findings.collect();
    all.extend(sessions_from_elsewhere(host, session, target).await?);
    Ok(all)
}

/// Finds tenant sessions whose client address is not in the tenant's allowlist. Such a session connected before or
/// during a change of the allowlist.
async fn sessions_from_elsewhere(
    host: &Host,
    session: &mut PgConnection,
    target: CheckTarget<'_>,
) -> Result<Vec<ObservedFinding>, Error> {
    let (mut tenants, mut ranges) = (Vec::new(), Vec::new());
    let hba_rules = host.hba().allowlists().into_iter();
    for (tenant, listed) in hba_rules.filter(|(tenant, _)| target.is_about(tenant)) {
        for range in host.hba().allowed_ranges(&listed) {
            tenants.push(tenant.to_string());
            ranges.push(range.to_string());
        }
    }
    let state: Vec<(Option<String>, String, String)> = sqlx::query_as(
        "WITH allowed AS (SELECT * FROM unnest($1::text[], $2::text[]) AS a (tenant, range)), \
         strange (tenant, role, place) AS ( \
         SELECT DISTINCT left(usename, 14), usename::text, host(client_addr) FROM pg_stat_activity \
         WHERE ($3::text IS NULL OR left(usename, 14) = $3) \
           AND usename ~ '^t_[0-9a-f]{12}_(a|b|r[ow][0-9a-f]{12})$' AND client_addr IS NOT NULL AND NOT EXISTS ( \
            SELECT FROM allowed WHERE tenant = left(usename, 14) AND client_addr <<= range::inet)) \
         SELECT * FROM strange \
         ORDER BY row_number() OVER (PARTITION BY tenant ORDER BY role, place), tenant LIMIT 2000",
    )
    .bind(&tenants)
    .bind(&ranges)
    .bind(target.only())
    .fetch_all(&mut *session)
    .await?;
    let named = state.into_iter().map(|(of, role, from)| {
        let subject = format!("role {role}: is connected from {from}, which is not allowed");
        found(Rule::Session, tenant(of), subject, "")
    });
    Ok(named.collect())
}
