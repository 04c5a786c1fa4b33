//! Edits a tenant's display name, domains and labels.

use std::collections::BTreeMap;

use reeve_proto::v1;
use reeve_proto::v1::claim::Kind;
use reeve_proto::v1::tenant_service_client::TenantServiceClient;
use tonic::Status;

use super::tenant::about;
use super::{Attempt, Change, Dialog, Outcome, arguments};
use crate::console::form::Field;
use crate::console::format::path;
use crate::console::markup::{code, lines, text};
use crate::console::pages::tenant::{self, domains, labels};
use crate::console::visit::{Visit, change};

pub(super) struct Edit;

#[tonic::async_trait]
impl Change for Edit {
    async fn dialog(&self, visit: &Visit) -> Result<Dialog, Status> {
        let tenant = tenant::get(visit).await?;
        let etag = visit.field_or("etag", &tenant.etag);
        Ok(dialog(visit, &tenant, etag, Entry::all(visit, &tenant)))
    }

    async fn dialog_after_conflict(&self, visit: &Visit) -> Result<Dialog, Status> {
        let tenant = tenant::get(visit).await?;
        let entries = Entry::all(visit, &tenant).map(Entry::refreshed);
        Ok(Dialog {
            subject: visit.field("subject").to_owned(),
            ..dialog(visit, &tenant, &tenant.etag, entries)
        })
    }

    async fn call(&self, visit: &Visit, attempt: Attempt) -> Result<Outcome, Status> {
        let current = tenant::get(visit).await?;
        let (mut tenant, update_mask) = edited(visit, &current)?;
        if update_mask.is_empty() {
            return Err(Status::invalid_argument(visit.t("You have not changed anything.")));
        }
        tenant.id = attempt.subject;
        let request = v1::UpdateTenantRequest {
            request_id: attempt.request_id,
            tenant: Some(tenant),
            update_mask,
            validate_only: attempt.validate_only,
            ..Default::default()
        };
        let response =
            TenantServiceClient::new(visit.channel()).update_tenant(change(request)).await?.into_inner();
        // Build the command from the response, in which the registry has normalised the domains.
        let new = response.tenant.unwrap_or_default();
        let command = command(&current, &new);
        if attempt.validate_only && command.len() == 3 {
            return Err(Status::invalid_argument(visit.t("You have not changed anything.")));
        }
        Ok(Outcome {
            command,
            facts: vec![
                (visit.t("Display name"), text(&new.display_name)),
                (visit.t("Domains"), lines(domains(&new).iter().map(text))),
                (visit.t("Labels"), lines(labels(&new).iter().map(code))),
            ],
            next: path(&["tenants", &current.slug]),
        })
    }
}

/// The state of one form field.
struct Entry {
    /// The tenant's current value.
    current: String,
    /// The tenant's value when the form was opened.
    shown: String,
    /// The text that the user has entered.
    typed: String,
}

impl Entry {
    /// Returns the entries for the display name, the domains and the labels, in that order.
    fn all(visit: &Visit, tenant: &v1::Tenant) -> [Entry; 3] {
        let entry = |name: &str, current: String| {
            let shown = visit.field_or(&format!("shown_{name}"), &current).to_owned();
            let typed = visit.field_or(name, &shown).to_owned();
            Entry { current, shown, typed }
        };
        [
            entry("display_name", tenant.display_name.clone()),
            entry("domains", domains(tenant).join("\n")),
            entry("labels", labels(tenant).join("\n")),
        ]
    }

    fn is_changed(&self) -> bool {
        !filled_lines(&self.typed).eq(filled_lines(&self.shown))
    }

    /// Updates the entry after an edit conflict. A field that the user changed keeps the user's text. Any other field
    /// gets the tenant's current value.
    fn refreshed(self) -> Entry {
        Entry {
            typed: if self.is_changed() { self.typed } else { self.current.clone() },
            shown: self.current.clone(),
            current: self.current,
        }
    }
}

fn filled_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.trim().is_empty())
}

fn dialog(visit: &Visit, tenant: &v1::Tenant, etag: &str, entries: [Entry; 3]) -> Dialog {
    let [name, domains, labels] = entries;
    let title = visit.fill("Edit {}", &[&tenant.slug]);
    let effect = visit.t("Requests to a domain that you remove no longer reach this tenant.");
    Dialog {
        fields: vec![
            // The registry refuses the edit if the tenant has changed since the form was opened.
            Field::hidden("etag", etag),
            Field::hidden("shown_display_name", &name.shown),
            Field::hidden("shown_domains", &domains.shown),
            Field::hidden("shown_labels", &labels.shown),
            Field::text("display_name", visit.t("Display name"), &name.typed).required(),
            domains_field(visit, &domains.typed),
            Field::text("labels", visit.t("Labels"), &labels.typed)
                .multiline()
                .with_hint(visit.t("One name=value on each line.")),
        ],
        ..about(tenant, title, effect, visit.t("Save"))
    }
}

pub(super) fn domains_field(visit: &Visit, typed: &str) -> Field {
    let field = Field::text("domains", visit.t("Domains"), typed);
    field.multiline().with_hint(visit.t("One domain per line, such as hospital.example."))
}

pub(super) fn domain_claims(typed: &str) -> Vec<v1::Claim> {
    let claim = |domain: &str| v1::Claim { kind: Kind::Domain.into(), key: domain.to_owned() };
    typed.replace(',', " ").split_whitespace().map(claim).collect()
}

