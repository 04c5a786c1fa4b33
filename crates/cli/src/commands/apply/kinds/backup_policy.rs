//! The section `backup_policy`, and a tenant's field of that name.

use std::path::Path;

use reeve_client::v1;
use reeve_convert::{self as convert, time};
use reeve_domain::backup::Policy;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::commands::apply::kind::{Change, Findings, Kind, Unlisted};
use crate::commands::apply::plan::{Pair, Plan};
use crate::commands::apply::values::Time;
use crate::commands::backup::store;
use crate::failure::Failure;
use crate::session::Session;

/// When backups are taken, and how long they are kept. A field that a tenant's own policy omits has the fleet's value.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct BackupPolicy {
    /// The time between backups. 0s turns them off. Default: 1d.
    #[serde(skip_serializing_if = "Option::is_none")]
    every: Option<Time>,
    /// Every backup is kept for this many days. Default: 7.
    #[serde(skip_serializing_if = "Option::is_none")]
    daily: Option<u32>,
    /// The first backup of each week is kept for this many weeks. Default: 4.
    #[serde(skip_serializing_if = "Option::is_none")]
    weekly: Option<u32>,
    /// The first backup of each month is kept for this many months. Default: 12.
    #[serde(skip_serializing_if = "Option::is_none")]
    monthly: Option<u32>,
    /// The first backup of each year is kept for this many years. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    yearly: Option<u32>,
    /// The time between restore drills. 0s turns them off. Default: 30d.
    #[serde(skip_serializing_if = "Option::is_none")]
    drill_every: Option<Time>,
    /// How long a database that a restore has replaced is kept. Default: 7d.
    #[serde(skip_serializing_if = "Option::is_none")]
    keep_replaced: Option<Time>,
}

impl BackupPolicy {
    pub(super) fn of(wire: &v1::BackupPolicy) -> BackupPolicy {
        let read = |length: Option<prost_types::Duration>| time::length(&length?).map(Time);
        BackupPolicy {
            every: read(wire.every),
            daily: wire.daily,
            weekly: wire.weekly,
            monthly: wire.monthly,
            yearly: wire.yearly,
            drill_every: read(wire.drill_every),
            keep_replaced: read(wire.keep_replaced),
        }
    }

    /// Has every field.
    pub(super) fn complete(policy: Policy) -> BackupPolicy {
        BackupPolicy::of(&convert::backup::policy(policy))
    }

    fn wire(&self) -> v1::BackupPolicy {
        let write = |length: Option<Time>| length.map(|length| time::duration(length.0));
        v1::BackupPolicy {
            every: write(self.every),
            daily: self.daily,
            weekly: self.weekly,
            monthly: self.monthly,
            yearly: self.yearly,
            drill_every: write(self.drill_every),
            keep_replaced: write(self.keep_replaced),
        }
    }

    /// The policy that results if the omitted fields have the values of `base`.
    pub(super) fn over(&self, base: Policy) -> Policy {
        // Rounding down could give 0, which turns a schedule off.
        let ms = |length: Option<Time>| length.map(|length| length.0.as_nanos().div_ceil(1_000_000) as u64);
        Policy {
            every_ms: ms(self.every).unwrap_or(base.every_ms),
            daily: self.daily.unwrap_or(base.daily),
            weekly: self.weekly.unwrap_or(base.weekly),
            monthly: self.monthly.unwrap_or(base.monthly),
            yearly: self.yearly.unwrap_or(base.yearly),
            drill_every_ms: ms(self.drill_every).unwrap_or(base.drill_every_ms),
            keep_replaced_ms: ms(self.keep_replaced).unwrap_or(base.keep_replaced_ms),
        }
    }

    fn without_defaults(&self) -> BackupPolicy {
        let default = BackupPolicy::complete(Policy::default());
        BackupPolicy {
            every: self.every.filter(|_| self.every != default.every),
            daily: self.daily.filter(|_| self.daily != default.daily),
            weekly: self.weekly.filter(|_| self.weekly != default.weekly),
            monthly: self.monthly.filter(|_| self.monthly != default.monthly),
            yearly: self.yearly.filter(|_| self.yearly != default.yearly),
            drill_every: self.drill_every.filter(|_| self.drill_every != default.drill_every),
            keep_replaced: self.keep_replaced.filter(|_| self.keep_replaced != default.keep_replaced),
        }
    }

