-- Begins a statement. `leftover` has the databases that Reeve made or renamed for a tenant, such as
-- the one that a move leaves behind. An adopted database has its own name, so it is never among them.
WITH leftover AS (
    SELECT datname, datallowconn, datistemplate FROM pg_database
    WHERE datdba = to_regrole('ctl_owner' || :'suffix') AND datname ~ '^t_[0-9a-f]{12}(_(old|new)_[0-9a-f]{16})?$')
