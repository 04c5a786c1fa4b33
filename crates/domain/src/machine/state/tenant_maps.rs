//! Gathers the maps in which `State` keeps facts about a tenant outside the tenant's row.
//!
//! The stored bytes and the hash of `State` fix where each map sits, so the maps are gathered by reference. No pattern
//! here or in a user of these structs has a `..`. A new field of `State` therefore compiles only once it is listed
//! below, and a new map only once each of these says what happens to it:
//!
//! - removal: `TenantMapsMut::remove`;
//! - copies, undeletes and a registry's restore from agents' records: `Registered::of`;
//! - the hashes in audit records: `of_rows` in `object_hash`.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::State;
use crate::access::database_login::Login;
use crate::access::policy::{Policies, Resource};
use crate::backup::Catalog;
use crate::backup::mask::Masks;
use crate::backup::mask::copy::TenantCopy;
use crate::group::encryption::Encryption;
use crate::ids::{LoginId, TenantId};
use crate::schema::migration::{Migrations, TenantSchema};
use crate::stream::cdc::Cdc;
use crate::tenant::adoption::{Adoption, LeftDatabase};
use crate::tenant::credential::CredentialHolder;
use crate::tenant::credential::readers::Readers;
use crate::tenant::database_settings::DatabaseSettings;
use crate::tenant::erasure::erase::Erasure;
use crate::tenant::limits::Limits;
use crate::tenant::lineage::Destination;
use crate::tenant::location_history::LocationHistory;
use crate::tenant::suspension::Suspension;

/// Declares the shared and the mutable view from one list of maps, and one pattern that finds them in `State`.
macro_rules! views {
    (maps { $($map:ident: $type:ty,)* } in $pattern:pat) => {
        /// The maps by tenant.
        pub struct TenantMaps<'a> {
            $(pub $map: &'a $type,)*
        }

        /// The maps by tenant, to change them.
        pub struct TenantMapsMut<'a> {
            $(pub $map: &'a mut $type,)*
        }

        impl State {
            pub(crate) fn tenant_maps(&self) -> TenantMaps<'_> {
                let $pattern = self;
                TenantMaps { $($map,)* }
            }

            pub(super) fn tenant_maps_mut(&mut self) -> TenantMapsMut<'_> {
                let $pattern = self;
                TenantMapsMut { $($map,)* }
            }
        }
    };
}

views! {
    maps {
        locales: OrdMap<TenantId, String>,
        database_settings: OrdMap<TenantId, DatabaseSettings>,
        tenant_limits: OrdMap<TenantId, Limits>,
        encrypted: OrdSet<TenantId>,
        adoptions: OrdMap<TenantId, Adoption>,
        copy_origins: OrdMap<TenantId, TenantCopy>,
        copies: OrdSet<TenantId>,
        skipping_rollouts: OrdSet<TenantId>,
        tenant_schemas: OrdMap<TenantId, Arc<TenantSchema>>,
        drift_requests: OrdSet<TenantId>,
        holders: OrdMap<TenantId, Vec<CredentialHolder>>,
        suspensions: OrdMap<TenantId, Suspension>,
        readers: Readers,
        logins: OrdMap<LoginId, Login>,
        backups: OrdMap<TenantId, Arc<Catalog>>,
        location_history: LocationHistory,
        former_sinks: OrdMap<TenantId, OrdSet<Destination>>,
        left_databases: OrdMap<TenantId, LeftDatabase>,
        erasures: OrdMap<TenantId, Erasure>,
        deleted_resources: OrdMap<TenantId, Resource>,
    }
    in State {
        locales, database_settings, tenant_limits, adoptions, holders, readers, logins, backups,
        location_history, former_sinks, left_databases, erasures, suspensions,
        encryption: Encryption { tenants: encrypted, regions: _, attestations: _, unproven: _ },
        masks: Masks { copies: copy_origins, keys: _, approved: _ },
        cdc: Cdc { copies, definitions: _, streams: _, refused: _, ended: _ },
        migrations: Migrations {
            tenants: tenant_schemas, drift_requests, copies: skipping_rollouts, rollouts: _,
        },
        policies: Policies {
            deleted: deleted_resources, documents: _, digest: _, changed: _, approvals: _, recovered: _,
        },

        // The tenants' rows, and the indexes that `State::remove_tenant` keeps with them.
        tenants: _, tombstones: _, claims: _, placed: _,

        // These may name tenants, but each entry belongs to something else and ends by its own rules.
        operations: _, principals: _, tokens: _, identities: _, requests: _, heads: _, checkpoints: _,
        findings: _, alerts: _, damage: _, openings: _, webhooks: _, evacuations: _, maintenance: _,
        incidents: _, alert_mutes: _, branch_traces: _,

        // The rest.
        revision: _, clock: _, cluster: _, policy_rev: _, nodes: _, next_node: _, revision_bumps: _,
        certificates: _, ca: _, keys: _, key_failures: _,
        open: _, queued: _, ended: _, alerts_delivered: _, allowed_hosts: _, schemas: _, schema_chunks: _,
        regions: _, groups: _, group_configs: _, cordoned: _, offline_sites: _, shortages: _, silent: _,
        replication: _, external_groups: _, taken_over: _, wal_positions: _,
        audit_store: _, audit_regions: _, audit_verification: _,
        backup_stores: _, store_checks: _, store_copies: _, stores_without_registry: _,
        backup_policy: _, wal_archives: _,
        alert_receivers: _, alert_deliveries: _,
    }
}

impl TenantMapsMut<'_> {
    /// Removes the entries that end with a tenant.
    pub(super) fn remove(self, id: &TenantId) {
        let TenantMapsMut {
            locales,
            database_settings,
            tenant_limits,
            adoptions,
            copy_origins,
            tenant_schemas,
            drift_requests,
            holders,
            suspensions,
            readers,
            logins,
            // An undelete needs these.
            encrypted: _,
            copies: _,
            skipping_rollouts: _,
            backups: _,
            // These say where a deleted tenant's rows may still be, and whether they were erased.
            location_history: _,
            former_sinks: _,
            left_databases: _,
            erasures: _,
            // Policies still apply to a deleted tenant's operations and audit records.
            deleted_resources: _,
        } = self;
        locales.remove(id);
        database_settings.remove(id);
        tenant_limits.remove(id);
        adoptions.remove(id);
        copy_origins.remove(id);
        tenant_schemas.remove(id);
        drift_requests.remove(id);
        holders.remove(id);
        suspensions.remove(id);
        readers.forget(id);
        *logins = std::mem::take(logins).into_iter().filter(|(_, login)| login.tenant != *id).collect();
    }
}
