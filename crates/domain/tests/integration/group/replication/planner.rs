//! Table-driven tests of the failover planner's decisions.

use reeve_domain::group::replication::commands::Action;
use reeve_domain::group::replication::{
    Blocker, Cause, Durability, HISTORY_MAX, LEASE_EXPIRED_MS, Lsn, Phase, Quorum, Role, Transition, lease,
};
use reeve_domain::ids::{Epoch, Revision};

use super::fixture::{Scenario, failover, quorum};
use crate::fixture::name;

/// A description, a change to the scenario, and the planner's expected decision.
pub(super) type Case = (&'static str, fn(&mut Scenario) -> &mut Scenario, &'static str);

pub(super) fn check(start: fn() -> Scenario, cases: &[Case]) {
    for (description, change, expected) in cases {
        assert_eq!(change(&mut start()).decision(), *expected, "{description}");
    }
}

pub(super) fn electing(cause: Cause, target: Option<&str>, shutdown_lsn: Option<u64>) -> Scenario {
    let mut scenario = Scenario::new();
    scenario.elect(cause, target, shutdown_lsn);
    scenario
}

#[test]
fn an_election_begins_only_when_the_primary_has_stopped_or_can_be_replaced() {
    #[rustfmt::skip]
    check(Scenario::new, &[
        ("all is well", |s| s.primary("a", "b c"), "healthy"),
        ("the primary's agent reports a crash", |s| s.stopped("a"), "elect PrimaryStopped"),
        ("the primary is silent, but its lease is valid", |s| s.quiet("b", 0).quiet("c", 0), "healthy"),
        (
            "the primary is silent and its leases have expired",
            |s| s.expire().quiet("b", 0).quiet("c", 0),
            "elect PrimaryLost",
        ),
        ("one standby still receives WAL", |s| s.expire().quiet("b", 0).standby("c", 0), "PrimaryStillStreams"),
        ("the primary and one standby are lost", |s| s.expire().quiet("b", 0), "missing c"),
        ("failover is paused", |s| s.expire().quiet("b", 0).quiet("c", 0).pause(1), "Paused"),
        ("the pause is over", |s| s.expire().quiet("b", 0).quiet("c", 0).pause(1).wait(1), "elect PrimaryLost"),
        ("a smaller quorum is not confirmed", |s| s.want("b").expire().quiet("b", 0), "missing c"),
        (
            "the primary may be committing without a standby",
            |s| s.want("").expire().quiet("b", 0).quiet("c", 0),
            "NoSynchronousStandby",
        ),
        ("the only member restarts itself", |s| s.shrink().stopped("a"), "healthy"),
        ("the only member came back as a standby", |s| s.shrink().standby("a", 0), "elect PrimaryStopped"),
    ]);
}

#[test]
fn the_quorum_consists_of_the_local_standbys_that_are_streaming() {
    #[rustfmt::skip]
    check(Scenario::new, &[
        ("a stalled standby leaves the quorum", |s| s.primary("a", "b"), "quorum b"),
        ("a remote standby never joins the quorum", |s| s.primary("a", "b c r"), "healthy"),
        ("a strict group keeps its last standbys", |s| s.primary("a", ""), "SetReadable({})"),
        (
            "durability `available` needs no standby",
            |s| s.durability(Durability::Available).primary("a", ""),
            "async quorum ",
        ),
        (
            "durability `async` waits for no standby",
            |s| s.durability(Durability::Async).primary("a", "b c"),
            "async quorum b c",
        ),
        ("the primary confirms the new quorum", |s| s.want("b").primary("a", "b"), "ConfirmQuorum"),
        ("the primary confirms an older quorum", |s| s.primary("a", "b c").want("b").want("b c"), "healthy"),
        ("a switchover waits for the primary", |s| s.switch_to("b").primary("a", "b c"), "healthy"),
        ("the switchover's target is lost", |s| s.switch_to("b").primary("a", "c"), "CancelSwitchover"),
        ("the switchover's target stalls", |s| s.switch_to("b").primary("a", "c").stall("b", 29_000), "quorum c"),
        ("the switchover's target is catching up", |s| s.switch_to("b").primary("a", "c").standby("b", 1), "quorum c"),
        ("the switchover's target is slow", |s| s.switch_to("b").primary("a", "b c").stall("b", 60_000), "quorum c"),
        ("the primary has stopped for the switchover", |s| s.switch_to("b").stopped("a"), "elect Switchover"),
    ]);
}

