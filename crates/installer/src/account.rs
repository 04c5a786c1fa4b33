//! Saves identities and contexts for the person who runs the command. Under sudo, the files are saved for the user who
//! ran sudo, not for root.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use futures::future::LocalBoxFuture;
use reeve_bootstrap::IdentityFiles;
use reeve_cli_core::Caller;
use reeve_cli_core::context_file::{self, Context, Contexts, sql_context};
use reeve_cli_core::failure::Failure;
use reeve_cli_core::files;
use rustix::process::geteuid;

use crate::layout::as_user;
use crate::sql_identity;

/// A person's Unix account on this machine.
pub struct Account {
    /// The login name. It is empty if the environment has none.
    pub name: String,
    pub context_file: PathBuf,
    /// The user id and group id. `None` if this process already runs as the person.
    ids: Option<(u32, u32)>,
}

impl Account {
    /// The user that this process runs as.
    pub(crate) fn current() -> Result<Account, Failure> {
        let name = env::var("USER").or_else(|_| env::var("LOGNAME")).unwrap_or_default();
        Ok(Account { name, context_file: context_file::path()?, ids: None })
    }

    /// The user who ran sudo, or else the current user.
    pub(crate) fn behind_sudo() -> Result<Account, Failure> {
        let Some(name) = env::var("SUDO_USER").ok().filter(|name| geteuid().is_root() && !name.is_empty())
        else {
            return Account::current();
        };
        let entry =
            Command::new("getent").args(["passwd", "--", &name]).output().context("cannot run getent")?;
        let (ids, home) = parse_passwd(&String::from_utf8_lossy(&entry.stdout))
            .with_context(|| format!("SUDO_USER is {name}, but there is no such user"))?;
        let context_file = context_file::path_in(Some(home))?;
        Ok(Account { name, context_file, ids: Some(ids) })
    }

    /// The folder for a cluster's identities and root key. Its layout is the one that `reeve cluster init` writes.
    pub fn folder(&self, cluster: &str) -> PathBuf {
        self.context_file.with_file_name(cluster)
    }

    /// The saved context that is named after the cluster.
    pub fn context(&self, cluster: &str) -> Result<Option<Context>, Failure> {
        Ok(Contexts::load(&self.context_file)?.contexts.remove(cluster))
    }

    /// Copies the admin's identity and the root key from `from` into the person's folder for the cluster, and makes
    /// that identity the current context. The root key is copied because `reeve host invite node` needs it. If the
    /// person's folder already holds a different root key, the old key is kept under another name.
    pub fn save_admin(&self, cluster: &str, from: &Path, node: String) -> Result<Context, Failure> {
        let folder = self.folder(cluster);
        let (source, saved) = (IdentityFiles::admin(from), IdentityFiles::admin(&folder));
        let read = |path: &Path| fs::read(path).with_context(|| format!("cannot read {}", path.display()));
        let (root_key, key_file) = (read(&from.join("root.key"))?, folder.join("root.key"));
        let pems = [read(&source.ca)?, read(&source.key)?, read(&source.cert)?];
        let context = Context::new(&[node], &saved.ca, &saved.cert, &saved.key)?;
        as_user(&self.name, self.ids, || {
            reeve_bootstrap::files::ignore_keys(&folder)?;
            if let Some(earlier) =
                read(&key_file).ok().filter(|kept| kept.trim_ascii() != root_key.trim_ascii())
            {
                write(&folder.join(format!("root-{}.key", jiff::Timestamp::now().as_second())), &earlier)?;
            }
            write(&key_file, &root_key)?;
            for (path, pem) in [&saved.ca, &saved.key, &saved.cert].into_iter().zip(&pems) {
                write(path, pem)?;
            }
            Ok(context_file::add(&self.context_file, cluster, context.clone())?)
        })?;
        Ok(context)
    }

