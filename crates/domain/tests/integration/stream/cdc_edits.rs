//! Tests edits of change streams, the last event of a deleted tenant's stream, and the status of a waiting stream.

use reeve_domain::cluster::keys::{envelopes, rewrap};
use reeve_domain::ids::StreamId;
use reeve_domain::monitoring::alert::Kind;
use reeve_domain::monitoring::alert_rules::{self, AlertEvaluation};
use reeve_domain::secret::{Parts, Sealed};
use reeve_domain::stream::cdc::command::Action;
use reeve_domain::stream::cdc::edit::{self, Edit, Edits};
use reeve_domain::stream::cdc::report::{self, Observations, Observed, ReportBody};
use reeve_domain::stream::cdc::status::{self, Phase};
use reeve_domain::stream::cdc::{self, CdcCommand, Spec, last_event};
use reeve_domain::{Command, Stamp};

use crate::backup::fixture::{assert_refused, tenant};
use crate::fixture::{TestCluster, name};
use crate::stream::cdc::{
    allow_loopback, announce_steps, assert_held, at, create, done, id, manage, news, of_channel, own, seen,
    shown, streams_of, world,
};
use crate::tenant::erase;
use crate::tenant::lineage::family;

/// Returns a cluster whose agents support edits and have accepted the streams that `spec` defines.
fn running(spec: Spec) -> TestCluster {
    let mut world = world();
    announce_steps(&mut world, &[cdc::EDIT_CAPABILITY]);
    done(&mut world, create(spec));
    for stream in world.state.cdc.streams.clone().keys() {
        report(&mut world, stream, |_| {});
    }
    world
}

fn spec_of(world: &TestCluster) -> &Spec {
    &world.state.cdc.definitions[&id(1)].spec
}

fn edits(world: &TestCluster) -> &Edits {
    &world.state.cdc.definitions[&id(1)].edits
}

fn edit(world: &TestCluster, change: impl FnOnce(&mut Spec)) -> Command {
    let (mut spec, base) = (spec_of(world).clone(), edits(world).changed);
    change(&mut spec);
    Command::Cdc(CdcCommand::Edit(Box::new(Edit { spec, base })))
}

/// Proposes an edit of the stream, and returns the edit's number.
#[track_caller]
fn propose(world: &mut TestCluster, change: impl FnOnce(&mut Spec)) -> u64 {
    let command = edit(world, change);
    done(world, command);
    world.state.revision.0
}

fn table(name: &str) -> impl FnOnce(&mut Spec) {
    let tables = vec![format!("public.{name}")];
    move |spec| spec.tables = tables
}

/// Handles one report from the stream's primary as the leader would. Returns whether anything was committed.
fn report(world: &mut TestCluster, stream: &StreamId, fill: impl FnOnce(&mut Observed)) -> bool {
    let state = &world.state;
    let (group, generation) = match state.cdc.streams.get(stream) {
        Some(known) => (&state.tenants[&known.tenant].placement.group, known.generation),
        None => (&state.cdc.ended[stream].group, state.cdc.ended[stream].generation),
    };
    let agent = state.groups[group].primary.clone();
    let mut observed = Observed { generation, ..seen(Phase::Streaming) };
    fill(&mut observed);
    let planned = report::plan(state, &agent, &[(stream.clone(), observed)].into(), Stamp(world.now));
    planned.map(|planned| done(world, Command::Cdc(CdcCommand::Report(planned)))).is_some()
}

fn check(world: &mut TestCluster, stream: &StreamId, proposal: u64, error: &str) -> bool {
    report(world, stream, |seen| {
        (seen.checked_proposal, seen.proposal_error) = (proposal, error.to_owned());
    })
}

/// An edit replaces a stream's rules (its tables and its mask). The earlier rules are kept until the agent has applied
/// the edit. Returns the tables of each set of earlier rules that is still kept for this tenant.
fn earlier(world: &TestCluster, number: u64) -> Vec<String> {
    let stream = streams_of(world, number).remove(0);
    edits(world).earlier_of(&stream).map(|old| old.tables.join(" ")).collect()
}

