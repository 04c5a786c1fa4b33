//! Replicas of a service, written in three languages, enroll with a shared enrollment token and a JWT. A job that runs
//! for each tenant must then select the same tenants in every language.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use reeve_client::{JoinToken, KeyRequest, join, request_id, v1};
use reeve_interop::root;
use reeve_local::{Fleet, tenants, until};
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::TIMEOUT;
use super::driver::{DRIVERS, Driver};

const SUBJECT: &str = "system:serviceaccount:prod:ehr";

pub(super) async fn run() -> Result<()> {
    let visits = root().join("tests/interop/visits");
    let fleet = Fleet::builder()
        .nodes(1)
        .regions(["vn"])
        .schema("visits", visits)
        .schema("ehr", root().join("tests/interop/small-ehr"))
        .start()
        .await?;
    let issuer = Issuer::start().await?;
    let first = create_token(&fleet, &issuer).await?;
    only_the_named_workload_enrolls(&fleet, &issuer, &first).await.context("OIDC")?;
    let token = replace_for_a_new_root(&fleet, &issuer, &first).await.context("a new root")?;

    let (folders, mut drivers) = (tempfile::tempdir()?, Vec::new());
    for program in DRIVERS.iter().copied().map(Some).chain([None]) {
        let folder = folders.path().join(drivers.len().to_string());
        std::fs::create_dir(&folder)?;
        std::fs::write(folder.join("jwt"), issuer.sign(json!({}))? + "\n")?;
        drivers.push(match program {
            Some(program) => Driver::program(program, &fleet.addresses(), &folder, &token).await?,
            None => Driver::rust(&fleet.addresses(), &folder, &token).await?,
        });
    }
    jobs_select_tenants(&fleet, &drivers).await.context("jobs")?;
    for driver in drivers {
        driver.close().await?;
    }
    fleet.shutdown().await
}

async fn create_token(fleet: &Fleet, issuer: &Issuer) -> Result<JoinToken> {
    let request = v1::CreateEnrollmentTokenRequest {
        name: "ehr".into(),
        oidc: Some(v1::OidcRule {
            issuer: issuer.url.clone(),
            subjects: vec![SUBJECT.into()],
            ..Default::default()
        }),
        ..Default::default()
    };
    let created = fleet.api().identities().create_enrollment_token(request).await?;
    Ok(created.into_inner().token.parse()?)
}

async fn enroll(nodes: Vec<String>, token: JoinToken, jwt: String) -> Result<()> {
    let enrolled = join::enroll_with_oidc(&nodes, &token, &jwt, &KeyRequest::generate()?).await?;
    ensure!(enrolled.principal_id.ends_with("/svc/ehr"), "{}", enrolled.principal_id);
    Ok(())
}

async fn is_refused(fleet: &Fleet, token: &JoinToken, jwt: String, why: &str) -> Result<()> {
    let result = enroll(fleet.addresses(), token.clone(), jwt).await;
    ensure!(result.as_ref().is_err_and(|error| error.to_string().contains(why)), "{why}: {result:?}");
    Ok(())
}

async fn only_the_named_workload_enrolls(fleet: &Fleet, issuer: &Issuer, token: &JoinToken) -> Result<()> {
    let mut replicas = JoinSet::new();
    for _ in 0..20 {
        replicas.spawn(enroll(fleet.addresses(), token.clone(), issuer.sign(json!({}))?));
    }
    replicas.join_all().await.into_iter().collect::<Result<()>>()?;
    let fetches = issuer.key_fetches.load(Ordering::SeqCst);
    ensure!(fetches < 20, "the keys were fetched {fetches} times");
    for (jwt, why) in [
        (String::new(), "set REEVE_OIDC_TOKEN_FILE"),
        ("a.b.c".to_owned(), "is malformed"),
        (issuer.sign(json!({"sub": format!("{SUBJECT}2")}))?, "does not allow"),
        (issuer.sign(json!({"aud": ["vault"]}))?, "another audience"),
        (issuer.sign(json!({"iss": "https://id.example"}))?, "another issuer"),
        (issuer.sign(json!({"exp": 1}))?, "has expired"),
        (Issuer::start().await?.sign(json!({"iss": issuer.url}))?, "invalid signature"),
    ] {
        is_refused(fleet, token, jwt, why).await?;
    }
    Ok(())
}

/// Starts a rotation of the root CA, and checks that the rotation waits for the old token to be revoked. Returns a new
/// token, which pins both the old and the new root.
async fn replace_for_a_new_root(fleet: &Fleet, issuer: &Issuer, old: &JoinToken) -> Result<JoinToken> {
    let start = v1::RotateCaRequest {
        request_id: request_id(),
        step: v1::rotate_ca_request::Step::Start.into(),
        ..Default::default()
    };
    fleet.api().ca().rotate_ca(start).await?;
    let new = create_token(fleet, issuer).await?;
    ensure!(new.pins().count() == 2);
    let ca = fleet.api().ca().get_ca(v1::GetCaRequest::default()).await?.into_inner().ca.context("no CA")?;
    let awaited = ca.behind.iter().filter(|one| one.is_enrollment_token);
    ensure!(awaited.map(|one| one.name.as_str()).eq([old.id()]), "{ca:?}");
    let revoke = v1::RevokeEnrollmentTokenRequest {
        request_id: request_id(),
        id: old.id().into(),
        ..Default::default()
    };
    fleet.api().identities().revoke_enrollment_token(revoke).await?;
    is_refused(fleet, old, issuer.sign(json!({}))?, "token").await?;
    // Check that clients try both of the token's pins, as they must after the root has changed. Swap the pins, so
    // that only the second pin matches the current root.
    let text = new.to_string();
    let parts: Vec<&str> = text.rsplitn(3, '_').collect();
    Ok(format!("{}_{}_{}", parts[2], parts[0], parts[1]).parse()?)
}

