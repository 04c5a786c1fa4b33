-- What release 0.2 ran to freeze a database for a move.
-- Refuses DDL and changes of sequences, also in a transaction that asks for READ WRITE and inside functions.
-- pg_dump leaves all of it out: functions in pg_catalog, and the members of an extension.
CREATE FUNCTION pg_catalog.reeve_refuse_ddl() RETURNS event_trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF session_user <> 'ctl_agent' THEN
        RAISE read_only_sql_transaction USING MESSAGE = 'the database is read-only while it moves to another server';
    END IF;
END $$;
CREATE EVENT TRIGGER reeve_refuse_ddl ON ddl_command_start EXECUTE FUNCTION pg_catalog.reeve_refuse_ddl();
ALTER EXTENSION plpgsql ADD EVENT TRIGGER reeve_refuse_ddl;

-- A sequence has no triggers, and revoking EXECUTE would give another SQLSTATE than the one that services retry. So nextval
-- and setval become SQL functions, which the planner inlines. It does so only if a strict body uses every argument.
CREATE FUNCTION pg_catalog.reeve_refuse_sequence(regclass, bigint, boolean) RETURNS bigint LANGUAGE plpgsql STRICT AS $$
BEGIN
    RAISE read_only_sql_transaction USING MESSAGE = 'the database is read-only while it moves to another server';
END $$;
UPDATE pg_proc SET prolang = (SELECT oid FROM pg_language WHERE lanname = 'sql'),
    prosrc = format('SELECT pg_catalog.reeve_refuse_sequence(%s)', (ARRAY['$1, 0, true', '$1, $2, true', '$1, $2, $3'])[pronargs])
WHERE pronamespace = 'pg_catalog'::regnamespace AND proname IN ('nextval', 'setval')
;
CREATE FUNCTION pg_catalog.reeve_refuse_write() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    RAISE read_only_sql_transaction USING MESSAGE = 'the database is read-only while it moves to another server'; END $$;
DO $$ DECLARE one regclass; BEGIN
    FOR one IN SELECT oid FROM pg_class WHERE relkind IN ('r', 'p') AND relpersistence <> 't' AND oid >= 16384
    AND relnamespace <> 'pg_catalog'::regnamespace LOOP
    EXECUTE format('CREATE TRIGGER reeve_refuse_write BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON %s
    FOR EACH STATEMENT EXECUTE FUNCTION pg_catalog.reeve_refuse_write()', one); END LOOP; END $$;
UPDATE pg_trigger SET tgisinternal = true WHERE tgfoid = 'pg_catalog.reeve_refuse_write'::regproc;
DO $$ BEGIN EXECUTE format('COMMENT ON FUNCTION pg_catalog.reeve_refuse_write() IS %L',
    ARRAY(SELECT oid FROM pg_class WHERE relkind IN ('r', 'm') AND oid >= 16384)); END $$
