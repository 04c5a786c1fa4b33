//! The section `stores`.

use std::path::Path;

use reeve_client::v1;
use reeve_domain::backup::store::PITR_DAYS_MAX;
use reeve_domain::consequence::{self, Consequence};
use reeve_storage::store::{Location, S3Settings, Service};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::hidden::{self, Named};
use crate::commands::apply::diff::Difference;
use crate::commands::apply::kind::{Change, Findings, Kind, Unlisted};
use crate::commands::apply::plan::{Pair, Plan, Step};
use crate::commands::apply::values::{Secret, Text, is_default, normalize_name};
use crate::commands::backup::store;
use crate::failure::Failure;
use crate::session::Session;

const PITR_DAYS_DEFAULT: u32 = 7;

/// A folder or a bucket for a region's backups. Its region, URL and original cannot change, and it is never removed.
#[derive(Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Store {
    /// Up to 63 of a-z, 0-9 and "-".
    name: String,
    /// The region whose backups it holds.
    region: String,
    /// `file:///a/folder`, `s3://bucket/prefix`, `gs://bucket/prefix` or the `https://` URL of an Azure container.
    url: String,
    #[serde(default, skip_serializing_if = "is_default")]
    s3: BucketOptions,
    /// A bucket needs either keys or s3.instance_role. Any change of the store needs the keys' values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    keys: Option<BucketKeys>,
    /// The point-in-time recovery window. Default: 7. 0 archives no WAL. A copy has the window of its original.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pitr_days: Option<u32>,
    /// It gets a copy of this store of the same region, and no new backups.
    #[serde(default, skip_serializing_if = "is_default")]
    copy_of: String,
    /// Whether it may hold the registry's own backups, which name the tenants of all regions. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    registry_backups: Option<bool>,
    /// It keeps its backups, and a later store of the region gets the new ones.
    #[serde(default, skip_serializing_if = "is_default")]
    former: bool,
    #[serde(skip)]
    is_read_only: bool,
}

/// How to reach a bucket.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct BucketOptions {
    /// The server's URL. Default: Amazon's, Azure's or Google's.
    #[serde(skip_serializing_if = "is_default")]
    endpoint: String,
    /// The S3 bucket's region. Default: us-east-1.
    #[serde(skip_serializing_if = "is_default")]
    region: String,
    /// Puts the bucket's name in the host name, and not in the path.
    #[serde(skip_serializing_if = "is_default")]
    virtual_hosted: bool,
    /// The only CAs to trust.
    #[serde(skip_serializing_if = "is_default")]
    ca_pem: Text,
    /// Allows plain HTTP to an endpoint that is not on loopback.
    #[serde(skip_serializing_if = "is_default")]
    allow_plain_http: bool,
    /// Sends no SHA-256 checksums, for a server that rejects them.
    #[serde(skip_serializing_if = "is_default")]
    skip_checksum: bool,
    /// Each agent uses the role of its pod, container or virtual machine, instead of keys.
    #[serde(skip_serializing_if = "is_default")]
    instance_role: bool,
    /// Asks S3 to encrypt uploads with its own keys. Not for a store that gets WAL.
    #[serde(skip_serializing_if = "is_default")]
    sse_s3: bool,
    /// Asks S3 to encrypt uploads with this KMS key.
    #[serde(skip_serializing_if = "is_default")]
    sse_kms_key_id: String,
}

#[derive(Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct BucketKeys {
    /// S3's access key id. Azure and Google have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    access_key: Option<Secret>,
    /// S3's secret key, Azure's account key or SAS token, or Google's JSON key.
    secret_key: Secret,
}

impl Kind for Store {
    const KEY: &'static str = "stores";
    const NOUN: &'static str = "store";
    const UNLISTED: Unlisted = Unlisted::DriftInSection;
    const HAS_SECRETS: bool = true;

    fn name(&self) -> String {
        self.name.clone()
    }