/// Sample commands, each with the name of its golden file.
pub fn commands() -> Vec<(&'static str, Command)> {
    let spec = Spec { credentials: vec!["bearer_token".to_owned()], ..own(3) };
    let edited =
        Spec { tables: vec!["public.visit".to_owned()], former_secret_until: Some(Stamp(9)), ..spec.clone() };
    let edit = Box::new(Edit { spec: edited, base: 0 });
    let checked = ReportBody::Checked { proposal: 5, error: "why".to_owned() };
    vec![
        ("Cdc.credentials", create(spec)),
        ("Cdc.edit", Command::Cdc(CdcCommand::Edit(edit))),
        ("Cdc.checked", news(&id(3), 1, checked)),
        ("Cdc.applied", news(&id(3), 1, ReportBody::Applied(5))),
        ("Cdc.ended", news(&id(3), 2, ReportBody::Ended)),
        ("Cdc.expire", Command::Cdc(CdcCommand::Expire)),
        ("Cdc.unique", Command::Cdc(CdcCommand::CreateUnique(Box::new(own(3))))),
    ]
}

#[test]
fn an_edit_of_the_table_list_takes_effect_atomically_once_the_agent_has_checked_it() {
    let mut world = running(own(1));
    report(&mut world, &id(1), |seen| seen.position = Some(at(7, 1)));
    let hash = |world: &TestCluster| edits(world).rules_hash(&streams_of(world, 1)[0]);
    let both = |spec: &mut Spec| {
        spec.sink.url = "http://localhost:10".to_owned();
        table("visit")(spec);
    };
    let mut hashes = vec![hash(&world)];

    let refused = propose(&mut world, both);
    hashes.push(hash(&world));
    assert_eq!((spec_of(&world), edits(&world).pending()), (&own(1), refused));
    assert!(!check(&mut world, &id(1), refused - 1, ""), "a check of another edit is ignored");
    check(&mut world, &id(1), refused, "no table visit");
    assert_eq!((spec_of(&world), edits(&world).pending()), (&own(1), 0));
    assert_eq!(edits(&world).refused, Some((refused, "no table visit".to_owned())));
    assert_eq!(hash(&world), hashes[0]);

    done(&mut world, manage(&id(1), Some(1), Action::Pause));
    let number = propose(&mut world, both);
    hashes.push(hash(&world));
    let stale = edit(&world, |spec| spec.former_secret_until = Some(Stamp(9)));
    check(&mut world, &id(1), number, "");
    hashes.push(hash(&world));
    assert_refused(world.propose(stale).outcome, "edited meanwhile");
    assert_eq!(spec_of(&world).sink.url, "http://localhost:10");
    assert_eq!((edits(&world).in_force, earlier(&world, 1)), (number, vec![String::new()]));

    assert!(!report(&mut world, &id(1), |seen| seen.applied_edit = refused));
    report(&mut world, &id(1), |seen| {
        (seen.applied_edit, seen.position) = (number, Some(at(8, 1)));
    });
    hashes.push(hash(&world));
    let stream = streams_of(&world, 1).remove(0);
    assert_eq!((stream.generation, stream.position), (1, Some(at(8, 1))));
    assert!(edits(&world).earlier.is_empty());
    assert_eq!(std::collections::BTreeSet::from_iter(&hashes).len(), hashes.len());
}

#[test]
fn an_edit_of_a_channel_stream_is_checked_for_every_tenant_and_stores_old_rules_once() {
    let mut world = running(of_channel(1));
    let members = [1, 2, 3].map(|number| streams_of(&world, number).remove(0).id);
    let refused = propose(&mut world, table("a"));
    check(&mut world, &members[0], refused, "");
    assert!(!check(&mut world, &members[0], refused, ""));
    check(&mut world, &members[1], refused, "no table a");
    let why = format!("tenant {}: no table a", tenant(2));
    assert_eq!(edits(&world).refused, Some((refused, why)));

    for name in ["a", "b"] {
        let number = propose(&mut world, table(name));
        for member in &members {
            assert_eq!(edits(&world).pending(), number);
            check(&mut world, member, number, "");
        }
        if name == "a" {
            report(&mut world, &members[0], |seen| seen.applied_edit = number);
        }
    }
    assert_eq!(earlier(&world, 1), ["public.a"]);
    assert_eq!(earlier(&world, 2), ["", "public.a"]);
    assert_eq!(edits(&world).earlier.len(), 2);

    // The edit waits for tenant 3's check. Once tenant 3 is deleted, the edit takes effect without that check.
    let number = propose(&mut world, table("c"));
    check(&mut world, &members[0], number, "");
    check(&mut world, &members[1], number, "");
    erase::delete(&mut world, 3, true);
    check(&mut world, &members[0], number, "");
    assert_eq!(spec_of(&world).tables, ["public.c"]);
    assert_refused(edit::definition(&world.state, &members[0]).map(drop), "edit that");
}