#[test]
fn an_election_promotes_a_member_that_has_every_acknowledged_commit() {
    #[rustfmt::skip]
    check(|| electing(Cause::PrimaryStopped, None, None), &[
        ("the standby with the most WAL wins", |s| s.stopped("a").standby("b", 5).standby("c", 6), "promote c with b"),
        (
            "the remote standby never wins",
            |s| s.stopped("a").standby("b", 5).standby("c", 5).standby("r", 9),
            "promote b with c",
        ),
        ("one report is not enough", |s| s.stopped("a").standby("b", 5), "missing c"),
        ("a standby may have extended the primary's lease", |s| s.expire().quiet("b", 5).standby("c", 5), "LeaseValid"),
        ("the registry may have extended the primary's lease", |s| s.quiet("b", 5).quiet("c", 5), "LeaseValid"),
        ("both leases have expired", |s| s.expire().quiet("b", 5).quiet("c", 5), "promote b with c"),
        ("no standby is known to have every commit", |s| s.standby("a", 7).standby("b", 5), "promote a with b"),
        ("a standby is about to report", |s| s.standby("a", 7).standby("b", 5).late("c"), "missing c"),
        (
            "the late standby never reports",
            |s| s.standby("a", 7).standby("b", 5).late("c").expire(),
            "promote a with b",
        ),
        ("failover is paused", |s| s.pause(9).stopped("a").standby("b", 5).standby("c", 5), "Paused"),
        (
            "failover is paused, and the old primary is back",
            |s| s.pause(9).standby("a", 5).standby("b", 5).standby("c", 5),
            "promote a with b c",
        ),
        (
            "durability is `async`, and the old primary has the most WAL",
            |s| s.make_async().standby("a", 7).standby("b", 5).standby("c", 5),
            "promote a with async b c",
        ),
    ]);
}

#[test]
fn a_switchover_needs_only_a_standby_with_the_final_wal() {
    #[rustfmt::skip]
    check(|| electing(Cause::Switchover, Some("c"), Some(5)), &[
        ("the target has the final WAL", |s| s.stopped("a").standby("c", 6), "promote c with async "),
        ("another standby is about to report", |s| s.stopped("a").standby("c", 6).late("b"), "FinalWalMissing"),
        ("the other standby has reported", |s| s.stopped("a").standby("c", 6).standby("b", 6), "promote c with b"),
        (
            "the other standby does not report in time",
            |s| s.stopped("a").standby("c", 6).late("b").wait(500),
            "promote c with async ",
        ),
        (
            "only another standby has the final WAL",
            |s| s.stopped("a").standby("b", 6).standby("c", 5),
            "FinalWalMissing",
        ),
        ("the old primary is back", |s| s.standby("a", 6).standby("b", 6), "promote a with b"),
        (
            "neither the target nor the old primary comes back",
            |s| s.stopped("a").standby("b", 6).expire(),
            "promote b with async ",
        ),
        ("the target is slow", |s| s.standby("a", 6).standby("b", 6).late("c").expire(), "FinalWalMissing"),
        (
            "the target is too slow",
            |s| s.standby("a", 6).standby("b", 6).late("c").wait(20_000),
            "promote b with async ",
        ),
        (
            "durability is `async`, and the old primary's agent no longer reports",
            |s| s.make_async().standby("b", 5).standby("c", 5).expire().quiet("b", 5).quiet("c", 5),
            "FinalWalMissing",
        ),
        (
            "no standby has the final WAL",
            |s| s.stopped("a").standby("b", 5).standby("c", 4).expire(),
            "promote b with c",
        ),
        (
            "durability is `async`, and no standby has the final WAL",
            |s| s.make_async().stopped("a").standby("b", 5).standby("c", 4).expire(),
            "FinalWalMissing",
        ),
    ]);
}

