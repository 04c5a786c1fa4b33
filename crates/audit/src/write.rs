//! Copies the registry's new records to the store, and then writes the checkpoint that covers them.
//!
//! The writer looks for the previous checkpoint in the store, because the registry's `State` can be out of date.
//! Another leader may have written a checkpoint and failed to record it in `State`. Also, after a registry is restored
//! from a backup, its `State` lacks the checkpoints that were written after the backup.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::{StreamExt, TryStreamExt, stream};
use reeve_domain::audit::{Head, Record};
use reeve_domain::digest::{self, Hash};
use reeve_domain::{Stamp, State, TenantId};
use reeve_storage::store::{Put, Reason, Store, StoreError};

use crate::checkpoint::{Checkpoint, Expiry, FLEET, Hex, MemberHead, ShardHead, Signed, Signer, VERSION};
use crate::line::Line;
use crate::objects::{self, PARALLEL};

/// The maximum number of records in one object.
const RECORDS_MAX: u64 = 1_000;
/// Limits how many old checkpoints can have their records expired by one new checkpoint. The limit matters when the
/// retention period is shortened, because many checkpoints then become too old at once.
const EXPIRED_AT_ONCE_MAX: usize = 1_000;

/// Reads records from a shard, which holds the records of one tenant or of the fleet. The arguments are the shard, the
/// first sequence number and the maximum count. The function may block.
pub type Archive = Arc<dyn Fn(&str, u64, usize) -> Result<Vec<Record>, String> + Send + Sync>;

/// Writes one checkpoint.
pub struct Writer<'a> {
    store: &'a Store,
    signer: &'a Signer,
    numbers: BTreeSet<u64>,
    /// The number and the hash of the newest checkpoint object, whether or not it is valid.
    newest: (u64, Hash),
    /// The newest checkpoint that `signer` signed. The records that it covers are already in the store.
    base: Checkpoint,
}

impl<'a> Writer<'a> {
    /// Reads the store's newest checkpoints. The caller must read `State` after this call, so that `State` is at least
    /// as recent as those checkpoints.
    pub async fn open(store: &'a Store, signer: &'a Signer) -> Result<Writer<'a>, StoreError> {
        let names = objects::list(store, objects::CHECKPOINTS).await?;
        let numbers: BTreeSet<u64> =
            names.iter().filter_map(|name| objects::parse_checkpoint(name)).collect();
        let (mut newest, mut base) = (None, Checkpoint::default());
        for &number in numbers.iter().rev() {
            let bytes = objects::read(store, &objects::checkpoint(number)).await?;
            let bytes = bytes.unwrap_or_default();
            newest.get_or_insert((number, digest::of_bytes(&[&bytes])));
            if let Some(own) = own(&bytes, number, signer.public()) {
                base = own;
                break;
            }
        }
        Ok(Writer { store, signer, numbers, newest: newest.unwrap_or_default(), base })
    }

    /// Writes a checkpoint of `state`. The `held` tenants are under a legal hold, so this checkpoint does not expire
    /// any of their records.
    pub async fn write(
        self,
        state: &State,
        held: &BTreeSet<TenantId>,
        archive: Archive,
        now: Stamp,
    ) -> Result<Signed, StoreError> {
        // Never reuse the number of a checkpoint that was removed from the store, so that verification finds the gap.
        let (before, previous) = match &state.checkpoints.last {
            Some(last) if last.number >= self.newest.0 => (last.number, last.hash),
            _ => self.newest,
        };
        let number = before.saturating_add(1);
        let until = now.plus_millis(state.checkpoints.retention_ms());
        let target = Target {
            store: self.store,
            archive,
            number,
            until: SystemTime::UNIX_EPOCH + Duration::from_millis(until.0),
        };
        let mut checkpoint = Checkpoint {
            version: VERSION,
            number,
            previous: Hex(previous),
            cluster: state.cluster.name.clone(),
            cluster_id: state.cluster.id.clone(),
            time_ms: now.0,
            revision: state.revision.0,
            retention_days: state.checkpoints.settings().retention_days,
            expiry: self.expiry(state, held, now).await?,
            ..Checkpoint::default()
        };
        let mut copies = Vec::new();
        for (shard, head) in &state.heads {
            let stored = Head::from(self.base.shards.get(&**shard).copied().unwrap_or_default());
            if stored != *head {
                copies.push(target.copy(shard.clone(), stored, *head));
            }
            let (sequence, chain) = (head.sequence, Hex(head.chain));
            checkpoint.shards.insert(shard.to_string(), ShardHead { sequence, chain });
        }
        stream::iter(copies).buffer_unordered(PARALLEL).try_collect::<()>().await?;
        for (member, head) in &state.audit_store.members {
            let head = MemberHead {
                entry: head.entry,
                chain_id: head.chain_id.clone(),
                sequence: head.sequence,
                hash: Hex(head.hash),
            };
            checkpoint.members.insert(member.to_string(), head);
        }
        let signed = self.signer.sign(checkpoint);
        target.put(&objects::checkpoint(number), signed.bytes.clone()).await?;
        Ok(signed)
    }

    /// Decides which records may be removed. A record's age counts from the first checkpoint that covered it, and not
    /// from the timestamp that a member put on it.
    async fn expiry(
        &self,
        state: &State,
        held: &BTreeSet<TenantId>,
        now: Stamp,
    ) -> Result<Expiry, StoreError> {
        let before = &self.base.expiry;
        let mut through = before.through;
        for &number in self.numbers.range(through + 1..).take(EXPIRED_AT_ONCE_MAX) {
            match read_own(self.store, number, self.signer.public()).await? {
                Some(old) if now.millis_since(Stamp(old.time_ms)) > state.checkpoints.retention_ms() => {
                    through = number;
                }
                Some(_) => break,
                None => {}
            }
        }
        let held = held_shards(held).into_iter().map(|shard| {
            let number = before.of(&shard);
            (shard, number)
        });
        Ok(Expiry { through, held: held.collect() })
    }
}

