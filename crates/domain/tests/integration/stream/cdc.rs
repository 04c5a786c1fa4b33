//! Tests when change streams may be created and may run, and how they follow their tenants' life cycle.

use reeve_domain::backup;
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::{CloneTenant, Point};
use reeve_domain::cluster::registry_restore;
use reeve_domain::group::{ReportMember, usage};
use reeve_domain::ids::StreamId;
use reeve_domain::machine::operation::{Goal, Status as End};
use reeve_domain::monitoring::alert::Kind;
use reeve_domain::monitoring::alert_rules::{self, AlertEvaluation};
use reeve_domain::relocation::{Command as Relocation, move_tenant};
use reeve_domain::stream::cdc::command::{self, Action, Manage};
use reeve_domain::stream::cdc::report::{self, Observations, Observed, Report, ReportBody, Update};
use reeve_domain::stream::cdc::status::{self, Phase};
use reeve_domain::stream::cdc::{self, CdcCommand, Position, Sink, Source, Spec, Stream};
use reeve_domain::stream::webhook;
use reeve_domain::tenant::{self, limits};
use reeve_domain::values::Slug;
use reeve_domain::{Command, Epoch, OperationId, Refusal, Stamp};

use crate::backup::fixture::{announce, assert_refused, cluster, identity, tenant};
use crate::fixture::{ADMIN, TestCluster, name, sealed};

pub fn id(number: u64) -> StreamId {
    StreamId::from_random(number)
}

fn spec(number: u64, source: Source) -> Spec {
    Spec {
        id: id(number),
        source,
        sink: Sink { url: "http://localhost:9".to_owned(), host: "localhost".to_owned(), region: name("vn") },
        tables: Vec::new(),
        mask: None,
        secrets: sealed(&cdc::secrets_place(&id(number))),
        credentials: Vec::new(),
        former_secret_until: None,
    }
}

pub fn own(number: u64) -> Spec {
    spec(number, Source::Tenant(tenant(1)))
}

pub fn of_channel(number: u64) -> Spec {
    spec(number, Source::Channel(name("ehr")))
}

pub fn create(spec: Spec) -> Command {
    Command::Cdc(CdcCommand::Create(Box::new(spec)))
}

pub fn manage(stream: &StreamId, of: Option<u64>, action: Action) -> Command {
    Command::Cdc(CdcCommand::Manage(Manage { stream: stream.clone(), tenant: of.map(tenant), action }))
}

pub fn news(stream: &StreamId, generation: u64, body: ReportBody) -> Command {
    Command::Cdc(CdcCommand::Report(Report {
        agent: name("vn-1"),
        updates: vec![Update { stream: stream.clone(), generation, body }],
    }))
}

pub fn at(lsn: u64, epoch: u64) -> Position {
    Position { lsn, epoch: Epoch(epoch) }
}

pub fn allow_loopback(is_allowed: bool) -> Command {
    let rules = |is_listed: bool| Vec::from_iter(is_listed.then(|| "loopback".to_owned()));
    Command::Webhook(webhook::WebhookCommand::ChangeAllowedHosts {
        add: rules(is_allowed),
        remove: rules(!is_allowed),
    })
}

fn set_regions(number: u64, regions: &[&str]) -> Command {
    Command::Usage(usage::UsageCommand::SetLimits(Box::new(limits::Set {
        update: tenant::Update {
            tenant: tenant(number),
            etag: String::new(),
            display_name: None,
            labels: None,
            settings: None,
            claims: None,
        },
        regions: Some(regions.iter().map(|region| name(region)).collect()),
        class: None,
        connections: None,
        quota: None,
    })))
}

fn upgrade_agents(world: &mut TestCluster) {
    announce_steps(world, &[cdc::CAPABILITY]);
}

/// Adds `steps` to the capabilities that every agent announces.
pub fn announce_steps(world: &mut TestCluster, steps: &[&str]) {
    let members = world.state.groups.values().flat_map(|group| group.members.clone());
    for mut member in members.collect::<Vec<_>>() {
        member.facts.steps.extend(steps.iter().map(ToString::to_string));
        let (agent, facts) = (member.name, member.facts);
        world.propose(Command::ReportMember(ReportMember { agent, facts }));
    }
}

