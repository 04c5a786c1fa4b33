//! Finds the edits that loosen a protection. The registry accepts each of them, because a command asks for one by
//! name. In a file, a lost line is enough.

use std::collections::BTreeSet;

use reeve_domain::consequence::{Consequence, Kind, some_names};
use reeve_domain::values::Cidr;
use serde_json::Value;

use super::diff::Difference;
use super::plan::{Action, Step};

/// Call it after the dry runs, which find the differences of hidden values.
pub(super) fn of(steps: &[Step]) -> Vec<Consequence> {
    let mut found: Vec<(Kind, &str, BTreeSet<String>)> = Vec::new();
    for step in steps.iter().filter(|step| step.action == Action::Update) {
        for (kind, what) in step.differences.iter().filter_map(|one| risk(step, one)) {
            match found.iter_mut().find(|(_, known, _)| *known == what) {
                Some((_, _, subjects)) => subjects.extend([step.subject()]),
                None => found.push((kind, what, BTreeSet::from([step.subject()]))),
            }
        }
    }
    found
        .into_iter()
        .map(|(kind, what, subjects)| kind.because(format!("{}: {what}", some_names(subjects))))
        .collect()
}

fn risk(step: &Step, Difference { field, from, to }: &Difference) -> Option<(Kind, &'static str)> {
    let (was_set, is_removed) = (!from.is_null(), to.is_null());
    // An omitted filter lets everything pass.
    let passes_more = || was_set && (is_removed || !texts(to).is_subset(&texts(from)));
    let what = match (step.noun, field.as_str()) {
        ("stream", "mask") if is_removed => "all rows are sent again, without masking",
        ("stream", "mask") if was_set => {
            "all rows of the tables whose rules change are sent again, and the new rules may mask less"
        }
        ("stream", "tables") if is_removed => "all rows of all other tables are sent too",
        ("stream", "tables") if passes_more() => "all rows of the added tables are sent",
        ("webhook", "event_types") if passes_more() => "more types of events are sent",
        ("receiver", "hide_tenant_slugs") if is_removed => "messages name tenants by their slugs",
        ("receiver", name) if name.starts_with("labels.") && was_set => "alerts about other tenants are sent",
        (_, "ca_pem" | "credentials.ca_pem" | "s3.ca_pem") if is_removed => {
            "every public CA is trusted for the server"
        }
        ("store", "registry_backups") if is_removed => {
            "it may get the registry's backups, which name the tenants of all regions"
        }
        ("store", "s3.sse_s3" | "s3.sse_kms_key_id") if is_removed => {
            "S3 is no longer asked for this encryption"
        }
        ("store", "s3.allow_plain_http") if !is_removed => {
            return Some((Kind::PlainText, "requests to the bucket may be sent without TLS"));
        }
        ("tenant", "allowlist_cidrs") if was_set && allows_more(from, to) => "more addresses may connect",
        ("tenant", "require_encryption") if is_removed => "data may be kept on disks that are not encrypted",
        ("tenant", "class") if is_removed => "other tenants may share the server",
        ("tenant", "region_policy.home" | "region_policy.allowed") if gains_region(step) => {
            "data may be kept in another region"
        }
        ("channel", "options.grants" | "options.tables_without_policies")
            if from == "stated" || to == "allow" =>
        {
            "the application may get access to more tables or rows"
        }
        ("channel", "options.audited_tables") if !texts(from).is_subset(&texts(to)) => {
            "access to some tables may no longer be audited"
        }
        // The default is strict or available, depending on the members.
        ("group", "durability")
            if from != "async" && to != "strict" && (from != "available" || !is_removed) =>
        {
            return Some((
                Kind::DataLoss,
                "with a lower durability, a failure may lose acknowledged commits",
            ));
        }
        _ => return None,
    };
    Some((Kind::WiderAccess, what))
}

/// The items of a list, or a single text.
fn texts(value: &Value) -> BTreeSet<&str> {
    value.as_array().into_iter().flatten().chain([value]).filter_map(Value::as_str).collect()
}

/// `to` is no list if the agent's default applies.
fn allows_more(from: &Value, to: &Value) -> bool {
    let prefix = |range: &str| range.split_once('/').and_then(|(_, bits)| bits.parse::<u8>().ok());
    let covers = |old: &str, new: &str| {
        let first = new.split_once('/').and_then(|(address, _)| address.parse::<std::net::IpAddr>().ok());
        prefix(old) <= prefix(new)
            && first.is_some_and(|first| Cidr::parse(old).is_ok_and(|old| old.contains(first)))
    };
    let had = texts(from);
    !to.is_array() || texts(to).into_iter().any(|new| !had.iter().any(|old| covers(old, new)))
}