/// Returns the shards that are protected by legal holds on `tenants`. Any hold also protects the fleet's shard,
/// because the fleet's records can be about any tenant.
pub fn held_shards(tenants: &BTreeSet<TenantId>) -> BTreeSet<String> {
    let fleet = (!tenants.is_empty()).then(|| FLEET.to_owned());
    tenants.iter().map(ToString::to_string).chain(fleet).collect()
}

/// The checkpoint with this number, if it exists and this key signed it.
pub(crate) async fn read_own(store: &Store, number: u64, key: Hex) -> Result<Option<Checkpoint>, StoreError> {
    let bytes = objects::read(store, &objects::checkpoint(number)).await?;
    Ok(bytes.and_then(|bytes| own(&bytes, number, key)))
}

fn own(bytes: &[u8], number: u64, key: Hex) -> Option<Checkpoint> {
    let checkpoint = Signed::parse(bytes).ok()?.checkpoint;
    ((checkpoint.number, checkpoint.key) == (number, key)).then_some(checkpoint)
}

/// Writes the objects of one checkpoint to the store.
struct Target<'a> {
    store: &'a Store,
    archive: Archive,
    number: u64,
    until: SystemTime,
}

impl Target<'_> {
    /// Copies the shard's records that come after `stored`, up to `head`. After a registry restore, the records may no
    /// longer continue from `stored`. In that case, copies all of the shard's records.
    async fn copy(&self, shard: Arc<str>, stored: Head, head: Head) -> Result<(), StoreError> {
        let mut at = if stored.sequence < head.sequence { stored } else { Head::default() };
        while at.sequence < head.sequence {
            let count = (head.sequence - at.sequence).min(RECORDS_MAX) as usize;
            let (archive, name, from) = (self.archive.clone(), shard.clone(), at.sequence + 1);
            let read = tokio::task::spawn_blocking(move || archive(&name, from, count)).await;
            let records = read.map_err(|error| other(error.to_string()))?.map_err(other)?;
            let (Some(first), Some(last)) = (records.first(), records.last()) else {
                return Err(other(format!("the leader lacks record {from} of shard {shard}")));
            };
            if at == stored && at.sequence > 0 && first.previous != at.chain {
                at = Head::default();
                continue;
            }
            let name = objects::records(self.number, first, last);
            at = Head { sequence: last.sequence, chain: last.chain };
            let lines = records.into_iter().map(|record| Line::Record(record).write() + "\n");
            let text: String = lines.collect();
            self.put(&name, text.into_bytes()).await?;
        }
        match at == head {
            true => Ok(()),
            false => Err(other(format!(
                "the leader's records of shard {shard} do not end at the shard's chain head"
            ))),
        }
    }

    async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), StoreError> {
        match self.store.put_retained(name, bytes.into(), self.until).await? {
            Put::Stored => Ok(()),
            Put::Conflict(_) => Err(StoreError::new(
                Reason::Damaged,
                format!("{name} exists with other content, and was not replaced"),
            )),
        }
    }
}

fn other(what: String) -> StoreError {
    StoreError::new(Reason::Other, what)
}
