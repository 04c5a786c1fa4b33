//! The flags of `reeve tenant set` for regions, class, connection limit and quota.

use clap::{Args, ValueEnum};
use reeve_client::v1;

use crate::commands::tenant::create::Class;

#[derive(Debug, Default, Args)]
pub(super) struct LimitArgs {
    /// Additional regions that may hold the tenant's data
    #[arg(long, value_delimiter = ',', value_name = "REGIONS")]
    allow_region: Vec<String>,
    /// Regions that may no longer hold the tenant's data or backups
    #[arg(long, value_delimiter = ',', value_name = "REGIONS")]
    disallow_region: Vec<String>,
    /// The tenant's home region
    ///
    /// The region is also added to the allowed regions. This does not move the tenant.
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// Whether other tenants may share this tenant's PostgreSQL instance
    #[arg(long, value_enum)]
    class: Option<Class>,
    /// Connection limit, 1 to 1000. Open sessions are not disconnected
    #[arg(long, value_name = "N")]
    connections: Option<u32>,
    /// Database size quota, such as 20GB, or none. An alert is raised at 80 %
    #[arg(long, value_parser = size, value_name = "SIZE")]
    quota: Option<u64>,
    /// What happens once the quota is reached; the default for a new quota is warn
    #[arg(long, value_enum, value_name = "ACTION")]
    on_quota: Option<OnQuota>,
    /// Set the quota even if the database has already reached that size
    #[arg(long)]
    force: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum OnQuota {
    /// Raise an alert
    Warn,
    /// Also refuse inserts and updates; reads and deletes work
    Block,
}

/// Parses a quota into bytes, and `none` into 0. Units are multiples of 1024, as in PostgreSQL.
fn size(text: &str) -> Result<u64, String> {
    let text = text.trim();
    if text.eq_ignore_ascii_case("none") {
        return Ok(0);
    }
    crate::args::size::with_unit(text).map_err(|why| format!("{why}, or none"))
}

impl LimitArgs {
    /// The update mask's paths for the fields that these flags change.
    pub fn paths(&self) -> Vec<String> {
        let has_regions =
            !self.allow_region.is_empty() || !self.disallow_region.is_empty() || self.region.is_some();
        let named = [
            ("region_policy", has_regions),
            ("class", self.class.is_some()),
            ("limits", self.connections.is_some()),
            ("quota", self.quota.is_some() || self.on_quota.is_some()),
        ];
        let named = named.into_iter().filter(|(_, is_named)| *is_named);
        named.map(|(path, _)| path.to_owned()).collect()
    }

    /// Adds the changes to a request. Returns an error message if the flags cannot be applied to this tenant.
    pub fn add_to(&self, request: &mut v1::UpdateTenantRequest, before: &v1::Tenant) -> Result<(), String> {
        let wanted = request.tenant.get_or_insert_default();
        for path in self.paths() {
            match path.as_str() {
                "region_policy" => wanted.region_policy = Some(self.regions(before)?),
                "class" => wanted.class = self.class.map(v1::tenant::Class::from).unwrap_or_default().into(),
                "limits" => wanted.limits = self.connections.map(|connections| v1::Limits { connections }),
                _ => wanted.quota = self.quota(before.quota)?,
            }
            request.update_mask.push(path);
        }
        request.force = self.force;
        Ok(())
    }

    fn regions(&self, before: &v1::Tenant) -> Result<v1::RegionPolicy, String> {
        let mut allowed = before.region_policy.clone().unwrap_or_default().allowed;
        let added = || self.allow_region.iter().chain(&self.region);
        for region in &self.disallow_region {
            if added().any(|added| added == region) {
                return Err(format!("region {region} is both allowed and disallowed"));
            }
            if !allowed.contains(region) {
                return Err(format!("it does not allow region {region}, only {}", allowed.join(", ")));
            }
        }
        let former_home = allowed.first().cloned();
        allowed.retain(|region| !self.disallow_region.contains(region));
        for region in added() {
            if !allowed.contains(region) {
                allowed.push(region.clone());
            }
        }
        let present = before.placement.as_ref().map(|placement| placement.region.clone());
        let homes = [self.region.clone(), former_home, present, allowed.first().cloned()];
        let home = homes.into_iter().flatten().find(|home| allowed.contains(home));
        let home = home.ok_or("a tenant must allow at least one region")?;
        Ok(v1::RegionPolicy { home, allowed })
    }

    fn quota(&self, before: Option<v1::Quota>) -> Result<Option<v1::Quota>, String> {
        let before = before.unwrap_or_default();
        match self.quota.unwrap_or(before.size_bytes) {
            0 if self.on_quota.is_some() => Err("--on-quota needs a quota; give one with --quota".to_owned()),
            0 => Ok(None),
            size_bytes => Ok(Some(v1::Quota {
                size_bytes,
                block_growth: self.on_quota.map_or(before.block_growth, |action| action == OnQuota::Block),
            })),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_needs_a_unit() {
        for (text, bytes) in [("20GB", 20 << 30), (" 1.5 gib", 3 << 29), ("500M", 500 << 20), ("None", 0)] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for text in ["20", "0GB", "-1GB", "lots", ""] {
            assert!(size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_home_region_is_kept_unless_it_is_set_or_disallowed() {
        let list = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let before = v1::Tenant {
            region_policy: Some(v1::RegionPolicy { home: "vn".into(), allowed: list("vn sg eu") }),
            placement: Some(v1::Placement { region: "eu".into(), ..Default::default() }),
            ..Default::default()
        };
        for (allow, disallow, home, expected) in [
            ("us eu", "", None, "vn: vn sg eu us"),
            ("", "", Some("us"), "us: vn sg eu us"),
            ("", "vn", None, "eu: sg eu"),
            ("", "vn eu", None, "sg: sg"),
            ("", "vn sg eu", None, "a tenant must allow at least one region"),
            ("vn", "vn", None, "region vn is both allowed and disallowed"),
            ("", "us", None, "it does not allow region us, only vn, sg, eu"),
        ] {
            let args = LimitArgs {
                allow_region: list(allow),
                disallow_region: list(disallow),
                region: home.map(str::to_owned),
                ..Default::default()
            };
            let shown =
                args.regions(&before).map(|policy| format!("{}: {}", policy.home, policy.allowed.join(" ")));
            assert_eq!(shown.unwrap_or_else(|why| why), expected);
        }
    }
}
