//! Tests schema channels that are pushed to the registry: repeated pushes, the storage of file chunks, tenant
//! placement, and the required cluster version.

use reeve_domain::cluster::agent_record::{self, StatementBody};
use reeve_domain::cluster::version;
use reeve_domain::group::ReportMember;
use reeve_domain::machine::operation::{Outcome, Report};
use reeve_domain::monitoring::health::{self, AgeLimits, Grade};
use reeve_domain::schema::{self, CHUNK_BYTES_MAX, Chunk, Push, STORED_BYTES_MAX, UNUSED_KEEP_MS, Upload};
use reeve_domain::tenant::Create;
use reeve_domain::{Command, Refusal, Stamp, TenantId, digest};

use crate::fixture::schema::{file, migrations, push_of, upload};
use crate::fixture::{TestCluster, name};

fn contents(list: &[schema::Migration]) -> String {
    let checksums: Vec<&str> = list.iter().map(|one| one.file.checksum.as_str()).collect();
    checksums.join(" ")
}

fn stored_chunks(world: &TestCluster) -> String {
    let chunks = world.state.schema_chunks.values();
    let mut texts: Vec<_> = chunks.map(|stored| String::from_utf8_lossy(stored.chunk.bytes())).collect();
    texts.sort();
    texts.join(" ")
}

/// Returns a cluster in which the channel `ehr` has been pushed with the versions a, c and e.
fn pushed_world() -> TestCluster {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.report_folders("vn-1", &[]);
    world.push("a c e", push_of("a c e")).unwrap();
    world
}

fn create(world: &mut TestCluster, channel: &str, target: u32) -> Result<String, Refusal> {
    let command = Create { channel: name(channel), target, ..world.order(1, "cho-ray", "vn", None) };
    world.propose(Command::CreateTenant(command)).outcome?;
    Ok(world.state.tenants[&TenantId::from_random(1)].placement.group.to_string())
}

#[test]
fn pushing_again_appends_new_versions_and_refuses_conflicts() {
    // Columns: the pushed versions, flags, and the expected result. The result is either the channel's versions after
    // the push, or part of the refusal.
    // The flags `any-order`, `replace` and `layout` set options of the push. `onboarding` adds a tenant that is still
    // being created, and `applied-2` adds a tenant at version 2.
    let cases: [(&str, &str, Result<&str, &str>); 19] = [
        ("a c e", "", Ok("a c e")),
        ("a~ c~ e~", "", Ok("a c e")),
        ("a c e f g", "applied-2", Ok("a c e f g")),
        ("a c2 e", "", Err("version 2 of ehr, c, has changed since it was pushed; restore c.sql")),
        ("a c2 e", "", Err("you can also push with --replace")),
        ("a e", "any-order", Err("version 2 of ehr, c, is missing from the folder")),
        ("a c", "", Err("version 3 of ehr, e, is missing")),
        ("a b c e", "", Err("b sorts before version 2 of ehr, c,")),
        ("a b c e f", "any-order", Ok("a c e b f")),
        ("a b c e", "replace", Ok("a b c e")),
        ("a c2 e", "replace", Ok("a c2 e")),
        ("a c e2", "replace applied-2", Ok("a c e2")),
        ("a c2 e", "replace applied-2", Err("tenant cho-ray has applied it")),
        ("a c e2", "replace onboarding", Err("tenant cho-ray may be applying it")),
        ("a c e", "layout", Err("has layout flyway, not goose")),
        ("x", "layout replace", Ok("x")),
        ("a c e", "layout replace applied-2", Err("cannot be replaced")),
        ("a c e f f2", "", Err("has f twice")),
        ("", "", Err("is empty")),
    ];
    for (versions, flags, expected) in cases {
        let mut world = pushed_world();
        if flags.contains("onboarding") {
            create(&mut world, "ehr", 0).unwrap();
        }
        if flags.contains("applied-2") {
            create(&mut world, "ehr", 2).unwrap();
            while let Some(report) = world.report_of(&world.operation(1), Outcome::Done) {
                world.propose_report(Report { schema_version: 2, ..report }).outcome.unwrap();
            }
        }
        let push = Push {
            layout: if flags.contains("layout") { "goose" } else { "flyway" }.into(),
            allow_out_of_order: flags.contains("any-order"),
            replace: flags.contains("replace"),
            ..push_of(versions)
        };
        let before = world.state.schemas.clone();
        let outcome = world.push(versions, push);
        let after = contents(&world.state.schemas[&name("ehr")].versions);
        match (outcome, expected) {
            (Ok(pushed), Ok(expected)) => {
                assert_eq!(after, expected, "{versions} {flags}");
                assert_eq!(pushed.changed, expected != "a c e", "{versions} {flags}");
                assert_eq!(pushed.changed, world.state.schemas != before, "{versions} {flags}");
                assert_eq!(pushed.out_of_order, u32::from(flags == "any-order"));
            }
            (Err(refusal), Err(expected)) => {
                assert!(refusal.to_string().contains(expected), "{versions} {flags}: {refusal}");
                assert_eq!(world.state.schemas, before);
            }
            (outcome, _) => panic!("{versions} {flags}: {outcome:?}"),
        }
    }
}