/// A cluster in which every tenant allows the region `vn`.
pub fn world() -> TestCluster {
    let mut world = cluster();
    upgrade_agents(&mut world);
    done(&mut world, allow_loopback(true));
    done(&mut world, set_regions(3, &["eu", "vn"]));
    world
}

#[track_caller]
pub fn done(world: &mut TestCluster, command: Command) {
    world.propose(command).outcome.unwrap();
}

pub fn streams_of(world: &TestCluster, number: u64) -> Vec<Stream> {
    let all = world.state.cdc.streams.values();
    all.filter(|stream| stream.tenant == tenant(number)).cloned().collect()
}

pub fn seen(phase: Phase) -> Observed {
    Observed {
        agent: name("vn-1"),
        received: Stamp(0),
        generation: 1,
        phase,
        accepted: false,
        position: None,
        lag_bytes: 0,
        lag_seconds: 0,
        error: String::new(),
        gap: String::new(),
        waiting: String::new(),
        resending: String::new(),
        applied_edit: 0,
        checked_proposal: 0,
        proposal_error: String::new(),
        ended: false,
    }
}

/// Returns the phase and detail shown for a tenant's stream, and whether the stream is sent to its agent.
pub fn shown(world: &TestCluster, number: u64, report: Observed, now: u64) -> (Phase, String, bool) {
    let views = status::views(&world.state, None);
    let view = views.iter().find(|view| view.tenant.id == tenant(number)).unwrap();
    let observations = Observations::from([(view.stream.id.clone(), report)]);
    let status = view.status(&observations, Stamp(now));
    (status.phase, status.detail, view.is_ordered())
}

#[track_caller]
pub fn assert_held(world: &TestCluster, number: u64, phase: Phase, text: &str, is_ordered: bool) {
    let found = shown(world, number, seen(Phase::Streaming), 0);
    assert!(found.0 == phase && found.1.contains(text) && found.2 == is_ordered, "{found:?}");
}

/// Sample commands, each with the name of its golden file.
pub fn commands() -> Vec<(&'static str, Command)> {
    let masked = Spec { tables: vec!["public.visit".to_owned()], mask: Some(vec![1, 2]), ..of_channel(2) };
    let of_own = |action| manage(&id(1), Some(1), action);
    let mut all = vec![
        ("Cdc", create(own(1))),
        ("Cdc.channel", create(masked)),
        ("Cdc.accepted", news(&id(1), 1, ReportBody::Accepted)),
        ("Cdc.position", news(&id(1), 1, ReportBody::Position(at(7, 1)))),
        ("Cdc.gap", news(&id(1), 1, ReportBody::Gap("why".to_owned()))),
        ("Cdc.refused", news(&id(1), 2, ReportBody::Refused("why".to_owned()))),
        ("Cdc.pause", of_own(Action::Pause)),
        ("Cdc.resume", of_own(Action::Resume)),
        ("Cdc.resnapshot", of_own(Action::Resnapshot)),
        ("Cdc.delete", of_own(Action::Delete)),
    ];
    all.extend(crate::stream::cdc_edits::commands());
    all
}

/// Adds the commands of change streams to the sample log that `crate::full_log` builds.
pub fn add_to_log(world: &mut TestCluster) {
    upgrade_agents(world);
    world.propose(allow_loopback(true));
    let tenants: Vec<_> = world.state.tenants.values().cloned().collect();
    for (number, tenant) in (10..).step_by(2).zip(tenants) {
        let agent = world.state.groups[&tenant.placement.group].primary.clone();
        for (number, body) in
            [(number, ReportBody::Position(at(7, 1))), (number + 1, ReportBody::Refused("why".to_owned()))]
        {
            let mut spec = spec(number, Source::Tenant(tenant.id.clone()));
            spec.sink.region = tenant.regions[0].clone();
            world.propose(create(spec));
            let updates = vec![Update { stream: id(number), generation: 1, body }];
            let agent = agent.clone();
            world.propose(Command::Cdc(CdcCommand::Report(Report { agent, updates })));
        }
    }
    assert!(!world.state.cdc.streams.is_empty());
    announce_steps(world, &[cdc::EDIT_CAPABILITY]);
    for (_, command) in commands() {
        world.propose(command);
    }
}

