-- What may keep vacuum from removing rows, in any database, the oldest first.
WITH activity AS MATERIALIZED (
    SELECT pid, leader_pid, datname, usename, application_name, backend_type, state, xact_start, backend_xid,
        CASE WHEN age(backend_xid) > age(backend_xmin) THEN backend_xid ELSE coalesce(backend_xmin, backend_xid) END AS xid
    FROM pg_stat_activity WHERE backend_xid IS NOT NULL OR backend_xmin IS NOT NULL
), running (age) AS (
    -- A slot or a standby cannot advance past the oldest running transaction, so that part of its age is not its fault.
    SELECT greatest(0, (SELECT max(age(backend_xid)) FROM activity), (SELECT max(age(transaction)) FROM pg_prepared_xacts))
), holder AS (
    SELECT backend_type AS source, pid::text AS id, datname, usename, application_name, state, xid,
        age(xid) AS age, xact_start AS since, 0 AS wal_bytes
    FROM activity
    WHERE xact_start < now() - interval '1 min' AND leader_pid IS NULL AND backend_type <> 'autovacuum worker'
        -- VACUUM shows a snapshot, but other vacuums ignore that snapshot.
        AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
        -- A standby's sessions hold the primary's vacuum back only through feedback.
        AND (NOT pg_is_in_recovery() OR current_setting('hot_standby_feedback')::bool)
    UNION ALL
    SELECT 'feedback', pid::text, NULL, usename, application_name, NULL, xid, age(xid) - running.age, NULL, 0
    FROM activity, running WHERE backend_type = 'walsender' AND datname IS NULL
    UNION ALL
    SELECT 'prepared', transaction::text, database, NULL, NULL, NULL, transaction, age(transaction), prepared, 0
    FROM pg_prepared_xacts WHERE NOT pg_is_in_recovery()
    UNION ALL
    SELECT 'slot', slot_name::text, database, NULL, NULL, CASE WHEN active THEN 'active' ELSE 'idle' END, xid,
        age(xid) - running.age, NULL,
        CASE WHEN NOT active AND restart_lsn IS NOT NULL THEN (pg_current_wal_lsn() - restart_lsn)::bigint ELSE 0 END
    FROM pg_replication_slots, running,
        LATERAL (SELECT CASE WHEN age(catalog_xmin) > age(xmin) THEN catalog_xmin ELSE coalesce(xmin, catalog_xmin) END) AS oldest (xid)
    WHERE NOT pg_is_in_recovery() AND (xid IS NOT NULL OR NOT active)
        -- An invalidated slot holds nothing back, although it may still show its xmin.
        AND wal_status IS DISTINCT FROM 'lost'
)
SELECT source, id, datname::text, usename::text AS role, application_name, state, coalesce(xid::text::bigint, 0) AS xid,
    coalesce(age, 0)::bigint AS age, wal_bytes::bigint, {is_old_login} AS is_old_login,
    CASE WHEN source = 'prepared' THEN extract(epoch FROM now() - since)::bigint END AS prepared_s
FROM holder ORDER BY coalesce(age, 0) DESC, since, id LIMIT 200
