//! Persists each tenant's allowed addresses, and writes, reloads and verifies `pg_hba.conf` to match.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_domain::TenantId;
use reeve_domain::values::Cidr;
use sqlx::Row;
use tokio::sync::watch;
use tracing::warn;

use super::access::{Allowlists, Blocked, SavedAccess};
use super::probe::{HbaProbe, HbaProbeResult};
use crate::disk;
use crate::postgres::{Error, Instance, InstanceSettings, Mode, hba};

/// What `pg_hba.conf` is rendered from.
pub(crate) struct HbaRules {
    folder: PathBuf,
    wanted: Mutex<Allowlists>,
    access: Mutex<SavedAccess>,
    pub(crate) mode: watch::Sender<Mode>,
    /// Held while the file is rendered and written. Unlike `update_lock`, it is never held while waiting for
    /// PostgreSQL.
    writer: Mutex<Writer>,
    /// One change of the instance's files at a time.
    pub(crate) update_lock: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Writer {
    /// The registry's latest answer.
    listed: Option<Allowlists>,
    /// The instance may have had tenants, and their file is gone. The registry's next answer fills it.
    are_allowlists_lost: bool,
    is_save_due: bool,
    has_save_failed: bool,
    is_write_due: bool,
}

const ALLOWLISTS_FILE: &str = "doors.json";
const IN_FORCE_MAX: Duration = Duration::from_secs(10);
/// By the server's clock, in microseconds.
const NOW: &str = "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8";
/// When the postmaster that forked this session loaded its files. Only a new session shows that, and only until it
/// reloads them itself.
const LOADED: &str = "SELECT (extract(epoch FROM pg_conf_load_time()) * 1000000)::int8";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl HbaRules {
    pub(crate) fn open(settings: &InstanceSettings) -> io::Result<HbaRules> {
        let folder = &settings.state_dir;
        let saved = disk::read_state(&folder.join(ALLOWLISTS_FILE), None)?;
        let writer = Writer {
            are_allowlists_lost: saved.is_none() && settings.data_dir.join("PG_VERSION").exists(),
            ..Writer::default()
        };
        let wanted = saved.unwrap_or_default();
        let last_rules = std::fs::read_to_string(settings.data_dir.join("pg_hba.conf")).unwrap_or_default();
        let access = SavedAccess::read(folder, &wanted, |tenant| hba::admits(&last_rules, tenant))?;
        Ok(HbaRules {
            folder: folder.to_owned(),
            wanted: Mutex::new(wanted),
            access: Mutex::new(access),
            mode: watch::Sender::default(),
            writer: Mutex::new(writer),
            update_lock: tokio::sync::Mutex::new(()),
        })
    }

    pub(crate) fn are_allowlists_lost(&self) -> bool {
        disk::lock(&self.writer).are_allowlists_lost
    }

    /// The file that lists the tenants, if there are any.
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
        disk::write_durably(
            &self.folder.join(ALLOWLISTS_FILE),
            &serde_json::to_vec(allowlists)?,
        )
    }

    fn save(&self) -> io::Result<()> {
        let (wanted, access) = (self.wanted.lock().clone(), self.access.lock().clone());
        self.save_allowlists(&wanted)?;
        access.write(&self.folder)
    }

    fn set_following(&self, writer: &mut Writer, follows: bool) {
        writer.is_save_due |= std::mem::replace(&mut self.access.lock().follows_registry, follows) != follows;
    }
}

impl Instance {
    /// Tenants that are refused although they have rules.
    pub fn blocked(&self) -> Blocked {
        self.inner.hba_rules.access.lock().blocked.clone()
    }

    pub fn is_blocked(&self, tenant: &TenantId) -> bool {
        self.inner.hba_rules.access.lock().blocked.contains(tenant)
    }

    /// Applies the registry's answer. The allowlists count only on an instance that is or was last a standby: on a
    /// primary the answer may be older than what a step has just done, and may lack tenants after a restore.
    pub fn admit(&self, allowlists: Allowlists, mut blocked: Blocked) -> Result<(), Error> {
        let rules = &self.inner.hba_rules;
        let mut writer = disk::lock(&rules.writer);
        // A suspended tenant whose deletion has begun, or that a restored registry lacks, is not admitted by that.
        let is_unlisted = |id: &TenantId| !allowlists.contains_key(id) && self.hba_rules_of(id).is_some();
        blocked
            .tenants
            .extend(self.blocked().tenants.into_iter().filter(is_unlisted));
        if std::mem::take(&mut writer.are_allowlists_lost) && !allowlists.is_empty() {
            let mut wanted = rules.wanted.lock();
            for (id, cidrs) in &allowlists {
                wanted.entry(id.clone()).or_insert_with(|| cidrs.clone());
            }
            (writer.is_save_due, writer.is_write_due) = (true, true);
        }
        writer.listed = Some(allowlists);
        if rules.access.lock().blocked != blocked {
            rules.access.lock().blocked = blocked;
            writer.is_save_due = true;
            writer.is_write_due |= self.mode() != Mode::Closed;
        }
        self.follow_registry(&mut writer);
        self.flush_hba(&mut writer)
    }

