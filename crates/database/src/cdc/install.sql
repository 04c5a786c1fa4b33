-- Creates what a tenant's streams share, except the publications. None of it runs a tenant's code.
--
-- Event triggers follow each table that a statement touches: they keep it in the publication of updates for as long as
-- it has a replica identity, and report how it has changed.

-- Each table's description after the last statement that changed it, and all the names that its columns had before.
CREATE TABLE _reeve_agent.cdc_tables (
    id oid PRIMARY KEY, ancestors oid[] NOT NULL, description jsonb NOT NULL, former_names jsonb[] NOT NULL DEFAULT '{}');
INSERT INTO _reeve_agent.cdc_tables SELECT id, ancestors, description FROM ({tables}) AS described;

-- Inserts into this table carry schema changes to the streams, in commit order. Logical decoding messages are not used
-- for this, because any login could forge one.
CREATE TABLE _reeve_agent.cdc_schema_changes (change text);
-- Otherwise a tenant's publication FOR ALL TABLES would make PostgreSQL refuse to delete the rows.
ALTER TABLE _reeve_agent.cdc_schema_changes REPLICA IDENTITY FULL;

{functions};

CREATE EVENT TRIGGER reeve_cdc_start ON ddl_command_start WHEN TAG IN ('ALTER TABLE') EXECUTE FUNCTION _reeve_agent.cdc_follow_ddl();
CREATE EVENT TRIGGER reeve_cdc_rewrite ON table_rewrite EXECUTE FUNCTION _reeve_agent.cdc_follow_ddl();
CREATE EVENT TRIGGER reeve_cdc_drop ON sql_drop EXECUTE FUNCTION _reeve_agent.cdc_follow_ddl();
CREATE EVENT TRIGGER reeve_cdc_end ON ddl_command_end EXECUTE FUNCTION _reeve_agent.cdc_follow_ddl();
ALTER EVENT TRIGGER reeve_cdc_start ENABLE ALWAYS;
ALTER EVENT TRIGGER reeve_cdc_rewrite ENABLE ALWAYS;
ALTER EVENT TRIGGER reeve_cdc_drop ENABLE ALWAYS;
ALTER EVENT TRIGGER reeve_cdc_end ENABLE ALWAYS
