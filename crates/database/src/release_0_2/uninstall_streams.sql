-- Removes the functions, table and event triggers of release 0.2, which were in pg_catalog. The publications stay.
-- Gives up before a waiting migration would check for a deadlock.
SET LOCAL lock_timeout = '200ms';
LOCK TABLE pg_catalog.reeve_cdc_schema_changes;
ALTER EXTENSION plpgsql DROP EVENT TRIGGER reeve_cdc_start;
ALTER EXTENSION plpgsql DROP EVENT TRIGGER reeve_cdc_rewrite;
ALTER EXTENSION plpgsql DROP EVENT TRIGGER reeve_cdc_end;
ALTER EXTENSION plpgsql DROP TABLE pg_catalog.reeve_cdc_schema_changes;
DROP EVENT TRIGGER reeve_cdc_start, reeve_cdc_rewrite, reeve_cdc_end;
DROP FUNCTION pg_catalog.reeve_cdc_follow_ddl(), pg_catalog.reeve_cdc_publish(oid), pg_catalog.reeve_cdc_tables();
DROP TABLE pg_catalog.reeve_cdc_schema_changes