#[test]
fn a_forced_failover_waits_for_all_known_leases_to_expire() {
    #[rustfmt::skip]
    check(|| electing(Cause::Forced, Some("r"), None), &[
        ("the registry's lease may still be valid", |s| s.quiet("r", 1), "LeaseValid"),
        ("the primary's whole site is lost", |s| s.expire().quiet("r", 1), "promote r with async "),
        ("the target is missing", |s| s.expire().quiet("b", 5).quiet("c", 5), "NoCandidate"),
        ("the old primary is not promoted during the wait", |s| s.standby("a", 5).standby("r", 1), "LeaseValid"),
        ("a standby has just extended the lease", |s| s.expire().quiet("r", 1).standby("b", 5), "LeaseValid"),
        (
            "a standby never learns of the election",
            |s| s.expire().expire().expire().quiet("r", 1).late("b"),
            "promote r with async ",
        ),
    ]);
}

#[test]
fn a_promotion_ends_with_a_confirmed_quorum_or_a_new_election() {
    let promoting = || {
        let mut scenario = electing(Cause::PrimaryStopped, None, None);
        scenario.stopped("a").standby("b", 6).standby("c", 5).commit();
        scenario
    };
    #[rustfmt::skip]
    check(promoting, &[
        ("the candidate is not promoted yet", |s| s, "promoting b"),
        ("the quorum is confirmed", |s| s.primary("b", "c"), "Open { timeline: 1 }"),
        ("the quorum is not confirmed", |s| s.primary("b", "c").want("c"), "promoting b"),
        ("only a standby outside the quorum is streaming", |s| s.want("c").primary("b", "a").want("c"), "quorum a"),
        ("durability is `strict`, and there is no standby", |s| s.want("").primary("b", ""), "b needs a standby"),
        (
            "durability is `available`, and there is no standby",
            |s| s.durability(Durability::Available).want("").primary("b", ""),
            "Open { timeline: 1 }",
        ),
        ("the candidate gives up", |s| s.gives_up("b"), "elect PrimaryStopped"),
        ("the candidate crashes", |s| s.stopped("b"), "elect PrimaryStopped"),
        ("the candidate is silent", |s| s.silent("b"), "elect PrimaryStopped"),
        (
            "the other members had begun to clone the candidate",
            |s| s.stopped("b").commit().stopped("a").stopped("c").standby("b", 7),
            "promote b with async ",
        ),
        (
            "the candidate gets a second attempt",
            |s| s.gives_up("b").commit().stopped("a").standby("b", 6).standby("c", 6),
            "promote b with c",
        ),
        (
            "the candidate gets no third attempt",
            |s| {
                s.gives_up("b").commit().stopped("a").standby("b", 6).standby("c", 6).commit();
                s.gives_up("b").commit().stopped("a").standby("b", 6).standby("c", 6)
            },
            "promote c with b",
        ),
    ]);
}

#[test]
fn a_restored_registry_adopts_a_primary_with_a_newer_epoch_and_otherwise_waits() {
    let restored = || {
        let mut scenario = Scenario::new();
        scenario.replication.forget_quorum(Revision(1));
        scenario
    };
    #[rustfmt::skip]
    check(restored, &[
        ("a primary reports a newer epoch", |s| s.stopped("a").primary("b", "c").in_epoch("b", 4), "adopt b"),
        ("a standby reports a newer epoch", |s| s.stopped("a").standby("b", 5).in_epoch("b", 4), "waits for c r"),
    ]);

    let mut scenario = restored();
    scenario.primary("b", "c").in_epoch("b", 4).commit();
    assert_eq!((&scenario.group.primary, scenario.group.epoch), (&name("b"), Epoch(5)));
    assert_eq!(scenario.replication.quorums, [Quorum::unknown(), quorum("a c")]);
    // The WAL of the former primary `a` may have diverged. The new quorum includes `a`, so the planner confirms that
    // quorum only once `a` is streaming.
    scenario.primary("b", "c");
    let report = scenario.seen.reports.get_mut(&name("b")).unwrap();
    report.standbys.get_mut(&name("a")).unwrap().stalled_ms = 0;
    assert!(scenario.decision().starts_with("SetReadable"));
    assert_eq!(scenario.primary("b", "a c").decision(), "ConfirmQuorum");
}

