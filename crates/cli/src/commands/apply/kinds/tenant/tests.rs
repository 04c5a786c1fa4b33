use reeve_domain::consequence::Kind as Consequence;

use super::change::{Call, Edit, calls};
use super::checks::Gained;
use super::*;
use crate::commands::apply::tests::{assert_export_matches, planned, shown};
use crate::output::ToJson;

const PLACE: &str = "region_policy: {home: vn}, schema: {channel: ehr}";
const FULL: &str = "slug: a, display_name: A, claims: [{kind: domain, key: a.example}], labels: {tier: '010'}, \
    settings: {beds: 900, code: '900', beta: true}, database_settings: {timezone: Asia/Ho_Chi_Minh, jit: 'off'}, \
    allowlist_cidrs: [10.0.0.1/32], limits: {connections: 80}, quota: {size_bytes: 20GB}, class: dedicated, \
    locale: vi-VN, require_encryption: true, backup_policy: {every: 6h}";

/// Each tenant is on its own line, from line 2.
fn file(tenants: &[&str]) -> String {
    let lines: Vec<String> = tenants.iter().map(|fields| format!("- {{{PLACE}, {fields}}}")).collect();
    format!("tenants:\n{}\nregions: [{{name: vn}}]\nchannels: [{{name: ehr}}]", lines.join("\n"))
}

fn tenant(fields: &str) -> Tenant {
    let mut tenant: Tenant = serde_saphyr::from_str(&format!("{{{PLACE}, {fields}}}")).unwrap();
    tenant.normalize(Path::new("")).unwrap();
    tenant
}

#[test]
fn other_spellings_of_a_value_are_no_difference() {
    for (applied, listed) in [
        ("slug: a", "slug: A, display_name: a, class: shared, limits: {connections: 50}, backup_policy: {}"),
        ("slug: a", "slug: a, claims: [{kind: slug, key: a}], database_settings: {jit: ''}"),
        ("slug: a, locale: vi-VN", "slug: a, locale: vi_vn"),
        ("slug: a, locale: vi-VN", "slug: a"),
        (
            "slug: a, claims: [{kind: domain, key: a.example}]",
            "slug: a, claims: [{kind: domain, key: A.example}]",
        ),
        ("slug: a, allowlist_cidrs: [10.0.0.1/32]", "slug: a, allowlist_cidrs: [10.0.0.1, 10.0.0.1/32]"),
        ("slug: a, quota: {size_bytes: 10000000}", "slug: a, quota: {size_bytes: 1e+07}"),
        ("slug: a, quota: {size_bytes: 1GB}", "slug: a, quota: {size_bytes: 1073741824}"),
        ("slug: a, database_settings: {timezone: UTC}", "slug: a, database_settings: {TimeZone: UTC}"),
        ("slug: a, backup_policy: {every: 6h, daily: 7}", "slug: a, backup_policy: {every: 360m}"),
    ] {
        let plan = planned(&file(&[applied]), &file(&[listed])).unwrap();
        assert!(plan.steps.is_empty() && plan.consequences.is_empty(), "{listed}");
    }
}

#[test]
fn a_plan_shows_what_an_omitted_field_returns_to() {
    let text = shown(&file(&[FULL, "slug: b"]), &file(&["slug: a"]));
    for expected in [
        "update tenant a (f:2)",
        r#"~ allowlist_cidrs: ["10.0.0.1/32"] -> "the agent's default, which may allow more addresses""#,
        r#"- quota.size_bytes: "20GB""#,
        "- limits.connections: 80",
        "- require_encryption: true",
        "drift, not in the files and kept, in tenants: b",
    ] {
        assert!(text.contains(expected), "{expected}\n{text}");
    }
    assert!(!text.contains("locale"), "{text}");
}

#[test]
fn removing_a_claim_or_a_time_zone_needs_acceptance() {
    let kinds = |applied: &str| {
        let plan = planned(&file(&[applied]), &file(&["slug: a"])).unwrap();
        plan.consequences.iter().map(|one| one.kind).collect::<Vec<_>>()
    };
    assert_eq!(
        kinds(FULL),
        [Consequence::ClaimsRemoved, Consequence::OtherSettings, Consequence::BackupLoss]
    );
    assert_eq!(kinds("slug: a, database_settings: {work_mem: 8MB}"), []);
}

