//! Writes a connection file once, or after every change with `--watch`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions, TryLockError};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use reeve_cli_core::Caller;
use reeve_cli_core::failure::{Exit, Failure};
use reeve_cli_core::files;
use reeve_client::v1::watch_response::Event;
use reeve_client::{
    grpc::{AnsweredBy, Api},
    v1,
};
use reeve_pki::server_ca::Verify;
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Streaming};

use super::authorities::Trust;
use super::catalog::{EventOutcome, TenantCatalog};
use super::passwords::Passwords;
use super::reload_hook::ReloadHook;
use super::{FileFormat, Format, Options, ServingTenant, hba, pgbouncer_ini, service_file};
use crate::pgbouncer::{Link, Relays};

/// The writer closes its watch stream if the registry sends nothing for this long. The registry normally sends a
/// bookmark every second.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const BOOKMARK_EVERY: Duration = Duration::from_secs(1);
/// If the registry node that serves the watch is out of contact with a quorum for this long, the writer switches to
/// another node.
const STALE_MAX: Duration = Duration::from_secs(10);
/// The longest wait for a watch event. After each wait, the writer checks whether a retry is due, and polls the
/// `--then` command.
const TICK: Duration = Duration::from_millis(500);
/// The pause before a retry.
const PAUSE: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(5);
/// How many times the writer tries to fetch all passwords before its first write. After these attempts, it writes the
/// file without the tenants whose passwords are still missing.
const LISTS_MAX: u32 = 10;
/// How long the first write waits for a tenant that is switching to another group.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection file that this process may write.
pub struct ConnectionFile {
    shape: FileFormat,
    plan: Options,
    users: Option<Vec<hba::User>>,
    trust: Trust,
    /// Held while the file is kept up to date.
    lock: Option<File>,
}

impl ConnectionFile {
    /// Fails if the file has content that Reeve did not write. With `watch`, also fails if another process keeps the
    /// file up to date.
    pub fn open(format: Format, mut plan: Options) -> Result<ConnectionFile, Failure> {
        let (shape, users, trust) = match format {
            Format::Service => (service_file::SHAPE, None, Trust::PerEntry),
            Format::Pgbouncer { users, verify } => (pgbouncer_ini::SHAPE, Some(users), Trust::Shared(verify)),
        };
        let file = std::path::absolute(&plan.file);
        plan.file = file.map_err(|error| cannot_write(&plan.file, &error))?;
        refuse_foreign(shape, &plan.file, users.is_some())?;
        let lock = plan.watch.then(|| lock(&plan.file)).transpose()?;
        Ok(ConnectionFile { shape, plan, users, trust, lock })
    }

    /// Writes the file. With `watch`, keeps it up to date until a permanent error, or until the future is dropped.
    pub fn write(self, api: Api, caller: &dyn Caller) -> LocalBoxFuture<'_, Result<(), Failure>> {
        let ConnectionFile { shape, plan, users, trust, lock } = self;
        let instance = instance("file", &plan.file.to_string_lossy());
        let mut writer = ConfigWriter::new(shape, plan, instance, api, caller);
        (writer.users, writer.trust) = (users, trust);
        Box::pin(async move {
            let _held = lock;
            if writer.plan.watch { writer.watch().await } else { writer.once().await }
        })
    }
}

/// Writes one connection file, and tracks its content.
pub(crate) struct ConfigWriter<'a> {
    shape: FileFormat,
    plan: Options,
    /// The values of `--user`. Set only for `pgbouncer-ini`, which also writes HBA rules.
    users: Option<Vec<hba::User>>,
    caller: &'a dyn Caller,
    api: Api,
    catalog: TenantCatalog,
    passwords: Passwords,
    then: ReloadHook,
    /// Set if `reeve pool` reads the file.
    pool: Option<Link>,
    /// Set if `reeve pool` reads the file.
    relays: Option<Relays>,
    trust: Trust,
    ca: PathBuf,
    text: Option<String>,
    /// When to retry fetching missing passwords.
    retry: Option<Instant>,
    lists: u32,
    started: Instant,
}