    /// Replaces a tenant's policy, or the fleet's if `tenant` is empty. A policy without fields removes the stored one.
    pub(super) async fn store(
        &self,
        session: &Session,
        tenant: &str,
        validate_only: bool,
    ) -> Result<(), Failure> {
        let request = v1::UpdatePolicyRequest {
            request_id: reeve_client::request_id(),
            tenant: tenant.to_owned(),
            policy: Some(self.wire()),
            reset: true,
            validate_only,
        };
        session.api()?.backups().update_policy(session.ask(request)).await?;
        Ok(())
    }
}

/// Whether backups become rarer, or are kept for a shorter time.
pub(super) fn keeps_less(from: Policy, to: Policy) -> bool {
    let interval = |policy: Policy| if policy.every_ms == 0 { u64::MAX } else { policy.every_ms };
    interval(to) > interval(from)
        || to.daily < from.daily
        || to.weekly < from.weekly
        || to.monthly < from.monthly
        || to.yearly < from.yearly
        || to.keep_replaced_ms < from.keep_replaced_ms
}

impl Kind for BackupPolicy {
    const KEY: &'static str = "backup_policy";
    const NOUN: &'static str = "backup policy";
    const UNLISTED: Unlisted = Unlisted::NeverDrift;
    const IS_LIST: bool = false;

    fn name(&self) -> String {
        "default".to_owned()
    }

    fn normalize(&mut self, _: &Path) -> Result<(), String> {
        self.over(Policy::default()).check().map_err(|refusal| format!("backup_{refusal}"))?;
        *self = self.without_defaults();
        Ok(())
    }

    async fn observe(session: &Session) -> Result<Vec<BackupPolicy>, Failure> {
        let wire = store::list(session).await?.default_policy.unwrap_or_default();
        Ok(vec![BackupPolicy::of(&wire).without_defaults()])
    }

    fn plan(pairs: &[Pair<'_, BackupPolicy>], fleet: &[BackupPolicy], plan: &mut Plan) {
        let current = fleet.first().cloned().unwrap_or_default();
        plan.former_backup_policy = current.over(Policy::default());
        plan.backup_policy = pairs.first().map_or(&current, |pair| pair.wanted).over(Policy::default());
        for pair in pairs {
            // The plan shows the default that an omitted field returns to.
            let (from, to) = (plan.former_backup_policy, plan.backup_policy);
            let (from, to) = (BackupPolicy::complete(from), BackupPolicy::complete(to));
            let shown = Pair { position: pair.position, wanted: &to, current: Some(&from) };
            plan.add(shown.step(pair.wanted.clone()));
        }
    }
}

impl Change for BackupPolicy {
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure> {
        self.store(session, "", validate_only).await.map(|()| Findings::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::apply::tests::{assert_export_matches, shown};
    use crate::output::ToJson;

    const FLEET: &str = "backup_policy: {every: 12h, daily: 14}";

    #[test]
    fn an_omitted_field_returns_to_its_default() {
        for (file, expected) in [
            ("backup_policy: {every: 720m, daily: 14, weekly: 4}", "0 to update, 0 to remove, 1 unchanged"),
            ("backup_policy: {every: 12h}", "update backup policy default (f:1)\n  ~ daily: 14 -> 7"),
            ("backup_policy: {every: 0s, daily: 14}", r#"~ every: "12h" -> "0s""#),
            ("backup_policy: {every: 5ms}", "f:1: backup_policy.every: must be 0, or from 1 second"),
            ("backup_policy: {every: 1m}", "f:1: backup_policy: would keep"),
            ("backup_policy: {dayly: 1}", "f:1: unknown field `dayly`"),
            ("regions: []", "not in the files and kept, in backup_policy: default"),
        ] {
            let text = shown(FLEET, file);
            assert!(text.contains(expected), "{file}\n{text}");
        }
    }

    #[test]
    fn the_default_policy_is_not_named_as_unlisted() {
        let text = shown("backup_policy: {daily: 7}", "regions: []");
        assert!(!text.contains("not in the files"), "{text}");
    }

    #[test]
    fn an_export_matches_its_fleet() {
        assert_export_matches(FLEET);
        assert_export_matches("backup_policy: {}");
    }

    #[test]
    fn the_registrys_policy_has_the_listed_form() {
        let stored = Policy { every_ms: 43_200_000, daily: 14, ..Policy::default() };
        let observed = BackupPolicy::of(&convert::backup::policy(stored)).without_defaults();
        assert_eq!(observed.to_json().to_string(), r#"{"every":"12h","daily":14}"#);
        assert_eq!(BackupPolicy::of(&observed.wire()).over(Policy::default()), stored);
    }
}