async fn jobs_select_tenants(fleet: &Fleet, drivers: &[Driver]) -> Result<()> {
    let api = fleet.api();
    let done = async |operation: Option<v1::Operation>| {
        let ended = tenants::ended(api, &operation.context("no operation")?.id, TIMEOUT).await?;
        ensure!(ended.state() == v1::operation::State::Done, "{ended:?}");
        Ok(())
    };
    for (slug, channel, plan) in [("a", "visits", "gold"), ("b", "ehr", "basic")] {
        let mut order = tenants::order(slug, &format!("{slug}.example"), "vn", channel);
        order.labels.insert("plan".into(), plan.into());
        done(Some(tenants::create(api, order).await?)).await?;
    }
    fleet.add_backup_stores(0).await?;
    let backup =
        v1::CreateBackupRequest { request_id: request_id(), tenant: "a".into(), ..Default::default() };
    done(api.backups().create_backup(backup).await?.into_inner().operation).await?;
    let clone = v1::CloneTenantRequest {
        request_id: request_id(),
        tenant: "a".into(),
        slug: "copy".into(),
        source: Some(v1::RestoreSource { source: Some(v1::restore_source::Source::Backup("latest".into())) }),
        ..Default::default()
    };
    done(api.backups().clone_tenant(clone).await?.into_inner().operation).await?;
    for (filter, slugs) in [
        // Run this case first. It confirms that every client knows the cloned tenant, which the next cases must skip.
        (json!({"copies": true}), json!(["a", "b", "copy"])),
        (json!({}), json!(["a", "b"])),
        (json!({"channel": "visits"}), json!(["a"])),
        (json!({"labels": {"plan": "basic"}}), json!(["b"])),
        (json!({"channel": "visits", "labels": {"plan": "basic"}}), json!([])),
    ] {
        all_select(drivers, filter, slugs).await?;
    }
    let go_live = v1::SetCopyExpiryRequest {
        request_id: request_id(),
        tenant: "copy".into(),
        confirm: "copy".into(),
        go_live: true,
        ..Default::default()
    };
    api.masks().set_copy_expiry(go_live).await?;
    all_select(drivers, json!({}), json!(["a", "b", "copy"])).await
}

async fn all_select(drivers: &[Driver], mut request: Value, slugs: Value) -> Result<()> {
    request["op"] = "each".into();
    for driver in drivers {
        until(&format!("{}: {request}", driver.language), TIMEOUT, async || {
            let reply = driver.send(request.clone()).await?;
            ensure!(reply["slugs"] == slugs, "{reply}");
            Ok(Some(()))
        })
        .await?;
    }
    Ok(())
}

/// A mock OIDC issuer. It signs JWTs, and serves its discovery document and public key on a loopback port.
struct Issuer {
    url: String,
    key: EncodingKey,
    key_fetches: Arc<AtomicUsize>,
}

impl Issuer {
    async fn start() -> Result<Issuer> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        let der = PrivateKeyDer::from_pem_slice(KeyRequest::generate()?.key_pem.as_bytes())?;
        let key = EncodingKey::from_ec_der(der.secret_der());
        let keys = json!({"keys": [Jwk::from_encoding_key(&key, Algorithm::ES256)?]});
        let discovery = json!({"issuer": url, "jwks_uri": format!("{url}/keys")});
        let key_fetches = Arc::new(AtomicUsize::new(0));
        let counter = key_fetches.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (mut stream, mut head) = (BufReader::new(stream), String::new());
                while stream.read_line(&mut head).await? > "\r\n".len() {}
                let is_keys = head.starts_with("GET /keys");
                counter.fetch_add(usize::from(is_keys), Ordering::SeqCst);
                let body = if is_keys { &keys } else { &discovery };
                stream.write_all(format!("HTTP/1.1 200 OK\r\n\r\n{body}").as_bytes()).await?;
            }
            anyhow::Ok(())
        });
        Ok(Issuer { url, key, key_fetches })
    }

    /// Signs a JWT for the service account. The claims in `changes` override the defaults.
    fn sign(&self, changes: Value) -> Result<String> {
        let expires = jsonwebtoken::get_current_timestamp() + 3_600;
        let mut claims = json!({"iss": self.url, "aud": ["reeve"], "sub": SUBJECT, "exp": expires});
        for (name, value) in changes.as_object().into_iter().flatten() {
            claims[name] = value.clone();
        }
        Ok(jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, &self.key)?)
    }
}