#[test]
fn a_first_push_must_include_the_versions_that_tenants_applied_from_an_agents_folder() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.report_folders("vn-1", &[("ehr", 3)]);
    create(&mut world, "ehr", 0).unwrap();
    while let Some(report) = world.report_of(&world.operation(1), Outcome::Done) {
        let report = Report { schema_version: 3, ..report };
        world.propose_report(report).outcome.unwrap();
    }
    let refusal = world.push("x y", push_of("x y")).unwrap_err().to_string();
    assert!(refusal.contains("tenant cho-ray has version 3"), "{refusal}");
    assert!(world.push("a c e", push_of("a c e")).unwrap().changed);
}

#[test]
fn a_tenants_health_asks_for_a_push_until_the_registry_has_its_channel() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.report_folders("vn-1", &[("ehr", 3)]);
    create(&mut world, "ehr", 0).unwrap();
    while let Some(report) = world.report_of(&world.operation(1), Outcome::Done) {
        world.propose_report(Report { schema_version: 3, ..report }).outcome.unwrap();
    }
    let condition = |world: &TestCluster| {
        let (state, limits) = (&world.state, AgeLimits { credential_ms: 0 });
        let tenant = &state.tenants[&TenantId::from_random(1)];
        let all = health::conditions(state, tenant, &Default::default(), None, limits, Stamp(world.now));
        all.into_iter().find(|condition| condition.name == "schema").unwrap()
    };
    let with_folder = condition(&world);
    assert_eq!(with_folder.grade, Grade::Warning);
    assert!(with_folder.message.contains("`reeve schema push ehr DIR`"), "{with_folder:?}");
    world.report_folders("vn-1", &[]);
    assert_eq!(condition(&world), with_folder, "the upgraded agent reports no folder");
    world.push("a c e", push_of("a c e")).unwrap();
    assert_eq!(condition(&world).grade, Grade::Good);
}

#[test]
fn the_replace_flag_is_not_suggested_if_a_tenant_may_be_applying_the_version() {
    let mut world = pushed_world();
    create(&mut world, "ehr", 0).unwrap();
    let refusal = world.push("a2", push_of("a2 c e")).unwrap_err().to_string();
    assert!(refusal.contains("has changed") && !refusal.contains("--replace"), "{refusal}");
}

