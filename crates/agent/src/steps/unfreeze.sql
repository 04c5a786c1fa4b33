-- Removes what freeze.sql added, if it is there.
UPDATE pg_proc SET prolang = (SELECT oid FROM pg_language WHERE lanname = 'internal'),
    prosrc = (ARRAY['nextval_oid', 'setval_oid', 'setval3_oid'])[pronargs]
WHERE pronamespace = 'pg_catalog'::regnamespace AND starts_with(prosrc, 'SELECT pg_catalog.reeve_refuse_sequence');
DROP FUNCTION IF EXISTS pg_catalog.reeve_refuse_sequence(regclass, bigint, boolean);

-- Never with CASCADE, which would drop the extension, and with it the tenant's functions.
DO $$ BEGIN
    IF EXISTS (SELECT FROM pg_event_trigger WHERE evtname = 'reeve_refuse_ddl') THEN
        ALTER EXTENSION plpgsql DROP EVENT TRIGGER reeve_refuse_ddl;
        DROP EVENT TRIGGER reeve_refuse_ddl;
    END IF;
END $$;
DROP FUNCTION IF EXISTS pg_catalog.reeve_refuse_ddl()
