//! Detects objects that have disappeared from the audit store. The `State` records the last checkpoint, and the last
//! segment (batch of audit records) of each group member. This module checks that the store still holds these objects.

use std::collections::BTreeMap;

use reeve_audit::checkpoint::Signed;
use reeve_audit::objects;
use reeve_domain::audit::store::{AuditStoreCommand, Break, MemberHead, UsedStore, layout, regional};
use reeve_domain::monitoring::alert::{Kind, RaisedAlert};
use reeve_domain::monitoring::alert_rules::AlertEvaluation;
use reeve_domain::values::Name;
use reeve_domain::{Stamp, State};

use super::segment;
use super::store::{self, AuditStore, SegmentRead};
use crate::NodeContext;

/// A placeholder for a member's name. A lost checkpoint is recorded as a break in the audit chain of this
/// pseudo-member, and the alert uses the same name.
const CHECKPOINTS: &str = reeve_domain::monitoring::alert::STORED_CHECKPOINTS;
/// How long the loss of a checkpoint stays reported. The same duration applies to a break in a member's chain.
const REPORT_FOR_MS: u64 = 3_600_000;
/// The maximum number of parts to check in a segment. A segment can have many parts, up to one for each tenant.
const PARTS_MAX: usize = 4;

/// Why an object was not found intact.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// The object is missing or altered. The text begins with the object's name.
    Lost(String),
    NotChecked(String),
}

/// The stores that hold audit records.
pub(crate) struct Probe {
    state: State,
    /// The result of opening each store, by the store's URL.
    stores: BTreeMap<String, Result<AuditStore, String>>,
}

impl Probe {
    /// Opens the given stores. If a check does not find an object in these stores, and another store could hold the
    /// object, the check returns `Fault::NotChecked`.
    pub(crate) async fn open(node: &NodeContext, state: &State, stores: Vec<UsedStore>) -> Probe {
        let (node, all) = (node.clone(), state.clone());
        // Use a blocking thread, because opening a store's folder blocks if the file system hangs.
        let opened = tokio::task::spawn_blocking(move || {
            let open = |used: &UsedStore| (used.url.clone(), store::open_used(&node, &all, used));
            stores.iter().map(open).collect()
        });
        Probe { state: state.clone(), stores: opened.await.unwrap_or_default() }
    }

    fn opened(&self, used: &UsedStore) -> Result<&AuditStore, Fault> {
        match self.stores.get(&used.url) {
            Some(opened) => opened.as_ref().map_err(|why| Fault::NotChecked(why.clone())),
            None => Err(Fault::NotChecked(format!("store {} was not opened", used.name))),
        }
    }

    /// Lists every store that has been used for checkpoints. The current store comes first.
    fn fleet(&self) -> Vec<&UsedStore> {
        self.state.audit_store.used.iter().rev().collect()
    }

    pub(crate) async fn last_checkpoint(&self) -> Result<(), Fault> {
        let Some(last) = &self.state.checkpoints.last else {
            return Ok(());
        };
        let name = objects::checkpoint(last.number);
        match self.checkpoint(&name).await? {
            Some(signed) if signed.hash == last.hash => Ok(()),
            None if !self.stores.values().flatten().any(|store| store.name == last.store.as_str()) => {
                Err(self.absent(&self.fleet(), &name))
            }
            _ => Err(lost(&name)),
        }
    }

    /// Checks that the most recently lost checkpoint is back in the store.
    pub(crate) async fn lost_checkpoint(&self) -> Result<(), Fault> {
        let Some((name, _)) = last_loss(&self.state).and_then(|loss| loss.detail.split_once(' ')) else {
            return Ok(());
        };
        match self.checkpoint(name).await? {
            Some(signed) if objects::checkpoint(signed.checkpoint.number) == name => Ok(()),
            _ => Err(self.absent(&self.fleet(), name)),
        }
    }

    /// Checks that a member's last committed entry is intact, along with the first few parts of its segment.
    pub(crate) async fn last_segment(&self, member: &Name, head: &MemberHead) -> Result<(), Fault> {
        let found = self.entry_and_parts(member, head).await;
        if matches!(found, Err(Fault::Lost(_))) && self.has_expired(member, head).await? {
            return Err(Fault::NotChecked(format!("the last records of {member} have expired")));
        }
        found
    }