#[test]
fn later_pushes_update_down_scripts_repeatables_and_seeds() {
    let mut world = pushed_world();
    // The first three columns are pushed: the down script of version `a`, the repeatables and the seeds. The last
    // column gives the channel's three values after the push.
    let steps = [
        (Some("d1"), "r1", Some("s1"), ("d1", "r1", "s1")),
        (Some("d2"), "r2 q", None, ("d2", "r2 q", "s1")),
        (None, "", Some("t"), ("d2", "", "t")),
        (None, "", Some(""), ("d2", "", "")),
    ];
    for (down, repeatables, seeds, expected) in steps {
        let mut push = push_of("a c e");
        push.versions[0].down_file = down.map(file);
        push.repeatables = migrations(repeatables);
        push.seeds = seeds.map(migrations);
        assert!(world.push("d1 d2 r1 r2 q s1 t", push).unwrap().changed);
        let channel = &world.state.schemas[&name("ehr")];
        let down = channel.versions[0].down_file.as_ref().unwrap().checksum.as_str();
        assert_eq!((down, &*contents(&channel.repeatables), &*contents(&channel.seeds)), expected);
    }
}

#[test]
fn only_chunks_of_new_files_are_needed() {
    let mut world = pushed_world();
    let push = push_of("a~ c~ e~ f");
    let missing: Vec<_> = schema::missing_chunks(&world.state, &push).into_iter().collect();
    assert_eq!(missing, file("f").chunks);
    let refusal = world.push("", push.clone()).unwrap_err().to_string();
    assert!(refusal.contains("a chunk of f.sql is not uploaded"), "{refusal}");
    assert_eq!(world.push("f", push).unwrap().added, 1);
}

#[test]
fn unused_chunks_are_dropped_after_an_hour() {
    let mut world = pushed_world();
    world.propose(upload("x y"));
    world.now += UNUSED_KEEP_MS - 1;
    let replace = Push { replace: true, ..push_of("a c e2") };
    world.push("e2 y", replace).unwrap();
    assert_eq!(stored_chunks(&world), "a c e e2 x y");
    world.now += 1;
    world.propose(upload("z"));
    assert_eq!(stored_chunks(&world), "a c e e2 y z");
    world.now += UNUSED_KEEP_MS;
    world.push("", push_of("a c e2 z")).unwrap();
    assert_eq!(stored_chunks(&world), "a c e2 z");
}

#[test]
fn storage_is_limited_and_expired_chunks_make_room() {
    let mut world = pushed_world();
    for size in [0, CHUNK_BYTES_MAX + 1] {
        let chunks = vec![Chunk::new(vec![7; size])];
        let refused = world.propose(Command::UploadSchemaChunks(Upload { chunks })).outcome;
        assert!(refused.unwrap_err().to_string().starts_with("chunks[0]: "));
    }
    // Fill `schema_chunks` to its limit with clones of one chunk. The clones share their bytes, so the test needs
    // little memory.
    let filler = schema::StoredChunk {
        chunk: Chunk::new(vec![7; CHUNK_BYTES_MAX]),
        unused_since: Some(world.state.clock),
    };
    for number in 0..STORED_BYTES_MAX / CHUNK_BYTES_MAX {
        world.state.schema_chunks.insert(schema::ChunkHash(digest::of(&number)), filler.clone());
    }
    assert!(world.propose(upload("x")).outcome.unwrap_err().to_string().contains("at most 256 MiB"));
    world.now += UNUSED_KEEP_MS;
    world.propose(upload("x")).outcome.unwrap();

    for number in 1..=schema::CHANNELS_MAX {
        let push = Push { channel: name(&format!("c{number}")), ..push_of("a") };
        assert_eq!(world.push("", push).is_ok(), number < schema::CHANNELS_MAX);
    }
}

#[test]
fn the_audit_record_of_a_push_depends_on_the_content() {
    let record = |versions: &str| {
        let mut world = pushed_world();
        world.push("f1 f2", push_of(versions)).unwrap();
        let record = world.applied.last().unwrap().record.clone().unwrap();
        reeve_domain::audit::decode(&record.canonical).unwrap()
    };
    let (one, other) = (record("a c e f1"), record("a c e f2"));
    assert_eq!((one.action.as_str(), one.resource.as_str()), ("schema.push", "schema/ehr"));
    assert_eq!(one.before, other.before);
    assert_ne!(one.after, other.after);
}