#[test]
fn creating_a_stream_checks_the_host_the_region_the_agents_and_the_limits() {
    let mut old = cluster();
    assert_refused(old.propose(create(own(1))).outcome, "not an allowed host");
    done(&mut old, allow_loopback(true));
    assert_refused(old.propose(create(own(1))).outcome, "upgrade agent vn-1");
    upgrade_agents(&mut old);
    assert_refused(
        old.propose(create(of_channel(1))).outcome,
        "charite does not allow its data in region vn",
    );

    let mut world = world();
    let in_region = |region: &str| {
        let mut spec = own(1);
        spec.sink.region = name(region);
        spec
    };
    let (tenant_2, etag) = (tenant(2), String::new());
    done(&mut world, Command::SuspendTenant { tenant: tenant_2, etag });
    for (spec, why) in [
        (in_region("eu"), "does not allow its data in region eu"),
        (in_region("us"), "no region us"),
        (spec(1, Source::Channel(name("lab"))), "no channel lab"),
        (spec(1, Source::Tenant(tenant(2))), "is suspended"),
    ] {
        assert_refused(world.propose(create(spec)).outcome, why);
    }
    assert!(world.state.cdc.is_empty());
    let default = |source| command::default_region(&world.state, &source);
    assert_eq!(default(Source::Tenant(tenant(1))), Ok(name("vn")));
    assert_refused(default(Source::Channel(name("ehr"))), "is required");

    for number in 0..cdc::PER_CHANNEL_MAX as u64 {
        done(&mut world, create(of_channel(number)));
    }
    assert_refused(world.propose(create(of_channel(0))).outcome, "exists already");
    assert_refused(world.propose(create(of_channel(99))).outcome, "which is the limit");
    for number in 2 * cdc::PER_CHANNEL_MAX..cdc::PER_GROUP_MAX {
        done(&mut world, create(own(number as u64)));
    }
    assert_refused(world.propose(create(own(999))).outcome, "at most 100 streams");
    world.create(4, "hue", "vn", None);
    assert_held(&world, 4, Phase::Paused, "provisioning", false);
    world.finish(&OperationId::from_random(4));
    assert_held(&world, 4, Phase::Stopped, "at most 100 streams", false);
    assert_held(&world, 1, Phase::Streaming, "", true);
}

#[test]
fn a_sink_is_remembered_after_its_stream_and_its_tenant_are_gone() {
    use crate::tenant::lineage::family;

    let mut world = world();
    let mut other = own(2);
    other.sink.url = "http://localhost:10".to_owned();
    done(&mut world, create(of_channel(1)));
    done(&mut world, create(other));
    done(&mut world, manage(&id(1), None, Action::Delete));
    let checked = crate::compliance::report(&world, true, &Default::default(), &family(&world, 1));
    let sinks = checked.locations.iter().filter(|place| place.kind.contains("sink"));
    assert_eq!(sinks.map(|place| place.kind).collect::<Vec<_>>(), ["sink", "former sink"]);

    crate::tenant::erase::delete(&mut world, 1, true);
    let urls = |world: &TestCluster| -> Vec<String> {
        family(world, 1).sinks.into_iter().map(|(_, sink)| sink.url).collect()
    };
    assert_eq!(urls(&world), ["http://localhost:10", "http://localhost:9"]);
    // Release 0.2 did not store former sinks in State, so they can be found only in the audit log. The log shows the
    // sink of the tenant's own stream, but not the sink of the channel's stream.
    world.state.former_sinks.clear();
    assert_eq!(urls(&world), ["http://localhost:10"]);
}

#[test]
fn table_names_are_normalized() {
    let parse =
        |names: &[&str]| command::parse_tables(&Vec::from_iter(names.iter().map(|name| name.to_string())));
    let expected = ["lab.Result", "public.visit"].map(str::to_owned).to_vec();
    assert_eq!(parse(&[" visit", "public.visit", "lab.\"Result\""]), Ok(expected));
    for bad in ["", ".a", "a.", "a\nb", &"a".repeat(64)] {
        assert_refused(parse(&[bad]), "must be names");
    }
    assert_refused(parse(&["a"; cdc::TABLES_MAX + 1]), "at most");
}

