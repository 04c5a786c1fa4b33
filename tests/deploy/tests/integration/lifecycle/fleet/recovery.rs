//! Loses the node and every agent, and builds the fleet again from the store. The external server keeps running.

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::Fleet;
use crate::fixture::{loss, text, wait};
use crate::recover::machine;

impl Fleet<'_> {
    /// Without a WAL archive, the caller must have backed up the tenants. `tenant` is any tenant. Returns what the
    /// recovery printed, because it also fails for tenants that the caller has given up.
    pub fn lose_and_recover(&mut self, tenant: &str) -> Result<String> {
        // A change to a tenant makes the registry take a backup.
        let changed = SystemTime::now();
        self.user.ok(&format!("tenant set {tenant} --label saved=yes"))?;
        for group in self.groups.iter().filter(|_| self.archives) {
            loss::wait_for_base_backup(self.user, group)?;
            loss::archive(self.user, group, &self.primary(group)?)?;
        }
        wait("a backup of the registry", || {
            ensure!(loss::registry_saved(self.user)? > changed);
            Ok(())
        })?;
        // `reeve recover` finds the PostgreSQL for a WAL archive only where packages put it.
        let major = fs::read_to_string(self.user.0.join("first/postgres/PG_VERSION"))?;
        let is_packaged = ["/usr/lib/postgresql/", "/usr/pgsql-"]
            .iter()
            .any(|start| Path::new(&format!("{start}{}/bin/postgres", major.trim())).exists());

        let folders: Vec<&str> = self.agents.keys().map(String::as_str).chain(["node"]).collect();
        loss::power_off(self.user, &folders)?;
        self.agents.clear();
        self.node = None;

        let (recovered, printed) =
            if !self.archives || is_packaged { self.recover_at_once()? } else { self.recover_in_steps()? };
        self.groups = [recovered, "third".to_owned()];
        self.add_group("third", "timezone=Africa/Nairobi", None)?;
        self.add_external_agent()?;
        Ok(printed)
    }

    /// Returns the new group's name, and the messages.
    fn recover_at_once(&mut self) -> Result<(String, String)> {
        let (port, options) = machine()?;
        self.api = format!("127.0.0.1:{port}");
        let words = format!("recover store --key-file pasted.key {options} -o json");
        let output = self.user.command(&words)?.output()?;
        let messages = String::from_utf8_lossy(&output.stderr).into_owned();
        let report: Value = serde_json::from_slice(&output.stdout).with_context(|| messages.clone())?;
        let group = text(&report["group"]);
        let member = self.primary(group)?;
        self.user.ok(&format!("group set-member {group} {member} --zone {group}"))?;
        Ok((group.to_owned(), format!("{messages}{:#}", report["tenants"])))
    }

    /// Takes the steps of `reeve recover` one by one, as the guide to disaster recovery describes them.
    fn recover_in_steps(&mut self) -> Result<(String, String)> {
        let backups = self.user.0.join("store/registry");
        self.start_node(&format!(
            "cluster snapshot restore file://{} --root-key pasted.key",
            backups.display()
        ))?;
        for group in &self.groups {
            self.user.ok(&format!("group fence {group} --confirm {group}"))?;
        }
        self.add_group("recovered", "timezone=Pacific/Auckland", None)?;
        let mut printed = String::new();
        for group in &self.groups {
            let result = self.user.ok(&format!("group recover {group} --to recovered --confirm {group}"));
            printed += &result.unwrap_or_else(|error| format!("{error:#}"));
        }
        Ok(("recovered".to_owned(), printed))
    }
}
