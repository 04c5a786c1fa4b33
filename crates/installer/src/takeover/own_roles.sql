-- Sets `suffix`, which ends the names of the claim's roles and of the canary database, and `roles`, a list of Reeve's
-- roles that exist. `claim` is the end of the claim's comment, and `kept` is a role that existed before the takeover.
SELECT coalesce(min(substr(rolname, 9)), '_none') AS suffix FROM pg_roles
WHERE rolname ~ '^ctl_mark_[0-9a-f]{8}$' AND :'claim' <> ''
    AND right(shobj_description(oid, 'pg_authid'), length(:'claim')) = :'claim' \gset
SELECT coalesce(string_agg(rolname, ','), '') AS roles, count(*) > 0 AS has_roles FROM pg_roles
WHERE rolname <> :'kept' AND rolname IN ('ctl_agent', 'ctl_audit', 'ctl_dump', 'ctl_load', 'ctl_move',
    'ctl_replicator', 'ctl_standby', 'ctl_owner' || :'suffix', 'ctl_mark' || :'suffix')
    -- The marker role is a member of each role that Reeve made for a tenant.
    OR rolname ~ '^t_[0-9a-f]{12}[0-9a-z_]*$'
        AND oid IN (SELECT roleid FROM pg_auth_members WHERE member = to_regrole('ctl_mark' || :'suffix')) \gset
