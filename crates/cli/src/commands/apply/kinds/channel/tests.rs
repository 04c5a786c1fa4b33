use std::fs;
use std::os::unix::fs::symlink;

use reeve_schema::Folder;

use super::change::{changed_files, masked_streams, possible_loss};
use super::rollout::Status;
use super::*;
use crate::commands::apply::diff::Difference;
use crate::commands::apply::tests::{assert_export_matches, planned, shown};
use crate::output::ToJson;

const FLEET: &str = "channels: [{name: ehr, layout: flyway, search_path: [app], large_objects: true, \
    options: {roles: {app: application}, drift_ignore: [table b, table a], database_settings: {jit: 'off'}}}]";
const OPTIONS: &str =
    "options: {roles: {app: application}, drift_ignore: [table b, table a], database_settings: {JIT: 'off'}}";

fn lines(differences: &[Difference]) -> String {
    differences.iter().flat_map(Difference::lines).collect::<Vec<_>>().join("|")
}

#[test]
fn a_channel_keeps_the_fields_that_a_push_cannot_reset() {
    for fields in ["layout: Flyway", "history_table: public.flyway_schema_history", "large_objects: true"] {
        let plan = planned(FLEET, &format!("channels: [{{name: EHR, {fields}, {OPTIONS}}}]")).unwrap();
        assert!(plan.steps.is_empty(), "{fields}");
    }
    let text = shown(FLEET, "channels: [{name: ehr, options: {roles: {app: application}}}]");
    assert!(text.contains(r#"- options.database_settings.jit: "off""#), "{text}");
    assert!(!text.contains("search_path") && !text.contains("large_objects"), "{text}");
}

#[test]
fn a_channel_with_migrations_is_always_checked() {
    let plan = planned(FLEET, &format!("channels: [{{name: ehr, migrations: src, {OPTIONS}}}]")).unwrap();
    assert!(plan.steps[0].is_probe && plan.steps[0].differences.is_empty());
}

#[test]
fn a_tenant_of_a_new_channel_is_checked_later() {
    let file = "channels: [{name: lab, migrations: src}]\n\
        tenants: [{slug: a, region_policy: {home: vn}, schema: {channel: lab}}]";
    let text = shown("regions: [{name: vn}]", file);
    assert!(text.contains("only when lab in channels exists"), "{text}");
}

#[test]
fn a_problem_names_its_field() {
    for (fields, expected) in [
        ("name: lab", "f:1: channel lab: it has not been pushed, so it needs `migrations`"),
        ("name: ehr", "options.grants needs `migrations`"),
        ("name: ehr, large_objects: false", "large_objects cannot be turned off"),
        ("name: ehr, seed: src", "f:1: seed: has no effect without `migrations`"),
        ("name: ehr, migrations: none-such", "f:1: migrations: "),
        ("name: ehr, layout: rails", "f:1: layout: "),
        ("name: ehr, search_path: [pg_catalog]", "f:1: search_path[0]: "),
        ("name: ehr, history_table: history", "f:1: history_table: must be written as SCHEMA.NAME"),
        ("name: ehr, options: {roles: {app: admin}}", "f:1: options.roles: must be one of"),
        ("name: ehr, migrations: src, rollout: {waves: [half]}", "f:1: rollout.waves[0]: "),
        ("name: ehr, migrations: src, rollout: {per_instance: 0}", "f:1: rollout.per_instance: "),
        (
            "name: ehr, migrations: src, rollout: {canary_count: 2, canary_tenants: [a]}",
            "rollout.canary_count: ",
        ),
        (
            "name: ehr, migrations: src, rollout: {locks: {lock_timeout: 1h}}",
            "f:1: rollout.locks.lock_timeout: ",
        ),
        ("name: ehr, replace: true", "f:1: unknown field `replace`"),
    ] {
        let text = shown(FLEET, &format!("channels: [{{{fields}}}]"));
        assert!(text.contains(expected), "{fields}\n{text}");
    }
}

#[test]
fn an_export_matches_its_fleet() {
    assert_export_matches(FLEET);
    assert_export_matches("channels: [{name: code, layout: exec}, {name: unpushed}]");
}

#[test]
fn the_registrys_channel_has_the_listed_form() {
    let mut listed: Channel =
        serde_saphyr::from_str(&format!("{{name: ehr, layout: Prisma, {OPTIONS}}}")).unwrap();
    listed.normalize(Path::new("")).unwrap();
    let stored = v1::SchemaChannel {
        name: "ehr".to_owned(),
        layout: Layout::Prisma.name().to_owned(),
        options: Some(v1::ChannelOptions {
            bootstrap: Some(v1::SchemaMigration::default()),
            ..listed.options.wire()
        }),
        ..Default::default()
    };
    assert_eq!(Channel::of(stored).to_json(), listed.to_json());
}

#[test]
fn the_files_of_a_mounted_config_map_are_compared_with_the_pushed_ones() {
    let root = tempfile::tempdir().unwrap();
    let (mount, data) = (root.path(), root.path().join("..2026_01_01"));
    fs::create_dir(&data).unwrap();
    symlink(&data, mount.join("..data")).unwrap();
    for (name, sql) in
        [("V1__a.sql", "CREATE TABLE a (b int, c int);"), ("V2__b.sql", "ALTER TABLE a DROP COLUMN c;")]
    {
        fs::write(data.join(name), sql).unwrap();
        symlink(format!("..data/{name}"), mount.join(name)).unwrap();
    }
    let folder = Folder::read(mount, &reeve_schema::Options::default()).unwrap();
    let names: Vec<String> = folder.versions.iter().map(|version| version.name.clone()).collect();
    assert_eq!(names, ["V1__a", "V2__b"]);

    let before = v1::SchemaChannel { seeds: vec![v1::SchemaMigration::default()], ..Default::default() };
    let pushed = v1::PushSchemaResponse {
        added_versions: names[1..].to_vec(),
        seeds_changed: true,
        ..Default::default()
    };
    assert_eq!(
        lines(&changed_files(&before, &folder, &pushed)),
        r#"+ versions: ["V2__b"]|- seed: "as pushed""#
    );
    assert!(possible_loss(&folder, &names[..1]).is_none());
    assert!(!possible_loss(&folder, &names[1..]).unwrap().is_advisory);

    let stored = |name: &str, checksum| v1::SchemaMigration {
        name: name.to_owned(),
        file: Some(v1::SchemaFile { checksum, ..Default::default() }),
        ..Default::default()
    };
    let first = stored("V1__a", folder.versions[0].file.checksum());
    let before = v1::SchemaChannel {
        versions: vec![first.clone(), stored("V2__bad", String::new())],
        ..Default::default()
    };
    let pushed = v1::PushSchemaResponse { replaced_count: 1, ..Default::default() };
    assert_eq!(lines(&changed_files(&before, &folder, &pushed)), r#"- unapplied_versions: ["V2__bad"]"#);
    for (baseline, expected) in
        [(None, true), (Some(first), true), (Some(stored("V1__a", "0".repeat(64))), false)]
    {
        let channel = v1::SchemaChannel { baseline, ..Default::default() };
        assert_eq!(schema::declared::keeps_baseline(&channel, &folder), expected);
    }
}

#[test]
fn a_repeated_rollout_takes_the_tenants_that_are_left_and_keeps_a_rollback() {
    let tenant =
        |slug: &str, behind| v1::TenantSchema { slug: slug.to_owned(), behind, ..Default::default() };
    let mut status = Status { tenants: vec![tenant("a", false), tenant("b", true)], ..Status::default() };
    assert_eq!(lines(&status.differences()), r#"+ tenants_to_migrate: "1 (b)""#);

    let rollout: Rollout = serde_saphyr::from_str("canary_tenants: [a, b, unknown]").unwrap();
    let request = rollout.request("ehr", &status);
    assert_eq!(request.canary_tenants, ["b", "unknown"]);
    assert_eq!(request.version, "");

    (status.counts.current_version, status.counts.newest_version) = (1, 2);
    status.counts.versions =
        vec![v1::VersionCount { version: 1, name: "V1__a".to_owned(), ..Default::default() }];
    assert_eq!(rollout.request("ehr", &status).version, "V1__a");

    let state = v1::rollout::State::Paused.into();
    status.open = Some(v1::Rollout { id: "ro_1".to_owned(), state, ..Default::default() });
    assert!(lines(&status.differences()).starts_with(r#"~ rollout: "ro_1 is paused" -> "done, which needs"#));
}

#[test]
fn a_rollout_selects_tenants_by_region_and_label() {
    let tenant = v1::Tenant {
        placement: Some(v1::Placement { region: "vn".to_owned(), ..Default::default() }),
        labels: [("tier".to_owned(), "gold".to_owned())].into(),
        ..Default::default()
    };
    for (fields, expected) in [
        ("{regions: [vn], labels: {tier: gold}}", true),
        ("regions: [eu]", false),
        ("labels: {tier: free}", false),
    ] {
        assert_eq!(serde_saphyr::from_str::<Rollout>(fields).unwrap().selects(&tenant), expected, "{fields}");
    }
}

#[test]
fn replacing_a_version_ends_only_its_failed_rollout() {
    use v1::rollout::State::{Paused, Running};
    for (state, failed_count, kept, is_aborted) in
        [(Paused, 1, 2, true), (Paused, 1, 3, false), (Paused, 0, 2, false), (Running, 1, 2, false)]
    {
        let waves = vec![v1::RolloutWave { failed_count, ..Default::default() }];
        let open = Some(v1::Rollout { state: state.into(), to_version: 3, waves, ..Default::default() });
        let mut status = Status { open, ..Status::default() };
        assert_eq!(status.take_failed(kept).is_some(), is_aborted);
        assert_eq!(status.open.is_none(), is_aborted);
    }
}

#[test]
fn a_removed_version_is_not_due_and_an_added_one_is() {
    let tenant = |slug: &str, version| v1::TenantSchema {
        slug: slug.to_owned(),
        version,
        behind: true,
        ..Default::default()
    };
    let mut status = Status { tenants: vec![tenant("a", 2), tenant("b", 1)], ..Status::default() };
    let schema = Some(v1::SchemaSummary { newest_version: 2, ..Default::default() });
    status.assume(&v1::PushSchemaResponse { schema, replaced_count: 1, ..Default::default() }, false);
    assert_eq!(status.due(), ["b"]);
    status.assume(
        &v1::PushSchemaResponse { added_versions: vec!["c".to_owned()], ..Default::default() },
        false,
    );
    assert_eq!(status.due(), ["a", "b"]);
}

#[test]
fn a_rollouts_regions_must_exist() {
    let text =
        shown("regions: [{name: vn}]", "channels: [{name: ehr, migrations: src, rollout: {regions: [us]}}]");
    assert!(text.contains("f:1: channel ehr: rollout.regions: there is no region us"), "{text}");
}

#[test]
fn a_migration_names_the_masked_streams_of_its_tenants() {
    let stream = |id: &str, parent: &str, tenant: &str, masked: bool| v1::Stream {
        id: id.into(),
        parent_id: parent.into(),
        tenant: tenant.into(),
        masked,
        ..Default::default()
    };
    let streams = [
        stream("own", "", "a", true),
        stream("member", "shared", "b", true),
        stream("plain", "", "c", false),
    ];
    for (slug, expected) in [("a", "stream own cover"), ("b", "stream shared cover")] {
        assert!(masked_streams(&streams, &[slug]).unwrap().contains(expected), "{slug}");
    }
    assert_eq!(masked_streams(&streams, &["c", "d"]), None);
}
