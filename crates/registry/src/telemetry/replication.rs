//! The metrics of groups with standbys. Only the leader has the members' reports, so other nodes do not export the
//! gauges that are computed from those reports.

use std::collections::BTreeMap;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use reeve_convert::replication::status;
use reeve_domain::group::external::features::{self, Feature};
use reeve_domain::group::replication::{Blocker, Cause, Decision, failover, plan};
use reeve_domain::group::updates::{self, software};
use reeve_domain::monitoring::alert_rules::groups_in_use;
use reeve_domain::{Stamp, State};
use reeve_proto::v1::MemberRole;

use super::gauge_table::GaugeTable;
use super::metrics::{SingleLabel, add, each};
use crate::controllers::ReplicationTracker;

/// Part of a node's [`Metrics`](super::Metrics).
pub struct ReplicationMetrics {
    pub(super) has_primary: GaugeTable<1>,
    pub(super) can_fail_over: GaugeTable<1>,
    pub(super) collations_differ: GaugeTable<1>,
    pub(super) streaming: GaugeTable<2>,
    pub(super) lag_bytes: GaugeTable<2>,
    pub(super) slot_lost: GaugeTable<2>,
    pub(super) restart_pending: GaugeTable<1>,
    /// Set for a group whose primary came back with older data, for example from a disk snapshot.
    pub(super) reverted: GaugeTable<1>,
    failovers: Family<SingleLabel, Counter>,
}

impl ReplicationMetrics {
    pub(super) fn new(to: &mut Registry) -> ReplicationMetrics {
        let causes = ["primary_stopped", "primary_lost", "switchover", "manual", "forced"];
        ReplicationMetrics {
            has_primary: add(
                to,
                "group_has_primary",
                "0 while a group with standbys is electing a primary, or has lost its primary and cannot elect a new one; leader only",
            ),
            can_fail_over: add(
                to,
                "group_can_fail_over",
                "1 if the group would fail over if it lost its primary now; absent while failover is paused, an election is in progress, or the primary's region has no promotable standby; leader only",
            ),
            collations_differ: add(
                to,
                "group_collations_differ",
                "1 if the members of a group with standbys have different ICU or libc collation versions; leader only",
            ),
            streaming: add(
                to,
                "standby_streaming",
                "1 while a standby streams from its primary; leader only",
            ),
            lag_bytes: add(
                to,
                "standby_lag_bytes",
                "WAL that a standby has not received; absent if unknown; leader only",
            ),
            slot_lost: add(
                to,
                "standby_slot_lost",
                "1 if the primary has removed WAL that a standby needs; absent if unknown; leader only",
            ),
            restart_pending: add(
                to,
                "group_restart_pending",
                "Members whose PostgreSQL has not restarted since it was updated; absent if no member needs a restart",
            ),
            reverted: add(
                to,
                "group_reverted",
                "1 while a group's primary is closed because it went back in time; absent otherwise",
            ),
            failovers: each(
                to,
                "failovers",
                "Promotions that this node completed as the leader, by cause",
                ("cause", &causes),
            ),
        }
    }

    /// Counts a completed promotion.
    pub fn promoted(&self, cause: Cause) {
        let cause = match cause {
            Cause::PrimaryStopped => "primary_stopped",
            Cause::PrimaryLost => "primary_lost",
            Cause::Switchover => "switchover",
            Cause::Manual => "manual",
            Cause::Forced => "forced",
        };
        self.failovers.get_or_create(&[("cause", cause)]).inc();
    }

    pub(super) fn update(&self, state: &State, reports: &ReplicationTracker, now: Stamp) {
        let [mut has_primary, mut can_fail_over] = [BTreeMap::new(), BTreeMap::new()];
        let [mut streaming, mut lag_bytes, mut slot_lost] =
            [BTreeMap::new(), BTreeMap::new(), BTreeMap::new()];
        let mut collations_differ = BTreeMap::new();
        let groups = groups_in_use(state).filter(|group| {
            group.members.len() > 1 && !features::lacks(state, &group.name, Feature::Failover)
        });
        for (group, view) in groups.filter_map(|group| Some((group, reports.view(group)?))) {
            let replication = state.replication_of(group);
            let shown = status(group, &replication, &view, now);
            let is_lost = match plan(group, &replication, &view.seen, now) {
                Decision::Wait(blocker) => blocker != Blocker::PrimaryStillStreams,
                Decision::Healthy | Decision::Commit(_) => false,
            };
            let of_group = || ("group", group.name.to_string());
            has_primary.insert([of_group()], i64::from(replication.has_primary() && !is_lost));
            collations_differ.insert([of_group()], i64::from(software::collation_mismatch(group).is_some()));
            if replication.has_primary() && failover::is_expected(group, &replication, now) {
                can_fail_over.insert([of_group()], i64::from(shown.can_fail_over));
            }
            // Slots and lag are known only if the primary has reported. The replication slots are on the primary, and
            // lag is measured against the primary's WAL position.
            let is_reported = shown.members.iter().any(|m| m.role() == MemberRole::Primary);
            for member in shown.members.iter().filter(|m| m.name != group.primary.as_str()) {
                let labels = || [of_group(), ("agent", member.name.clone())];
                streaming.insert(labels(), i64::from(member.streaming));
                if !is_reported {
                    continue;
                }
                slot_lost.insert(labels(), i64::from(member.slot_lost));
                lag_bytes
                    .extend(member.lag_bytes.map(|lag| (labels(), i64::try_from(lag).unwrap_or(i64::MAX))));
            }
        }
        self.has_primary.show(has_primary);
        self.can_fail_over.show(can_fail_over);
        self.collations_differ.show(collations_differ);
        self.streaming.show(streaming);
        self.lag_bytes.show(lag_bytes);
        self.slot_lost.show(slot_lost);
        let outdated = groups_in_use(state).filter_map(|group| {
            let count = group.members.iter().filter(|m| updates::is_outdated(m)).count();
            (count > 0).then(|| ([("group", group.name.to_string())], count as i64))
        });
        self.restart_pending.show(outdated.collect::<BTreeMap<_, _>>());
        let reverted = groups_in_use(state).map(|group| &group.name).filter(|name| state.is_reverted(name));
        let reverted = reverted.map(|name| ([("group", name.to_string())], 1_i64));
        self.reverted.show(reverted.collect::<BTreeMap<_, _>>());
    }
}