#[test]
fn an_epoch_is_abandoned_when_its_timeline_number_may_be_used_again() {
    let mut scenario = electing(Cause::PrimaryStopped, None, None);
    scenario.stopped("a").standby("b", 6).standby("c", 5).commit();
    scenario.stopped("b").commit().stopped("a").standby("b", 6).standby("c", 5).commit();
    assert_eq!(scenario.replication.abandoned_epochs(), []);
    scenario.stopped("b").commit().stopped("a").standby("b", 6).standby("c", 7).commit();
    assert_eq!(scenario.replication.abandoned_epochs(), [Epoch(3)]);

    scenario.apply(Transition::Open { timeline: 2 });
    scenario.silent("a").silent("b").must(failover(Some("r"), true));
    assert_eq!(scenario.expire().quiet("r", 1).decision(), "AbandonEpoch(Epoch(4))");
    assert_eq!(scenario.commit().decision(), "promote r with async ");
    assert_eq!(scenario.replication.abandoned_epochs(), [Epoch(3), Epoch(4)]);

    scenario.commit().primary("r", "").commit();
    assert_eq!((&scenario.group.primary, &scenario.group.region), (&name("r"), &name("far")));
}

#[test]
fn the_history_keeps_the_newest_promotions() {
    let mut scenario = Scenario::new();
    for timeline in 0..=HISTORY_MAX as u32 {
        scenario.elect(Cause::Manual, None, None).apply(Transition::Promote {
            candidate: name("b"),
            position: Lsn(1),
            quorum: quorum("a c"),
        });
        scenario.apply(Transition::Open { timeline });
    }
    let history = &scenario.replication.history;
    assert_eq!((history.len(), history[0].timeline), (HISTORY_MAX, Some(1)));
    assert_eq!(scenario.replication.phase, Phase::Steady);
}

#[test]
fn a_quorum_is_blocked_once_too_few_standbys_remain_to_acknowledge_a_commit() {
    for (standbys, acks, needed) in [("b", 1, 1), ("b c", 1, 2), ("b c d", 2, 2), ("b c d e", 2, 3)] {
        let quorum = quorum(standbys);
        let is_blocked =
            |count| quorum.is_blocked_by(|name| quorum.standbys.iter().take(count).any(|n| n == name));
        assert_eq!((quorum.acks(), is_blocked(needed - 1), is_blocked(needed)), (acks, false, true));
    }
}

#[test]
fn a_short_lease_applies_only_while_the_primary_is_known_to_use_it() {
    let chosen = || {
        let mut scenario = Scenario::new();
        for member in &mut scenario.group.members {
            member.facts.steps.insert(lease::CAPABILITY.to_owned());
        }
        scenario.lease(1_000);
        scenario
    };
    #[rustfmt::skip]
    check(chosen, &[
        ("the agent does not report a lease", |s| s.uses_lease(0), "healthy"),
        ("the primary still uses the longer lease", |s| s.uses_lease(3_000), "healthy"),
        ("the short lease is not confirmed", |s| s.uses_lease(3_000).all_silent_for(1_010), "healthy"),
        ("the primary confirms the short lease", |s| s.uses_lease(1_000), "ConfirmLease { length_ms: 1000 }"),
        (
            "the report predates the last change of the lease",
            |s| s.uses_lease(1_000).lease(3_000).lease(1_000),
            "healthy",
        ),
        ("the confirmed lease is valid", |s| s.uses_lease(1_000).commit().all_silent_for(1_009), "healthy"),
        ("the confirmed lease expired", |s| s.uses_lease(1_000).commit().all_silent_for(1_010), "elect PrimaryLost"),
        (
            "the election waits only for the short lease",
            |s| s.uses_lease(1_000).commit().all_silent_for(1_010).commit().all_silent_for(1_010),
            "promote b with c",
        ),
        (
            "a longer lease applies without confirmation",
            |s| s.uses_lease(1_000).commit().lease(3_000).all_silent_for(1_010),
            "healthy",
        ),
        (
            "the primary's agent was downgraded",
            |s| s.uses_lease(1_000).commit().uses_lease(0),
            "ConfirmLease { length_ms: 3000 }",
        ),
    ]);
    let mut scenario = chosen();
    scenario.uses_lease(1_000).commit().replication.forget_quorum(Revision(90));
    assert_eq!(scenario.replication.lease.expired_ms(), LEASE_EXPIRED_MS);
}