#[test]
fn a_refused_stream_is_recorded_as_refused_and_does_not_raise_the_wal_level() {
    let mut world = world();
    let has = |world: &TestCluster, accepted| cdc::has_streams(&world.state, &name("vn-1"), accepted);
    for (number, spec) in [(1, own(1)), (2, of_channel(2))] {
        done(&mut world, create(spec));
        assert!(has(&world, false) && !has(&world, true));
        let stream = streams_of(&world, 1).remove(0).id;
        done(&mut world, news(&stream, 1, ReportBody::Refused("no table".to_owned())));
        let cdc = &world.state.cdc;
        assert!(cdc.definitions.is_empty() && cdc.streams.is_empty());
        assert_eq!(cdc.refused.last().unwrap().id, id(number));
    }

    done(&mut world, create(of_channel(3)));
    let [first, second] = [1, 2].map(|number| streams_of(&world, number).remove(0).id);
    done(&mut world, news(&first, 1, ReportBody::Accepted));
    done(&mut world, news(&second, 1, ReportBody::Refused("no table".to_owned())));
    assert!(has(&world, true));
    assert_eq!(world.state.cdc.streams.len(), 3, "a running stream is not removed");
}

#[test]
fn only_significant_changes_in_the_primarys_report_are_committed() {
    let mut world = world();
    done(&mut world, create(own(1)));
    let start = world.now;
    let moved = |position| Observed { position: Some(position), ..seen(Phase::Streaming) };
    let gap = || Observed { gap: "lost".to_owned(), ..seen(Phase::Failing) };
    for (agent, report, after_ms, is_committed) in [
        ("vn-1", seen(Phase::Failing), 0, false),
        ("eu-1", seen(Phase::Snapshot), 0, false),
        ("vn-1", seen(Phase::AwaitingRestart), 0, true),
        ("vn-1", seen(Phase::Snapshot), 0, false),
        ("vn-1", seen(Phase::Refused), 0, false),
        ("vn-1", moved(at(10, 1)), 0, true),
        ("vn-1", moved(at(20, 1)), 1_000, false),
        ("vn-1", moved(at(20, 1)), 3_600_000, true),
        ("vn-1", moved(at(15, 1)), 0, false),
        ("vn-1", moved(at(20, 1)), 0, false),
        ("vn-1", moved(at(21, 1)), 0, false),
        ("vn-1", moved(at(22, 2)), 0, true),
        ("vn-1", gap(), 0, true),
        ("vn-1", gap(), 0, false),
    ] {
        let observed = Observations::from([(id(1), report)]);
        let planned = report::plan(&world.state, &name(agent), &observed, Stamp(start + after_ms));
        assert_eq!(planned.is_some(), is_committed, "{observed:?}");
        if let Some(planned) = planned {
            assert!(world.propose(Command::Cdc(CdcCommand::Report(planned))).record.is_some());
        }
    }
    assert!(world.propose(news(&id(1), 1, ReportBody::Position(at(99, 2)))).record.is_none());
    let stream = streams_of(&world, 1).remove(0);
    assert_eq!((stream.generation, stream.gap.as_str(), stream.position), (2, "lost", None));
}

