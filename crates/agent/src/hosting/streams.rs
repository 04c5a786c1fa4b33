//! Gives access to the state of change streams, and drops their replication slots and database objects.

use reeve_database::Error;
use reeve_database::cdc::{objects, slots};
use reeve_database::online::slot;
use reeve_domain::TenantId;
use reeve_host::stream_cleanup;
use reeve_host::streams::StreamState;

use super::Hosting;

impl Hosting {
    pub fn streams(&self) -> &StreamState {
        match self {
            Hosting::Own(host) => host.streams(),
            Hosting::External(external) => external.streams(),
        }
    }

    /// Whether the registry has a stream for a tenant of this group.
    pub fn has_streams(&self) -> bool {
        match self {
            Hosting::Own(host) => host.tuning().has_streams(),
            Hosting::External(external) => external.has_streams(),
        }
    }

    /// Drops Reeve's replication slots in `database`, or in all databases if it is `None`. A change stream that loses
    /// its slot continues with a gap event and a new snapshot. An online move that loses its slot fails.
    pub async fn drop_slots(&self, database: Option<&str>) -> Result<(), Error> {
        for of_move in slot::list(self.server()).await? {
            if database.is_none_or(|database| of_move.database == database) {
                slot::give_up(self.server(), &of_move).await?;
            }
        }
        match self {
            Hosting::Own(host) => stream_cleanup::drop_slots(host, database).await,
            Hosting::External(external) => slots::drop_all(external.server(), database).await,
        }
    }

    /// Makes the isolation check accept the objects that change streams installed in `database`, until those objects
    /// are cleaned up. Call this before putting a replaced database back into service, because that database may still
    /// have the publications of a deleted stream.
    pub fn expect_streams_in(&self, database: &str) {
        self.expect_slot(database, database);
    }

    /// Makes the isolation check accept a stream's slot and objects, even if the registry has not listed the stream yet.
    pub(crate) fn expect_slot(&self, slot: &str, database: &str) {
        if let Some(registered) = self.streams().registered.lock().as_mut() {
            registered.insert(slot.to_owned(), database.to_owned());
        }
    }

    /// Drops the tenant's slots, and the objects that change streams installed in its database.
    pub async fn remove_streams(&self, tenant: &TenantId) -> Result<(), Error> {
        self.drop_slots(Some(&self.server().database(tenant))).await?;
        if objects::installed(self.server()).await?.contains(tenant) {
            objects::uninstall(self.server(), tenant).await?;
        }
        Ok(())
    }
}
