//! Lifecycle events, and the log that keeps the newest of them.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::ids::{ApprovalId, OperationId, Revision, Stamp, TenantId};
use crate::values::{Name, Slug};

/// The maximum number of events that the log keeps.
pub const EVENTS_MAX: usize = 10_000;

/// The type of a lifecycle event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EventType {
    TenantCreated,
    TenantChanged,
    TenantSuspended,
    TenantResumed,
    TenantMoved,
    TenantRestored,
    TenantMigrated,
    TenantDeleted,
    TenantErased,
    BackupFailed,
    GroupFailover,
    GroupSwitchover,
    ApprovalRequested,
    ApprovalDecided,
}

impl EventType {
    pub const ALL: [EventType; 14] = [
        EventType::TenantCreated,
        EventType::TenantChanged,
        EventType::TenantSuspended,
        EventType::TenantResumed,
        EventType::TenantMoved,
        EventType::TenantRestored,
        EventType::TenantMigrated,
        EventType::TenantDeleted,
        EventType::TenantErased,
        EventType::BackupFailed,
        EventType::GroupFailover,
        EventType::GroupSwitchover,
        EventType::ApprovalRequested,
        EventType::ApprovalDecided,
    ];

    /// The event's CloudEvents type, without the `reeve.` prefix.
    pub fn as_str(self) -> &'static str {
        match self {
            EventType::TenantCreated => "tenant.created",
            EventType::TenantChanged => "tenant.changed",
            EventType::TenantSuspended => "tenant.suspended",
            EventType::TenantResumed => "tenant.resumed",
            EventType::TenantMoved => "tenant.moved",
            EventType::TenantRestored => "tenant.restored",
            EventType::TenantMigrated => "tenant.migrated",
            EventType::TenantDeleted => "tenant.deleted",
            EventType::TenantErased => "tenant.erased",
            EventType::BackupFailed => "backup.failed",
            EventType::GroupFailover => "group.failover",
            EventType::GroupSwitchover => "group.switchover",
            EventType::ApprovalRequested => "approval.requested",
            EventType::ApprovalDecided => "approval.decided",
        }
    }

    /// Accepts the name with or without `reeve.` in front.
    pub fn parse(text: &str) -> Result<EventType, String> {
        let name = text.strip_prefix("reeve.").unwrap_or(text);
        let found = EventType::ALL.into_iter().find(|known| known.as_str() == name);
        found.ok_or_else(|| format!("must be one of {}", EventType::ALL.map(EventType::as_str).join(", ")))
    }
}

/// One event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Event {
    pub event_type: EventType,
    pub revision: Revision,
    pub at: Stamp,
    pub data: Data,
}

/// An event's `data`, which is public API. It contains only names and numbers, and never the value of a setting or the
/// text of an error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Data {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant_id: Option<TenantId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slug: Option<Slug>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<Name>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<Name>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation_id: Option<OperationId>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cause: String,
    /// For a tenant that was restored after its deletion, the id that it had before the deletion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_tenant_id: Option<TenantId>,
    /// The names of the attributes that changed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changed: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_group: Option<Name>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_version: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_schema_version: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary: Option<Name>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_primary: Option<Name>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub approval_id: Option<ApprovalId>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub action: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub requester: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub decider: String,
    /// The summary of an approval request, without the requester's reason.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub summary: String,
}

impl Event {
    /// What the event is about: the tenant's id if there is one, otherwise the group's name or the approval's id.
    /// Events with the same subject are delivered in order.
    pub fn subject(&self) -> &str {
        let tenant = self.data.tenant_id.as_ref().map(TenantId::as_str);
        tenant
            .or(self.data.group.as_ref().map(Name::as_str))
            .or(self.data.approval_id.as_ref().map(ApprovalId::as_str))
            .unwrap_or_default()
    }
}

/// The newest events, keyed by position. Positions start at 1 and have no gaps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct EventLog(OrdMap<u64, Arc<Event>>);

impl EventLog {
    pub fn push(&mut self, event: Event) {
        self.0.insert(self.last() + 1, Arc::new(event));
        if self.0.len() > EVENTS_MAX {
            self.0.remove(&(self.dropped() + 1));
        }
    }

    /// The position of the newest event.
    pub fn last(&self) -> u64 {
        self.0.get_max().map_or(0, |(position, _)| *position)
    }

    /// The position of the last event that was dropped from the log.
    pub fn dropped(&self) -> u64 {
        self.0.get_min().map_or(0, |(position, _)| position - 1)
    }

    /// The events after a position.
    pub fn after(&self, position: u64) -> impl Iterator<Item = (u64, &Arc<Event>)> {
        let rest = self.0.range::<_, u64>(position + 1..);
        rest.map(|(position, event)| (*position, event))
    }

    /// Finds the first event that happened at or after `since`, and returns the position just before that event.
    pub fn position_before(&self, since: Stamp) -> u64 {
        let first = self.after(0).find(|(_, event)| event.at >= since);
        first.map_or(self.last(), |(position, _)| position - 1)
    }
}
