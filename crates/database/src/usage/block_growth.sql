-- Refuses inserts and updates by the application's logins, old or new, and by personal logins. Migrations still run.
-- So do writes that a delete causes through foreign keys or triggers.
CREATE OR REPLACE FUNCTION _reeve_agent.quota_refuse_growth() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF pg_trigger_depth() = 1 AND (session_user ~ '^t_[0-9a-f]{12}_(a|b|rw[0-9a-f]{12})$'{or_old_login}) THEN
        RAISE configuration_limit_exceeded USING MESSAGE = 'the database has reached its size quota',
            HINT = 'Reads and deletes still work. Delete data, or ask for a larger quota.';
    END IF;
    RETURN NULL;
END $$;
-- Objects of this owner are listed in the shared catalog pg_shdepend, so one query finds all blocked databases.
ALTER FUNCTION _reeve_agent.quota_refuse_growth() OWNER TO {owner}
