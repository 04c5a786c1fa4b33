-- Refuses DDL, also in a transaction that asks for READ WRITE and inside functions. So the tables' owner can neither
-- drop nor disable the triggers that call freeze_refuse_write.
CREATE FUNCTION _reeve_agent.freeze_refuse_ddl() RETURNS event_trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF session_user <> {account} THEN
        RAISE read_only_sql_transaction USING MESSAGE = 'the database is read-only while it moves to another server';
    END IF;
END $$;
CREATE EVENT TRIGGER reeve_freeze ON ddl_command_start EXECUTE FUNCTION _reeve_agent.freeze_refuse_ddl();

CREATE FUNCTION _reeve_agent.freeze_refuse_write() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    RAISE read_only_sql_transaction USING MESSAGE = 'the database is read-only while it moves to another server';
END $$;

-- What can change in spite of the triggers: which tables and materialized views exist, and each sequence's value.
CREATE FUNCTION _reeve_agent.freeze_state() RETURNS TABLE (id oid, sequence_value text)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    kind "char";
BEGIN
    FOR id, kind IN SELECT oid, relkind FROM pg_class
        WHERE relkind IN ('r', 'm', 'S') AND relpersistence <> 't' AND oid >= 16384 AND relnamespace <> '_reeve_agent'::regnamespace
    LOOP
        sequence_value := NULL;
        IF kind = 'S' THEN
            EXECUTE format('SELECT ROW(last_value, is_called)::text FROM %s', id::regclass) INTO sequence_value;
        END IF;
        RETURN NEXT;
    END LOOP;
END $$;
-- The result of freeze_state before the dump. It is a table so that standbys have it too, and a move can still be
-- confirmed after a failover.
CREATE TABLE _reeve_agent.freeze_recorded (id oid NOT NULL, sequence_value text)