#[test]
fn a_tenant_is_placed_where_its_schema_can_be_applied() {
    type Folders = Option<&'static [(&'static str, u32)]>;
    const OLD: Folders = None;
    const EMPTY: Folders = Some(&[]);
    const LAB_2: Folders = Some(&[("lab", 2)]);
    const LAB_5: Folders = Some(&[("lab", 5)]);
    // Channel ehr is pushed to the registry. Channel lab exists only in agents' folders. `OLD` is an agent that is
    // too old to report its folders.
    // Columns: the folders of vn-1 and of vn-2, the new tenant's channel and version, and the expected group or
    // refusal.
    let cases = [
        (OLD, EMPTY, "ehr", 3, Ok("vn-2")),
        (OLD, OLD, "ehr", 0, Err("upgrade agent vn-1")),
        (EMPTY, EMPTY, "ehr", 4, Err("has no version 4, its newest is e")),
        (EMPTY, LAB_2, "lab", 0, Ok("vn-2")),
        (LAB_2, LAB_5, "lab", 3, Ok("vn-2")),
        (EMPTY, LAB_2, "lab", 3, Err("at agent vn-2 has no version 3, its newest is 2")),
        (EMPTY, OLD, "lab", 9, Ok("vn-2")),
        (LAB_2, EMPTY, "lap", 0, Err("(existing: ehr, lab); create it with `reeve schema push lap DIR`")),
    ];
    for (first, second, channel, target, expected) in cases {
        let mut world = TestCluster::with_regions(&["vn"]);
        world.enrol("vn-2", "vn");
        world.up("vn-2", true);
        world.push("a c e", push_of("a c e")).unwrap();
        for (agent, folders) in [("vn-1", first), ("vn-2", second)] {
            if let Some(folders) = folders {
                world.report_folders(agent, folders);
            }
        }
        match (create(&mut world, channel, target), expected) {
            (Ok(group), Ok(expected)) => assert_eq!(group, expected),
            (Err(refusal), Err(expected)) => assert!(refusal.to_string().contains(expected), "{refusal}"),
            (outcome, _) => panic!("{outcome:?} instead of {expected:?}"),
        }
    }
}

#[test]
fn an_agents_unusable_folder_is_ignored_if_the_channel_was_pushed() {
    let mut world = pushed_world();
    let agent = name("vn-1");
    let mut facts = world.state.groups[&agent].members[0].facts.clone();
    facts.unusable_channels = [(name("ehr"), "version 2 is missing".to_owned())].into();
    world.propose(Command::ReportMember(ReportMember { agent, facts })).outcome.unwrap();
    assert_eq!(create(&mut world, "ehr", 0).unwrap(), "vn-1");
}

#[test]
fn schemas_need_cluster_version_9_and_are_omitted_from_the_records_that_agents_keep() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.state.cluster.version = version::RELEASE_0_1 - 1;
    let refused = [world.propose(upload("a")), world.propose(Command::PushSchema(push_of("a")))];
    for applied in refused {
        assert!(matches!(applied.outcome, Err(Refusal::ClusterVersionTooLow { needs: 9, .. })));
    }
    let state = pushed_world().state;
    let Some((_, StatementBody::Group(hosting))) =
        agent_record::of_group(&state, &state.groups[&name("vn-1")])
    else {
        panic!("no record of the group");
    };
    assert_eq!(hosting.group.members[0].facts.schemas, None);
}

#[test]
fn a_long_migration_error_is_truncated_only_before_cluster_version_9() {
    for (cluster_version, kept) in [(version::RELEASE_0_1 - 1, 400), (version::RELEASE_0_1, 1_500)] {
        let mut world = TestCluster::with_regions(&["vn"]);
        world.state.cluster.version = cluster_version;
        create(&mut world, "ehr", 0).unwrap();
        let report = world.report_of(&world.operation(1), Outcome::Failed).unwrap();
        world.propose_report(Report { error: "e".repeat(1_500), ..report });
        let detail = &world.state.operations[&world.operation(1)].detail;
        assert_eq!(detail.split_once(": ").unwrap().1.len(), kept);
    }
}