/// Returns a tenant with only the fields that the user changed, and the update mask that lists those fields.
fn edited(visit: &Visit, current: &v1::Tenant) -> Result<(v1::Tenant, Vec<String>), Status> {
    let [name, domains, labels] = Entry::all(visit, current);
    let mut tenant = v1::Tenant { etag: visit.field("etag").to_owned(), ..Default::default() };
    let mut mask = Vec::new();
    if name.is_changed() {
        mask.push("display_name".to_owned());
        tenant.display_name = name.typed.trim().to_owned();
    }
    if domains.is_changed() {
        mask.push("claims".to_owned());
        tenant.claims = domain_claims(&domains.typed);
        // The update replaces all claims, but the form does not show claims of the kinds `Header` and `Subject`. Copy
        // those claims unchanged.
        let is_hidden = |claim: &&v1::Claim| matches!(claim.kind(), Kind::Header | Kind::Subject);
        tenant.claims.extend(current.claims.iter().filter(is_hidden).cloned());
    }
    if labels.is_changed() {
        mask.push("labels".to_owned());
        tenant.labels.extend(read_labels(visit, &labels.typed, current)?);
    }
    Ok((tenant, mask))
}

/// Parses the labels, one `name=value` per line. If a line matches an existing label, that label is reused without
/// parsing. Parsing could alter a label whose name contains `=` or spaces.
fn read_labels(visit: &Visit, typed: &str, current: &v1::Tenant) -> Result<Vec<(String, String)>, Status> {
    let mut labels = Vec::new();
    for line in filled_lines(typed) {
        let mut known = current.labels.iter();
        if let Some((name, value)) = known.find(|(name, value)| format!("{name}={value}") == line) {
            labels.push((name.clone(), value.clone()));
            continue;
        }
        let Some((name, value)) = line.split_once('=') else {
            return Err(Status::invalid_argument(visit.fill("Write the label {} as name=value.", &[line])));
        };
        labels.push((name.trim().to_owned(), value.to_owned()));
    }
    Ok(labels)
}

/// The `reeve tenant set` command that turns `old` into `new`.
fn command(old: &v1::Tenant, new: &v1::Tenant) -> Vec<String> {
    let (old_domains, new_domains) = (domains(old), domains(new));
    let (old_labels, new_labels) = (labels(old), labels(new));
    let mut options = Vec::new();
    if old.display_name != new.display_name {
        options.push(("--display-name", new.display_name.as_str()));
    }
    for (option, values, except) in [
        ("--add-domain", &new_domains, &old_domains),
        ("--remove-domain", &old_domains, &new_domains),
        ("--label", &new_labels, &old_labels),
    ] {
        options.extend(
            values.iter().filter(|value| !except.contains(value)).map(|value| (option, value.as_str())),
        );
    }
    let sorted: BTreeMap<&String, &String> = old.labels.iter().collect();
    let removed = sorted.into_keys().filter(|name| !new.labels.contains_key(*name));
    options.extend(removed.map(|name| ("--unlabel", name.as_str())));
    arguments(&["tenant", "set", &old.slug], &options)
}

#[cfg(test)]
mod tests {
    use reeve_domain::access::role::Role;

    use super::*;

    #[test]
    fn an_edit_keeps_hidden_claims_and_its_command_lists_only_the_changes() {
        let mut old = v1::Tenant {
            slug: "cho-ray".to_owned(),
            display_name: "Chợ Rẫy".to_owned(),
            claims: domain_claims("a.example, b.example"),
            labels: [("plan", "gold"), ("old", "1")].map(|(a, b)| (a.to_owned(), b.to_owned())).into(),
            ..Default::default()
        };
        let header = v1::Claim { kind: Kind::Header.into(), key: "x-tenant: cho-ray".to_owned() };
        old.claims.push(header.clone());
        let form = "display_name=Chợ Rẫy&domains=b.example\r\nc.example&labels=plan=gold\r\n\r\n tier =a=b";
        let (mut new, mask) = edited(&Visit::with_role(Role::Admin, form), &old).unwrap();
        assert_eq!(mask, ["claims", "labels"]);
        new.display_name.clone_from(&old.display_name);
        assert!(new.claims.contains(&header));
        assert_eq!(
            command(&old, &new).join(" "),
            "tenant set cho-ray --add-domain c.example --remove-domain a.example --label tier=a=b --unlabel old"
        );
        let refused = edited(&Visit::with_role(Role::Admin, "labels=plan"), &old).unwrap_err();
        assert_eq!(refused.message(), "Write the label plan as name=value.");
    }

    #[test]
    fn fields_that_the_user_did_not_edit_are_unchanged() {
        let old = v1::Tenant { labels: [("a=b".to_owned(), "c".to_owned())].into(), ..Default::default() };
        let edit = |form: &str| edited(&Visit::with_role(Role::Admin, form), &old).unwrap();
        assert_eq!(edit("display_name=New&domains=&labels=a=b=c\r\n").1, ["display_name"]);
        assert_eq!(edit("labels=a=b=c\r\nx=y").0.labels["a=b"], "c");

        let stale = Visit::with_role(Role::Admin, "display_name=New&shown_labels=x=y&labels=x=y");
        let typed = Entry::all(&stale, &old).map(|entry| entry.refreshed().typed);
        assert_eq!(typed, ["New", "", "a=b=c"]);
    }
}
