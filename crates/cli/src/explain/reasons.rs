//! What each error reason means. `reeve explain` prints this text, and docs/errors.md is generated from it.

use reeve_client::v1::ErrorReason as R;

/// The reasons under each heading of the page, with their meaning in Markdown.
pub(super) const SECTIONS: &[(&str, &[(R, &str)])] = &[
    ("The request", REQUEST),
    ("Who asks", CALLER),
    ("Tenants", TENANTS),
    ("Operations", OPERATIONS),
    ("The registry itself", REGISTRY),
];

const REQUEST: &[(R, &str)] = &[
    (
        R::BadField,
        "A field cannot be read. Metadata `field` is its path (`claims[2].key`); the same stands in \
         `BadRequest`. `request` is all of it: the message is too long, or none. Change the field.",
    ),
    (
        R::UnknownField,
        "A change has a field that this node does not know, and was not carried out without it. Metadata \
         `field` is its path and ends in its number (`turn.77`); the same stands in `BadRequest`. The \
         caller is newer than the node, or the number is wrong. Ask a node that is as new as the caller, \
         upgrade the nodes, or leave the field out.",
    ),
    (
        R::NotOffered,
        "This node has no call of that name: another spelling, one that a later release brings, or one \
         that is switched off (`bench.empty`). Or the body is compressed, which no node reads: send it as \
         it is. Asking again does not help.",
    ),
    (
        R::RequestIdReused,
        "The same `request_id` came within 24 h with another request, or for another call. Take a new id.",
    ),
    (
        R::ConfirmationMissing,
        "`confirm` does not repeat what the call is about: the tenant's slug, the group's name, the \
         principal's id, or `<cluster>/<node id>` where a node is removed. Type it again, and look \
         whether it is the right one.",
    ),
    (
        R::TooManyRequestsRemembered,
        "The table of remembered requests is full for this caller, or in all; nothing is forgotten before \
         its day is over. Come back after `RetryInfo`.",
    ),
    (
        R::RateLimited,
        "Too fast, or too many at once: calls, bytes, streams, sessions, connections; or a request that \
         did not come whole in its time (`limits.request_ms`). Metadata `limit` names the setting and \
         `most` its value, when it is about how many. Come back after `RetryInfo`; [limits.md](limits.md) \
         says what else to do.",
    ),
];

const CALLER: &[(R, &str)] = &[
    (
        R::Unauthenticated,
        "No certificate, or one whose name is nobody here. Enrol with a join token.",
    ),
    (
        R::PermissionDenied,
        "The caller's role may not do this; `AccessService.WhoAmI` lists what it may. Ask an admin for \
         another role.",
    ),
    (
        R::PrincipalRevoked,
        "The caller is revoked, or its rights were changed between asking and deciding; nothing was done. \
         Open streams end with it. Look at `AccessService.WhoAmI`: who is revoked is refused there too, \
         and asking again does not help: talk to an admin. Who is answered still has the rights that it \
         names, and may ask again.",
    ),
    (
        R::PrincipalNotFound,
        "No principal has this id. `AccessService.ListPrincipals` shows them.",
    ),
    (
        R::LastAdmin,
        "It is the last admin that is not revoked. Enrol another one first.",
    ),
    (
        R::TokenInvalid,
        "No such join token, a wrong secret, or a token for another door. Ask for a new one.",
    ),
    (R::TokenExpired, "The join token is too old. Ask for a new one."),
    (
        R::TokenUsed,
        "The join token was spent on another certificate request. Ask for a new one, and find out who \
         used it.",
    ),
];