    /// Repeats writes of the rules that have failed.
    pub(crate) fn retry_hba(&self) -> Result<(), Error> {
        let mut writer = disk::lock(&self.inner.hba_rules.writer);
        self.flush_hba(&mut writer)
    }

    pub(in crate::postgres) fn switch_hba(&self, mode: Mode) -> Result<(), Error> {
        let rules = &self.inner.hba_rules;
        let mut writer = disk::lock(&rules.writer);
        self.follow_registry(&mut writer);
        writer.is_write_due |= rules
            .mode
            .send_if_modified(|now| std::mem::replace(now, mode) != mode);
        match mode {
            Mode::Primary => rules.set_following(&mut writer, false),
            _ => self.follow_registry(&mut writer),
        }
        self.flush_hba(&mut writer)
    }

    fn follow_registry(&self, writer: &mut Writer) {
        let (rules, mode) = (&self.inner.hba_rules, self.mode());
        let signal = self.inner.settings.data_dir.join("standby.signal");
        if mode == Mode::Standby || (mode == Mode::Closed && signal.exists()) {
            rules.set_following(writer, true);
        }
        let is_following = mode != Mode::Primary && rules.follows_registry();
        let mut wanted = rules.wanted.lock();
        if let Some(listed) = writer
            .listed
            .as_ref()
            .filter(|listed| is_following && **listed != *wanted)
        {
            wanted.clone_from(listed);
            writer.is_save_due = true;
            writer.is_write_due |= mode != Mode::Closed;
        }
    }

    /// A full disk under the agent must stop neither a fence nor a promotion, so a failure to save is only logged.
    fn flush_hba(&self, writer: &mut Writer) -> Result<(), Error> {
        if writer.is_save_due {
            let saved = self.inner.hba_rules.save();
            if let (Err(error), false) = (&saved, writer.has_save_failed) {
                warn!(%error, "the HBA rules could not be saved; the agent keeps trying");
            }
            (writer.is_save_due, writer.has_save_failed) = (saved.is_err(), saved.is_err());
        }
        // A member that has not been cloned yet has no data directory, and `configure` writes the file afterwards.
        if writer.is_write_due && self.hba_path().exists() {
            self.inner
                .owner
                .file(&self.hba_path(), self.hba_text().as_bytes())?;
            // It fails if PostgreSQL is down, which then reads the file when it starts.
            let _ = self.signal_reload();
        }
        writer.is_write_due = false;
        Ok(())
    }

    fn hba_path(&self) -> PathBuf {
        self.inner.settings.data_dir.join("pg_hba.conf")
    }

    fn hba_text(&self) -> String {
        let (rules, settings) = (&self.inner.hba_rules, &self.inner.settings);
        let tenants = match self.mode() {
            Mode::Closed => Allowlists::new(),
            _ => self.all_hba_rules(),
        };
        let blocked = rules.access.lock().blocked.clone();
        hba::render(
            &tenants,
            &blocked,
            &settings.default_cidrs,
            &settings.own_address(),
            &settings.standbys.from,
            &self.replication_hba_lines(),
        )
    }

    /// Writes `pg_hba.conf` for the current mode, without a reload.
    pub(crate) fn write_hba_file(&self) -> Result<(), Error> {
        let _writer = disk::lock(&self.inner.hba_rules.writer);
        Ok(self
            .inner
            .owner
            .file(&self.hba_path(), self.hba_text().as_bytes())?)
    }

    /// A tenant's allowlist, if it has HBA rules.
    pub fn hba_rules_of(&self, tenant: &TenantId) -> Option<Vec<Cidr>> {
        self.inner.hba_rules.wanted.lock().get(tenant).cloned()
    }

    /// The ranges that a tenant with this allowlist may connect from: the list or else the default, and the local
    /// probe's.
    pub fn lets_in(&self, listed: &[Cidr]) -> Vec<Cidr> {
        let from = if listed.is_empty() {
            &self.inner.settings.default_cidrs
        } else {
            listed
        };
        from.iter().chain(&self.inner.own_ranges).cloned().collect()
    }

    /// Whether pg_hba.conf on disk names the tenant.
    pub fn hba_names(&self, tenant: &TenantId) -> Result<bool, Error> {
        let text = std::fs::read_to_string(self.hba_path())?;
        Ok(text.contains(tenant.as_str()))
    }

    /// The desired allowlists of all tenants.
    pub fn all_hba_rules(&self) -> BTreeMap<TenantId, Vec<Cidr>> {
        self.inner.hba_rules.wanted.lock().clone()
    }

