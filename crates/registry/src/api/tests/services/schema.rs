//! Tests of SchemaService. An admin pushes a schema, and an agent may fetch the schema but not push it.

use reeve_domain::digest;
use reeve_domain::schema::CHUNK_BYTES_MAX;
use reeve_proto::v1::schema_service_client::SchemaServiceClient;

use crate::api::tests::*;

fn hash(chunk: &[u8]) -> Vec<u8> {
    digest::of_bytes(&[chunk]).to_vec()
}

/// A request that pushes one migration. The migration's file consists of `chunks`.
pub(crate) fn push_of(chunks: &[Vec<u8>]) -> v1::PushSchemaRequest {
    let file = v1::SchemaFile {
        path: "1_init.sql".into(),
        checksum: digest::hex(&hash(&chunks.concat())),
        size_bytes: 1,
        chunk_hashes: chunks.iter().map(|chunk| hash(chunk)).collect(),
    };
    v1::PushSchemaRequest {
        request_id: id(),
        channel: "shop".into(),
        layout: "numbered".into(),
        versions: vec![v1::SchemaMigration { name: "1_init".into(), file: Some(file), ..Default::default() }],
        ..Default::default()
    }
}

#[tokio::test]
async fn an_agent_fetches_the_schema_that_an_admin_pushed() {
    let world = TestNode::founded().await;
    let mut admin = SchemaServiceClient::new(world.channel_as(ADMIN));
    let mut agent = SchemaServiceClient::new(join_agent(&world, "vn-1").await);
    let chunks: Vec<Vec<u8>> = (0..5).map(|byte| vec![byte; CHUNK_BYTES_MAX]).collect();
    let get = || v1::GetSchemaRequest { channel: "shop".into(), ..Default::default() };

    let dry_run = v1::PushSchemaRequest { validate_only: true, ..push_of(&chunks) };
    let plan = admin.push_schema(dry_run).await.unwrap().into_inner();
    assert_eq!((plan.missing_chunk_hashes.len(), plan.changed), (5, true));
    assert_eq!(reason(&admin.push_schema(push_of(&chunks)).await.unwrap_err()), "BAD_FIELD");
    assert_eq!(reason(&agent.get_schema(get()).await.unwrap_err()), "SCHEMA_NOT_FOUND");

    for batch in chunks.chunks(3) {
        let upload =
            v1::UploadSchemaChunksRequest { request_id: id(), chunks: batch.to_vec(), validate_only: false };
        admin.upload_schema_chunks(upload).await.unwrap();
    }
    assert_eq!(reason(&agent.push_schema(push_of(&chunks)).await.unwrap_err()), "PERMISSION_DENIED");
    let pushed = admin.push_schema(push_of(&chunks)).await.unwrap().into_inner();
    assert_eq!(pushed.added_versions, ["1_init"]);

    let channel = agent.get_schema(get()).await.unwrap().into_inner().schema.unwrap();
    assert_eq!(channel.revision, world.state().revision.0);
    let hashes = channel.versions[0].file.clone().unwrap().chunk_hashes;
    // A response holds at most 1 MiB, which is four of these chunks.
    for (from, to) in [(0, 4), (4, 5)] {
        let hashes = hashes[from..].to_vec();
        let fetched = agent.get_schema_chunks(v1::GetSchemaChunksRequest { hashes }).await;
        assert!(fetched.unwrap().into_inner().chunks == chunks[from..to]);
    }
}
