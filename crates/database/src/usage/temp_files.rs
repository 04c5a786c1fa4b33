//! Measures the temporary files that running statements hold. A file's name has the pid of the session that made it.

use reeve_domain::group::usage::Report;

use super::unsigned;
use crate::error::Error;
use crate::server::Server;

/// Parallel statements keep their files in subfolders, which `pg_ls_tmpdir` skips. Only a superuser can list those.
const WITH_SUBFOLDERS: &str = "
    SELECT name, (pg_stat_file(concat_ws('/', 'base/pgsql_tmp', name, part), true)).size
    FROM pg_ls_dir('base/pgsql_tmp', true, false) AS name
    LEFT JOIN LATERAL (SELECT pg_ls_dir('base/pgsql_tmp/' || name, true, false) WHERE name LIKE '%fileset')
        AS shared (part) ON true
    UNION ALL SELECT name, size FROM pg_tablespace t, pg_ls_tmpdir(t.oid) WHERE spcname NOT IN ('pg_global', 'pg_default')";
const WITHOUT_SUBFOLDERS: &str =
    "SELECT name, size FROM pg_tablespace t, pg_ls_tmpdir(t.oid) WHERE spcname <> 'pg_global'";
const BY_DATABASE: &str = "SELECT a.datname::text, coalesce(sum(f.size), 0)::bigint FROM ({files}) f \
    JOIN pg_stat_activity a ON a.pid::text = substring(f.name FROM '^pgsql_tmp([0-9]+)') \
    WHERE a.datname IS NOT NULL GROUP BY 1";

/// Sets `temp_file_bytes` of each database in the report. After an error, the figures stay unset.
pub async fn fill(server: &Server, report: &mut Report) -> Result<(), Error> {
    let files = if server.is_external() { WITHOUT_SUBFOLDERS } else { WITH_SUBFOLDERS };
    let query = sqlx::query_as(sqlx::AssertSqlSafe(BY_DATABASE.replace("{files}", files)));
    let rows: Vec<(String, i64)> = query.fetch_all(server).await?;
    for load in report.databases.values_mut() {
        load.temp_file_bytes = Some(0);
    }
    for (database, bytes) in rows {
        if let Some(load) = server.tenant_served_from(&database).and_then(|id| report.databases.get_mut(&id))
        {
            load.temp_file_bytes = Some(unsigned(bytes));
        }
    }
    Ok(())
}