    fn normalize(&mut self, folder: &Path) -> Result<(), String> {
        normalize_name("name", &mut self.name)?;
        normalize_name("region", &mut self.region)?;
        if !self.copy_of.is_empty() {
            normalize_name("copy_of", &mut self.copy_of)?;
        }
        self.s3.ca_pem.load("s3.ca_pem", folder)?;
        if let Some(keys) = &mut self.keys {
            hidden::load([("keys.access_key", &mut keys.access_key)], folder)?;
            keys.secret_key.load("keys.secret_key", folder)?;
        }
        self.validate()?;
        self.url = self.url.trim_end_matches('/').to_owned();
        self.omit_defaults();
        Ok(())
    }

    async fn observe(session: &Session) -> Result<Vec<Store>, Failure> {
        Ok(store::list(session).await?.stores.into_iter().map(Store::of).collect())
    }

    fn plan(pairs: &[Pair<'_, Store>], fleet: &[Store], plan: &mut Plan) {
        // A region's new backups go to the original that was added last, and a copy needs its original.
        let mut ordered: Vec<&Pair<'_, Store>> = pairs.iter().collect();
        ordered.sort_by_key(|pair| (is_copy(pair), !pair.wanted.former));
        for pair in ordered {
            match check_fixed(pair).and_then(|()| check_former(pair, pairs, fleet)) {
                Ok(()) => add_step(pair, fleet, plan),
                Err(why) => plan.refuse(pair, why),
            }
        }
    }
}

fn is_copy(pair: &Pair<'_, Store>) -> bool {
    !pair.current.unwrap_or(pair.wanted).copy_of.is_empty()
}

fn check_fixed(pair: &Pair<'_, Store>) -> Result<(), String> {
    let Pair { wanted, current: Some(current), .. } = *pair else {
        return Ok(());
    };
    let (field, value) = if wanted.url != current.url {
        ("url", &current.url)
    } else if wanted.region != current.region {
        ("region", &current.region)
    } else if !wanted.copy_of.is_empty() && wanted.copy_of != current.copy_of {
        ("copy_of", &current.copy_of)
    } else {
        return Ok(());
    };
    Err(format!("{field} is {value:?}, and cannot be changed; list the new store under another name"))
}

/// Fails unless the store that gets a region's new backups after the plan is the one that the files name.
fn check_former(pair: &Pair<'_, Store>, pairs: &[Pair<'_, Store>], fleet: &[Store]) -> Result<(), String> {
    let Pair { wanted, current, .. } = *pair;
    let region = &wanted.region;
    if is_copy(pair) {
        return Ok(());
    }
    let successor = pairs.iter().find(|other| {
        other.wanted.region == *region
            && other.wanted.name != wanted.name
            && !other.wanted.former
            && !is_copy(other)
    });
    let is_replaced = successor.is_some_and(|other| other.current.is_none());
    let is_former = current.is_some_and(|current| current.former);
    // A recovery sets read-only stores aside, whatever their order.
    let is_recovered = current.is_some() && fleet.iter().any(|one| one.region == *region && one.is_read_only);
    match (wanted.former, successor) {
        (false, Some(other)) => Err(format!(
            "only one store gets the new backups of {region}; give this one or {} `former: true`, or copy_of",
            other.wanted.name
        )),
        (false, None) if is_former && !is_recovered => {
            Err(format!("a later store gets the new backups of {region}; add `former: true`"))
        }
        (true, _) if !is_former && !is_replaced && !is_recovered => {
            Err(format!("former: it would get the new backups of {region}, unless you also list a new store"))
        }
        _ => Ok(()),
    }
}

