-- What a tenant's database may not hold, as (kind, name). $1: the allowed extensions. An object that the provider has
-- put into every database does not count, as in the isolation check.
WITH this AS (SELECT oid FROM pg_database WHERE datname = current_database())
SELECT kind, name FROM (
    SELECT 'extension', extname::text, extowner, oid FROM pg_extension WHERE extname <> ALL ($1)
    UNION ALL SELECT 'event trigger', evtname, evtowner, oid FROM pg_event_trigger
    UNION ALL SELECT 'foreign server', srvname, srvowner, oid FROM pg_foreign_server
    UNION ALL SELECT 'foreign data wrapper', fdwname, fdwowner, oid FROM pg_foreign_data_wrapper
    UNION ALL SELECT 'untrusted language', lanname, lanowner, oid FROM pg_language
        WHERE NOT lanpltrusted AND lanname NOT IN ('internal', 'c')
    UNION ALL SELECT 'function in C', p.oid::regprocedure::text, proowner, p.oid FROM pg_proc p JOIN pg_language l ON l.oid = prolang
        WHERE p.oid >= 16384 AND lanname IN ('internal', 'c') AND prokind <> 'a'
            AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid) = (p.tableoid, p.oid) AND deptype IN ('e', 'i'))
    UNION ALL SELECT 'definer of an extension', p.oid::regprocedure::text, proowner, p.oid FROM pg_proc p
        WHERE prosecdef AND p.oid >= 16384
            AND EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (p.tableoid, p.oid, 'e'))
) AS found (kind, name, owner, id), this
WHERE pg_has_role(owner, 'USAGE') OR kind = 'extension' AND id > this.oid
UNION ALL SELECT 'reserved publication', pubname FROM pg_publication WHERE pubname ~ '^reeve_(cdc|move)_'
-- A subscription gives its slot and its session the same name. Other consumers accept a table that is new to them.
UNION ALL SELECT 'subscriber of all tables', slot_name FROM pg_replication_slots s JOIN pg_stat_replication r ON r.pid = s.active_pid
    WHERE s.database = current_database() AND r.application_name = s.slot_name::text
        AND EXISTS (SELECT FROM pg_publication WHERE puballtables)
UNION ALL SELECT 'subscription', subname FROM pg_subscription, this WHERE subdbid = this.oid
UNION ALL SELECT 'reserved schema', nspname FROM pg_namespace WHERE nspname IN ('_reeve', '_reeve_agent')
UNION ALL SELECT 'large objects', '' WHERE EXISTS (SELECT FROM pg_largeobject_metadata)
UNION ALL SELECT 'open lookup', oid::regprocedure::text FROM ({lookups}) AS f WHERE is_open
