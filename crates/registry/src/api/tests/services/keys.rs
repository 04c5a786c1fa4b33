//! Tests of key changes. Each change has a dry run, and some changes need proof that the caller has the root key.

use reeve_convert::key::recovery_subject;
use reeve_keys::{KeyRing, RecoveryKey, RootKey};
use reeve_proto::v1::key_service_client::KeyServiceClient;

use crate::api::tests::dry_run::dry_run_then_apply;
use crate::api::tests::*;

#[tokio::test]
async fn key_changes_have_dry_runs_and_setting_a_recovery_key_needs_the_root_key() {
    let world = TestNode::founded().await;
    let mut keys = KeyServiceClient::new(world.channel_as(ADMIN));
    let rotate = v1::RotateKeyRequest { root: true, ..Default::default() };
    dry_run_then_apply!(world, keys.rotate_key(rotate));
    let cancel = v1::CancelKeyChangeRequest::default();
    dry_run_then_apply!(world, keys.cancel_key_change(cancel));
    let schedule = v1::SetKeyScheduleRequest {
        rotate_every: Some(prost_types::Duration { seconds: 86_400, nanos: 0 }),
        ..Default::default()
    };
    dry_run_then_apply!(world, keys.set_key_schedule(schedule));

    let public_key = RecoveryKey::generate().unwrap().public().to_vec();
    let with_proof = |root: u8, subject: &[u8]| v1::SetRecoveryKeyRequest {
        request_id: id(),
        public_key: public_key.clone(),
        proof: KeyRing::from(RootKey::new(&[root; 32])).proof(&recovery_subject(subject)),
        ..Default::default()
    };
    for wrong in [with_proof(6, &public_key), with_proof(5, &[9; 32])] {
        let refused = keys.set_recovery_key(wrong).await.unwrap_err();
        assert!(refused.message().contains("proof"), "{refused:?}");
    }
    dry_run_then_apply!(world, keys.set_recovery_key(with_proof(5, &public_key)));
}
