//! Tests pgvector throughout a tenant's life cycle.

use anyhow::Result;

use crate::migrations::extensions::through_a_tenants_life;
use crate::migrations::fixture::conda;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pgvector_works_throughout_the_tenant_lifecycle() -> Result<()> {
    let Some(bin) = conda(&["pgvector", "postgresql=18", "pgvector"])? else {
        return Ok(reeve_support::skip("install micromamba")?);
    };
    let file = "CREATE EXTENSION vector; CREATE TABLE note (id int, meaning vector(2));
        CREATE INDEX ON note USING hnsw (meaning vector_l2_ops); INSERT INTO note VALUES (1, '[1,1]'), (2, '[9,9]');";
    through_a_tenants_life(
        &bin,
        "vector",
        file,
        "SELECT concat(id = 2) FROM note ORDER BY meaning <-> '[8,8]' LIMIT 1",
    )
    .await
}
