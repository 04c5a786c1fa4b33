-- Closes a partition in the statement that creates, attaches or grants it. Default privileges cannot tell a partition
-- from another table. The function has only the privileges of the role that ran the statement.
CREATE FUNCTION _reeve_agent.partitions_close() RETURNS event_trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $guard$
DECLARE
    change text;
BEGIN
    -- A migration may still give a new partition policies of its own, so its partitions are closed at its end. The
    -- agent and a move's login add no partitions, but may alter thousands of tables.
    IF session_user ~ '^t_[0-9a-f]{12}_(mig|new_[0-9a-f]{16})$' OR current_user = {account} THEN RETURN; END IF;
    FOR change IN $revokes LOOP EXECUTE change; END LOOP;
END $guard$;
CREATE EVENT TRIGGER reeve_partitions ON ddl_command_end WHEN TAG IN ('CREATE TABLE', 'ALTER TABLE', 'GRANT')
    EXECUTE FUNCTION _reeve_agent.partitions_close()