fn add_step(pair: &Pair<'_, Store>, fleet: &[Store], plan: &mut Plan) {
    let mut wanted = pair.wanted.clone();
    if let Some(current) = pair.current {
        wanted.copy_of.clone_from(&current.copy_of);
        wanted.former = current.former;
    }
    let mut differences = hidden::differences(pair.current, &wanted);
    let is_probe = hidden::is_any_given(&wanted.secrets());
    // Any change would take the store over from a cluster that may still use it.
    if pair.current.is_some_and(|current| current.is_read_only) {
        if !differences.is_empty() {
            plan.refuse(
                pair,
                "a recovery left it read-only; first take it over with `reeve backup store add`",
            );
        } else if is_probe {
            plan.not_checked
                .push(format!("store {}: its keys, because a recovery left it read-only", wanted.name));
        }
        return;
    }
    if (!is_probe && differences.is_empty()) || !hidden::require(&wanted.secrets(), pair, plan) {
        return;
    }
    let is_current = |one: &Store| one.region == wanted.region && one.copy_of.is_empty() && !one.former;
    if pair.current.is_none()
        && is_current(&wanted)
        && let Some(old) = fleet.iter().find(|one| is_current(one))
    {
        differences.push(Difference {
            field: format!("new backups of {}", wanted.region),
            from: old.name.as_str().into(),
            to: wanted.name.as_str().into(),
        });
        plan.consequences.extend(shorter_window(old, &wanted));
    }
    plan.consequences.extend(pair.current.and_then(|current| shorter_window(current, &wanted)));
    let add = Add { wanted: wanted.clone(), known: differences.clone() };
    let mut step = Step { differences, is_probe, ..pair.step(add) };
    plan.needs(&mut step, "regions", &wanted.region);
    if !wanted.copy_of.is_empty() {
        plan.needs(&mut step, Store::KEY, &wanted.copy_of);
    }
    plan.next_stage();
    plan.add(step);
}

/// The registry counts only the WAL that would be deleted at once.
fn shorter_window(current: &Store, wanted: &Store) -> Option<Consequence> {
    let [from, to] = [current, wanted].map(|store| store.pitr_days.unwrap_or(PITR_DAYS_DEFAULT));
    let kind = if to == 0 { consequence::Kind::NoPitr } else { consequence::Kind::BackupLoss };
    (to < from).then(|| {
        kind.because(format!(
            "store {}: point-in-time recovery covers {to} days instead of {from}",
            wanted.name
        ))
    })
}

impl Store {
    fn of(wire: v1::Store) -> Store {
        let has_keys = wire.s3.as_ref().is_some_and(|s3| !s3.instance_role);
        let s3 = wire.s3.unwrap_or_default();
        let mut store = Store {
            keys: has_keys.then(|| BucketKeys {
                access_key: wire.url.starts_with("s3://").then(Secret::default),
                secret_key: Secret::default(),
            }),
            name: wire.name,
            region: wire.region,
            url: wire.url,
            s3: BucketOptions {
                endpoint: s3.endpoint,
                region: s3.region,
                virtual_hosted: s3.virtual_hosted,
                ca_pem: Text::new(&s3.ca_pem),
                allow_plain_http: s3.allow_plain_http,
                skip_checksum: s3.skip_checksum,
                instance_role: s3.instance_role,
                sse_s3: s3.sse_s3,
                sse_kms_key_id: s3.sse_kms_key_id,
            },
            pitr_days: wire.copy.is_none().then_some(wire.pitr_days),
            former: wire.copy.is_none() && !wire.current,
            copy_of: wire.copy.map(|copy| copy.of).unwrap_or_default(),
            registry_backups: Some(!wire.no_registry_backups),
            is_read_only: wire.read_only,
        };
        store.omit_defaults();
        store
    }

    fn omit_defaults(&mut self) {
        self.pitr_days = self.pitr_days.filter(|days| *days != PITR_DAYS_DEFAULT);
        self.registry_backups = self.registry_backups.filter(|is_allowed| !is_allowed);
        if self.s3.region == S3Settings::default().region {
            self.s3.region.clear();
        }
    }