    /// The generated files whose content on disk differs from what the agent wrote.
    pub async fn foreign_files(&self) -> Vec<&'static str> {
        // Block changes to the HBA rules during the comparison.
        let _guard = self.inner.hba_rules.update_lock.lock().await;
        let _writer = disk::lock(&self.inner.hba_rules.writer);
        let settings = &self.inner.settings;
        let wanted = [
            ("pg_hba.conf", Some(self.hba_text())),
            ("pg_ident.conf", self.idents().ok()),
            ("postgresql.conf", Some(self.conf())),
        ];
        let is_foreign = |(name, text): &(&'static str, Option<String>)| {
            let there = std::fs::read(settings.data_dir.join(name)).ok();
            there.is_none() || there.as_deref() != text.as_deref().map(str::as_bytes)
        };
        let foreign = wanted.into_iter().filter(is_foreign);
        foreign.map(|(name, _)| name).collect()
    }

    /// Sets or removes a tenant's HBA rules: writes, checks and reloads the file, and verifies the effect. Rolls back
    /// on failure.
    pub async fn set_hba_rules(&self, tenant: &TenantId, cidrs: Option<Vec<Cidr>>) -> Result<(), Error> {
        let _guard = self.inner.hba_rules.update_lock.lock().await;
        let before = self.inner.hba_rules.wanted.lock().clone();
        let mut wanted = before.clone();
        match cidrs {
            Some(cidrs) => wanted.insert(tenant.clone(), cidrs),
            None => wanted.remove(tenant),
        };
        let open = wanted.contains_key(tenant);
        self.inner.hba_rules.keep(wanted)?;
        let changed = match self.write_hba().await {
            Ok(()) => self.wait_until_in_force(tenant, open).await,
            Err(error) => Err(error),
        };
        if let Err(error) = changed {
            if !open {
                // A removal is not rolled back; the next attempt verifies it.
                return Err(error.of("the tenant's HBA rules were removed, but that could not be verified"));
            }
            self.inner.hba_rules.keep(before)?;
            // Even if PostgreSQL cannot reload now, the file on disk is already the previous one.
            return Err(error.of(match self.write_hba().await {
                Ok(()) => "the previous HBA rules were restored",
                Err(_) => "the HBA rules are unchanged, and PostgreSQL does not load pg_hba.conf",
            }));
        }
        Ok(())
    }

    /// Puts all generated files back as they should be, and has PostgreSQL read them.
    pub async fn rewrite(&self) -> Result<(), Error> {
        let _guard = self.inner.hba_rules.update_lock.lock().await;
        self.configure()?;
        if self.check_and_reload().await.is_ok() {
            return Ok(());
        }
        // The replaced files may have locked the agent out. A signal needs no session.
        self.signal_reload()?;
        let poll = async {
            while self.check_and_reload().await.is_err() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let waited = tokio::time::timeout(IN_FORCE_MAX, poll).await;
        waited.map_err(|_| Error::retry("HBA", "the files were restored, but PostgreSQL does not answer"))
    }

    /// Rewrites the file with the desired rules, after a start.
    pub(crate) async fn renew_hba_rules(&self) -> Result<(), Error> {
        let _guard = self.inner.hba_rules.update_lock.lock().await;
        self.write_hba().await
    }

    /// Writes the file, has PostgreSQL validate it, and reloads. Restores the previous file if that fails.
    async fn write_hba(&self) -> Result<(), Error> {
        let path = self.hba_path();
        let (access, before) = {
            let _writer = disk::lock(&self.inner.hba_rules.writer);
            ((self.mode(), self.blocked()), std::fs::read(&path)?)
        };
        self.write_hba_file()?;
        let checked = self.check_and_reload().await;
        let _writer = disk::lock(&self.inner.hba_rules.writer);
        // The former file must not bring back an earlier mode, or admit a tenant that was blocked since.
        if checked.is_err() && access == (self.mode(), self.blocked()) {
            self.inner.owner.file(&path, &before)?;
        }
        checked
    }

    pub(crate) async fn check_and_reload(&self) -> Result<(), Error> {
        let bad =
            sqlx::query("SELECT line_number, error FROM pg_hba_file_rules WHERE error IS NOT NULL LIMIT 1")
                .fetch_optional(self)
                .await?;
        if let Some(row) = bad {
            let (line, error): (i32, String) = (row.try_get(0)?, row.try_get(1)?);
            return Err(Error::permanent(
                "HBA",
                format!("pg_hba.conf line {line}: {error}"),
            ));
        }
        let written: i64 = sqlx::query_scalar(NOW).fetch_one(self).await?;
        sqlx::query("SELECT pg_reload_conf()").execute(self).await?;
        self.wait_until_loaded(written).await
    }

    /// A reload is asynchronous. Waits until a new session shows that it happened; only then does a probe test the new
    /// rules.
    async fn wait_until_loaded(&self, written: i64) -> Result<(), Error> {
        let poll = async {
            loop {
                let mut session = self.control("postgres").await?;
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

    /// A reload is asynchronous. Waits until a probe confirms that the rules are in effect.
    async fn wait_until_in_force(&self, tenant: &TenantId, open: bool) -> Result<(), Error> {
        let knock = HbaProbe::at(&self.inner.settings, tenant);
        let poll = async {
            loop {
                match knock.go().await? {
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