#[test]
fn a_stream_that_is_no_longer_allowed_to_send_is_shown_as_stopped_or_paused() {
    let mut world = world();
    done(&mut world, create(of_channel(1)));
    let [first, third] = [1, 3].map(|number| streams_of(&world, number).remove(0).id);
    let suspend = Command::SuspendTenant { tenant: tenant(1), etag: String::new() };
    let resume = Command::ResumeTenant { tenant: tenant(1), etag: String::new() };
    let group = || name("vn-1");
    for (change, undo, phase, text) in [
        (allow_loopback(false), allow_loopback(true), Phase::Stopped, "not an allowed host"),
        (suspend, resume, Phase::Paused, "suspended"),
        (
            Command::FenceGroup { group: group() },
            Command::UnfenceGroup { group: group() },
            Phase::Paused,
            "fenced",
        ),
        (
            manage(&id(1), None, Action::Pause),
            manage(&id(1), None, Action::Resume),
            Phase::Paused,
            id(1).as_str(),
        ),
        (
            manage(&first, Some(1), Action::Pause),
            manage(&first, Some(1), Action::Resume),
            Phase::Paused,
            first.as_str(),
        ),
    ] {
        done(&mut world, change);
        assert_held(&world, 1, phase, text, phase == Phase::Paused);
        done(&mut world, undo);
        assert_held(&world, 1, Phase::Streaming, "", true);
    }
    done(&mut world, set_regions(3, &["eu"]));
    assert_held(&world, 3, Phase::Stopped, "region vn", false);
    world.create(4, "lyon", "eu", None);
    world.finish(&OperationId::from_random(4));
    assert_held(&world, 4, Phase::Stopped, "region vn", false);
    announce(&mut world, "vn-1");
    assert_held(&world, 1, Phase::Stopped, "upgrade it", false);

    done(&mut world, manage(&id(1), None, Action::Pause));
    let mut evaluation = AlertEvaluation::default();
    alert_rules::streams::evaluate(&mut evaluation, &world.state, &Observations::new(), Stamp(0));
    assert!(evaluation.wrong.is_empty(), "pausing a stopped stream clears its alert");
    assert!(world.propose(manage(&id(1), None, Action::Pause)).record.is_none());
    assert_refused(world.propose(manage(&third, Some(3), Action::Resume)).outcome, "resume that");
    assert_refused(world.propose(manage(&third, Some(3), Action::Delete)).outcome, "pause it");
    for (stream, of) in [(&third, Some(1)), (&third, None), (&id(1), Some(1)), (&id(9), None)] {
        let refused = world.propose(manage(stream, of, Action::Pause)).outcome;
        assert_eq!(refused, Err(Refusal::StreamNotFound(stream.to_string())));
    }
    done(&mut world, manage(&id(1), None, Action::Delete));
    assert!(world.state.cdc.is_empty());
}

#[test]
fn a_stream_is_healthy_only_with_a_recent_report_from_the_primary() {
    let mut world = world();
    done(&mut world, create(own(1)));
    assert_eq!(shown(&world, 1, seen(Phase::Streaming), 60_000).0, Phase::Pending);
    done(&mut world, news(&id(1), 1, ReportBody::Accepted));
    let with = |change: fn(&mut Observed)| {
        let mut report = seen(Phase::Streaming);
        change(&mut report);
        report
    };
    let (down, lagging) = (Some(Kind::StreamDown), Some(Kind::StreamLagging));
    for (report, now, phase, alert) in [
        (with(|_| {}), 15_000, Phase::Streaming, None),
        (with(|_| {}), 15_001, Phase::Unknown, down),
        (with(|report| report.agent = name("vn-2")), 0, Phase::Unknown, down),
        (with(|report| report.generation = 0), 0, Phase::Pending, down),
        (with(|report| report.lag_seconds = 300), 0, Phase::Streaming, lagging),
        (with(|report| report.lag_bytes = 1 << 30), 0, Phase::Streaming, lagging),
        (seen(Phase::Paused), 0, Phase::Pending, down),
        (seen(Phase::Failing), 0, Phase::Failing, down),
        (seen(Phase::AwaitingRestart), 0, Phase::AwaitingRestart, down),
    ] {
        assert_eq!(shown(&world, 1, report.clone(), now).0, phase, "{report:?}");
        let mut evaluation = AlertEvaluation::default();
        alert_rules::streams::evaluate(&mut evaluation, &world.state, &[(id(1), report)].into(), Stamp(now));
        let raised: Vec<Kind> = evaluation.wrong.values().map(|alert| alert.kind).collect();
        assert_eq!(raised, Vec::from_iter(alert), "{phase:?}");
    }
}

