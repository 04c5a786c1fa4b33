-- Removes the freeze of release 0.2 or 0.1, which was in pg_catalog, if it is there.
DROP FUNCTION IF EXISTS pg_catalog.reeve_refuse_write() CASCADE;
DROP FUNCTION IF EXISTS pg_catalog.reeve_refuse_sequence(regclass, bigint, boolean);

-- Drop the event trigger explicitly. It is a member of the extension plpgsql, so CASCADE would drop that extension, and
-- with it the tenant's functions.
DO $reeve$ BEGIN
    IF EXISTS (SELECT FROM pg_event_trigger WHERE evtname = 'reeve_refuse_ddl') THEN
        ALTER EXTENSION plpgsql DROP EVENT TRIGGER reeve_refuse_ddl;
        DROP EVENT TRIGGER reeve_refuse_ddl;
    END IF;
END $reeve$;
DROP FUNCTION IF EXISTS pg_catalog.reeve_refuse_ddl()