    /// The only check of a store whose dry run is deferred.
    fn validate(&self) -> Result<(), String> {
        if !self.url.starts_with("file://") && self.url.contains(['?', '@']) {
            return Err("url: may have no user and no query; give a secret in keys".to_owned());
        }
        let location = Location::parse(&self.url).map_err(|why| format!("url: {why}"))?;
        let (service, s3, is_copy) = (location.service(), &self.s3, !self.copy_of.is_empty());
        let has_access_key = self.keys.as_ref().map(|keys| keys.access_key.is_some());
        let problems = [
            (
                service.is_none() && (self.keys.is_some() || !is_default(s3)),
                "url: a folder takes no s3 or keys",
            ),
            (
                service.is_some() && self.keys.is_some() == s3.instance_role,
                "keys: a bucket needs either keys or s3.instance_role",
            ),
            (
                has_access_key == Some(service != Some(&Service::S3)),
                "keys.access_key: S3 needs it, and Azure and Google take none",
            ),
            (is_copy && self.pitr_days.is_some(), "pitr_days: a copy has the window of its original"),
            (is_copy && self.former, "former: a copy never gets new backups; omit it"),
        ];
        if let Some((_, why)) = problems.into_iter().find(|(applies, _)| *applies) {
            return Err(why.to_owned());
        }
        if self.pitr_days.is_some_and(|days| days > PITR_DAYS_MAX) {
            return Err(format!("pitr_days: at most {PITR_DAYS_MAX} are allowed"));
        }
        let mut settings = S3Settings {
            endpoint: s3.endpoint.clone(),
            path_style: !s3.virtual_hosted,
            checksum: !s3.skip_checksum,
            allow_plain_http: s3.allow_plain_http,
            sse_s3: s3.sse_s3,
            sse_kms_key_id: s3.sse_kms_key_id.clone(),
            ..S3Settings::default()
        };
        if !s3.region.is_empty() {
            settings.region.clone_from(&s3.region);
        }
        settings
            .validate_for(&location)
            .map_err(|(field, why)| format!("{field}: {why}").replace("backup.s3", "s3"))
    }

    fn secrets(&self) -> [Named<'_>; 2] {
        let keys = self.keys.as_ref();
        [
            ("keys.access_key", keys.and_then(|keys| keys.access_key.as_ref())),
            ("keys.secret_key", keys.map(|keys| &keys.secret_key)),
        ]
    }

    fn request(&self) -> v1::AddStoreRequest {
        let s3 = self.s3.clone();
        v1::AddStoreRequest {
            request_id: reeve_client::request_id(),
            name: self.name.clone(),
            region: self.region.clone(),
            url: self.url.clone(),
            s3: (!self.url.starts_with("file://")).then(|| v1::S3Options {
                endpoint: s3.endpoint,
                region: s3.region,
                virtual_hosted: s3.virtual_hosted,
                ca_pem: s3.ca_pem.as_str().to_owned(),
                allow_plain_http: s3.allow_plain_http,
                skip_checksum: s3.skip_checksum,
                instance_role: s3.instance_role,
                sse_s3: s3.sse_s3,
                sse_kms_key_id: s3.sse_kms_key_id,
            }),
            keys: self.keys.as_ref().map(|keys| v1::S3Keys {
                access_key: hidden::text(keys.access_key.as_ref()),
                secret_key: hidden::text(Some(&keys.secret_key)),
            }),
            // The registry keeps a value that the request omits.
            pitr_days: self.pitr_days.or(self.copy_of.is_empty().then_some(PITR_DAYS_DEFAULT)),
            registry_backups: self.registry_backups.or(Some(true)),
            copy_of: self.copy_of.clone(),
            validate_only: true,
            check_only: false,
        }
    }
}

struct Add {
    wanted: Store,
    known: Vec<Difference>,
}

impl Change for Add {
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure> {
        let request = self.wanted.request();
        if !validate_only {
            return store::test_and_add(session, request).await.map(|()| Findings::default());
        }
        let response = session.api()?.backups().add_store(session.ask(request)).await?.into_inner();
        let mut findings = hidden::findings(response.changed_fields, &self.known);
        if !self.known.is_empty() || !findings.differences.is_empty() {
            findings.not_checked.push("whether the region's members can use the store".to_owned());
        }
        Ok(findings)
    }
}

#[cfg(test)]
mod tests {
    use super::hidden::TestSecrets;
    use super::*;
    use crate::commands::apply::tests::{assert_export_matches, planned, shown};
    use crate::output::ToJson;

