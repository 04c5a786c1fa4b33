//! Persists each tenant's allowed addresses, and writes, reloads and verifies `pg_hba.conf` to match.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_database::{Error, Server, admission, shared};
use reeve_domain::TenantId;
use reeve_domain::values::Cidr;
use reeve_pki::server_ca::Verify;
use sqlx::Row;
use tokio::sync::watch;
use tracing::warn;

use super::access::{Allowlists, Blocked, SavedAccess};
use super::probe::{HbaProbe, HbaProbeResult};
use super::taken_over::{Additions, Tenants};
use crate::installation::Installation;
use crate::installation::data_dir::is_generated;
use crate::installation::tenants::SavedTenants;
use crate::members::Members;
use crate::mode::Mode;
use crate::postmaster::Postmaster;
use crate::{disk, hba};

/// The state from which the agent renders `pg_hba.conf`.
pub struct HbaRules {
    installation: Arc<Installation>,
    members: Arc<Members>,
    postmaster: Arc<Postmaster>,
    server: Server,
    /// The ranges that the local probe connects from.
    own_ranges: Vec<Cidr>,
    folder: PathBuf,
    wanted: Mutex<Allowlists>,
    access: Mutex<SavedAccess>,
    /// Set on a taken-over server.
    tenants: Option<Mutex<Tenants>>,
    pub(crate) mode: watch::Sender<Mode>,
    /// Held while `pg_hba.conf` is rendered and written. Unlike `update_lock`, this lock is never held while the agent
    /// waits for PostgreSQL.
    pub(crate) writer: Mutex<Writer>,
    /// Ensures that only one task at a time changes the instance's files.
    pub(crate) update_lock: tokio::sync::Mutex<()>,
}

#[derive(Default)]
pub(crate) struct Writer {
    /// The allowlists in the registry's latest answer.
    listed: Option<Allowlists>,
    /// True if the allowlists file is missing although the instance may have tenants. The agent rebuilds it from the
    /// registry's next answer.
    are_allowlists_lost: bool,
    is_save_due: bool,
    has_save_failed: bool,
    is_write_due: bool,
}

