//! Turns the external group into one that Reeve runs, and gives its server back.

use anyhow::{Result, ensure};
use reeve_local::free_ports;

use super::{EXTERNAL, Fleet};
use crate::fixture::old_server::take_over_flags;
use crate::fixture::run;
use crate::fixture::service::Detached;

/// The new agent's name and folder.
const AGENT: &str = "taken";

impl Fleet<'_> {
    /// The tenants with these slugs must keep their URLs. The external agent keeps running, as a forgotten one would.
    pub fn take_over(&mut self, slugs: &[&str]) -> Result<()> {
        self.taken_over = Some(Detached(self.user.0.join(AGENT)));
        let urls = || slugs.iter().map(|slug| self.url(slug)).collect::<Result<Vec<_>>>();
        let (before, provider) = (urls()?, &self.external.provider);
        self.user.ok(&format!(
            "host invite agent 127.0.0.1 --name {AGENT} --region local --http 127.0.0.1:{} --take-over \
             --group {EXTERNAL} --allow 127.0.0.1 --out invitation",
            free_ports(1)?[0]
        ))?;
        let mut join = self.user.command(&format!(
            "host join invitation --dir {AGENT} --allow-no-pitr {} --certificate-ca {}",
            take_over_flags(provider),
            provider.address().ca_file.display()
        ))?;
        run(join.envs(self.mutant.map(|mutant| ("REEVE_MUTANT", mutant))))?;
        ensure!(self.primary(EXTERNAL)? == AGENT, "{AGENT} is not the primary");
        ensure!(urls()? == before, "a tenant has another URL");
        Ok(())
    }

    /// `flags` is empty, or begins with a space.
    pub fn give_back(&self, flags: &str) -> Result<()> {
        self.user.ok(&format!("host give-back --dir {AGENT} --yes{flags}")).map(drop)
    }
}