#[test]
fn a_tenants_backup_policy_takes_omitted_fields_from_the_fleets() {
    let tenants = file(&["slug: a, backup_policy: {every: 6h}"]);
    let text = shown(&file(&["slug: a"]), &format!("{tenants}\nbackup_policy: {{daily: 14}}"));
    assert!(text.contains("+ backup_policy.daily: 14"), "{text}");
}

#[test]
fn a_claim_is_released_before_its_next_tenant_gets_it() {
    let claim = "claims: [{kind: domain, key: x.example}]";
    let applied = file(&["slug: a", &format!("slug: b, {claim}")]);
    let plan = planned(&applied, &file(&[&format!("slug: a, {claim}"), "slug: b"])).unwrap();
    let order: Vec<&str> = plan.steps.iter().map(|step| step.name.as_str()).collect();
    assert_eq!(order, ["b", "a"]);
    assert!(plan.steps[0].stage < plan.steps[1].stage && plan.consequences.is_empty());

    let taken = shown(&applied, &file(&[&format!("slug: a, {claim}")]));
    assert!(taken.contains("f:2: tenant a: domain x.example belongs to tenant b"), "{taken}");
    let twice = shown(&file(&[]), &file(&[&format!("slug: a, {claim}"), &format!("slug: b, {claim}")]));
    assert!(twice.contains("f:3: tenant b: domain x.example is also at f:2"), "{twice}");
}

#[test]
fn a_problem_names_its_field() {
    for (fields, expected) in [
        ("slug: a_b", "f:2: slug: "),
        ("slug: a, claims: [{kind: header, key: x}]", "f:2: claims: \"x\""),
        ("slug: a, allowlist_cidrs: [10.0.0.1/8]", "f:2: allowlist_cidrs[0]: "),
        ("slug: a, limits: {connections: 0}", "f:2: limits.connections: "),
        ("slug: a, quota: {size_bytes: 20}", "f:2: quota.size_bytes: must be at least"),
        ("slug: a, quota: {size_bytes: lots}", "a size is a number of bytes"),
        ("slug: a, settings: {ver: 1.10}", "settings.ver: a setting is"),
        ("slug: a, settings: {id: 9007199254740993}", "is not between"),
        ("slug: a, database_settings: {fsync: 'off'}", "f:2: database_settings: "),
        (
            "slug: a, database_settings: {timezone: Asia/Saigonn}",
            "f:2: tenant a: database_settings.timezone: ",
        ),
        (
            "slug: a, database_settings: {timezone: UTC+7}",
            "not checked: whether PostgreSQL accepts the value of timezone",
        ),
        ("slug: a, backup_policy: {every: 1m}", "f:2: tenant a: backup_policy: would keep"),
        ("slug: a, locale: de", "f:2: tenant a: locale is \"\", and cannot be changed"),
        ("slug: new, locale: klingon", "f:2: tenant new: locale: "),
    ] {
        let text = shown(&file(&["slug: a"]), &file(&[fields]));
        assert!(text.contains(expected), "{fields}\n{text}");
    }
    let text = shown(&file(&[]), "tenants: [{slug: a, region_policy: {home: us}, schema: {channel: lab}}]");
    assert!(text.contains("regions have us") && text.contains("channels have lab"), "{text}");
}

#[test]
fn new_tenants_of_one_region_and_class_share_a_check_of_capacity() {
    let plan = planned(&file(&[]), &file(&["slug: a", "slug: b", "slug: c, class: dedicated"])).unwrap();
    let probes: Vec<&str> =
        plan.steps.iter().filter(|step| step.is_probe).map(|step| step.name.as_str()).collect();
    // The last one looks for deleted tenants with their slugs.
    assert_eq!(probes, ["b", "c", "a"]);
}

#[test]
fn an_export_matches_its_fleet() {
    assert_export_matches(&file(&[FULL, "slug: '010', quota: {size_bytes: 10000000, block_growth: true}"]));
}