#[test]
fn a_deletion_loses_changes_unless_the_stream_is_known_to_keep_up() {
    let mut world = world();
    done(&mut world, create(own(1)));
    done(&mut world, news(&id(1), 1, ReportBody::Accepted));
    let loses = |number, report: Observed, now| {
        cdc::unsent::of_deletion(&world.state, &tenant(number), &[(id(1), report)].into(), Stamp(now))
            .is_some()
    };
    assert!(!loses(1, seen(Phase::Streaming), 0));
    assert!(loses(1, seen(Phase::Streaming), 15_001));
    assert!(loses(1, Observed { lag_seconds: 10, ..seen(Phase::Streaming) }, 0));
    assert!(loses(1, seen(Phase::Failing), 0));
    assert!(!loses(2, seen(Phase::Failing), 0));
}

#[test]
fn restoring_or_moving_a_tenant_starts_a_new_generation_and_deleting_it_ends_the_stream() {
    let mut world = world();
    done(&mut world, create(own(1)));
    done(&mut world, news(&id(1), 1, ReportBody::Position(at(7, 1))));
    let generation = |world: &TestCluster| {
        let stream = streams_of(world, 1).remove(0);
        assert_eq!(stream.position, None);
        format!("{}: {}", stream.generation, stream.gap)
    };
    world.back_up(1);
    let operation = world.start_restore(1, Point::Latest).unwrap();
    assert_eq!(world.finish(&operation), End::Done);
    assert_eq!(generation(&world), "2: the tenant's database was restored");

    world.enrol("vn-9", "vn");
    world.up("vn-9", true);
    announce(&mut world, "vn-9");
    let start_move = |operation| {
        Relocation::Move(move_tenant::Start {
            options: None,
            measured_bytes: None,
            tenant: tenant(1),
            operation,
            to: Some(name("vn-9")),
            turn: Default::default(),
            accept_differences: Accept::Nothing,
        })
    };
    assert_refused(world.start(start_move), "cannot run the tenant's change streams");
    upgrade_agents(&mut world);
    let operation = world.start(start_move).unwrap();
    assert_eq!(world.finish(&operation), End::Done);
    assert_eq!(generation(&world), "3: the tenant moved to another group");
    assert!(cdc::has_streams(&world.state, &name("vn-9"), true));
    assert!(status::views(&world.state, Some(&name("vn-1"))).is_empty());
    done(&mut world, manage(&id(1), Some(1), Action::Resnapshot));
    assert_eq!(generation(&world), "4: a new snapshot was requested");
    let tenant_1 = tenant(1);
    let sinks: Vec<_> = cdc::sinks_of(&world.state, &tenant_1).map(|(_, sink)| sink.clone()).collect();
    assert_eq!(sinks, [own(1).sink]);

    let operation = world.start_delete(1, true).unwrap();
    assert_eq!(world.finish(&operation), End::Done);
    let cdc = &world.state.cdc;
    assert!(cdc.definitions.is_empty() && cdc.streams.is_empty());
    let ended = &cdc.ended[&id(1)];
    assert_eq!((ended.generation, &ended.group), (5, &name("vn-9")));
}

#[test]
fn a_channels_stream_covers_tenants_that_are_created_later_but_not_clones() {
    let mut world = world();
    done(&mut world, create(of_channel(1)));
    done(&mut world, create(own(2)));
    world.create(4, "hue", "vn", None);
    assert_eq!(streams_of(&world, 4).len(), 1);

    world.back_up(1);
    let copy = CloneTenant {
        original: tenant(1),
        point: Point::Latest,
        slug: Slug::parse("copy").unwrap(),
        identity: identity(5),
        accept_differences: Accept::Nothing,
    };
    world.backup(backup::Command::Clone(Box::new(copy))).unwrap();
    assert_eq!(world.finish(&OperationId::from_random(5)), End::Done);
    done(&mut world, create(of_channel(3)));
    assert!(streams_of(&world, 5).is_empty());
    done(&mut world, create(spec(4, Source::Tenant(tenant(5)))));

    for (deleted, new, streams) in [(1, 6, 2), (5, 7, 0)] {
        let operation = world.start_delete(deleted, false).unwrap();
        assert_eq!(world.finish(&operation), End::Done);
        assert!(streams_of(&world, deleted).is_empty());
        world.start_undelete(deleted, new).unwrap();
        assert_eq!(streams_of(&world, new).len(), streams);
    }
}