/// A group whose primary uses a lease of 15 s.
fn with_long_lease() -> Scenario {
    let mut scenario = Scenario::new();
    for member in &mut scenario.group.members {
        member.facts.steps.insert(lease::LONG_CAPABILITY.to_owned());
    }
    scenario.lease(15_000).uses_lease(15_000);
    scenario
}

#[test]
fn a_long_lease_rides_out_a_stall() {
    #[rustfmt::skip]
    check(with_long_lease, &[
        ("the lease is valid", |s| s.silent("a").all_silent_for(15_149), "healthy"),
        ("the lease expired", |s| s.silent("a").all_silent_for(15_150), "elect PrimaryLost"),
        ("the standbys renewed it later", |s| s.silent("a").all_silent_for(15_150).quiet("b", 5), "PrimaryStillStreams"),
        ("the primary is back, and its standbys are not yet", |s| s.cut_off_for(21_999), "healthy"),
        ("the primary stays cut off from its standbys", |s| s.cut_off_for(22_000), "elect PrimaryStopped"),
        (
            "an operator asks for a failover",
            |s| s.must(failover(None, false)).all_silent_for(15_149),
            "LeaseValid",
        ),
        (
            "a forced failover waits for a standby that still renews the lease",
            |s| s.must(failover(Some("c"), true)).all_silent_for(30_000).wait(30_000).quiet("b", 5),
            "LeaseValid",
        ),
    ]);
}

#[test]
fn a_primary_that_has_stopped_does_not_make_the_election_wait_for_its_long_lease() {
    let stopped = || {
        let mut scenario = with_long_lease();
        scenario.stopped("a").commit().stopped("a").standby("b", 5).standby("c", 5);
        scenario
    };
    #[rustfmt::skip]
    check(stopped, &[
        ("the stop is recorded", |s| s, "ConfirmLease { length_ms: 3000 }"),
        ("the old primary still reports", |s| s.commit(), "promote b with c"),
        ("its agent has exited", |s| s.commit().silent("a").all_silent_for(LEASE_EXPIRED_MS), "promote b with c"),
        (
            "its report predates the election",
            |s| s.in_epoch("a", 1).all_silent_for(LEASE_EXPIRED_MS),
            "LeaseValid",
        ),
    ]);
    // The candidate may have renewed the long lease before it learned of a shorter one.
    for wanted_ms in [15_000, 3_000] {
        let mut scenario = stopped();
        scenario.commit().commit().lease(wanted_ms).apply(Transition::Open { timeline: 2 });
        assert_eq!(scenario.replication.lease.in_force_ms, 15_000);
    }
}

#[test]
fn a_long_lease_is_assumed_for_as_long_as_the_primary_may_hold_it() {
    #[rustfmt::skip]
    check(with_long_lease, &[
        ("an older agent uses the default", |s| s.uses_lease(3_000), "healthy"),
        ("an older agent reports no lease", |s| s.uses_lease(0), "healthy"),
        ("the shorter lease is not confirmed", |s| s.lease(3_000).silent("a").all_silent_for(15_149), "healthy"),
        ("the long deadline has not passed", |s| s.lease(3_000).uses_lease(15_000), "healthy"),
        ("the primary confirms the shorter lease", |s| s.lease(3_000).uses_lease(3_000), "ConfirmLease { length_ms: 3000 }"),
        ("a report exceeds the limit", |s| s.uses_lease(u64::MAX), "ConfirmLease { length_ms: 60000 }"),
    ]);
}

#[test]
fn a_restored_registry_learns_a_longer_lease_from_the_members() {
    let restored = || {
        let mut scenario = Scenario::new();
        scenario.group.epoch = Epoch(1_000);
        scenario.replication.forget_quorum(Revision(1));
        scenario
    };
    #[rustfmt::skip]
    check(restored, &[
        ("the lease comes before the quorum", |s| s.uses_lease(15_000), "ConfirmLease { length_ms: 15000 }"),
        ("the lease is known", |s| s.uses_lease(15_000).commit(), "ConfirmQuorum"),
    ]);
    for (silent_ms, waits) in [(15_149, true), (15_150, false)] {
        let mut scenario = restored();
        scenario.must(failover(None, true)).wait(silent_ms).all_silent_for(silent_ms);
        scenario.seen.reports.get_mut(&name("c")).unwrap().lease_ms = 15_000;
        assert_eq!(scenario.decision() == "LeaseValid", waits, "{}", scenario.decision());
    }
}

