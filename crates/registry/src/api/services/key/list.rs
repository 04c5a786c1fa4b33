//! Builds the ListKeys response: the keys, and the progress of the latest change to the key ring.

use reeve_convert::time;
use reeve_domain::State;
use reeve_domain::cluster::keys::{self, Kind, Provider, needs};
use reeve_proto::v1;

pub(super) fn of(state: &State) -> v1::ListKeysResponse {
    let (ring, secrets) = (state.keys.ring.as_deref(), needs::secrets_quickly(state));
    let all = needs::with_secrets(state, &secrets);
    let listed = all.iter().enumerate().map(|(at, (key, needs))| v1::RingKey {
        id: key.id.clone(),
        kind: key.kind.as_str().to_owned(),
        current: all[at + 1..].iter().all(|(later, _)| later.kind != key.kind),
        create_time: (key.generation > 0).then(|| time::timestamp(key.created)),
        needed_by: needs.clone(),
        retire_time: None,
    });
    let retired = state.keys.retired.iter().map(|(id, at)| {
        let kind = [Kind::Wal, Kind::Backup].into_iter().find(|kind| id.starts_with(kind.as_str()));
        v1::RingKey {
            id: id.clone(),
            kind: kind.unwrap_or(Kind::Root).as_str().to_owned(),
            retire_time: Some(time::timestamp(*at)),
            ..Default::default()
        }
    });
    let unknown = secrets.iter().filter(|(id, _)| all.iter().all(|(key, _)| key.id != **id));
    let unknown = unknown
        .map(|(id, count)| format!("{count} secrets are encrypted with key {id}, which is not in the ring"));
    let unreadable = state.backup_stores.values().filter_map(|store| {
        let count = state.keys.report_of(store).map(|report| report.unreadable).filter(|count| *count > 0)?;
        Some(format!(
            "store {} has {count} tenant keys that are damaged or belong to another cluster",
            store.name
        ))
    });
    let restored = state.was_restored().then(|| {
        "the registry was restored from a backup. WAL archives and keys created after that backup are not checked. \
         The registry's provider and recovery key may be older than the ones in your safe; \
         test your key file with `reeve key check FILE`"
            .to_owned()
    });
    let first_file = Provider::first_file(keys::first_id(state));
    let provider = ring.map_or(&first_file, |ring| &ring.provider);
    let recovery = ring.and_then(|ring| ring.recovery.as_ref());
    v1::ListKeysResponse {
        keys: listed.chain(retired).collect(),
        provider: provider.to_string(),
        first_file: *provider == first_file,
        recovery_key_id: recovery.map(|recovery| recovery.id.clone()).unwrap_or_default(),
        generation: ring.map_or(0, |ring| ring.generation),
        pending_generation: state.keys.pending.as_ref().map_or(0, |ring| ring.generation),
        waiting_for: needs::waiting_for(state, &secrets),
        provider_failures: keys::provider_check::failures(state),
        key_files: needs::key_files(state),
        warnings: unknown.chain(unreadable).chain(needs::needed_files(state)).chain(restored).collect(),
        rotate_every: state.keys.schedule.map(|schedule| time::millis(schedule.every_ms)),
        next_rotation_time: keys::next_rotation(state).map(time::timestamp),
    }
}