#[test]
fn a_tenant_that_enters_service_before_its_stream_has_started_gets_a_warning() {
    let is_warned = |world: &mut TestCluster, number: u64| {
        let operation = OperationId::from_random(number);
        assert_eq!(world.finish(&operation), End::Done);
        world.op(&operation).step(Goal::Activate).unwrap().proof.concat().contains("outbox")
    };
    let mut world = world();
    world.create(4, "hue", "vn", None);
    assert!(!is_warned(&mut world, 4));
    done(&mut world, create(of_channel(1)));
    world.create(5, "vinh", "vn", None);
    assert!(is_warned(&mut world, 5));

    let operation = world.start_delete(1, false).unwrap();
    assert_eq!(world.finish(&operation), End::Done);
    world.start_undelete(1, 6).unwrap();
    assert!(is_warned(&mut world, 6));

    // These agents open the snapshot before the activation, unless the stream is paused.
    announce_steps(&mut world, &[cdc::CAPABILITY, cdc::handover::CAPABILITY]);
    world.create(7, "can-tho", "vn", None);
    let onboarding = world.op(&OperationId::from_random(7));
    assert_eq!(cdc::first_snapshot::candidates(&world.state, onboarding).len(), 1);
    assert!(!is_warned(&mut world, 7));
    done(&mut world, manage(&id(1), None, Action::Pause));
    world.create(8, "da-lat", "vn", None);
    assert!(is_warned(&mut world, 8));
}

#[test]
fn a_restored_registry_pauses_streams_and_skips_generations() {
    let mut world = world();
    done(&mut world, create(own(1)));
    let order = registry_restore::Restore {
        cluster_id: "c-2".into(),
        api_address: "127.0.0.1:8400".into(),
        peer_address: "127.0.0.1:8401".into(),
        admin: ADMIN.into(),
        salt: [7; 16],
        reason: String::new(),
        agent_records: Vec::new(),
        audit_keys: Default::default(),
        seed: [9; 16],
    };
    registry_restore::restore(&mut world.state, Stamp(world.now), order).unwrap();
    assert_held(&world, 1, Phase::Paused, "reeve cdc resume", true);
    assert!(streams_of(&world, 1)[0].generation > registry_restore::REVISION_BUMP_MIN);
}

#[test]
fn a_warning_names_the_standby_that_is_not_ready_and_the_remedy() {
    use reeve_domain::group::config::{SettingState, SettingStatus};

    let mut world = world();
    done(&mut world, create(own(1)));
    done(&mut world, news(&id(1), 1, ReportBody::Position(at(5, 1))));
    let (world, slot) = (world.with_standbys(), format!("reeve_{}_1", id(1)));
    // Columns: the primary's PostgreSQL version, a setting of the standby vn-2, whether vn-2 has the
    // replication slot, and the expected warning.
    for (version, setting, has_slot, expected) in [
        ("16.4", None, false, None),
        ("18.1", None, true, None),
        ("18.1", None, false, Some("has not copied")),
        ("18.1", Some(("hot_standby_feedback", "off")), false, Some("config unset")),
        ("16.4", Some(("wal_level", "replica")), false, Some("group restart vn-1")),
        ("16.4", Some(("wal_level", "logical")), false, None),
        ("16.4", Some(("max_replication_slots", "10")), false, Some("slots = 10")),
    ] {
        let mut group = world.state.groups[&name("vn-1")].clone();
        group.members.truncate(2);
        group.members[0].facts.postgres_version = version.to_owned();
        let facts = &mut group.members[1].facts;
        let pending = |(name, running): (&str, &str)| {
            let status = SettingStatus {
                state: SettingState::PendingRestart,
                running: running.to_owned(),
                message: String::new(),
            };
            (name.to_owned(), status)
        };
        facts.config.as_mut().unwrap().settings.extend(setting.map(pending));
        let slots = has_slot.then(|| slot.clone()).into_iter().collect();
        let found = cdc::readiness::warnings(&group, &world.state.cdc.streams[&id(1)], |_| Some(&slots));
        assert_eq!(found.len(), usize::from(expected.is_some()), "{found:?}");
        let is_expected = |text: &String| text.contains("vn-2") && text.contains(expected.unwrap());
        assert!(found.iter().all(is_expected), "{found:?}");
    }
}
