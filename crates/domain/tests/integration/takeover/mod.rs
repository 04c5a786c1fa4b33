//! Tests of the plan for taking over a running server.

mod plan;
mod rules;

/// The rules of Debian's `pg_hba.conf`.
const DEBIAN_HBA: &str = "\
# Database administrative login by Unix domain socket
local   all             postgres                                peer

local   all             all                                     peer
host    all             all             127.0.0.1/32            scram-sha-256
host    all             all             ::1/128                 scram-sha-256
local   replication     all                                     peer
host    replication     all             127.0.0.1/32            scram-sha-256
host    replication     all             ::1/128                 scram-sha-256
";
