-- One row for each tenant's database. $1 is the application_name of the agent's probes.
SELECT d.known_as::text AS tenant, d.oid::bigint AS oid,
    pg_stat_get_db_xact_commit(d.oid) AS commits, pg_stat_get_db_xact_rollback(d.oid) AS rollbacks,
    pg_stat_get_db_sessions(d.oid) AS sessions, a.statement_age_ms, a.finished_age_ms
FROM {databases} d
LEFT JOIN (
    SELECT datid, min(CASE WHEN state = 'active' THEN 0 ELSE age_ms END) AS statement_age_ms,
        min(age_ms) FILTER (WHERE state = 'idle') AS finished_age_ms
    FROM pg_stat_activity, LATERAL (SELECT (extract(epoch FROM now() - query_start) * 1000)::bigint AS age_ms) s
    -- The application of an adopted database may use the same account as Reeve.
    WHERE ({is_service} AND split_part(application_name, ' ', 1) <> $1
            OR usename = session_user AND NOT starts_with(application_name, 'reeve'))
        -- A pool checks its idle connections with such statements.
        AND query !~* '^\s*(select\s+1|--[^\n]*|/\*[^*]*\*/)?\s*;?\s*$'
    GROUP BY datid
) a ON a.datid = d.oid
WHERE d.known_as ~ '^t_[0-9a-f]{12}$' AND d.oid IN {our_databases}