    /// Enrolls the identity that `reeve psql` uses to read passwords, and saves it as the context `CLUSTER-sql`. Does
    /// nothing if that context holds an identity that the person enrolled by hand.
    pub fn save_sql_identity<'a>(
        &'a self,
        cluster: &'a str,
        admin: &'a dyn Caller,
    ) -> LocalBoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let (name, folder) = (sql_context(cluster), self.folder(cluster).join("sql"));
            let [ca, cert, key] = ["root.crt", "client.crt", "client.key"].map(|file| folder.join(file));
            let context = Context::new(&admin.selected_context()?.nodes, &ca, &cert, &key)?;
            if self.context(&name)?.is_some_and(|saved| saved.cert != context.cert) {
                return Ok(());
            }
            let Some(identity) = sql_identity::enroll(admin).await? else {
                return Ok(());
            };
            as_user(&self.name, self.ids, || {
                identity.save(&context)?;
                let mut contexts = Contexts::load(&self.context_file)?;
                contexts.contexts.insert(name, context);
                Ok(contexts.save(&self.context_file)?)
            })
        })
    }

    /// Checks that the person can write the context file and the files next to it.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let path = std::path::absolute(&self.context_file).map_err(anyhow::Error::from)?;
        as_user(&self.name, self.ids, || {
            Contexts::load(&path)?;
            crate::checks::writable(path.parent().unwrap_or(&path))
                .map_err(|failure| failure.fix("make that folder writable, or set REEVE_CONFIG"))
        })
    }
}

/// The context of the user who ran sudo: the one called `name`, or else that user's current one. `None` without sudo.
pub fn context_behind_sudo(name: Option<&str>) -> Result<Option<Context>, Failure> {
    let Some(account) = env::var_os("SUDO_USER").map(|_| Account::behind_sudo()).transpose()? else {
        return Ok(None);
    };
    let mut saved = Contexts::load(&account.context_file)?;
    let name = name.map(str::to_owned).or(saved.current.take());
    Ok(name.and_then(|name| saved.contexts.remove(&name)))
}

fn write(path: &Path, content: &[u8]) -> anyhow::Result<()> {
    files::write_secret(path, content).with_context(|| format!("cannot write {}", path.display()))
}

/// Reads the user id, the group id and the home folder from a line of /etc/passwd.
fn parse_passwd(line: &str) -> Option<((u32, u32), PathBuf)> {
    let fields: Vec<&str> = line.trim().split(':').collect();
    let [_, _, uid, gid, _, home, _] = fields[..] else {
        return None;
    };
    Some(((uid.parse().ok()?, gid.parse().ok()?), home.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ids_and_the_home_folder_come_from_the_passwd_entry() {
        let entry = parse_passwd("ann:x:1000:100:Ann,,,:/home/ann:/bin/bash\n");
        assert_eq!(entry, Some(((1000, 100), "/home/ann".into())));
        assert_eq!(parse_passwd(""), None);
    }

    #[test]
    fn saving_an_admin_keeps_an_earlier_root_key() {
        let dir = tempfile::tempdir().unwrap();
        let (from, context_file) = (dir.path().join("new"), dir.path().join("home/config.toml"));
        let account = Account { name: "ann".to_owned(), context_file, ids: None };
        account.check().unwrap();
        for key in ["first", "first", "second"] {
            for file in ["root.key", "admin/admin.crt", "admin/admin.key", "admin/root.crt"] {
                write(&from.join(file), key.as_bytes()).unwrap();
            }
            let saved = account.save_admin("main", &from, "n1:7400".to_owned()).unwrap();
            assert_eq!(account.context("main").unwrap(), Some(saved));
        }
        let paths = fs::read_dir(account.folder("main")).unwrap().map(|entry| entry.unwrap().path());
        let paths = paths.filter(|path| path.extension().is_some_and(|extension| extension == "key"));
        let mut keys: Vec<String> = paths.map(|path| fs::read_to_string(path).unwrap()).collect();
        keys.sort();
        assert_eq!(keys, ["first", "second"]);
    }
}
