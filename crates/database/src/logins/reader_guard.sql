-- Refuses DDL from read-only logins. Privileges alone cannot do that, because any role may change its own default
-- privileges or run DROP OWNED.
CREATE FUNCTION _reeve_agent.reader_refuse_ddl() RETURNS event_trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF session_user ~ '^t_[0-9a-f]{12}_ro[0-9a-f]{12}$' THEN
        RAISE insufficient_privilege USING MESSAGE = format('permission denied: a read-only login cannot run %s', tg_tag);
    END IF;
END $$;
CREATE EVENT TRIGGER reeve_reader ON ddl_command_start EXECUTE FUNCTION _reeve_agent.reader_refuse_ddl()
