//! Positional rows for a tenant and for the head of an audit chain.
//!
//! The conversions to and from a row name every field of the struct. A new field therefore causes a compile error
//! until it has a column.
//!
//! Audit records contain the hash of a tenant's row, and all nodes must compute the same hash. So if you add a column,
//! leave it out of the hash until the cluster version shows that every node knows the column.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::InvalidPieces;
use crate::audit::Head;
use crate::cluster::registry_restore::RestoreConflict;
use crate::digest::{CachedDigest, Hash};
use crate::ids::{OperationId, PlacementNumber, Revision, Stamp, TenantId};
use crate::secret::{Parts, Sealed};
use crate::tenant::credential::{Credential, Slot};
use crate::tenant::readiness::Unready;
use crate::tenant::{AccessMode, Class, Placement, Schema, Setting, Status, Tenant};
use crate::values::{Cidr, Claim, Name, Slug};

#[derive(Serialize, Deserialize)]
pub(crate) struct TenantRow<'a>(
    IdentityColumns<'a>,
    PlacementColumns<'a>,
    AccessColumns<'a>,
    #[serde(borrow)] SecretColumns<'a>,
    LifecycleColumns<'a>,
);

/// Id, slug, display name, claims.
type IdentityColumns<'a> = (Cow<'a, TenantId>, Cow<'a, Slug>, Cow<'a, str>, Cow<'a, Arc<[Claim]>>);

/// Regions, class, group and placement number; the schema's channel, target, version and checksum.
type PlacementColumns<'a> =
    (Cow<'a, [Name]>, Class, Cow<'a, Name>, PlacementNumber, Cow<'a, Name>, u32, u32, Cow<'a, str>);

/// Access mode, allowlist, connection limit, settings, labels, legal hold.
type AccessColumns<'a> = (
    AccessMode,
    Cow<'a, [Cidr]>,
    u32,
    Cow<'a, BTreeMap<String, Setting>>,
    Cow<'a, BTreeMap<String, String>>,
    bool,
);

/// The credential's version, slot in use and last rotation; passwords a and b, and the audit key.
type SecretColumns<'a> = (u64, Slot, Option<Stamp>, [SealedRow<'a>; 3]);

/// Status, created, updated, modified, the operation that has locked the tenant, restore conflict, and the reason why
/// the tenant is not ready.
type LifecycleColumns<'a> = (
    Status,
    Stamp,
    Stamp,
    Revision,
    Cow<'a, Option<OperationId>>,
    Cow<'a, Option<Box<RestoreConflict>>>,
    Cow<'a, Option<Box<Unready>>>,
);

impl<'a> TenantRow<'a> {
    pub(crate) fn of(tenant: &'a Tenant) -> TenantRow<'a> {
        use Cow::Borrowed as B;
        let Tenant {
            id,
            slug,
            display_name,
            status,
            access_mode,
            regions,
            class,
            claims,
            placement: Placement { group, number },
            schema: Schema { channel, target, applied, checksum },
            allowlist,
            connections_max,
            settings,
            labels,
            credential: Credential { version, active, a, b, rotated },
            audit_key,
            legal_hold,
            created,
            updated,
            modified,
            operation,
            dispute,
            unready,
            digest: _,
        } = tenant;
        TenantRow(
            (B(id), B(slug), B(display_name), B(claims)),
            (B(regions), *class, B(group), *number, B(channel), *target, *applied, B(checksum)),
            (*access_mode, B(allowlist), *connections_max, B(settings), B(labels), *legal_hold),
            (*version, *active, *rotated, [a, b, audit_key].map(SealedRow::of)),
            (*status, *created, *updated, *modified, B(operation), B(dispute), B(unready)),
        )
    }

    pub(super) fn into_tenant(self) -> Result<Tenant, InvalidPieces> {
        let TenantRow(
            (id, slug, display_name, claims),
            (regions, class, group, number, channel, target, applied, checksum),
            (access_mode, allowlist, connections_max, settings, labels, legal_hold),
            (version, active, rotated, [a, b, audit_key]),
            (status, created, updated, modified, operation, dispute, unready),
        ) = self;
        Ok(Tenant {
            id: id.into_owned(),
            slug: slug.into_owned(),
            display_name: display_name.into_owned(),
            status,
            access_mode,
            regions: regions.into_owned(),
            class,
            claims: claims.into_owned(),
            placement: Placement { group: group.into_owned(), number },
            schema: Schema {
                channel: channel.into_owned(),
                target,
                applied,
                checksum: checksum.into_owned(),
            },
            allowlist: allowlist.into_owned(),
            connections_max,
            settings: settings.into_owned(),
            labels: labels.into_owned(),
            credential: Credential { version, active, a: a.into_sealed()?, b: b.into_sealed()?, rotated },
            audit_key: audit_key.into_sealed()?,
            legal_hold,
            created,
            updated,
            modified,
            operation: operation.into_owned(),
            dispute: dispute.into_owned(),
            unready: unready.into_owned(),
            digest: CachedDigest::default(),
        })
    }
}

/// Key id, version, nonce, associated data, ciphertext.
#[derive(Serialize, Deserialize)]
struct SealedRow<'a>(
    &'a str,
    u32,
    #[serde(with = "serde_bytes")] &'a [u8],
    &'a str,
    #[serde(with = "serde_bytes")] &'a [u8],
);

impl<'a> SealedRow<'a> {
    fn of(sealed: &'a Sealed) -> SealedRow<'a> {
        let Parts { kid, version, nonce, aad, ciphertext } = sealed.parts();
        SealedRow(kid, version, nonce, aad, ciphertext)
    }

    fn into_sealed(self) -> Result<Sealed, InvalidPieces> {
        let SealedRow(kid, version, nonce, aad, ciphertext) = self;
        let parts = Parts { kid, version, nonce, aad, ciphertext };
        Sealed::new(parts).ok_or(InvalidPieces("an encrypted secret is too large"))
    }
}

/// The shard's name, and the sequence number and chain hash of its last audit record.
#[derive(Serialize, Deserialize)]
pub(super) struct HeadRow<'a>(&'a str, u64, #[serde(with = "serde_bytes")] Hash);

impl<'a> HeadRow<'a> {
    pub(super) fn of(shard: &'a str, Head { sequence, chain }: &Head) -> HeadRow<'a> {
        HeadRow(shard, *sequence, *chain)
    }

    pub(super) fn into_head(self) -> (Arc<str>, Head) {
        let HeadRow(shard, sequence, chain) = self;
        (shard.into(), Head { sequence, chain })
    }
}
