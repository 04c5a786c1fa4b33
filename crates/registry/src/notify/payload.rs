//! Builds the body of an alert notification in Alertmanager's webhook format (version 4), which pagers, chat tools and
//! ticket systems already accept.

use std::collections::BTreeMap;

use bytes::Bytes;
use reeve_convert::time;
use reeve_domain::State;
use reeve_domain::monitoring::alert::Alert;
use serde::Serialize;

use crate::config::Alerts;

/// Alertmanager's `endsAt` for an alert that is still firing.
const NEVER: &str = "0001-01-01T00:00:00Z";

type LabelMap = BTreeMap<&'static str, String>;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Message {
    version: &'static str,
    group_key: String,
    truncated_alerts: u32,
    status: &'static str,
    receiver: &'static str,
    group_labels: LabelMap,
    common_labels: LabelMap,
    common_annotations: LabelMap,
    #[serde(rename = "externalURL")]
    external_url: &'static str,
    alerts: [PayloadAlert; 1],
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PayloadAlert {
    status: &'static str,
    labels: LabelMap,
    annotations: LabelMap,
    starts_at: String,
    ends_at: String,
    #[serde(rename = "generatorURL")]
    generator_url: &'static str,
    fingerprint: String,
}

/// Builds the notification for one alert.
///
/// Receivers use `groupKey` to combine alerts, and may resolve a whole Alertmanager group at once. The key includes
/// every label, so that each alert has its own key and resolves separately.
pub(super) fn body(state: &State, alert: &Alert, settings: &Alerts) -> Bytes {
    let labels = LabelMap::from([
        ("alertname", alert.kind.name().to_owned()),
        ("cluster", state.cluster.name.clone()),
        ("severity", alert.kind.severity().as_str().to_owned()),
        ("subject", alert.subject.clone()),
    ]);
    let mut names = alert.names(state);
    if !settings.tenant_slugs {
        names.remove_slugs();
    }
    let mut annotations = LabelMap::from([
        ("summary", alert.message(&names)),
        ("description", alert.detail.clone()),
        ("runbook_url", settings.runbook(alert.kind)),
    ]);
    // These are annotations and not labels, because they may change while the alert is open. Receivers identify an
    // alert by its labels.
    annotations.extend(names.tenant.map(|id| ("tenant_id", id.to_string())));
    annotations.extend(names.slug.map(|slug| ("tenant_slug", slug.to_string())));
    annotations.extend(names.group.map(|name| ("group", name.to_string())));
    let named: Vec<String> = labels.iter().map(|(name, value)| format!("{name}={value:?}")).collect();
    let over = alert.resolved.map(|at| time::timestamp(at).to_string());
    let payload = PayloadAlert {
        status: status(alert.is_open()),
        labels: labels.clone(),
        annotations: annotations.clone(),
        starts_at: time::timestamp(alert.raised).to_string(),
        ends_at: over.unwrap_or_else(|| NEVER.to_owned()),
        generator_url: "",
        fingerprint: alert.id.as_str().trim_start_matches("a_").to_owned(),
    };
    let message = Message {
        version: "4",
        group_key: format!("{{}}:{{{}}}", named.join(", ")),
        truncated_alerts: 0,
        status: payload.status,
        receiver: "reeve",
        group_labels: labels.clone(),
        common_labels: labels,
        common_annotations: annotations,
        external_url: "",
        alerts: [payload],
    };
    // Serializing cannot fail: the message holds only text and numbers.
    serde_json::to_vec(&message).unwrap_or_default().into()
}

fn status(is_open: bool) -> &'static str {
    match is_open {
        true => "firing",
        false => "resolved",
    }
}
