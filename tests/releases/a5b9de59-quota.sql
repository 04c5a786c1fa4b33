-- Refuses the inserts and updates of the tenant's own and personal logins. Migrations still run, and so does what a delete causes through
-- foreign keys and triggers. pg_dump leaves all of it out: functions in pg_catalog, and internal triggers.
CREATE OR REPLACE FUNCTION pg_catalog.reeve_refuse_growth() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF pg_trigger_depth() = 1 AND session_user ~ '^t_[0-9a-f]{12}_(a|b|rw[0-9a-f]{12})$' THEN
        RAISE configuration_limit_exceeded USING MESSAGE = 'the database has reached its size quota',
            HINT = 'Reads and deletes still work. Delete data, or ask for a larger quota.';
    END IF;
    RETURN NULL;
END $$;
-- This owner shows in the shared catalog pg_shdepend, so one query finds all blocked databases.
ALTER FUNCTION pg_catalog.reeve_refuse_growth() OWNER TO ctl_owner;

DO $$ DECLARE one regclass; BEGIN
    FOR one IN SELECT c.oid FROM pg_class c WHERE c.relkind IN ('r', 'p', 'v') AND c.relpersistence <> 't' AND c.oid >= 16384
        AND c.relnamespace <> 'pg_catalog'::regnamespace
        AND NOT EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = c.oid AND t.tgfoid = 'pg_catalog.reeve_refuse_growth'::regproc)
    LOOP
        EXECUTE format('CREATE TRIGGER reeve_refuse_growth BEFORE INSERT OR UPDATE ON %s
            FOR EACH STATEMENT EXECUTE FUNCTION pg_catalog.reeve_refuse_growth()', one);
    END LOOP;
END $$;
UPDATE pg_trigger SET tgisinternal = true WHERE tgfoid = 'pg_catalog.reeve_refuse_growth'::regproc AND NOT tgisinternal
