-- After a crash or a failover, a sequence continues up to 32 values ahead, which would look like a write. To prevent
-- that, run a no-op ALTER SEQUENCE. It writes the sequence's exact value to the WAL, discards the values that sessions
-- have cached, and locks the sequence until the commit.
DO $reeve$ DECLARE one record; BEGIN
    FOR one IN SELECT seqrelid::regclass AS name, seqcache FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid
        WHERE relpersistence <> 't'
    LOOP
        EXECUTE format('ALTER SEQUENCE %s CACHE %s', one.name, one.seqcache);
    END LOOP;
END $reeve$;
INSERT INTO _reeve_agent.freeze_recorded SELECT * FROM _reeve_agent.freeze_state()
