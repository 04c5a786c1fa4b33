//! A node and two groups on this machine, which can lose power at once.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use reeve_local::free_ports;

use crate::fixture::loss;
use crate::fixture::service::Service;
use crate::recover::{set_up_machine, sql};
use crate::setup::User;

/// Each group, and the folder of its agent.
pub const GROUPS: [(&str, &str); 2] = [("local-1", "home/agent"), ("local-2", "second")];

pub struct Fleet<'a> {
    pub user: &'a User<'a>,
    _second: Service,
}

impl<'a> Fleet<'a> {
    /// Returns once each group has a base backup.
    pub fn start(user: &'a User<'a>) -> Result<Fleet<'a>> {
        set_up_machine(user, "store")?;
        let ports = free_ports(2)?;
        user.ok(&format!(
            "host invite agent 127.0.0.1 --name local-2 --region local --allow 127.0.0.1 --port {} --http 127.0.0.1:{} \
             --out invitation",
            ports[0], ports[1]
        ))?;
        user.ok("host join invitation --dir second")?;
        let second = Service::start("reeve-agent", &user.0.join("second/agent.toml"))?;
        GROUPS.iter().try_for_each(|(group, _)| loss::wait_for_base_backup(user, group))?;
        Ok(Fleet { user, _second: second })
    }

    pub fn rows(&self, slug: &str) -> Result<BTreeSet<u32>> {
        sql(self.user, slug, "SELECT number FROM patient")?.lines().map(|line| Ok(line.parse()?)).collect()
    }

    /// The position of the tenant's group in [`GROUPS`].
    pub fn group_of(&self, slug: &str) -> Result<usize> {
        let group = self.user.json(&format!("resolve {slug}"))?["group"].take();
        GROUPS.iter().position(|(name, _)| group == *name).context("an unknown group")
    }

    /// Kills every process of the fleet, and deletes everything but the store and the key.
    pub fn power_off(&self) -> Result<()> {
        loss::power_off(self.user, &["home", "second"])
    }
}