#[test]
fn the_registrys_tenant_has_the_listed_form() {
    let listed = tenant("slug: a, claims: [{kind: domain, key: a.example}], settings: {beds: 900}");
    let claim = |kind: v1::claim::Kind, key: &str| v1::Claim { kind: kind.into(), key: key.to_owned() };
    let mut wire = v1::Tenant {
        id: "t_0123456789ab".to_owned(),
        state: State::Active.into(),
        region_policy: Some(v1::RegionPolicy { home: "vn".to_owned(), allowed: vec!["vn".to_owned()] }),
        claims: vec![claim(v1::claim::Kind::Slug, "a"), claim(v1::claim::Kind::Domain, "a.example")],
        ..listed.wire()
    };
    assert_eq!(Tenant::of(&wire).to_json(), listed.to_json());
    assert!(is_customer(&wire) && !is_customer(&v1::Tenant { is_copy: true, ..wire.clone() }));
    wire.schema.get_or_insert_default().channel =
        private_channel::name_of(&TenantId::parse(&wire.id).unwrap());
    assert!(!is_customer(&wire));
}

#[test]
fn every_field_that_can_change_has_a_call() {
    let (before, mut wanted) = (tenant("slug: a, locale: vi-VN"), tenant(FULL));
    wanted.region_policy.allowed.insert("eu".to_owned());
    wanted.schema.channel = "beta".to_owned();
    let mut sent: BTreeSet<&str> =
        calls(&before, &wanted).into_iter().flat_map(|(_, fields)| fields).collect();
    sent.extend(["slug", "locale"]);
    let schema = schemars::schema_for!(Tenant).to_value();
    assert_eq!(
        sent,
        schema["properties"].as_object().unwrap().keys().map(String::as_str).collect::<BTreeSet<_>>()
    );
}

#[test]
fn an_update_sends_only_what_differs_and_notices_another_clients_change() {
    let before = tenant("slug: a, database_settings: {jit: 'off', work_mem: 8MB}");
    let wanted = tenant("slug: a, labels: {tier: gold}, database_settings: {jit: 'off', timezone: UTC}");
    assert_eq!(
        calls(&before, &wanted),
        [(Call::DatabaseSettings, vec!["database_settings"]), (Call::Fields, vec!["labels"])]
    );
    let edit = Edit { call: Call::Fields, fields: &["labels"], before: &before, wanted: &wanted };
    let sent = BTreeMap::from_iter(edit.update_request("").tenant.unwrap().database_settings);
    assert_eq!(sent.to_json().to_string(), r#"{"timezone":"UTC","work_mem":""}"#);
    assert_eq!(edit.changed_since_plan(&tenant("slug: a, display_name: A").wire()), None);
    assert_eq!(edit.changed_since_plan(&tenant("slug: a, labels: {x: y}").wire()), Some("labels"));
}

#[test]
fn taking_the_slug_or_a_claim_of_a_recoverable_tenant_needs_acceptance() {
    let taker = tenant("slug: a, claims: [{kind: domain, key: a.example}]");
    let gained = Gained(taker.all_claims().into_iter().map(|claim| (claim, "a".to_owned())).collect());
    for (slug, domain, deleted, expected) in [
        ("a", "b.example", true, Some("`reeve tenant undelete t_1`")),
        ("b", "a.example", true, Some("a.example")),
        ("a", "b.example", false, Some("`reeve tenant reclaim t_1 a`")),
        ("b", "b.example", true, None),
    ] {
        let found = gained.consequence(&v1::RecoverableTenant {
            tenant_id: "t_1".to_owned(),
            slug: slug.to_owned(),
            claims: vec![v1::Claim { kind: v1::claim::Kind::Domain.into(), key: domain.to_owned() }],
            deleted,
        });
        assert_eq!(found.is_some(), expected.is_some(), "{slug} {domain}");
        if let Some((found, part)) = found.zip(expected) {
            assert!(!found.is_advisory && found.description.contains(part), "{}", found.description);
        }
    }
}

#[test]
fn a_canary_must_be_a_tenant_of_its_channel() {
    let with = |channel: &str, canary: &str| {
        let rollout =
            format!("{{name: {channel}, migrations: src, rollout: {{canary_tenants: [{canary}]}}}}");
        let text = file(&["slug: a", "slug: new"]).replace("{name: ehr}", &rollout);
        let plan = planned(&file(&["slug: a"]), &text)?;
        Ok::<_, String>(plan.steps.iter().filter(|step| step.noun == "channel").count())
    };
    assert_eq!((with("ehr", "a"), with("ehr", "new")), (Ok(1), Ok(1)));
    assert_eq!(with("ehr", "nope"), Ok(2), "the registry is asked about it");
    assert!(with("lab", "a").unwrap_err().contains("rollout.canary_tenants: a follows channel ehr"));
}
