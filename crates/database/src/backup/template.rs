//! Dumps a template database as SQL that any tenant's migration role can load.

use reeve_domain::TenantId;
use reeve_schema::limits::FILE_BYTES_MAX;
use tokio::io::AsyncReadExt;

use super::dump::{self, dump_failed};
use crate::error::Error;
use crate::roles;
use crate::schema::privileges;
use crate::server::Server;

/// Returns the dump. Fails if the dump is too large, or if it contains the name of the template's database.
pub async fn dump(server: &Server, template: &TenantId) -> Result<Vec<u8>, Error> {
    let database = template.as_str();
    roles::admit_dump(server, database).await?;
    let args = ["--format=plain", "--no-owner", "--no-privileges", "--exclude-schema=_reeve"];
    // A template has no change stream and never moves, so all of its publications are the migrations'.
    let (pg_dump, output) = dump::start_with_publications(server, database, &args)?;
    let mut sql = Vec::new();
    output.take(FILE_BYTES_MAX + 1).read_to_end(&mut sql).await?;
    if sql.len() as u64 > FILE_BYTES_MAX {
        let why = format!(
            "the template's dump has more than {} MiB; load bulk data after a tenant is created",
            FILE_BYTES_MAX >> 20
        );
        return Err(Error::permanent("TEMPLATE", why));
    }
    pg_dump.wait().await.map_err(dump_failed)?;
    if let Some(at) = memchr::memmem::find(&sql, database.as_bytes()) {
        let before = String::from_utf8_lossy(&sql[..at]);
        let header = before.lines().rfind(|line| line.starts_with("-- ") && line.contains("Name: "));
        let object = header.and_then(|line| line.split_once("Name: ")?.1.split(';').next());
        let why = format!(
            "the migrations stored the name of the database or of one of its roles in {}, and that name would be \
             wrong in a new tenant; look the name up at run time, and create policies TO PUBLIC",
            object.unwrap_or("an object")
        );
        return Err(Error::permanent("TEMPLATE", why));
    }
    sql.extend(privileges::revoked(server, template).await?.into_bytes());
    Ok(sql)
}
