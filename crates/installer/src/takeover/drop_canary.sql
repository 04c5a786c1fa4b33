-- Drops the canary database. Prints the databases in which Reeve's roles own something or have a privilege, each with
-- whether it accepts connections, and the databases that those roles own.
SELECT format('DROP DATABASE %I WITH (FORCE)', datname) FROM pg_database
WHERE datname = 'ctl_canary' || :'suffix' AND datdba = to_regrole('ctl_owner' || :'suffix') \gexec
WITH ours AS (SELECT oid FROM pg_roles WHERE rolname = ANY (string_to_array(:'roles', ',')))
SELECT jsonb_build_object(
    'used', ARRAY(SELECT jsonb_build_array(datname, datallowconn) FROM pg_database WHERE datname <> 'postgres' AND oid IN (
        SELECT dbid FROM pg_shdepend WHERE refclassid = 'pg_authid'::regclass AND refobjid IN (TABLE ours))
        ORDER BY datname),
    'owned', ARRAY(SELECT datname FROM pg_database WHERE datdba IN (TABLE ours) ORDER BY 1));
