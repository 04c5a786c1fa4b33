//! An example web service for many hospitals. The request's host name selects the hospital's database.
//!
//! ```text
//! GET  /healthz    liveness
//! GET  /metrics    the client's metrics, including requests whose host and token name different hospitals
//! GET  /visits     the hospital's latest visits
//! POST /visits     {"mrn": "CR-0001", "family_name": "Lê", "given_name": "Lan", "reason": "fever"}
//! ```
//! The service reads these environment variables:
//!
//! - `CLINIC_NODES`: the registry nodes as `host:port`, separated by commas.
//! - `CLINIC_CERT`, `CLINIC_KEY` and `CLINIC_ROOT`: the service's certificate files.
//! - `CLINIC_LISTEN`: the address to listen on.
//! - `CLINIC_ISSUER` and `CLINIC_JWKS` (optional): a token issuer, and the file with its public keys.
//!
//! If an issuer is set, a request may carry a token from that issuer for the audience `clinic`. The token's `tid`
//! claim must then name the same hospital as the request's host name.

use std::{env, fs, sync::Arc};

use axum::{
    Router,
    body::Bytes,
    extract::State,
    response::{IntoResponse, Response},
    routing::get,
};
use http::{StatusCode, header::CONTENT_TYPE};
use prometheus_client::{encoding::text::encode, registry::Registry};
use reeve_client::{
    Error, Fleet, IdentityFiles, Refused, TenantDb, TenantLayer,
    select::Select,
    token::{Issuer, TenantClaim, Tokens},
};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;

type Anything = Box<dyn std::error::Error>;

#[tokio::main]
async fn main() -> Result<(), Anything> {
    let fleet = Fleet::builder().nodes(setting("CLINIC_NODES")?.split(',')).identity(identity()?).build()?;
    let hospitals = Router::new()
        .route("/visits", get(visits).post(add_visit))
        .layer(TenantLayer::new(fleet.clone(), select()?));
    let mut registry = Registry::default();
    fleet.register_metrics(&mut registry);
    // `TenantLayer` applies only to the routes above. The routes below need no tenant.
    let app = hospitals
        .route("/healthz", get(async || "ok"))
        .route("/metrics", get(metrics).with_state(Arc::new(registry)));
    let listen = env::var("CLINIC_LISTEN").unwrap_or_else(|_| "127.0.0.1:8080".to_owned());
    let listener = TcpListener::bind(listen).await?;
    println!("listening on {}", listener.local_addr()?);
    axum::serve(listener, app)
        .with_graceful_shutdown(async {
            // Shut down gracefully on Ctrl-C.
            let _ = tokio::signal::ctrl_c().await;
        })
        .await?;
    fleet.close().await;
    Ok(())
}

fn setting(name: &str) -> Result<String, Anything> {
    env::var(name).map_err(|_| format!("{name} is not set").into())
}

/// The service's certificate files. The client renews them while the service runs.
fn identity() -> Result<IdentityFiles, Anything> {
    let [cert, key, root] = ["CLINIC_CERT", "CLINIC_KEY", "CLINIC_ROOT"].map(setting);
    Ok(IdentityFiles::new(cert?, key?, root?))
}

/// Selects the hospital by host. If the request has a token, the token must name the same hospital.
fn select() -> Result<Select, Anything> {
    let (name, jwks) = match (setting("CLINIC_ISSUER"), setting("CLINIC_JWKS")) {
        (Err(_), Err(_)) => return Ok(Select::domain()),
        // Fail if only one of the two variables is set, instead of silently ignoring tokens.
        (name, jwks) => (name?, jwks?),
    };
    let issuer =
        Issuer { name, audience: "clinic".to_owned(), tenant: TenantClaim::OfIssuer("tid".to_owned()) };
    let tokens = Tokens::default().issuer(issuer, &fs::read_to_string(jwks)?)?;
    Ok(Select::domain().or(Select::token(tokens)))
}

#[derive(Deserialize)]
struct Visit {
    mrn: String,
    family_name: String,
    given_name: String,
    reason: String,
}

async fn visits(db: TenantDb) -> Result<Response, Failed> {
    // Read from the primary, because a visit that the user has just added may not have reached a standby yet.
    let primary = db.write().await?;
    let found: Vec<(String, String)> = sqlx::query_as(
        "SELECT mrn, reason FROM encounter JOIN patient ON patient.id = patient_id ORDER BY encounter.id DESC LIMIT 100",
    )
    .fetch_all(&primary)
    .await?;
    let visits: Vec<Value> =
        found.into_iter().map(|(mrn, reason)| json!({ "mrn": mrn, "reason": reason })).collect();
    Ok(answer(&json!({ "hospital": db.tenant().slug(), "visits": visits })))
}

async fn add_visit(db: TenantDb, body: Bytes) -> Result<Response, Failed> {
    let visit: Visit = serde_json::from_slice(&body).map_err(|_| Failed::Body)?;
    let mut change = db.write().await?.begin().await?;
    let (patient,): (i64,) = sqlx::query_as(
        "INSERT INTO patient (mrn, family_name, given_name, birth_date) VALUES ($1, $2, $3, DATE '1970-01-01')
         ON CONFLICT (mrn) DO UPDATE SET mrn = excluded.mrn RETURNING id",
    )
    .bind(&visit.mrn)
    .bind(&visit.family_name)
    .bind(&visit.given_name)
    .fetch_one(&mut *change)
    .await?;
    sqlx::query("INSERT INTO encounter (patient_id, reason) VALUES ($1, $2)")
        .bind(patient)
        .bind(&visit.reason)
        .execute(&mut *change)
        .await?;
    change.commit().await?;
    Ok((StatusCode::CREATED, answer(&json!({ "hospital": db.tenant().slug() }))).into_response())
}

async fn metrics(State(registry): State<Arc<Registry>>) -> Result<Response, StatusCode> {
    let mut page = String::new();
    encode(&mut page, &registry).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
    // Prometheus chooses its parser by the content type.
    let openmetrics = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    Ok(([(CONTENT_TYPE, openmetrics)], page).into_response())
}

fn answer(value: &Value) -> Response {
    ([(CONTENT_TYPE, "application/json")], value.to_string()).into_response()
}

/// Why a handler failed.
enum Failed {
    Refused(Refused),
    Sql(sqlx::Error),
    Body,
}

impl From<Error> for Failed {
    fn from(error: Error) -> Failed {
        Failed::Refused(error.into())
    }
}

impl From<sqlx::Error> for Failed {
    fn from(error: sqlx::Error) -> Failed {
        Failed::Sql(error)
    }
}

impl IntoResponse for Failed {
    fn into_response(self) -> Response {
        match self {
            Failed::Refused(refused) => refused.into_response(),
            Failed::Body => StatusCode::UNPROCESSABLE_ENTITY.into_response(),
            Failed::Sql(error) => {
                // The error message may contain patient data, so it is neither returned nor logged.
                let code = error.as_database_error().and_then(|error| error.code());
                eprintln!("a query failed: {}", code.as_deref().unwrap_or("PostgreSQL did not answer"));
                StatusCode::INTERNAL_SERVER_ERROR.into_response()
            }
        }
    }
}