impl<'a> ConfigWriter<'a> {
    pub fn new(
        shape: FileFormat,
        plan: Options,
        instance: String,
        api: Api,
        caller: &'a dyn Caller,
    ) -> ConfigWriter<'a> {
        ConfigWriter {
            shape,
            users: None,
            caller,
            api,
            catalog: TenantCatalog::default(),
            passwords: Passwords::of(instance),
            then: ReloadHook::of(plan.then.clone()),
            pool: None,
            relays: None,
            trust: Trust::PerEntry,
            ca: beside(&plan.file, ".crt"),
            text: None,
            retry: None,
            lists: 0,
            started: Instant::now(),
            plan,
        }
    }

    pub fn for_pool(mut self, link: Link, relays: Relays) -> ConfigWriter<'a> {
        (self.pool, self.relays, self.trust) = (Some(link), Some(relays), Trust::Relayed);
        self
    }

    /// Reports to the registry that the file is no longer used, so that password rotations do not wait for this writer.
    pub async fn release_passwords(&self) {
        self.passwords.release(&self.api, self.caller).await;
    }

    /// Lists the tenants, and writes the file once.
    async fn once(&mut self) -> Result<(), Failure> {
        loop {
            self.list().await?;
            if let Some(tenant) = self.catalog.awaited(&self.plan.tenants) {
                if self.started.elapsed() > SWITCH_TIMEOUT {
                    let what = format!("tenant {} is switching to another group", tenant.slug);
                    return Err(Failure::new(Exit::Conflict, what, "the file is unchanged; try again"));
                }
                sleep(PAUSE).await;
                continue;
            }
            let serving = self.catalog.serving(&self.plan.tenants);
            let granted = self.users.iter().flatten().flat_map(hba::User::tenants);
            let named: Vec<String> = self.plan.tenants.iter().chain(granted).cloned().collect();
            if let Some(name) = self.catalog.missing(&named).first() {
                let what = format!("there is no tenant {name}");
                return Err(Failure::new(
                    Exit::NotFound,
                    what,
                    "it does not exist, or this identity is not allowed to see it",
                ));
            }
            if serving.is_empty() || serving.len() < self.plan.tenants.len() {
                let network = match self.plan.network.as_str() {
                    "" => "default",
                    name => name,
                };
                let why = format!("each tenant must be active, and have an address in network {network}");
                return Err(Failure::new(Exit::Conflict, "some tenants are unavailable", why));
            }
            self.write().await?;
            match self.retry {
                None => return Ok(()),
                Some(_) if self.lists > LISTS_MAX => return Err(silent()),
                Some(_) => sleep(PAUSE).await,
            }
        }
    }

    /// Reads a new watch until its initial listing is complete.
    async fn list(&mut self) -> Result<(), Failure> {
        self.catalog = TenantCatalog::default();
        let (_, mut stream) = self.stream().await?;
        loop {
            let received = timeout(SILENCE_MAX, stream.message()).await;
            let message = received.map_err(|_| silent())??;
            match self.catalog.take(message.ok_or_else(silent)?.event) {
                EventOutcome::Changed => return Ok(()),
                EventOutcome::Nothing => {}
                EventOutcome::Again => return Err(silent()),
            }
        }
    }

    /// Keeps the file up to date. Returns only on a permanent error, such as a denied request or an unwritable file.
    pub async fn watch(&mut self) -> Result<(), Failure> {
        loop {
            if let Err(failure) = self.follow().await {
                if !matches!(failure.exit, Exit::Unavailable | Exit::NotFound | Exit::Conflict) {
                    return Err(failure);
                }
                let message = format!("{failure}\n  the file is unchanged; retrying");
                self.caller.warn(&message);
            }
            sleep(PAUSE).await;
        }
    }

    async fn follow(&mut self) -> Result<(), Failure> {
        let (node, mut stream) = self.stream().await?;
        let (mut last_received, mut vouched) = (Instant::now(), Instant::now());
        // The previous watch may have received changes that were not written yet.
        let mut is_behind = self.catalog.revision() > 0;
        loop {
            let now = Instant::now();
            if is_behind || self.retry.is_some_and(|at| at <= now) {
                self.write().await?;
            }
            self.poll_reload_hook().await?;
            is_behind = false;
            let event = match timeout(TICK, stream.message()).await {
                Ok(Ok(Some(message))) => message.event,
                // The caller opens another watch, which resumes at this revision.
                Ok(Ok(None)) => return Ok(()),
                Ok(Err(status)) => {
                    if status.code() == Code::Unavailable {
                        self.leave(node, "it is unavailable");
                    }
                    return Ok(());
                }
                Err(_) if last_received.elapsed() > SILENCE_MAX => {
                    self.leave(node, "it stopped responding");
                    return Ok(());
                }
                Err(_) => continue,
            };
            last_received = Instant::now();
            if let Some(Event::Bookmark(bookmark)) = &event {
                let is_fresh = |freshness: &v1::Freshness| freshness.staleness.is_some() && !freshness.stale;
                if bookmark.freshness.as_ref().is_some_and(is_fresh) {
                    vouched = last_received;
                } else if vouched.elapsed() > STALE_MAX && self.catalog.revision() > 0 {
                    self.leave(node, "it has been out of contact with a quorum for too long");
                    return Ok(());
                }
            }
            is_behind = match self.catalog.take(event) {
                EventOutcome::Changed => true,
                EventOutcome::Nothing => false,
                EventOutcome::Again => return Ok(()),
            };
        }
    }

    async fn stream(&mut self) -> Result<(Option<AnsweredBy>, Streaming<v1::WatchResponse>), Failure> {
        let request = v1::WatchRequest {
            after_revision: self.catalog.revision(),
            network: self.plan.network.clone(),
            bookmark_interval: prost_types::Duration::try_from(BOOKMARK_EVERY).ok(),
            external_ca_once: false,
        };
        let answer = self.api.resolver().watch(request).await?;
        let node = answer.extensions().get::<AnsweredBy>().copied();
        self.catalog.begins();
        Ok((node, answer.into_inner()))
    }

    /// Makes the next call go to another node.
    fn leave(&self, node: Option<AnsweredBy>, why: &str) {
        if let Some(node) = node {
            let addr = self.api.channel().addr(node);
            self.caller.info(&format!("switching away from node {addr}: {why}"));
            self.api.channel().blame(node);
        }
    }

    /// Renders the file, and writes it if its content has changed.
    async fn write(&mut self) -> Result<(), Failure> {
        self.retry = None;
        let is_first = self.text.is_none() && self.started.elapsed() <= SWITCH_TIMEOUT;
        if is_first && self.catalog.awaited(&self.plan.tenants).is_some() {
            self.retry = Some(Instant::now() + PAUSE);
            return Ok(());
        }
        self.lists += 1;
        let serving = self.catalog.serving(&self.plan.tenants);
        if let Some(pool) = &self.pool {
            // Let `reeve pool` pause the tenants that are switching to another group. Do this first, because fetching
            // passwords may be slow.
            pool.hold(&serving);
        }
        if let Err(failure) = self.passwords.fetch(&self.api, self.caller, &serving).await {
            if failure.exit == Exit::Auth {
                let fix = "use a service identity: run `reeve cluster enroll` with a token of --role service";
                return Err(failure.fix(fix));
            }
            self.retry = Some(Instant::now() + failure.pause.unwrap_or(RETRY));
            self.caller.warn(&failure.to_string());
        }
        let fitting: Vec<_> = serving.iter().filter_map(|of| self.passwords.fitting(of)).collect();
        if fitting.len() < serving.len() {
            // A tenant's password is being rotated, or the listing is stale.
            self.retry.get_or_insert(Instant::now() + PAUSE);
            if self.text.is_none() && self.lists <= LISTS_MAX {
                return Ok(());
            }
        }
        let mut text = (self.shape.head)(&self.ca);
        if self.trust == Trust::Shared(Verify::Ca) {
            text = text.replacen(Verify::Full.sslmode(), Verify::Ca.sslmode(), 1);
        }
        let mut routed = Vec::new();
        for (tenant, password) in fitting {
            let resolution = match (self.trust.obstacle(tenant), &mut self.relays) {
                (Some(why), _) => Err(why.to_owned()),
                (None, Some(relays)) => relays.route(tenant).map_err(|error| {
                    format!("its socket cannot be created in the temporary folder (TMPDIR): {error}")
                }),
                (None, None) => Ok(tenant.clone()),
            };
            let added = resolution.and_then(|resolution| {
                if let Some(write) = &resolution.write {
                    let open = ServingTenant { resolution: &resolution, write, password };
                    let entry = (self.shape.entry)(&open, &self.trust.file_of(tenant, &self.ca));
                    text.push_str(&entry.map_err(|odd| odd.to_string())?);
                    // Drop the CA, which may be large and is the same for many tenants.
                    routed.push(v1::Resolution { server_ca_pem: String::new(), ..resolution });
                }
                Ok(())
            });
            if let Err(why) = added {
                self.caller.warn(&format!("{} is left out: {why}", tenant.slug));
            }
        }
        let listed: Vec<&v1::Resolution> = routed.iter().collect();
        let authorities = self.trust.files(&serving, &self.ca);
        let has_new_roots = (authorities.iter())
            .any(|(path, cas)| fs::read(path).is_ok_and(|pem| pem != joined(cas).as_bytes()));
        if self.text.is_none() {
            for name in self.catalog.missing(&self.plan.tenants) {
                self.caller
                    .warn(&format!("warning: there is no tenant {name}, or this identity may not see it"));
            }
        }
        let has_changed = self.text.as_ref() != Some(&text) || has_new_roots;
        if has_changed {
            // The file may have been edited since this command started.
            refuse_foreign(self.shape, &self.plan.file, self.users.is_some())?;
            self.put_authorities(&authorities)?;
            if let Some(users) = &self.users {
                put_rules(&self.plan.file, &hba::render(users, &listed))?;
            }
            put(&self.plan.file, &text)?;
            self.text = Some(text);
            self.then.schedule(Instant::now());
            let tenants = listed.len();
            let noun = if tenants == 1 { "tenant" } else { "tenants" };
            let message = format!("wrote {}: {tenants} {noun}", self.plan.file.display());
            self.caller.info(&message);
        }
        if let Some(pool) = &self.pool {
            pool.publish(&listed, has_changed);
        }
        self.passwords.written(&serving);
        Ok(())
    }

    /// Writes the CA files. A file that no tenant needs stays as it is, because PgBouncer does not start with an empty
    /// CA file.
    fn put_authorities(&self, authorities: &BTreeMap<PathBuf, BTreeSet<&str>>) -> Result<(), Failure> {
        // Replace a CA file only if this command wrote it. Its content cannot always prove that, because the CA may
        // have changed since. However, `refuse_foreign` has just verified that any content in the connection file came
        // from this command. So a non-empty connection file means that this command wrote the CA files too.
        let has_written = fs::metadata(&self.plan.file).is_ok_and(|file| file.len() > 0);
        for (path, cas) in authorities {
            let text = joined(cas);
            let is_ours = |pem: &[u8]| has_written || pem == text.as_bytes();
            files::ensure_replaceable(path, "the CA of these tenants", is_ours)
                .map_err(|error| cannot_write(path, &error))?;
            put(path, &text)?;
            if cas.len() > 1 && matches!(self.trust, Trust::Shared(_)) {
                self.caller.warn(
                    "warning: these tenants' servers have different CAs, and PgBouncer accepts each CA for every \
                     server; use `reeve pool`, or one PgBouncer for each CA",
                );
            }
        }
        Ok(())
    }

    /// Runs the `--then` command. Once it has succeeded and the drain time has passed, acknowledges the new passwords.
    async fn poll_reload_hook(&mut self) -> Result<(), Failure> {
        if let Some(why) = self.then.poll(Instant::now()).await {
            let message = format!(
                "--then failed: {why}\n  retrying; new passwords are not acknowledged until it succeeds"
            );
            self.caller.warn(&message);
        }
        if self.then.is_settled() {
            let is_current = |slug: &str| self.pool.as_ref().is_none_or(|pool| pool.is_current(slug));
            self.passwords.settled(Instant::now() + self.plan.drain, is_current);
        }
        self.passwords.acknowledge(&self.api, self.caller, Instant::now()).await
    }
}

