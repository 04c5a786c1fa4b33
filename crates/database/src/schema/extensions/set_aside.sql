-- Runs before the superuser creates an extension, in the same transaction.
--
-- An extension's script resolves names in the extension's schema. A tenant's function or operator there could be the
-- closer match, and would then run as the superuser. So this moves the tenant's functions and operators to another
-- schema until the script has ended. Other sessions never see the move, because all of this is one transaction.
SELECT set_config('reeve.schema', $schema, true), set_config('reeve.extensions', ARRAY(SELECT oid FROM pg_extension)::text, true);
DO $reeve$
DECLARE
    tenant text := $tenant;
    writers text[];
    one record;
BEGIN
    -- Block the creation of routines, then wait for the tenant's open transactions, which may have created one already.
    -- Only a superuser can take this lock. With any other account, the provider is responsible for running the script
    -- safely.
    IF has_table_privilege('pg_proc', 'UPDATE') THEN
        LOCK TABLE pg_proc, pg_operator IN SHARE ROW EXCLUSIVE MODE;
    END IF;
    writers := ARRAY(SELECT backend_xid::text FROM pg_stat_activity
        WHERE datname = current_database() AND (starts_with(usename, tenant)
            OR pid <> pg_backend_pid() AND pg_has_role(usesysid, to_regrole(tenant || '_former')::oid, 'MEMBER')));
    WHILE EXISTS (SELECT FROM pg_locks WHERE transactionid::text = ANY (writers)) LOOP
        IF clock_timestamp() > now() + interval '20 seconds' THEN
            RAISE lock_not_available USING MESSAGE = 'a transaction of the tenant that has written is still open';
        END IF;
        PERFORM pg_sleep(0.05);
    END LOOP;

    FOR one IN SELECT *, row_number() OVER (PARTITION BY home) = 1 AS is_first FROM (
            SELECT 'ROUTINE ' || oid::regprocedure, pronamespace, proowner FROM pg_proc
            UNION ALL SELECT 'OPERATOR ' || oid::regoperator, oprnamespace, oprowner FROM pg_operator
        ) AS o (name, home, owner)
        WHERE starts_with(pg_get_userbyid(owner), tenant) AND home IN (
            SELECT oid FROM pg_namespace WHERE nspname IN ('public', current_setting('reeve.schema'))
                OR nspname IN (SELECT schema FROM pg_available_extension_versions) OR oid IN (SELECT extnamespace FROM pg_extension))
        ORDER BY is_first DESC
    LOOP
        IF one.is_first THEN EXECUTE format('CREATE SCHEMA _reeve_aside_%s', one.home); END IF;
        EXECUTE format('ALTER %s SET SCHEMA _reeve_aside_%s', one.name, one.home);
    END LOOP;
END $reeve$