const TENANTS: &[(R, &str)] = &[
    (
        R::TenantNotFound,
        "No such tenant, or none that the caller may see: both are answered alike. From Resolve, metadata \
         `revision` says as of when, and `stale` is `true` when that may be long ago; remember it no \
         longer than until something newer is known.",
    ),
    (
        R::TenantNotServing,
        "It exists and is provisioning, suspended, deleting or failed, or its group is fenced. Metadata \
         `tenant`, `state` and `revision`; `stale` is `true` when that may be long ago; with `explain`, \
         `explanation`. Fail closed, and ask again later.",
    ),
    (
        R::ClaimTaken,
        "A tenant holds the claim in metadata `claim`. If that is the slug, the tenant exists already. \
         Otherwise choose another one, or remove it from that tenant first.",
    ),
    (
        R::EtagMismatch,
        "It changed since it was read; metadata `etag` is the present one. Read, look, and send the \
         change again with a new `request_id`.",
    ),
    (
        R::WrongState,
        "The present state does not allow it; the message says which one would.",
    ),
    (
        R::NotIsolated,
        "Something that an audit found (metadata `finding`) stands between the tenant and its services; \
         the message names it. Mend it ([isolation.md](isolation.md)), and ask again when the next round \
         of the audit, within a minute, has closed it.",
    ),
    (
        R::AlreadyExists,
        "There is one by this name already. Look at it, or choose another name.",
    ),
    (
        R::NoCapacity,
        "No group in the home region has room for this class, is ready and is not fenced; the message \
         says of each what keeps a tenant out of it (metadata `region`). Mend that, or add an agent \
         there.",
    ),
    (
        R::RegionUnknown,
        "No region has this name. `GroupService.ListRegions` shows them.",
    ),
    (
        R::GroupNotFound,
        "No group has this name, or the agent serves none. `GroupService.ListGroups` shows them.",
    ),
    (
        R::TenantNotReady,
        "Only when `require_ready` was asked for: the tenant is active, and its services would not come \
         in (metadata `cause`). `reeve tenant status` says why \
         ([docs/guides/monitoring.md](guides/monitoring.md#tenant-readiness)). Ask again later, or \
         without it.",
    ),
    (
        R::AlertNotFound,
        "No alert has this id, neither open nor among the last 500 that were resolved. `reeve alert ls \
         --all` shows those that are known.",
    ),
    (
        R::SchemaNotFound,
        "The registry does not store this schema channel, or a chunk of its files. A channel that is only \
         a folder on agents has no files here. `reeve schema ls` shows the channels; `reeve schema push` \
         stores one.",
    ),
];

const OPERATIONS: &[(R, &str)] = &[
    (
        R::OperationNotFound,
        "No operation has this id, neither running nor in the archive. `OperationService.ListOperations` \
         shows those that are known.",
    ),
    (
        R::OperationInProgress,
        "The operation in metadata `operation` holds the tenant in metadata `tenant`. Wait for it, cancel \
         it, or ask again with `turn.on_conflict` QUEUE (`--queue`): then it waits behind it.",
    ),
    (
        R::QueueFull,
        "8 operations of this tenant, or 10000 of the fleet, wait for their turn. Come back when some \
         have ended; `reeve op ls --state queued` shows them, and `waits_for` says what for.",
    ),
    (
        R::OperationEnded,
        "It is over (metadata `operation`), and nothing can be taken back any more.",
    ),
    (
        R::Fenced,
        "An older epoch, attempt or credential version than the one in force. What was old stays undone; \
         read what is true now.",
    ),
];

const REGISTRY: &[(R, &str)] = &[
    (
        R::NoLeader,
        "No leader decided within the deadline. Nothing is known to have changed: send it again with the \
         same `request_id`. When somebody leads and did not answer the node that was asked (for \
         `TransferLeader` and `RemoveNode`), metadata `leader_id` and `leader_address` say whom to ask.",
    ),
    (
        R::NodeStopping,
        "The node is about to stop: it ends watches, sessions and waits, and lets calls go on to their \
         ends. Ask another node, at once.",
    ),
    (
        R::NotCaughtUp,
        "This node has not reached the revision asked for, or has heard no quorum for longer than it may \
         answer. Ask another node.",
    ),
    (
        R::Sealed,
        "The secret cannot be opened on this node: its root key is missing or another one. Ask another \
         node, and tell an operator.",
    ),
    (
        R::NodeNotFound,
        "No registry node has this id. `ClusterService.GetCluster` shows them.",
    ),
    (
        R::QuorumAtRisk,
        "Without that node fewer healthy voters than a quorum would be left, and nothing could be written \
         any more; the message counts them. Or another node is off the roll and has its vote still: wait \
         until `reeve cluster members` shows it no more. A voter is healthy when it answered the leader \
         within ten seconds and its disk has room. Bring the others back or add a node first. `force` \
         strikes it off the roll all the same, and it loses its vote once the others can decide without \
         it; the last voter stays even then.",
    ),
    (
        R::ArchiveIncomplete,
        "This node's archive has a hole there and is filling it, or the node has just started and has not \
         read all of it yet. Ask another node, or come back after `RetryInfo`. `SaveSnapshot` may end \
         with it half-way: begin again; `reeve cluster snapshot save` does.",
    ),
    (
        R::DiskFull,
        "The disks of a majority of the nodes are full; the message names them. Nothing is changed until \
         there is room again, and then it goes on by itself; reads go on meanwhile. Free space there \
         ([runbook](runbooks/RegistryDiskFull.md)).",
    ),
    (
        R::ClusterVersionTooLow,
        "The call needs something that came with a later [cluster version](guides/upgrades.md), and not \
         every node runs a program that knows it; the message names those. Nothing was changed; upgrade \
         all nodes, then send it again.",
    ),
    (
        R::ProgramVersionUnfit,
        "A node that wants to join runs a program that cannot read this cluster's log: too old, or too \
         new. Install the program that the other nodes run.",
    ),
    (
        R::Internal,
        "A defect of ours, or a broken disk. The node's log has the cause; report it.",
    ),
];
