-- Moves the function of release 0.2 out of pg_catalog. Its triggers follow it, so no table is locked.
DO $reeve$ BEGIN
    IF to_regproc('pg_catalog.reeve_refuse_growth') IS NULL THEN
        RETURN;
    ELSIF to_regproc('_reeve_agent.quota_refuse_growth') IS NULL THEN
        ALTER FUNCTION pg_catalog.reeve_refuse_growth() SET SCHEMA _reeve_agent;
        ALTER FUNCTION _reeve_agent.reeve_refuse_growth() RENAME TO quota_refuse_growth;
    ELSE
        -- Both functions exist: an agent of release 0.2 became the primary again after an earlier conversion.
        DROP FUNCTION pg_catalog.reeve_refuse_growth() CASCADE;
    END IF;
END $reeve$
