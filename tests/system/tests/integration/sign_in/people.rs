//! Tests that audit records identify people by name, and that people lose access when they leave the organization.

use anyhow::{Result, ensure};
use reqwest::Method;
use serde_json::{Value, json};

use super::fixture::Browser;
use super::{World, vera};
use crate::fixtures::admin::Admin;

const NAME: &str = "Đặng Thị Lan";
const EMAIL: &str = "lan.dang@clinic.example";

fn lan(groups: Value) -> Value {
    json!({"subject": "u-3", "name": "ld7", "groups": groups, "claims": {"name": NAME, "email": EMAIL}})
}

impl World {
    /// Signs in as the person that the provider is configured to return.
    pub(super) async fn signed_in_browser(&self) -> Result<Browser> {
        let mut browser = Browser::new()?;
        let callback = browser.callback(&self.provider, &self.web).await?;
        let page = browser.get(&callback).await?;
        ensure!(self.is_signed_in(&mut browser).await?, "{page:?}");
        Ok(browser)
    }

    pub(super) fn admin_sees(&self, words: &str, parts: &[&str]) -> Result<()> {
        let (code, output) = Admin::of(&self.fleet)?.code_and_output(words)?;
        ensure!(
            code == Some(0) && parts.iter().all(|part| output.contains(part)),
            "{words}: {parts:?} in\n{output}"
        );
        Ok(())
    }

    pub(super) async fn names(&self) -> Result<()> {
        self.provider.set(lan(json!(["dba"]))).await?;
        self.run_login("login").await?;
        self.expect("token create --role auditor --name nightly", 0, "rvt_").await?;
        self.catch_up().await?;
        for list in ["principal ls", "session ls", "token ls -o wide", "audit tail"] {
            self.admin_sees(list, &[NAME, EMAIL])?;
        }
        for typed in ["ld7", "ĐẶNG", "dang", "Lan.Dang@clinic.example"] {
            self.admin_sees(
                &format!("audit search --log registry --person {typed} -o json"),
                &["api_token.create", "session.sign_in", "actor_email"],
            )?;
        }
        self.expect("audit search --person lam", 3, "no person or principal is named").await?;
        for known in ["ld7 --action drop", "role:backup", "os:root"] {
            self.admin_sees(
                &format!("audit search --log registry --person {known}"),
                &["No record matches"],
            )?;
        }
        let mut browser = self.signed_in_browser().await?;
        for path in ["/access", "/access?show=tokens", "/audit?person=lan&action=api_token"] {
            let page = browser.get(&format!("{}{path}", self.web)).await?;
            ensure!(page.body.contains(EMAIL), "{page:?}");
        }
        Ok(())
    }

    /// A refused sign-in ends the person's existing sessions. The second case has no groups claim at all, because
    /// providers omit the claim for a person who is in no group.
    pub(super) async fn refused_sign_in(&self) -> Result<()> {
        for groups in [json!(["canteen"]), Value::Null] {
            self.provider.set(lan(json!(["dba"]))).await?;
            let mut browser = self.signed_in_browser().await?;
            let [refused, _] = self.device_flow(lan(groups)).await?;
            ensure!(refused.contains("has a role in Reeve"), "{refused}");
            self.catch_up().await?;
            ensure!(!self.is_signed_in(&mut browser).await?);
        }
        self.expect("whoami", 5, "SIGN_IN_REQUIRED").await?;
        self.admin_sees(
            "audit search --log registry --person ld7",
            &["session.withdraw", "action/session.sign_in; no group"],
        )
    }

    pub(super) async fn back_channel_logout(&self) -> Result<()> {
        self.provider.set(vera(json!({"claims": {"sid": "one"}}))).await?;
        let mut browser = self.signed_in_browser().await?;
        for (settings, status, stays) in [
            (json!({"signer": "forged"}), 400, true),
            (json!({"claims": {"aud": "other"}}), 400, true),
            (json!({"claims": {"events": {}}}), 400, true),
            (json!({"claims": {"nonce": "n"}}), 400, true),
            (json!({"claims": {"sid": "two"}}), 200, true),
            (json!({"claims": {"iat": 1_000_000_000}}), 200, true),
            (json!({"claims": {"sid": "one"}}), 200, false),
        ] {
            self.provider.set(vera(settings.clone())).await?;
            let mut provider = Browser::new()?;
            let token = provider.get(&format!("{}/test/logout-token", self.provider.issuer)).await?.body;
            let url = format!("{}/session/back-channel-logout", self.web);
            let page = provider.send(Method::POST, &url, &[], &format!("logout_token={token}")).await?;
            ensure!(
                page.status == status && self.is_signed_in(&mut browser).await? == stays,
                "{settings}: {page:?}"
            );
        }
        Ok(())
    }

    pub(super) async fn revocation(&self) -> Result<()> {
        self.admin_sees(
            &format!("principal revoke {EMAIL} --confirm {EMAIL} --dry-run"),
            &["These end with it:", "nightly"],
        )?;
        self.admin_sees(&format!("principal edit admin --email {EMAIL}"), &[EMAIL])?;
        let found = self.admin("audit search --log registry --person ld7 --action api_token")?;
        let id = super::text(&found["events"][0]["actor"]);
        let revoked = self.admin(&format!("principal revoke {id} --confirm {id}"))?;
        // The admin now has the same address, but a revocation never reaches its own caller.
        ensure!(
            revoked["revoked"] == true
                && revoked["ended_access"][0]["id"] == "nightly"
                && revoked["remaining_access"][0]["kind"] == "identity",
            "{revoked}"
        );
        self.catch_up().await
    }
}