#[test]
fn a_blocker_names_the_members_that_it_waits_for() {
    let cases = [
        (Blocker::StandbysMissing(quorum("b c").standbys), "only on b, c"),
        (Blocker::Promoting(name("b")), "b is being promoted"),
        (Blocker::NeedsStandby(name("b")), "no standby streams from b"),
    ];
    for (blocker, expected) in cases {
        assert!(blocker.to_string().contains(expected), "{blocker}");
    }
}

impl Scenario {
    pub(super) fn expire(&mut self) -> &mut Scenario {
        self.seen.lease_age_ms += LEASE_EXPIRED_MS;
        self.wait(LEASE_EXPIRED_MS)
    }

    pub(super) fn wait(&mut self, millis: u64) -> &mut Scenario {
        self.now = self.now.plus_millis(millis);
        self
    }

    /// Makes the primary `a` report that this standby has been stalled for `millis`.
    fn stall(&mut self, member: &str, millis: u64) -> &mut Scenario {
        let primary = self.seen.reports.get_mut(&name("a")).unwrap();
        primary.standbys.get_mut(&name(member)).unwrap().stalled_ms = millis;
        self
    }

    fn lease(&mut self, length_ms: u64) -> &mut Scenario {
        self.must(Action::SetLease { length_ms })
    }

    fn uses_lease(&mut self, millis: u64) -> &mut Scenario {
        self.primary("a", "b c");
        self.seen.reports.get_mut(&name("a")).unwrap().lease_ms = millis;
        self
    }

    /// Simulates a primary that has sent nothing to the registry or to the standbys for `millis`.
    fn all_silent_for(&mut self, millis: u64) -> &mut Scenario {
        self.seen.lease_age_ms = millis;
        for member in ["b", "c"] {
            self.standby(member, 5);
            self.seen.reports.get_mut(&name(member)).unwrap().quiet_ms = millis;
        }
        self
    }

    /// Simulates a primary that reports, but has had no contact with its standbys for `millis`.
    fn cut_off_for(&mut self, millis: u64) -> &mut Scenario {
        self.replication.readable.clear();
        self.all_silent_for(millis).stall("b", millis).stall("c", millis)
    }

    pub(super) fn stopped(&mut self, member: &str) -> &mut Scenario {
        self.report(member, Role::Stopped);
        self
    }

    pub(super) fn silent(&mut self, member: &str) -> &mut Scenario {
        self.seen.reports.remove(&name(member));
        self
    }

    /// Makes `member` report as a standby that has not learned of the election yet.
    fn late(&mut self, member: &str) -> &mut Scenario {
        self.report(member, Role::Standby).epoch = Epoch(1);
        self
    }

    pub(super) fn gives_up(&mut self, member: &str) -> &mut Scenario {
        self.report(member, Role::Standby).promotion_failed = true;
        self
    }

    /// Makes `member` report as a standby that has received no WAL for so long that the primary's lease has expired.
    pub(super) fn quiet(&mut self, member: &str, lsn: u64) -> &mut Scenario {
        self.standby(member, lsn);
        self.seen.reports.get_mut(&name(member)).unwrap().quiet_ms = LEASE_EXPIRED_MS;
        self
    }

    pub(super) fn in_epoch(&mut self, member: &str, epoch: u64) -> &mut Scenario {
        self.seen.reports.get_mut(&name(member)).unwrap().epoch = Epoch(epoch);
        self
    }

    pub(super) fn pause(&mut self, duration_ms: u64) -> &mut Scenario {
        self.must(Action::Pause { duration_ms })
    }

    fn shrink(&mut self) -> &mut Scenario {
        for member in ["b", "c", "r"] {
            self.must(Action::RemoveMember(name(member)));
        }
        self
    }
}