/// Fails if the connection file or its `.hba` file holds content that this command did not write.
fn refuse_foreign(shape: FileFormat, file: &Path, has_rules: bool) -> Result<(), Failure> {
    let rules = beside(file, ".hba");
    let rules = has_rules.then_some((rules.as_path(), hba::is_ours as fn(&str) -> bool));
    for (path, is_ours) in [(file, shape.is_ours)].into_iter().chain(rules) {
        let is_ours = |content: &[u8]| is_ours(&String::from_utf8_lossy(content));
        files::ensure_replaceable(path, "an unedited file from this command", is_ours).map_err(|error| {
            Failure {
                // `Exit::Conflict` makes `--watch` retry until the user has moved the conflicting file away.
                exit: match error.kind() {
                    std::io::ErrorKind::AlreadyExists => Exit::Conflict,
                    _ => Exit::Error,
                },
                ..cannot_write(path, &error)
            }
        })?;
    }
    Ok(())
}

/// Writes `FILE.hba`. A new `FILE.hba` gets the same owner as `FILE`, so that PgBouncer can read both files.
fn put_rules(file: &Path, rules: &str) -> Result<(), Failure> {
    let path = beside(file, ".hba");
    let is_new = !path.exists();
    put(&path, rules)?;
    match fs::metadata(file) {
        Ok(file) if is_new => {
            chown(&path, Some(file.uid()), Some(file.gid())).map_err(|error| cannot_write(&path, &error))
        }
        _ => Ok(()),
    }
}

