//! Creates and drops the agent's own functions, tables and event triggers in a tenant's database.
//!
//! These objects are in a schema that tenants cannot use. The schema and its objects are made members of the extension
//! `plpgsql`, so that `pg_dump` leaves them out. Each feature, such as freezes or quotas, has its own name prefix.
//!
//! The agent also adds triggers to the tenant's tables. These triggers cannot be extension members, so `pg_dump`
//! includes them, and Reeve removes them from the dump afterwards. Reeve's catalog queries skip these triggers too:
//! the queries ignore every trigger whose function is an extension member.

/// The schema's name.
pub(crate) const NAME: &str = "_reeve_agent";
/// The SQLSTATE with which [`create`] fails if the tenant has its own schema called [`NAME`].
pub(crate) const NAME_IS_TAKEN: &str = "42939";

/// The functions that are called by the agent's triggers on a tenant's tables.
pub(crate) const FREEZE_TRIGGER: &str = "freeze_refuse_write";
pub(crate) const QUOTA_TRIGGER: &str = "quota_refuse_growth";

const CREATE_SCHEMA: &str = "DO $reeve$ BEGIN
    IF to_regnamespace('_reeve_agent') IS NULL THEN
        -- Keeps two sessions from creating the schema at once. Tenants cannot lock this catalog to block us.
        LOCK TABLE pg_event_trigger IN SHARE UPDATE EXCLUSIVE MODE;
    END IF;
    IF to_regnamespace('_reeve_agent') IS NULL THEN
        CREATE SCHEMA _reeve_agent;
        ALTER EXTENSION plpgsql ADD SCHEMA _reeve_agent;
    ELSIF (SELECT nspowner FROM pg_namespace WHERE nspname = '_reeve_agent') <> current_user::regrole THEN
        RAISE reserved_name USING MESSAGE = 'the schema _reeve_agent is reserved for Reeve; rename yours in a migration';
    END IF;
END $reeve$";

/// Takes over the schema and its objects from an earlier account of the agent. Only a superuser can add a schema to
/// `plpgsql`, so this cannot be a tenant's schema.
pub(crate) const TAKE_OVER: &str = "DO $reeve$ DECLARE one text; BEGIN
    FOR one IN SELECT name FROM pg_namespace n, LATERAL (
            SELECT 'SCHEMA _reeve_agent', nspowner
            UNION ALL SELECT 'EVENT TRIGGER ' || quote_ident(evtname), evtowner
                FROM pg_event_trigger JOIN pg_proc f ON f.oid = evtfoid WHERE pronamespace = n.oid
            UNION ALL SELECT 'FUNCTION ' || oid::regprocedure, proowner FROM pg_proc WHERE pronamespace = n.oid
            UNION ALL SELECT 'TABLE ' || oid::regclass, relowner FROM pg_class WHERE relnamespace = n.oid AND relkind = 'r'
        ) AS objects (name, owner)
        WHERE nspname = '_reeve_agent' AND owner = nspowner AND nspowner <> current_user::regrole
            AND EXISTS (SELECT FROM pg_depend JOIN pg_extension e ON (e.tableoid, e.oid) = (refclassid, refobjid)
                WHERE (classid, objid, deptype, extname) = (n.tableoid, n.oid, 'e', 'plpgsql'))
    LOOP
        EXECUTE format('ALTER %s OWNER TO CURRENT_USER', one);
    END LOOP;
END $reeve$";

/// Lists the objects in the agent's schema. `rank` is the order in which to drop them. Event triggers come first,
/// because they depend on functions.
const OBJECTS: &str = "SELECT name FROM (
        SELECT 1, 'EVENT TRIGGER ' || quote_ident(evtname), proname, pronamespace, e.tableoid, e.oid
            FROM pg_event_trigger e JOIN pg_proc f ON f.oid = evtfoid
        UNION ALL SELECT 2, 'FUNCTION ' || oid::regprocedure, proname, pronamespace, tableoid, oid FROM pg_proc
        UNION ALL SELECT 3, 'TABLE ' || oid::regclass, relname, relnamespace, tableoid, oid FROM pg_class WHERE relkind = 'r'
    ) AS objects (rank, name, short_name, schema, class, id)
    WHERE schema = (SELECT oid FROM pg_namespace WHERE nspname = '_reeve_agent' AND nspowner = current_user::regrole)";