    async fn entry_and_parts(&self, member: &Name, head: &MemberHead) -> Result<(), Fault> {
        let entry = layout::entry(member, head.entry);
        let stores = regional::holding(&self.state, regional::region_of_member(&self.state, member));
        let stored = match self.get(&stores, &entry).await? {
            SegmentRead::Intact(stored) => segment::head_of(head.entry, &stored),
            SegmentRead::Altered => None,
            SegmentRead::Missing => return Err(self.absent(&stores, &entry)),
        };
        let stored = stored.filter(|(stored, _)| stored.hash == head.hash);
        let (_, header) = stored.ok_or_else(|| lost(&entry))?;
        for mut name in segment::part_names(member, &header, &head.hash).into_iter().take(PARTS_MAX) {
            let object = name.object();
            let mut found = self.get(&stores, &object).await?;
            // If the member was not allowed to report on the part's tenant, the part was stored without a tenant.
            if matches!(found, SegmentRead::Missing) && name.tenant.take().is_some() {
                found = self.get(&stores, &name.object()).await?;
            }
            match found {
                SegmentRead::Intact(_) => {}
                SegmentRead::Altered => return Err(lost(&object)),
                SegmentRead::Missing => return Err(self.absent(&stores, &object)),
            }
        }
        Ok(())
    }

    async fn has_expired(&self, member: &Name, head: &MemberHead) -> Result<bool, Fault> {
        let number = self.state.checkpoints.last.as_ref().map_or(0, |last| last.number);
        let last = self.checkpoint(&objects::checkpoint(number)).await?;
        let through = last.map_or(0, |last| last.checkpoint.expiry.through);
        let expired = self.checkpoint(&objects::checkpoint(through)).await?;
        let expired = expired.and_then(|mut old| old.checkpoint.members.remove(member.as_str()));
        Ok(expired.is_some_and(|expired| expired.entry >= head.entry))
    }

    /// Reads a checkpoint. Returns `None` unless a store has it with a valid signature.
    async fn checkpoint(&self, name: &str) -> Result<Option<Signed>, Fault> {
        let key = self.state.checkpoints.key.as_ref().map(|key| key.public);
        for used in self.fleet() {
            let Ok(opened) = self.opened(used) else {
                continue;
            };
            let read = objects::read(&opened.store, name).await;
            let bytes = read.map_err(|error| Fault::NotChecked(format!("store {}: {error}", opened.name)))?;
            if let Ok(signed) = Signed::parse(&bytes.unwrap_or_default())
                && Some(signed.checkpoint.key.0) == key
            {
                return Ok(Some(signed));
            }
        }
        Ok(None)
    }

    async fn get(&self, stores: &[&UsedStore], name: &str) -> Result<SegmentRead, Fault> {
        for used in stores {
            let Ok(store) = self.opened(used) else {
                continue;
            };
            let found = store.get(name).await.map_err(Fault::NotChecked)?;
            if !matches!(found, SegmentRead::Missing) {
                return Ok(found);
            }
        }
        Ok(SegmentRead::Missing)
    }

    /// The fault for an object that was not found: `Lost`, unless one of the stores could not be opened.
    fn absent(&self, stores: &[&UsedStore], name: &str) -> Fault {
        let unopened = stores.iter().find_map(|used| self.opened(used).err());
        unopened.unwrap_or_else(|| lost(name))
    }
}

fn lost(name: &str) -> Fault {
    Fault::Lost(format!("{name} is missing from the audit store, or was altered"))
}

fn last_loss(state: &State) -> Option<&Break> {
    state.audit_store.breaks.get(&Name::parse(CHECKPOINTS).ok()?)
}

/// Records a gap if the last checkpoint is lost. The loss does not prevent the next checkpoint.
pub(crate) async fn record_lost_checkpoint(node: &NodeContext) -> Result<(), String> {
    let state = node.consensus.published().state.clone();
    let probe = Probe::open(node, &state, state.audit_store.used.clone()).await;
    let Err(Fault::Lost(detail)) = probe.last_checkpoint().await else {
        return Ok(());
    };
    let member = Name::parse(CHECKPOINTS).map_err(|error| error.to_string())?;
    super::propose(node, AuditStoreCommand::Break { member, detail }).await
}

/// Describes the loss of a checkpoint, if a loss was detected within the last hour.
pub(crate) fn recent_loss(state: &State, now: Stamp) -> Option<String> {
    let recent = last_loss(state).filter(|loss| now.millis_since(loss.at) < REPORT_FOR_MS);
    recent.map(|loss| loss.detail.clone())
}

/// Adds the alert about a lost checkpoint to an evaluation.
pub(crate) fn alerts(evaluation: &mut AlertEvaluation, state: &State, now: Stamp) {
    if let Some(detail) = recent_loss(state, now) {
        let alert = RaisedAlert {
            tenant: None,
            tenants: Vec::new(),
            details: Vec::new(),
            kind: Kind::AuditLogGap,
            subject: CHECKPOINTS.to_owned(),
            count: 1,
            detail,
        };
        evaluation.wrong.insert(alert.id(), alert);
    }
}