/// Takes a lock so that only one process keeps the file up to date. Otherwise, one process could write an old password
/// back into the file after another process has reported that password as unused.
fn lock(file: &Path) -> Result<File, Failure> {
    let path = beside(file, ".lock");
    let opened = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path);
    let held = opened.map_err(|error| cannot_write(&path, &error))?;
    match held.try_lock() {
        Ok(()) => Ok(held),
        Err(TryLockError::WouldBlock) => {
            let what = format!("{} is in use", file.display());
            Err(Failure::new(Exit::Conflict, what, "another process is keeping it up to date"))
        }
        Err(TryLockError::Error(error)) => Err(cannot_write(&path, &error)),
    }
}

/// The content of a CA file.
fn joined(cas: &BTreeSet<&str>) -> String {
    cas.iter().map(|pem| format!("{pem}\n")).collect()
}

/// Returns the name under which the registry tracks this process as a user of tenants' passwords. The name depends
/// only on `kind`, the machine and `place` (a file's path or an address), so it stays the same after a restart.
pub(crate) fn instance(kind: &str, place: &str) -> String {
    let of = ["/etc/machine-id", "/proc/sys/kernel/hostname"]
        .map(|path| fs::read_to_string(path).unwrap_or_default());
    let hash = Sha256::digest(format!("{}\0{}\0{}", of[0].trim(), of[1].trim(), place));
    format!("{kind}-{}", hex::encode(&hash[..8]))
}

fn beside(file: &Path, ending: &str) -> PathBuf {
    let mut path = file.as_os_str().to_owned();
    path.push(ending);
    path.into()
}

fn put(file: &Path, text: &str) -> Result<(), Failure> {
    files::write_secret(file, text).map_err(|error| cannot_write(file, &error))
}

fn cannot_write(file: &Path, error: &std::io::Error) -> Failure {
    Failure::error(format!("{} could not be written", file.display()), error.to_string())
}

fn silent() -> Failure {
    Failure::new(
        Exit::Unavailable,
        "the registry stopped responding",
        "no node sent the complete list of tenants",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_instance_name_is_stable_and_only_one_process_can_lock_a_file() {
        let name = instance("file", "/etc/reeve.ini");
        assert_eq!(name, instance("file", "/etc/reeve.ini"));
        assert_ne!(name, instance("file", "/etc/other.ini"));
        assert!(name.len() <= 64 && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-'));
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("reeve.ini");
        let held = lock(&file).unwrap();
        assert_eq!(lock(&file).unwrap_err().exit, Exit::Conflict);
        drop(held);
        lock(&file).unwrap();
    }
}
