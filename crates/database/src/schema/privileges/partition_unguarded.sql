-- Whether the database lacks the event trigger, although a function could add a descendant that must be closed.
WITH parents AS MATERIALIZED (
    $parents
)
SELECT NOT EXISTS (SELECT FROM pg_event_trigger WHERE evtname = 'reeve_partitions') AND EXISTS (TABLE parents) AND (
    ARRAY(SELECT id FROM parents) && ARRAY(SELECT oid FROM pg_class WHERE relkind = 'p' OR relkind = 'r' AND relhassubclass)
    OR EXISTS (SELECT FROM pg_proc WHERE oid >= 16384 AND prosrc ~* '[[:<:]]inherits[[:space:]]*[(]'))
