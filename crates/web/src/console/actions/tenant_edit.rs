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
        let title = visit.fill("Edit {}", &[&tenant.slug]);
        let effect = visit.t("Requests to a domain that you remove no longer reach this tenant.");
        let current_labels = labels(&tenant).join("\n");
        let name = visit.field_or("display_name", &tenant.display_name);
        Ok(Dialog {
            fields: vec![
                // The registry refuses the edit if the tenant has changed since the form was opened.
                Field::hidden("etag", visit.field_or("etag", &tenant.etag)),
                Field::text("display_name", visit.t("Display name"), name).required(),
                domains_field(visit, &domains(&tenant).join("\n")),
                Field::text(
                    "labels",
                    visit.t("Labels"),
                    visit.field_or("labels", &current_labels),
                )
                .multiline()
                .with_hint(visit.t("One name=value on each line.")),
            ],
            ..about(&tenant, title, effect, visit.t("Save"))
        })
    }

    async fn call(&self, visit: &Visit, attempt: Attempt) -> Result<Outcome, Status> {
        let current = tenant::get(visit).await?;
        let request = v1::UpdateTenantRequest {
            request_id: attempt.request_id,
            tenant: Some(edited(visit, &current)?),
            update_mask: vec![
                "display_name".to_owned(),
                "claims".to_owned(),
                "labels".to_owned(),
            ],
            validate_only: attempt.validate_only,
            ..Default::default()
        };
        let response = TenantServiceClient::new(visit.channel())
            .update_tenant(change(request))
            .await?
            .into_inner();
        // The registry has normalised the domains.
        let new = response.tenant.unwrap_or_default();
        let command = command(&current, &new);
        if attempt.validate_only && command.len() == 3 {
            return Err(Status::invalid_argument(
                visit.t("You have not changed anything."),
            ));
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

pub(super) fn domains_field(visit: &Visit, current: &str) -> Field {
    let field = Field::text("domains", visit.t("Domains"), visit.field_or("domains", current));
    field
        .multiline()
        .with_hint(visit.t("One on each line, such as hospital.example."))
}

pub(super) fn domain_claims(typed: &str) -> Vec<v1::Claim> {
    let claim = |domain: &str| v1::Claim {
        kind: Kind::Domain.into(),
        key: domain.to_owned(),
    };
    typed.replace(',', " ").split_whitespace().map(claim).collect()
}

/// The tenant as the form has it. Its header and subject claims, which the form does not show, are kept.
fn edited(visit: &Visit, current: &v1::Tenant) -> Result<v1::Tenant, Status> {
    let mut claims = domain_claims(visit.field("domains"));
    claims.extend(
        current
            .claims
            .iter()
            .filter(|claim| matches!(claim.kind(), Kind::Header | Kind::Subject))
            .cloned(),
    );
    let mut tenant = v1::Tenant {
        id: current.id.clone(),
        etag: visit.field("etag").to_owned(),
        display_name: visit.field("display_name").to_owned(),
        claims,
        ..Default::default()
    };
    for line in visit
        .field_or("labels", "")
        .lines()
        .filter(|line| !line.trim().is_empty())
    {
        let Some((name, value)) = line.split_once('=') else {
            return Err(Status::invalid_argument(
                visit.fill("Write the label {} as name=value.", &[line]),
            ));
        };
        tenant.labels.insert(name.trim().to_owned(), value.to_owned());
    }
    Ok(tenant)
}

/// The `reeve tenant set` command that turns one into the other.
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
            values
                .iter()
                .filter(|value| !except.contains(value))
                .map(|value| (option, value.as_str())),
        );
    }
    let sorted: BTreeMap<&String, &String> = old.labels.iter().collect();
    let removed = sorted.into_keys().filter(|name| !new.labels.contains_key(*name));
    options.extend(removed.map(|name| ("--unlabel", name.as_str())));
    arguments(&["tenant", "set", &old.slug], &options)
}

#[cfg(test)]
mod tests {
    use reeve_domain::policy::Role;

    use super::*;

    #[test]
    fn an_edit_keeps_hidden_claims_and_its_command_names_only_the_differences() {
        let mut old = v1::Tenant {
            slug: "cho-ray".to_owned(),
            display_name: "Chợ Rẫy".to_owned(),
            claims: domain_claims("a.example, b.example"),
            labels: [("plan", "gold"), ("old", "1")]
                .map(|(a, b)| (a.to_owned(), b.to_owned()))
                .into(),
            ..Default::default()
        };
        let header = v1::Claim {
            kind: Kind::Header.into(),
            key: "x-tenant: cho-ray".to_owned(),
        };
        old.claims.push(header.clone());
        let form = "display_name=Chợ Rẫy&domains=b.example\r\nc.example&labels=plan=gold\r\n\r\n tier =a=b";
        let new = edited(&Visit::with_role(Role::Admin, form), &old).unwrap();
        assert!(new.claims.contains(&header));
        assert_eq!(
            command(&old, &new).join(" "),
            "tenant set cho-ray --add-domain c.example --remove-domain a.example --label tier=a=b --unlabel old"
        );
        let refused = edited(&Visit::with_role(Role::Admin, "labels=plan"), &old).unwrap_err();
        assert_eq!(refused.message(), "Write the label plan as name=value.");
    }
}