fn gains_region(step: &Step) -> bool {
    let regions = || step.differences.iter().filter(|one| one.field.starts_with("region_policy."));
    let had: BTreeSet<&str> = regions().flat_map(|one| texts(&one.from)).collect();
    regions().any(|one| !texts(&one.to).is_subset(&had))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::apply::tests::planned;

    const REST: &str = "regions: [{name: vn}, {name: eu}]\nchannels: [{name: ehr}]\n";
    const STREAM: &str = "streams: [{tenant: a, sink: 'tls://a.example/ehr', sink_url: {stored: true}@}]";
    const WEBHOOK: &str = "webhooks: [{name: a, url: {stored: true}@}]";
    const RECEIVER: &str = "receivers: [{name: a, kind: slack, secret_url: {stored: true}@}]";
    const STORE: &str = "stores: [{name: a, region: vn, url: 'file:///a'@}]";
    const TENANT: &str = "tenants: [{slug: a, schema: {channel: ehr}, region_policy: {home: vn}@}]";
    const REGIONS: &str = "tenants: [{slug: a, schema: {channel: ehr}@}]";
    const CHANNEL: &str = "channels: [{name: lab, layout: prisma@}]";
    const GROUP: &str = "groups: [{name: a@}]";

    fn file(object: &str, fields: &str) -> String {
        let comma = if fields.is_empty() { "" } else { ", " };
        format!("{REST}{}", object.replace('@', &format!("{comma}{fields}")))
    }

    fn kinds(applied: &str, listed: &str) -> Vec<Kind> {
        let plan = planned(applied, listed).unwrap();
        assert!(!plan.steps.is_empty(), "{listed}");
        of(&plan.steps).iter().chain(&plan.consequences).map(|one| one.kind).collect()
    }

    #[test]
    fn only_the_looser_direction_of_an_edit_needs_acceptance() {
        for (object, tight, loose, kind) in [
            (STREAM, "tables: [a]", "", Kind::WiderAccess),
            (STREAM, "tables: [a]", "tables: [a, b]", Kind::WiderAccess),
            (WEBHOOK, "event_types: [tenant.moved]", "", Kind::WiderAccess),
            (RECEIVER, "hide_tenant_slugs: true", "", Kind::WiderAccess),
            (RECEIVER, "labels: {tier: gold}", "", Kind::WiderAccess),
            (STORE, "registry_backups: false", "", Kind::WiderAccess),
            (STORE, "pitr_days: 14", "", Kind::BackupLoss),
            (STORE, "", "pitr_days: 0", Kind::NoPitr),
            (TENANT, "allowlist_cidrs: [10.0.0.0/8]", "", Kind::WiderAccess),
            (TENANT, "allowlist_cidrs: [10.0.0.0/16]", "allowlist_cidrs: [10.0.0.0/8]", Kind::WiderAccess),
            (TENANT, "require_encryption: true", "", Kind::WiderAccess),
            (TENANT, "class: dedicated", "", Kind::WiderAccess),
            (TENANT, "backup_policy: {yearly: 10}", "", Kind::BackupLoss),
            (TENANT, "", "backup_policy: {every: 0s}", Kind::BackupLoss),
            (
                REGIONS,
                "region_policy: {home: vn}",
                "region_policy: {home: vn, allowed: [eu]}",
                Kind::WiderAccess,
            ),
            (GROUP, "durability: strict", "", Kind::DataLoss),
            (GROUP, "", "durability: available", Kind::DataLoss),
            (GROUP, "durability: available", "durability: async", Kind::DataLoss),
        ] {
            let (tight, loose) = (file(object, tight), file(object, loose));
            assert_eq!(kinds(&tight, &loose), [kind], "{loose}");
            assert_eq!(kinds(&loose, &tight), [], "{tight}");
        }
    }

    #[test]
    fn a_channel_that_opens_or_stops_auditing_tables_needs_acceptance() {
        let (tight, loose) =
            (", options: {audited_tables: [public.a]}", ", options: {tables_without_policies: allow}");
        let [tight, plain, loose] = [tight, "", loose].map(|fields| CHANNEL.replace('@', fields));
        for (from, to) in [(&tight, &plain), (&plain, &loose)] {
            assert_eq!(kinds(from, to), [Kind::WiderAccess], "{to}");
            assert_eq!(kinds(to, from), [], "{from}");
        }
    }

    #[test]
    fn a_removed_or_changed_mask_needs_acceptance() {
        let mut plan = planned(&file(STREAM, "mask: {stored: true}"), &file(STREAM, "")).unwrap();
        assert!(of(&plan.steps)[0].description.ends_with("all rows are sent again, without masking"));
        plan.steps[0].differences[0].to = "(changed)".into();
        assert!(of(&plan.steps)[0].description.ends_with("may mask less"));
    }

    #[test]
    fn a_shorter_default_policy_needs_acceptance_only_if_a_tenant_follows_it() {
        let (long, short) = ("backup_policy: {yearly: 10}", "backup_policy: {}");
        assert_eq!(kinds(long, short), []);
        assert_eq!(kinds(&format!("{}\n{long}", file(TENANT, "")), short), [Kind::BackupLoss]);
    }
}