const ALLOWLISTS_FILE: &str = "doors.json";
pub(crate) const IN_FORCE_MAX: Duration = Duration::from_secs(10);
/// The server's current time, in microseconds.
const NOW: &str = "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8";
/// The time at which the postmaster last loaded its configuration files. Run this query in a new session, because an
/// older session returns the time of its own last reload.
const LOADED: &str = "SELECT (extract(epoch FROM pg_conf_load_time()) * 1000000)::int8";
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl HbaRules {
    pub(crate) async fn open(
        installation: Arc<Installation>,
        members: Arc<Members>,
        postmaster: Arc<Postmaster>,
        server: Server,
    ) -> Result<HbaRules, Error> {
        let settings = installation.settings();
        let folder = &settings.state_dir;
        let saved = disk::read_state(&folder.join(ALLOWLISTS_FILE), None)?;
        let writer = Writer {
            are_allowlists_lost: saved.is_none() && settings.data_dir.join("PG_VERSION").exists(),
            ..Writer::default()
        };
        let wanted = saved.unwrap_or_default();
        let last_rules = std::fs::read_to_string(settings.data_dir.join("pg_hba.conf")).unwrap_or_default();
        let access = SavedAccess::read(folder, &wanted, |tenant| hba::admits(&last_rules, tenant))?;
        let mut tenants = None;
        if installation.is_taken_over() {
            let saved = SavedTenants::read(folder)?;
            for (tenant, database) in &saved.adopted {
                server.note_adopted(tenant, Some(database));
            }
            let is_first_start = !is_generated(&settings.data_dir.join("pg_hba.conf"))?;
            tenants =
                Some(Mutex::new(Tenants { saved, awaits_list: writer.are_allowlists_lost, is_first_start }));
        }
        Ok(HbaRules {
            tenants,
            folder: folder.to_owned(),
            wanted: Mutex::new(wanted),
            access: Mutex::new(access),
            mode: watch::Sender::default(),
            writer: Mutex::new(writer),
            update_lock: tokio::sync::Mutex::new(()),
            own_ranges: settings.own_ranges().await?,
            installation,
            members,
            postmaster,
            server,
        })
    }

    pub(crate) fn mode(&self) -> Mode {
        *self.mode.borrow()
    }

    pub(crate) fn are_allowlists_lost(&self) -> bool {
        disk::lock(&self.writer).are_allowlists_lost
    }

    /// The path of the allowlists file, or `None` if no tenant has an allowlist.
    pub(crate) fn file_with_tenants(&self) -> Option<PathBuf> {
        (!self.wanted.lock().is_empty()).then(|| self.folder.join(ALLOWLISTS_FILE))
    }

    pub(crate) fn follows_registry(&self) -> bool {
        self.access.lock().follows_registry
    }

    fn keep(&self, wanted: Allowlists) -> io::Result<()> {
        let _writer = disk::lock(&self.writer);
        self.save_allowlists(&wanted)?;
        *self.wanted.lock() = wanted;
        Ok(())
    }

    fn save_allowlists(&self, allowlists: &Allowlists) -> io::Result<()> {
        disk::write_durably(&self.folder.join(ALLOWLISTS_FILE), &serde_json::to_vec(allowlists)?)
    }

    fn save(&self) -> io::Result<()> {
        let (wanted, access) = (self.wanted.lock().clone(), self.access.lock().clone());
        self.save_allowlists(&wanted)?;
        access.write(&self.folder)
    }

    fn set_following(&self, writer: &mut Writer, follows: bool) {
        writer.is_save_due |= std::mem::replace(&mut self.access.lock().follows_registry, follows) != follows;
    }

    /// The tenants whose connections are refused even though they have an allowlist.
    pub fn blocked(&self) -> Blocked {
        self.access.lock().blocked.clone()
    }

    pub fn is_blocked(&self, tenant: &TenantId) -> bool {
        self.access.lock().blocked.contains(tenant)
    }

    /// Applies the registry's admission list.
    ///
    /// The registry's allowlists replace the local allowlists only if the instance is a standby, or was a standby
    /// before it entered `Mode::Closed`. A primary keeps its own allowlists, for two reasons. First, a step may have
    /// changed an allowlist since the registry sent its list. Second, the registry's list may lack tenants if the
    /// registry was restored from a backup.
    pub fn admit(&self, allowlists: Allowlists, mut blocked: Blocked) -> Result<(), Error> {
        let mut writer = disk::lock(&self.writer);
        // A blocked tenant stays blocked if the registry's answer omits it. That happens while the tenant is being
        // deleted, or after a restore of the registry.
        let is_unlisted = |id: &TenantId| !allowlists.contains_key(id) && self.allowlist_of(id).is_some();
        blocked.tenants.extend(self.blocked().tenants.into_iter().filter(is_unlisted));
        if std::mem::take(&mut writer.are_allowlists_lost) && !allowlists.is_empty() {
            let mut wanted = self.wanted.lock();
            for (id, cidrs) in &allowlists {
                wanted.entry(id.clone()).or_insert_with(|| cidrs.clone());
            }
            (writer.is_save_due, writer.is_write_due) = (true, true);
        }
        if let Some(tenants) = &self.tenants {
            writer.is_write_due |= std::mem::take(&mut tenants.lock().awaits_list);
        }
        writer.listed = Some(allowlists);
        if self.access.lock().blocked != blocked {
            self.access.lock().blocked = blocked;
            writer.is_save_due = true;
            writer.is_write_due |= self.mode() != Mode::Closed;
        }
        self.follow_registry(&mut writer);
        self.flush(&mut writer)
    }

    /// Writes the rules again if an earlier write failed.
    pub(crate) fn retry_writes(&self) -> Result<(), Error> {
        let mut writer = disk::lock(&self.writer);
        self.flush(&mut writer)
    }

    pub(crate) fn switch_mode(&self, mode: Mode) -> Result<(), Error> {
        let mut writer = disk::lock(&self.writer);
        self.follow_registry(&mut writer);
        writer.is_write_due |= self.mode() != mode;
        if mode != Mode::Primary {
            self.mode.send_if_modified(|now| std::mem::replace(now, mode) != mode);
            self.follow_registry(&mut writer);
            return self.flush(&mut writer);
        }
        // Steps start as soon as the mode is `Primary`, and some log in as one of the tenant's roles. So write the
        // rules first. Reload them while the mode is locked, because the agent ends every tenant's session that it
        // finds in `Mode::Closed`.
        self.set_following(&mut writer, false);
        let is_written = self.write_pending(mode, &mut writer);
        self.mode.send_if_modified(|now| {
            if is_written == Ok(true) {
                self.request_reload();
            }
            std::mem::replace(now, mode) != mode
        });
        is_written.map(drop)
    }

    /// Changes to `Mode::Closed` before the agent writes the instance's files for the first time.
    pub(crate) fn close_before_start(&self) {
        // Save the list of blocked tenants. Without the saved list, a restarted agent would derive the list from
        // pg_hba.conf. In `Mode::Closed` that file admits no tenant, so every tenant would count as blocked.
        let access = self.access.lock().clone();
        if let Err(error) = access.write(&self.folder) {
            warn!(%error, "the HBA rules could not be saved");
        }
        self.mode.send_replace(Mode::Closed);
    }

    /// Makes the agent copy the registry's allowlists, as it does on a standby. The copying stops when the instance
    /// next becomes the primary.
    pub(crate) fn distrust_own_allowlists(&self) -> Result<(), Error> {
        let mut writer = disk::lock(&self.writer);
        self.set_following(&mut writer, true);
        self.follow_registry(&mut writer);
        self.flush(&mut writer)
    }

    fn follow_registry(&self, writer: &mut Writer) {
        let mode = self.mode();
        let signal = self.installation.settings.data_dir.join("standby.signal");
        if mode == Mode::Standby || (mode == Mode::Closed && signal.exists()) {
            self.set_following(writer, true);
        }
        let is_following = mode != Mode::Primary && self.follows_registry();
        let mut wanted = self.wanted.lock();
        if let Some(listed) = writer.listed.as_ref().filter(|listed| is_following && **listed != *wanted) {
            wanted.clone_from(listed);
            writer.is_save_due = true;
            writer.is_write_due |= mode != Mode::Closed;
        }
    }

    fn flush(&self, writer: &mut Writer) -> Result<(), Error> {
        if self.write_pending(self.mode(), writer)? {
            self.request_reload();
        }
        Ok(())
    }

    fn request_reload(&self) {
        // The signal fails if PostgreSQL is down. That is harmless, because PostgreSQL reads the file at startup.
        let _ = self.postmaster.signal_reload();
    }

    /// Writes pending changes with the rules for `mode`, and returns whether it wrote `pg_hba.conf`. A failure to save
    /// the state is only logged, because a full disk must not stop a fence or a promotion.
    fn write_pending(&self, mode: Mode, writer: &mut Writer) -> Result<bool, Error> {
        if writer.is_save_due {
            let saved = self.save();
            if let (Err(error), false) = (&saved, writer.has_save_failed) {
                warn!(%error, "the HBA rules could not be saved; the agent keeps trying");
            }
            (writer.is_save_due, writer.has_save_failed) = (saved.is_err(), saved.is_err());
        }
        // A member that has not been cloned yet has no data directory. `configure` writes the file after the clone.
        let must_write = writer.is_write_due && self.path().exists();
        if must_write {
            self.installation.owner.file(&self.path(), self.text_for(mode).as_bytes())?;
        }
        writer.is_write_due = false;
        Ok(must_write)
    }

    pub fn path(&self) -> PathBuf {
        self.installation.settings.data_dir.join("pg_hba.conf")
    }

    pub(crate) fn text(&self) -> String {
        self.text_for(self.mode())
    }

    fn text_for(&self, mode: Mode) -> String {
        let settings = &self.installation.settings;
        let tenants = match mode {
            Mode::Closed => Allowlists::new(),
            _ => self.allowlists(),
        };
        let blocked = self.access.lock().blocked.clone();
        hba::render(
            &tenants,
            &blocked,
            &self.installation.default_cidrs(),
            &settings.own_address(),
            &settings.standbys.from,
            &self.members.replication_hba_lines(),
            self.additions(mode, &blocked).as_ref(),
        )
    }

    fn additions(&self, mode: Mode, blocked: &Blocked) -> Option<Additions> {
        let (tenants, layer) = (self.tenants.as_ref()?.lock().clone(), self.installation.layer()?);
        let allowlists = self.allowlists();
        // The former rules' clients do not ask the registry, so only the primary may admit them. A sole member admits
        // them from the moment that PostgreSQL has started.
        let admits_former = mode == Mode::Primary || !self.members.has_standbys();
        Some(Additions {
            major: self.server.connector().major,
            tenants: tenants.guarded(&allowlists, blocked),
            closed: tenants.closed(&allowlists, blocked, mode),
            databases: tenants.saved.adopted,
            rules: admits_former.then(|| layer.hba.clone()),
        })
    }

    /// The adopted tenants whose old logins are refused.
    pub(crate) fn closed_to_old_logins(&self) -> BTreeSet<TenantId> {
        let (allowlists, blocked, mode) = (self.allowlists(), self.blocked(), self.mode());
        self.tenants
            .as_ref()
            .map(|tenants| tenants.lock().closed(&allowlists, &blocked, mode))
            .unwrap_or_default()
    }

    /// Reads a taken-over server's tenants and their databases' names from its catalog, and updates the rules.
    pub(crate) async fn refresh_tenants(&self) -> Result<(), Error> {
        if self.tenants.is_none() {
            return Ok(());
        }
        let _guard = self.update_lock.lock().await;
        self.server.load_adopted().await?;
        let mut all = shared::tenants(&self.server).await?;
        all.extend(self.allowlists().into_keys());
        self.note_tenants(|known| *known = all);
        let is_current = {
            let _writer = disk::lock(&self.writer);
            std::fs::read(self.path())? == self.text().as_bytes()
        };
        if is_current { Ok(()) } else { self.write_and_reload().await }
    }

    /// Changes the set of a taken-over server's tenants, and saves it with the current names of their databases. The
    /// caller must hold `update_lock`.
    fn note_tenants(&self, change: impl FnOnce(&mut BTreeSet<TenantId>)) {
        let Some(tenants) = &self.tenants else {
            return;
        };
        let mut saved = tenants.lock().saved.clone();
        change(&mut saved.all);
        let adopted = saved.all.iter().filter(|tenant| self.server.is_adopted(tenant));
        saved.adopted = adopted.map(|tenant| (tenant.clone(), self.server.database(tenant))).collect();
        let before = std::mem::replace(&mut tenants.lock().saved, saved.clone());
        // A full disk must not stop a promotion. The next start reads the catalog again.
        if before != saved
            && let Err(error) = saved.write(&self.folder)
        {
            warn!(%error, "the names of the adopted databases could not be saved");
        }
    }

    /// Until the registry's list arrives, blocks the tenants that lack `CONNECT`. That is how they were suspended
    /// while the server was external. Call this before the privilege is granted again.
    pub(crate) async fn block_tenants_without_connect(&self) -> Result<(), Error> {
        if !self.are_allowlists_lost() {
            return Ok(());
        }
        let mut closed = admission::all(&self.server).await?;
        closed.retain(|_, is_open| !*is_open);
        if closed.is_empty() {
            return Ok(());
        }
        let access = {
            let mut access = self.access.lock();
            access.blocked.tenants.extend(closed.into_keys());
            access.clone()
        };
        // Save no allowlists. An empty file would count as the truth, and the registry's would not replace it.
        access.write(&self.folder)?;
        self.refresh_tenants().await
    }

    /// A probe that connects to the tenant's database as the tenant's role `_a`, over TLS.
    pub fn probe(&self, tenant: &TenantId) -> HbaProbe {
        let usual = HbaProbe::at(&self.installation.settings, tenant);
        let probe = HbaProbe { database: self.server.database(tenant), ..usual };
        match self.members.kept_certificate() {
            None => probe,
            // That certificate need not name the address of the probe. With a public CA, a name is checked anyway.
            Some(_) => HbaProbe {
                ca: self.installation.kept_ca_file(),
                verify: Verify::Ca,
                certified_name: self.installation.certificate_state().name,
                ..probe
            },
        }
    }

    /// Writes `pg_hba.conf` for the current mode, without a reload.
    pub(crate) fn write_file(&self) -> Result<(), Error> {
        let _writer = disk::lock(&self.writer);
        Ok(self.installation.owner.file(&self.path(), self.text().as_bytes())?)
    }

    /// A tenant's allowlist, or `None` if the tenant has no HBA rules.
    pub fn allowlist_of(&self, tenant: &TenantId) -> Option<Vec<Cidr>> {
        self.wanted.lock().get(tenant).cloned()
    }

    /// Whether the registry's latest admission list omits the tenant. False until a list has arrived.
    pub fn is_unlisted(&self, tenant: &TenantId) -> bool {
        disk::lock(&self.writer).listed.as_ref().is_some_and(|listed| !listed.contains_key(tenant))
    }

    /// The ranges that a tenant with this allowlist may connect from. An empty allowlist means the default ranges.
    /// The addresses of the agent's own probes are always included.
    pub fn allowed_ranges(&self, listed: &[Cidr]) -> Vec<Cidr> {
        let from = if listed.is_empty() { self.installation.default_cidrs() } else { listed.to_vec() };
        from.iter().chain(&self.own_ranges).cloned().collect()
    }

    /// Whether pg_hba.conf on disk has a rule that admits one of the tenant's logins.
    pub fn file_mentions(&self, tenant: &TenantId) -> Result<bool, Error> {
        let text = std::fs::read_to_string(self.path())?;
        Ok(hba::mentions(&text, tenant))
    }

    /// The desired allowlists of all tenants.
    pub fn allowlists(&self) -> BTreeMap<TenantId, Vec<Cidr>> {
        self.wanted.lock().clone()
    }

    /// Sets or removes a tenant's HBA rules: writes, checks and reloads the file, and verifies the effect. Rolls back
    /// on failure.
    pub async fn set_allowlist(&self, tenant: &TenantId, cidrs: Option<Vec<Cidr>>) -> Result<(), Error> {
        let _guard = self.update_lock.lock().await;
        let before = self.wanted.lock().clone();
        let mut wanted = before.clone();
        match cidrs {
            Some(cidrs) => wanted.insert(tenant.clone(), cidrs),
            None => wanted.remove(tenant),
        };
        let open = wanted.contains_key(tenant);
        // On a taken-over server, the former rules must not admit the tenant's logins once its own rules are gone.
        self.note_tenants(|known| known.extend([tenant.clone()]));
        self.keep(wanted)?;
        let changed = match self.write_and_reload().await {
            Ok(()) => self.wait_until_in_force(tenant, open).await,
            Err(error) => Err(error),
        };
        if let Err(error) = changed {
            if !open {
                // A removal is not rolled back; the next attempt verifies it.
                return Err(error.of("the tenant's HBA rules were removed, but that could not be verified"));
            }
            self.keep(before)?;
            // The file on disk holds the previous rules again, even if PostgreSQL cannot reload it now.
            return Err(error.of(match self.write_and_reload().await {
                Ok(()) => "the previous HBA rules were restored",
                Err(_) => "the HBA rules are unchanged, but PostgreSQL cannot reload pg_hba.conf",
            }));
        }
        Ok(())
    }

    /// Rewrites `pg_hba.conf` with the desired rules. Called when the agent starts.
    pub async fn renew(&self) -> Result<(), Error> {
        let _guard = self.update_lock.lock().await;
        self.write_and_reload().await
    }

    /// Writes the file, has PostgreSQL validate it, and reloads. Restores the previous file if that fails.
    async fn write_and_reload(&self) -> Result<(), Error> {
        let path = self.path();
        let (access, before) = {
            let _writer = disk::lock(&self.writer);
            ((self.mode(), self.blocked()), std::fs::read(&path)?)
        };
        self.write_file()?;
        let checked = self.check_and_reload().await;
        let _writer = disk::lock(&self.writer);
        // Restore the old file only if the mode and the blocked tenants have not changed. Otherwise the old file
        // could bring back an earlier mode, or admit a tenant that is now blocked.
        if checked.is_err() && access == (self.mode(), self.blocked()) {
            self.installation.owner.file(&path, &before)?;
        }
        checked
    }

    pub(crate) async fn check_and_reload(&self) -> Result<(), Error> {
        let bad =
            sqlx::query("SELECT line_number, error FROM pg_hba_file_rules WHERE error IS NOT NULL LIMIT 1")
                .fetch_optional(&self.server)
                .await?;
        if let Some(row) = bad {
            let (line, error): (i32, String) = (row.try_get(0)?, row.try_get(1)?);
            return Err(Error::permanent("HBA", format!("pg_hba.conf line {line}: {error}")));
        }
        let written: i64 = sqlx::query_scalar(NOW).fetch_one(&self.server).await?;
        sqlx::query("SELECT pg_reload_conf()").execute(&self.server).await?;
        self.wait_until_loaded(written).await
    }

    /// Waits until a new session shows that PostgreSQL has reloaded its files. A reload is asynchronous, so without
    /// this wait a connection probe could still test the old rules.
    async fn wait_until_loaded(&self, written: i64) -> Result<(), Error> {
        let poll = async {
            loop {
                let mut session = self.server.control("postgres").await?;
                let loaded: i64 = sqlx::query_scalar(LOADED).fetch_one(&mut session).await?;
                if loaded > written {
                    return Ok(());
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        match tokio::time::timeout(IN_FORCE_MAX, poll).await {
            Ok(result) => result,
            Err(_) => Err(Error::retry("HBA", "PostgreSQL did not reload the new HBA rules")),
        }
    }

    /// Waits until a connection probe confirms that the tenant's new rules are in effect.
    async fn wait_until_in_force(&self, tenant: &TenantId, open: bool) -> Result<(), Error> {
        let probe = self.probe(tenant);
        let poll = async {
            loop {
                match probe.go().await? {
                    HbaProbeResult::AsksForPassword if open => return Ok(()),
                    HbaProbeResult::Refused(code)
                        if code == "28000" && (!open || self.is_blocked(tenant)) =>
                    {
                        return Ok(());
                    }
                    _ => tokio::time::sleep(POLL_INTERVAL).await,
                }
            }
        };
        match tokio::time::timeout(IN_FORCE_MAX, poll).await {
            Ok(result) => result,
            Err(_) => Err(Error::retry("HBA", "the new HBA rules are not in effect")),
        }
    }
}