    const STORED: &str = "keys: {access_key: {stored: true}, secret_key: {stored: true}}";

    fn stores(list: &[&str]) -> String {
        let lines: Vec<String> = list.iter().map(|fields| format!("- {{region: vn, {fields}}}")).collect();
        format!("regions: [{{name: vn}}]\nstores:\n{}", lines.join("\n"))
    }

    #[test]
    fn a_store_changes_only_in_ways_that_lose_nothing() {
        let secrets = TestSecrets::create();
        let keys = format!("keys: {{access_key: {0}, secret_key: {0}}}", secrets.of("hunter2"));
        let a = |fields: &str| format!("name: a, url: 's3://backups/a/', {fields}");
        let (same, b) = (a(STORED), "name: b, url: 'file:///b'");
        let fleet = stores(&[&same]);
        assert_export_matches(&fleet);
        for (file, expected) in [
            (stores(&[&a(&format!("{STORED}, pitr_days: 7, s3: {{region: us-east-1}}"))]), "2 unchanged"),
            (stores(&[&a(&format!("{STORED}, pitr_days: 9"))]), "keys.secret_key: this change needs"),
            (stores(&[&a(&format!("{keys}, pitr_days: 9"))]), "+ pitr_days: 9"),
            (stores(&[&a("s3: {instance_role: true}")]), r#"- keys.secret_key: "(hidden)""#),
            (stores(&[&a("pitr_days: 1")]), "either keys or s3.instance_role"),
            (stores(&[&a("keys: {secret_key: {stored: true}}")]), "S3 needs it"),
            (stores(&[&a(&format!("{STORED}, s3: {{endpoint: 'http://s3.example'}}"))]), "s3.endpoint: "),
            (stores(&["name: a, url: 'file:///a'"]), "cannot be changed"),
            (stores(&["name: c, url: 's3://id:hunter2@backups'"]), "no user and no query"),
            (stores(&[&format!("{b}, {STORED}")]), "a folder takes no"),
            (stores(&[&format!("{b}, copy_of: c")]), "stores have c"),
            (stores(&[&same, b]), "only one store gets"),
            (stores(&[&format!("{same}, former: true")]), "unless you also list a new store"),
            (stores(&[&same, &format!("{b}, former: true")]), "unless you also list a new store"),
            (stores(&[&format!("{same}, former: true"), b]), r#"~ new backups of vn: "a" -> "b""#),
        ] {
            let text = shown(&fleet, &file);
            assert!(text.contains(expected) && !text.contains("hunter2"), "{file}\n{text}");
        }
    }

    #[test]
    fn former_stores_are_added_first_and_copies_last() {
        let file = stores(&[
            "name: a, url: 'file:///a', copy_of: b",
            "name: b, url: 'file:///b'",
            "name: c, url: 'file:///c', former: true",
        ]);
        assert_export_matches(&file);
        let steps = planned("regions: [{name: vn}]", &file).unwrap().steps;
        let order: Vec<_> = steps.iter().map(|step| (step.name.as_str(), step.is_deferred)).collect();
        assert_eq!(order, [("c", false), ("b", false), ("a", true)]);
        assert!(steps.is_sorted_by(|one, next| one.stage < next.stage));
    }

    #[test]
    fn the_fleets_store_matches_its_listing_and_omitted_fields_are_reset() {
        let yaml = format!("{{name: A, region: vn, url: 's3://backups/a', {STORED}}}");
        let mut listed: Store = serde_saphyr::from_str(&yaml).unwrap();
        listed.normalize(Path::new(".")).unwrap();
        let wire = v1::Store {
            name: "a".into(),
            region: "vn".into(),
            url: "s3://backups/a".into(),
            s3: Some(v1::S3Options { region: "us-east-1".into(), ..Default::default() }),
            pitr_days: 7,
            current: true,
            ..Default::default()
        };
        assert_eq!(Store::of(wire).to_json(), listed.to_json());
        let request = listed.request();
        assert_eq!((request.pitr_days, request.registry_backups), (Some(7), Some(true)));
    }
}