/// SQL that creates the schema if needed, runs `script`, and makes the script's objects extension members. The script
/// must create or replace objects whose names begin with `prefix`.
pub(crate) fn create(prefix: &str, script: &str) -> String {
    format!(
        "{CREATE_SCHEMA}; {script};
        DO $reeve$ DECLARE one text; BEGIN
            FOR one IN {OBJECTS} AND starts_with(short_name, '{prefix}')
                AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (class, id, 'e'))
            LOOP
                EXECUTE 'ALTER EXTENSION plpgsql ADD ' || one;
            END LOOP;
        END $reeve$"
    )
}

/// SQL that drops the objects whose names begin with `prefix`, and the triggers that call them. The empty
/// schema stays.
pub(crate) fn remove(prefix: &str) -> String {
    format!(
        "DO $reeve$ DECLARE one text; BEGIN
            FOR one IN {OBJECTS} AND starts_with(short_name, '{prefix}') ORDER BY rank LOOP
                EXECUTE 'ALTER EXTENSION plpgsql DROP ' || one;
                EXECUTE concat('DROP ', one, CASE WHEN starts_with(one, 'FUNCTION ') THEN ' CASCADE' END);
            END LOOP;
        END $reeve$"
    )
}

/// SQL that adds a trigger to each of the tenant's relations of the given `kinds`. The trigger calls `function` before
/// the given `events`.
///
/// Each partition needs its own trigger.
///
/// A table's owner can drop, disable or rename the trigger, or give its name to another trigger. But the owner cannot
/// create a trigger that calls `function`. So the SQL recognizes the agent's triggers by their function, not by their
/// name. Running the SQL again recreates missing triggers and enables disabled ones.
pub(crate) fn add_triggers(function: &str, events: &str, kinds: &str) -> String {
    format!(
        "DO $reeve$ DECLARE one record; free text; BEGIN
            FOR one IN SELECT c.oid::regclass AS relation, t.tgname FROM pg_class c
                LEFT JOIN pg_trigger t ON t.tgrelid = c.oid AND t.tgfoid = '_reeve_agent.{function}'::regproc
                WHERE c.relkind IN ({kinds}) AND c.relpersistence <> 't' AND c.oid >= 16384
                    AND c.relnamespace NOT IN ('pg_catalog'::regnamespace, '_reeve_agent'::regnamespace)
                    AND (t.oid IS NULL OR t.tgenabled NOT IN ('O', 'A'))
            LOOP
                IF one.tgname IS NOT NULL THEN
                    EXECUTE format('ALTER TABLE ONLY %s ENABLE TRIGGER %I', one.relation, one.tgname);
                    CONTINUE;
                END IF;
                free := 'reeve_{function}';
                WHILE EXISTS (SELECT FROM pg_trigger WHERE tgrelid = one.relation AND tgname = free) LOOP
                    free := 'reeve_{function}_' || left(gen_random_uuid()::text, 8);
                END LOOP;
                EXECUTE format('CREATE TRIGGER %I BEFORE {events} ON %s
                    FOR EACH STATEMENT EXECUTE FUNCTION _reeve_agent.{function}()', free, one.relation);
            END LOOP;
        END $reeve$"
    )
}

/// Whether this statement from a dump creates one of the triggers that [`add_triggers`] adds.
pub(crate) fn is_own_trigger(create: &str) -> bool {
    let create = create.replace('"', "");
    [FREEZE_TRIGGER, QUOTA_TRIGGER].iter().any(|function| {
        create.contains(&format!(" FOR EACH STATEMENT EXECUTE FUNCTION {NAME}.{function}();"))
    })
}