#[test]
fn earlier_rules_are_bounded_and_a_new_snapshot_frees_them() {
    let mut world = running(own(1));
    for count in 0..edit::EARLIER_MAX {
        let number = propose(&mut world, table(&format!("t{count}")));
        check(&mut world, &id(1), number, "");
    }
    assert_refused(world.propose(edit(&world, table("more"))).outcome, "reeve cdc resnapshot");
    propose(&mut world, |spec| spec.sink.url = "http://localhost:10".to_owned());
    done(&mut world, manage(&id(1), Some(1), Action::Resnapshot));
    assert!(edits(&world).earlier.is_empty());

    let large = |byte| {
        move |spec: &mut Spec| (spec.tables, spec.mask) = (Vec::new(), Some(vec![byte; cdc::RULES_BYTES_MAX]))
    };
    let number = propose(&mut world, large(1));
    check(&mut world, &id(1), number, "");
    assert_refused(world.propose(edit(&world, large(2))).outcome, "let it catch up");
    report(&mut world, &id(1), |seen| seen.applied_edit = number);
    propose(&mut world, large(2));
}

#[test]
fn an_edit_is_validated_like_a_new_stream_and_needs_upgraded_agents() {
    let mut old = world();
    done(&mut old, create(own(1)));
    assert_refused(old.propose(edit(&old, table("a"))).outcome, "upgrade agent vn-1");
    let needs_new: [fn(&mut Spec); 4] = [
        |spec| spec.credentials = vec!["ca".to_owned()],
        |spec| spec.sink.url = "nats://localhost:1,localhost:2/ehr".to_owned(),
        |spec| spec.tables = (0..201).map(|number| format!("public.t{number}")).collect(),
        |spec| spec.mask = Some(vec![0; 33 << 10]),
    ];
    for change in needs_new {
        let mut spec = own(2);
        change(&mut spec);
        assert_refused(old.propose(create(spec)).outcome, "upgrade agent vn-1");
    }

    let mut world = running(own(1));
    for (url, region, why) in [
        ("https://other.example", "vn", "not an allowed host"),
        ("tls://localhost,other.example/ehr", "vn", "not an allowed host"),
        ("http://localhost:9", "eu", "does not allow its data in region eu"),
        ("http://localhost:9", "us", "no region us"),
    ] {
        let command = edit(&world, |spec| (spec.sink.url, spec.sink.region) = (url.to_owned(), name(region)));
        assert_refused(world.propose(command).outcome, why);
    }
    let of_another = edit(&world, |spec| spec.source = cdc::Source::Tenant(tenant(2)));
    assert_refused(world.propose(of_another).outcome, "no stream");

    // A stopped stream is not sent to any agent, so no agent can check an edit. The edit therefore takes effect at
    // once.
    let replaced = propose(&mut world, table("a"));
    done(&mut world, allow_loopback(false));
    let number = propose(&mut world, table("b"));
    assert_eq!((edits(&world).in_force, edits(&world).pending()), (number, 0));
    assert_eq!(edits(&world).refused.as_ref().unwrap().0, replaced);

    done(&mut world, allow_loopback(true));
    crate::backup::fixture::announce(&mut world, "vn-1");
    announce_steps(&mut world, &[cdc::CAPABILITY]);
    assert_held(&world, 1, Phase::Stopped, "upgrade it", false);
}

#[test]
fn a_sink_that_ever_got_unmasked_rows_is_not_reported_as_masked() {
    let masked = |is_masked: bool, port: u16| {
        move |spec: &mut Spec| {
            spec.mask = is_masked.then(|| vec![1]);
            spec.sink.url = format!("http://localhost:{port}");
        }
    };
    let mut spec = own(1);
    masked(true, 1)(&mut spec);
    let mut world = running(spec);
    for (is_masked, port, error) in [(false, 1, ""), (true, 1, ""), (false, 3, "refused"), (true, 2, "")] {
        let number = propose(&mut world, masked(is_masked, port));
        check(&mut world, &id(1), number, error);
    }
    erase::delete(&mut world, 1, true);
    let sinks = family(&world, 1).sinks.into_iter();
    let sinks: Vec<_> = sinks.map(|(_, sink)| format!("{} {}", sink.url, sink.masked)).collect();
    assert_eq!(sinks, ["http://localhost:1 false", "http://localhost:2 true"]);
}

