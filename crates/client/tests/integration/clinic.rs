//! Runs the example `clinic` as a process against a real fleet. Requests select one of two hospitals by host.
//!
//! ```text
//! this test ─HTTP─► clinic ─gRPC, mTLS─► three registry nodes, one of which is killed
//!                      └────SQL, TLS───► PostgreSQL: t_… of cho-ray, t_… of bach-mai
//! ```

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING as P256, EcdsaKeyPair},
};
use futures::future::try_join_all;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode, jwk::Jwk};
use reeve_client::v1::{Claim, claim, operation};
use reeve_local::{Clinic, Fleet, examples_dir, tenants};
use serde_json::json;

const HOSPITALS: [&str; 2] = ["cho-ray", "bach-mai"];
const ISSUER: &str = "https://id.example";
const TIMEOUT: Duration = Duration::from_secs(60);
/// The number of requests before and after the leader is killed.
const REQUESTS_AROUND: usize = 20;

/// Signs tokens for all hospitals.
struct Signer(EncodingKey);

impl Signer {
    fn new() -> Result<Signer> {
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(&P256, &SystemRandom::new())?;
        Ok(Signer(EncodingKey::from_ec_der(pkcs8.as_ref())))
    }

    fn jwks(&self) -> Result<String> {
        let jwk = Jwk::from_encoding_key(&self.0, Algorithm::ES256)?;
        Ok(json!({ "keys": [jwk] }).to_string())
    }

    fn token(&self, hospital: impl serde::Serialize) -> Result<String> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        let claims =
            json!({ "iss": ISSUER, "aud": "clinic", "sub": "dr-lan", "tid": hospital, "exp": now + 3600 });
        Ok(encode(&Header::new(Algorithm::ES256), &claims, &self.0)?)
    }
}

fn host(hospital: &str) -> String {
    format!("{hospital}.example")
}

/// Returns a hospital's latest patient numbers. Fails if the response is for a different hospital.
async fn visits(clinic: &Clinic, hospital: &str) -> Result<Vec<String>> {
    let (answering, numbers) = clinic.visits(&host(hospital)).await?;
    ensure!(answering == hospital, "a request for {hospital} got the response of {answering}");
    Ok(numbers)
}

