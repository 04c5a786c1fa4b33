-- Gives everything that Reeve's roles own to the bootstrap superuser, and revokes their privileges. Drops no object,
-- because the roles own none by then.
SELECT rolname AS heir FROM pg_roles WHERE oid = 10 \gset
\if :has_roles
BEGIN;
REASSIGN OWNED BY :roles TO :"heir";
DROP OWNED BY :roles;
COMMIT;
\endif