#[test]
fn a_deleted_tenants_stream_is_kept_until_its_last_event_is_sent() {
    let deleted = || {
        let mut world = running(own(1));
        done(&mut world, create(own(2)));
        erase::delete(&mut world, 1, true);
        world
    };
    let ordered = |world: &TestCluster, after_ms: u64| {
        let group = &world.state.groups[&name("vn-1")];
        last_event::ordered(&world.state, group, Stamp(world.now + after_ms)).count()
    };
    let mut world = deleted();
    let kept = Vec::from_iter(world.state.cdc.ended.iter().map(|(id, one)| (id, one.generation, one.reason)));
    assert_eq!(
        kept,
        [(&id(1), 2, last_event::Reason::TenantDeleted)],
        "stream 2 never ran, so it is not kept"
    );
    assert_eq!((ordered(&world, 0), ordered(&world, last_event::KEPT_MS)), (1, 0));
    done(&mut world, allow_loopback(false));
    assert_eq!(ordered(&world, 0), 0);
    assert!(!report(&mut world, &id(1), |seen| (seen.ended, seen.generation) = (true, 1)));
    assert!(!report(&mut world, &id(1), |_| {}));
    report(&mut world, &id(1), |seen| seen.ended = true);
    assert!(world.state.cdc.is_empty());

    let mut world = deleted();
    assert!(world.propose(Command::Cdc(CdcCommand::Expire)).record.is_none());
    world.now += last_event::KEPT_MS;
    done(&mut world, Command::Cdc(CdcCommand::Expire));
    assert!(world.state.cdc.is_empty());

    let mut world = deleted();
    erase::run(&mut world, 1);
    assert!(world.state.cdc.is_empty());

    let mut world = running(of_channel(1));
    erase::delete(&mut world, 1, true);
    assert_eq!(world.state.cdc.ended.len(), 1);
    done(&mut world, manage(&id(1), None, Action::Delete));
    assert!(world.state.cdc.is_empty());
}

#[test]
fn a_key_rotation_rewraps_the_secrets_of_proposed_edits_and_ended_streams() {
    let mut world = running(of_channel(1));
    erase::delete(&mut world, 1, true);
    propose(&mut world, table("a"));
    let (mut state, revision) = (world.state.clone(), world.state.revision);
    let reseal = |old: &Sealed| Sealed::new(Parts { kid: "new", ..old.parts() });
    while {
        let order = rewrap::plan(&state, "new", None, reseal);
        rewrap::apply(&mut state, &order, revision)
    } {}
    assert_eq!(Vec::from_iter(envelopes::count(&state.cdc)), [("new".to_owned(), 3)]);
}

#[test]
fn a_waiting_stream_shows_its_lag_and_raises_an_alert() {
    let world = running(own(1));
    let waiting = "waiting for a transaction";
    for (phase, waits, resending, detail) in [
        (Phase::Snapshot, waiting, "", waiting),
        (Phase::Pending, waiting, "", waiting),
        (Phase::Streaming, "", "public.a (edit)", "sending again: public.a (edit)"),
        (Phase::Snapshot, "", "", ""),
        (Phase::Failing, "", "", ""),
    ] {
        let report = Observed {
            waiting: waits.to_owned(),
            resending: resending.to_owned(),
            lag_seconds: 70,
            ..seen(phase)
        };
        assert_eq!(shown(&world, 1, report.clone(), 0), (phase, detail.to_owned(), true));
        let observations = Observations::from([(id(1), report)]);
        let status = status::views(&world.state, None)[0].status(&observations, Stamp(0));
        assert_eq!(status.with_lag().is_some(), !waits.is_empty());
        assert!(!status.is_partial());
        let mut found = AlertEvaluation::default();
        alert_rules::streams::evaluate(&mut found, &world.state, &observations, Stamp(0));
        let raised = found.wrong.values().map(|alert| (alert.kind, alert.detail.contains("is waiting")));
        let is_down = !waits.is_empty() || phase == Phase::Failing;
        let expected = is_down.then_some((Kind::StreamDown, !waits.is_empty()));
        assert_eq!(Vec::from_iter(raised), Vec::from_iter(expected), "{phase:?}");
    }
}
