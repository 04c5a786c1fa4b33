-- What release 0.3 ran to block the growth of a database.
DO $reeve$ BEGIN
    IF to_regnamespace('_reeve_agent') IS NULL THEN
        -- Two features may be the first at once. Tenants cannot lock a catalog that they may not write.
        LOCK TABLE pg_event_trigger IN SHARE UPDATE EXCLUSIVE MODE;
    END IF;
    IF to_regnamespace('_reeve_agent') IS NULL THEN
        CREATE SCHEMA _reeve_agent;
        ALTER EXTENSION plpgsql ADD SCHEMA _reeve_agent;
    ELSIF (SELECT nspowner FROM pg_namespace WHERE nspname = '_reeve_agent') <> current_user::regrole THEN
        RAISE reserved_name USING MESSAGE = 'the schema _reeve_agent is reserved for Reeve; rename yours in a migration';
    END IF;
END $reeve$;
-- Refuses the inserts and updates of the tenant's own and personal logins. Migrations still run, and so does what a delete causes through
-- foreign keys and triggers.
CREATE OR REPLACE FUNCTION _reeve_agent.quota_refuse_growth() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF pg_trigger_depth() = 1 AND session_user ~ '^t_[0-9a-f]{12}_(a|b|rw[0-9a-f]{12})$' THEN
        RAISE configuration_limit_exceeded USING MESSAGE = 'the database has reached its size quota',
            HINT = 'Reads and deletes still work. Delete data, or ask for a larger quota.';
    END IF;
    RETURN NULL;
END $$;
-- This owner shows in the shared catalog pg_shdepend, so one query finds all blocked databases.
ALTER FUNCTION _reeve_agent.quota_refuse_growth() OWNER TO ctl_owner;
DO $reeve$ DECLARE one text; BEGIN
            FOR one IN SELECT name FROM (
        SELECT 1, 'EVENT TRIGGER ' || quote_ident(evtname), proname, pronamespace, e.tableoid, e.oid
            FROM pg_event_trigger e JOIN pg_proc f ON f.oid = evtfoid
        UNION ALL SELECT 2, 'FUNCTION ' || oid::regprocedure, proname, pronamespace, tableoid, oid FROM pg_proc
        UNION ALL SELECT 3, 'TABLE ' || oid::regclass, relname, relnamespace, tableoid, oid FROM pg_class WHERE relkind = 'r'
    ) AS objects (rank, name, short_name, schema, class, id)
    WHERE schema = (SELECT oid FROM pg_namespace WHERE nspname = '_reeve_agent' AND nspowner = current_user::regrole) AND starts_with(short_name, 'quota_')
                AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (class, id, 'e'))
            LOOP
                EXECUTE 'ALTER EXTENSION plpgsql ADD ' || one;
            END LOOP;
        END $reeve$;
DO $reeve$ DECLARE one record; free text; BEGIN
            FOR one IN SELECT c.oid::regclass AS relation, t.tgname FROM pg_class c
                LEFT JOIN pg_trigger t ON t.tgrelid = c.oid AND t.tgfoid = '_reeve_agent.quota_refuse_growth'::regproc
                WHERE c.relkind IN ('r', 'p', 'v') AND c.relpersistence <> 't' AND c.oid >= 16384
                    AND c.relnamespace NOT IN ('pg_catalog'::regnamespace, '_reeve_agent'::regnamespace)
                    AND (t.oid IS NULL OR t.tgenabled NOT IN ('O', 'A'))
            LOOP
                IF one.tgname IS NOT NULL THEN
                    EXECUTE format('ALTER TABLE ONLY %s ENABLE TRIGGER %I', one.relation, one.tgname);
                    CONTINUE;
                END IF;
                free := 'reeve_quota_refuse_growth';
                WHILE EXISTS (SELECT FROM pg_trigger WHERE tgrelid = one.relation AND tgname = free) LOOP
                    free := 'reeve_quota_refuse_growth_' || left(gen_random_uuid()::text, 8);
                END LOOP;
                EXECUTE format('CREATE TRIGGER %I BEFORE INSERT OR UPDATE ON %s
                    FOR EACH STATEMENT EXECUTE FUNCTION _reeve_agent.quota_refuse_growth()', free, one.relation);
            END LOOP;
        END $reeve$;
