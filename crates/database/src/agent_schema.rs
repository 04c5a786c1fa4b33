//! Creates and drops the agent's own functions, tables and event triggers in a tenant's database.
//!
//! They are in a schema that tenants cannot use. The schema and its objects are members of the extension `plpgsql`,
//! because `pg_dump` leaves out an extension's members. Each feature's names begin with a prefix of its own.

/// The schema's name.
pub(crate) const NAME: &str = "_reeve_agent";

const CREATE_SCHEMA: &str = "DO $reeve$ BEGIN
    IF to_regnamespace('_reeve_agent') IS NULL THEN
        CREATE SCHEMA _reeve_agent;
        ALTER EXTENSION plpgsql ADD SCHEMA _reeve_agent;
    ELSIF (SELECT nspowner FROM pg_namespace WHERE nspname = '_reeve_agent') <> current_user::regrole THEN
        RAISE reserved_name USING MESSAGE = 'the schema _reeve_agent is reserved for Reeve; rename yours in a migration';
    END IF;
END $reeve$";

/// Event triggers come first, since they depend on the functions.
const OBJECTS: &str = "SELECT name FROM (
        SELECT 1, 'EVENT TRIGGER ' || quote_ident(evtname), proname, pronamespace
            FROM pg_event_trigger JOIN pg_proc f ON f.oid = evtfoid
        UNION ALL SELECT 2, 'FUNCTION ' || oid::regprocedure, proname, pronamespace FROM pg_proc
        UNION ALL SELECT 3, 'TABLE ' || oid::regclass, relname, relnamespace FROM pg_class WHERE relkind = 'r'
    ) AS objects (rank, name, short_name, schema)
    WHERE schema = (SELECT oid FROM pg_namespace WHERE nspname = '_reeve_agent' AND nspowner = current_user::regrole)";

/// SQL that runs `script`, which creates all the objects whose names begin with `prefix`.
pub(crate) fn create(prefix: &str, script: &str) -> String {
    format!(
        "{CREATE_SCHEMA}; {script};
        DO $reeve$ DECLARE one text; BEGIN
            FOR one IN {OBJECTS} AND starts_with(short_name, '{prefix}') LOOP
                EXECUTE 'ALTER EXTENSION plpgsql ADD ' || one;
            END LOOP;
        END $reeve$"
    )
}

/// SQL that drops the objects whose names begin with `prefix`, if there are any. The empty schema stays.
pub(crate) fn remove(prefix: &str) -> String {
    format!(
        "DO $reeve$ DECLARE one text; BEGIN
            FOR one IN {OBJECTS} AND starts_with(short_name, '{prefix}') ORDER BY rank LOOP
                EXECUTE 'ALTER EXTENSION plpgsql DROP ' || one;
                EXECUTE 'DROP ' || one;
            END LOOP;
        END $reeve$"
    )
}
