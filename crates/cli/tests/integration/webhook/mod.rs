//! A webhook: keeps what it is sent, and may refuse for a while.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::post;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::net::TcpListener;

#[derive(Clone, Default)]
pub struct Heard {
    alerts: Arc<Mutex<Vec<Told>>>,
    refuses: Arc<AtomicBool>,
    refused: Arc<AtomicBool>,
}

/// One alert of one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Told {
    pub kind: String,
    pub subject: String,
    pub status: String,
    pub starts_at: String,
}

impl Heard {
    pub fn all(&self) -> Vec<Told> {
        self.alerts.lock().clone()
    }

    /// The statuses that were told of a kind, in order; what was said twice counts once.
    pub fn of(&self, kind: &str) -> Vec<String> {
        let all = self.all().into_iter().filter(|told| told.kind == kind);
        let mut said: Vec<String> = all.map(|told| told.status).collect();
        said.dedup();
        said
    }

    pub fn refuse(&self, refuses: bool) {
        self.refuses.store(refuses, Ordering::SeqCst);
    }

    /// Whether it ever did.
    pub fn has_refused(&self) -> bool {
        self.refused.load(Ordering::SeqCst)
    }
}

/// Listens; where, and what it hears.
pub async fn listen() -> Result<(String, Heard)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/alerts", listener.local_addr()?);
    let heard = Heard::default();
    let app = Router::new()
        .route("/alerts", post(receive))
        .with_state(heard.clone());
    tokio::spawn(axum::serve(listener, app).into_future());
    Ok((url, heard))
}

async fn receive(State(heard): State<Heard>, body: String) -> StatusCode {
    let message: Value = serde_json::from_str(&body).unwrap_or_default();
    let Some(alerts) = message["alerts"].as_array() else {
        return StatusCode::BAD_REQUEST;
    };
    if heard.refuses.load(Ordering::SeqCst) {
        heard.refused.store(true, Ordering::SeqCst);
        return StatusCode::SERVICE_UNAVAILABLE;
    }
    heard.alerts.lock().extend(alerts.iter().map(told));
    StatusCode::OK
}

fn told(alert: &Value) -> Told {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    Told {
        kind: text(&alert["labels"]["alertname"]),
        subject: text(&alert["labels"]["subject"]),
        status: text(&alert["status"]),
        starts_at: text(&alert["startsAt"]),
    }
}
