-- Prints two lines of JSON: the settings, and all other facts. The settings are read before this script changes any.
-- Over a socket, pg_settings shows 0 for the TCP settings, and it hides archive_command while archiving is off.
-- The plan needs values with their units, which the column `setting` lacks.
SELECT pg_catalog.jsonb_agg(s) FROM (
    SELECT pg_catalog.lower(name) AS name, source, coalesce(boot_val, '') AS boot,
        CASE WHEN name OPERATOR(pg_catalog.~) '^(tcp_|archive_command$)' THEN coalesce(reset_val, '')
            ELSE pg_catalog.current_setting(name) END AS value
    FROM pg_catalog.pg_settings) s;
SET search_path = pg_catalog;
SELECT json_build_object(
    'system_identifier', (SELECT system_identifier::text FROM pg_control_system()),
    'is_in_recovery', pg_is_in_recovery(),
    'from_files', (SELECT coalesce(jsonb_object_agg(lower(name), setting ORDER BY seqno), '{}')
        FROM pg_file_settings WHERE error IS NULL),
    'files', ARRAY(SELECT DISTINCT sourcefile FROM pg_file_settings WHERE sourcefile IS NOT NULL),
    'pending_restart', ARRAY(SELECT name FROM pg_settings WHERE pending_restart ORDER BY 1),
    'file_errors', ARRAY(
        SELECT concat(sourcefile, ':', sourceline, ': ', name || ': ', error) FROM pg_file_settings
            WHERE error IS NOT NULL AND NOT EXISTS (
                SELECT FROM pg_settings s WHERE s.pending_restart AND lower(s.name) = lower(pg_file_settings.name))
        UNION ALL SELECT concat(current_setting('hba_file'), ':', line_number, ': ', error) FROM pg_hba_file_rules
            -- A rule that has a type was loaded. Its error only says that it cannot match, as `hostssl` without TLS.
            WHERE error IS NOT NULL AND type IS NULL
        UNION ALL SELECT concat(current_setting('ident_file'), ':', line_number, ': ', error)
            FROM pg_ident_file_mappings WHERE error IS NOT NULL),
    'standbys', ARRAY(
        SELECT concat(r.application_name, ' at ', coalesce(host(r.client_addr), 'this machine'))
        FROM pg_stat_replication r JOIN pg_stat_activity a USING (pid) WHERE a.datid IS NULL ORDER BY 1),
    'slots', ARRAY(SELECT slot_name FROM pg_replication_slots WHERE NOT temporary ORDER BY 1),
    'subscriptions', ARRAY(SELECT subname FROM pg_subscription ORDER BY 1),
    'tablespaces', ARRAY(
        SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '/%' ORDER BY 1),
    'databases', ARRAY(SELECT datname FROM pg_database WHERE datname NOT IN ('template0', 'template1') ORDER BY 1),
    'control_names', ARRAY(
        SELECT rolname FROM pg_roles WHERE starts_with(rolname, 'ctl_')
        UNION SELECT datname FROM pg_database WHERE starts_with(datname, 'ctl_') ORDER BY 1),
    'claim', (SELECT min(shobj_description(oid, 'pg_authid')) FROM pg_roles WHERE starts_with(rolname, 'ctl_mark_')),
    'tenant_clients', ARRAY(
        SELECT DISTINCT host(client_addr) FROM pg_stat_activity
        WHERE client_addr IS NOT NULL AND usename ~ '^t_[0-9a-f]{12}_' AND usename !~ '_(mig|dump)$'
            AND NOT starts_with(application_name, 'reeve-') ORDER BY 1)
)::jsonb;