/// Creates a tenant that can be selected by its domain or by a token from `ISSUER`.
async fn onboard(fleet: &Fleet, hospital: &str) -> Result<()> {
    let mut order = tenants::order(hospital, &host(hospital), "vn", "ehr");
    order.claims.push(Claim { kind: claim::Kind::Subject.into(), key: format!("{ISSUER}|{hospital}") });
    let operation = tenants::create(fleet.api(), order).await?;
    let ended = tenants::ended(fleet.api(), &operation.id, TIMEOUT).await?;
    ensure!(ended.state() == operation::State::Done, "{hospital}: {ended:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hospitals_see_only_their_own_rows_even_during_a_leader_change() -> Result<()> {
    let fleet = Fleet::builder().schema("ehr", examples_dir()?.join("ehr")).start().await?;
    let signer = Signer::new()?;
    try_join_all(HOSPITALS.map(|hospital| onboard(&fleet, hospital))).await?;
    let jwks = fleet.dir().join("jwks.json");
    std::fs::write(&jwks, signer.jwks()?)?;
    let jwks = jwks.display().to_string();
    // libpq's environment variables must not affect a tenant's pool. `PGHOSTADDR` points to a decoy listener, which
    // must never get a connection.
    let decoy = std::net::TcpListener::bind(("127.0.0.2", fleet.agents()[0].postgres().advertised_port()))?;
    decoy.set_nonblocking(true)?;
    let settings = [
        ("CLINIC_ISSUER", ISSUER),
        ("CLINIC_JWKS", &jwks),
        ("PGHOSTADDR", "127.0.0.2"),
        ("PGHOST", "127.0.0.2"),
        ("PGOPTIONS", "-c search_path=nowhere -c default_transaction_read_only=on"),
        ("PGDATABASE", "postgres"),
        ("PGUSER", "postgres"),
        ("PGPASSWORD", "wrong"),
        ("PGSSLMODE", "disable"),
        ("PGSSLROOTCERT", "/no/such/file"),
    ];
    let clinic = Clinic::start(&fleet, &reeve_local::program("examples/clinic")?, &settings).await?;
    reeve_local::until("both hospitals to be known", TIMEOUT, async || {
        for hospital in HOSPITALS {
            visits(&clinic, hospital).await?;
        }
        Ok(Some(()))
    })
    .await?;

    for (hospital, mrn) in HOSPITALS.into_iter().zip(["CR-0001", "BM-0001"]) {
        clinic.add_visit(&host(hospital), mrn).await?;
    }
    ensure!(visits(&clinic, "cho-ray").await? == ["CR-0001"]);
    ensure!(visits(&clinic, "bach-mai").await? == ["BM-0001"]);

    ensure!(decoy.accept().is_err(), "PGHOSTADDR redirected a pool");

    unknown_hosts_and_wrong_tokens_are_rejected(&clinic, &signer).await?;
    token_gives_access_only_to_the_hospitals_that_it_names(&clinic, &signer).await?;
    crate::prometheus::scrapes_every_target(&fleet, &clinic).await?;
    no_request_fails_when_the_leader_is_killed(&fleet, &clinic).await?;
    drop(clinic);
    fleet.shutdown().await
}

async fn unknown_hosts_and_wrong_tokens_are_rejected(clinic: &Clinic, signer: &Signer) -> Result<()> {
    let list = async |host: &str, token: Option<&str>| {
        let (status, answer) = clinic.ask("GET /visits", host, token, "").await?;
        anyhow::Ok((status, answer["reason"].as_str().unwrap_or_default().to_owned()))
    };
    let refused = |status, reason: &str| (status, reason.to_owned());
    ensure!(list("nobody.example", None).await? == refused(404, "TENANT_NOT_FOUND"));
    ensure!(list("127.0.0.1", None).await? == refused(421, "HOST_IS_ADDRESS"));

    let own = signer.token("cho-ray")?;
    ensure!(list("cho-ray.example", Some(&own)).await?.0 == 200);
    let mismatch = refused(403, "TENANT_MISMATCH");
    ensure!(list("bach-mai.example", Some(&own)).await? == mismatch);
    let unknown = signer.token("nobody")?;
    ensure!(list("bach-mai.example", Some(&unknown)).await? == mismatch);
    let forged = Signer::new()?.token("bach-mai")?;
    ensure!(list("bach-mai.example", Some(&forged)).await? == refused(401, "TOKEN_INVALID"));

    ensure!(clinic.ask("GET /healthz", "127.0.0.1", None, "").await? == (200, json!("ok")));
    let (_, page) = clinic.ask("GET /metrics", "127.0.0.1", None, "").await?;
    let page = page.as_str().context("the metrics response is not text")?;
    for line in ["reeve_client_tenant_mismatches_total 2", "reeve_client_watch_connected 1"] {
        ensure!(page.lines().any(|shown| shown == line), "{line} is not in {page}");
    }
    let idle =
        page.lines().find_map(|line| line.strip_prefix(r#"reeve_client_pool_connections{state="idle"} "#));
    ensure!(idle.context("the metric of idle connections is missing")?.parse::<u32>()? > 0, "{page}");
    Ok(())
}

async fn token_gives_access_only_to_the_hospitals_that_it_names(
    clinic: &Clinic,
    signer: &Signer,
) -> Result<()> {
    let groups: Vec<String> = (0..40).map(|n| format!("elsewhere-{n}")).collect();
    // This claim makes the token about 44 KiB long.
    let large = json!({ "cho-ray": { "notes": "x".repeat(33_000) } });
    for (claim, statuses) in [
        (json!(["cho-ray"]), [200, 403]),
        (json!(["cho-ray", "bach-mai"]), [200, 200]),
        (json!({ "cho-ray": { "id": "1" }, "another": {} }), [200, 403]),
        (json!([groups, "bach-mai"]), [403, 200]),
        (large, [200, 403]),
    ] {
        let token = signer.token(&claim)?;
        for (hospital, expected) in HOSPITALS.into_iter().zip(statuses) {
            let (status, answer) = clinic.ask("GET /visits", &host(hospital), Some(&token), "").await?;
            ensure!(status == expected, "{claim} at {hospital}: {status} {answer}");
            ensure!(status != 200 || answer["hospital"] == hospital, "{answer}");
        }
    }
    Ok(())
}

async fn no_request_fails_when_the_leader_is_killed(fleet: &Fleet, clinic: &Clinic) -> Result<()> {
    let serve = async |count: usize| {
        for n in 0..count {
            for hospital in HOSPITALS {
                clinic.add_visit(&host(hospital), &format!("NEW-{n:04}")).await?;
                ensure!(visits(clinic, hospital).await?[0] == format!("NEW-{n:04}"));
            }
        }
        anyhow::Ok(())
    };
    serve(REQUESTS_AROUND).await?;
    let leader = fleet.leader().await?;
    leader.kill9()?;
    let (new_leader, served) = tokio::join!(fleet.leader(), serve(REQUESTS_AROUND));
    served.context("while there was no leader")?;
    ensure!(new_leader?.id() != leader.id(), "the killed node is still the leader");
    serve(1).await.context("after the new leader was elected")?;
    // This host is not cached, so the clinic must call the registry. A 404 shows that the registry still answers.
    let (status, _) = clinic.ask("GET /visits", "nobody-yet.example", None, "").await?;
    ensure!(status == 404, "an unknown host got status {status}");
    Ok(())
}
