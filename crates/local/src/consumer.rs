//! A test consumer of change streams. It applies events to an in-memory copy of the rows, as
//! `docs/reference/change-events.md` specifies, and records each event that contradicts that copy.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Map, Value};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// An HTTP sink on loopback. Dropping it closes its port.
pub struct Consumer {
    url: String,
    received: Arc<Mutex<Received>>,
    _server: JoinSet<()>,
}

/// How a [`Consumer`] treats requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Behaviour {
    #[default]
    Store,
    /// Responds with 503, and stores nothing.
    Refuse,
    /// Stores the events and closes the connection without a response, like a sink that is killed at that moment.
    StoreAndCrash,
}

/// What a [`Consumer`] has received so far.
#[derive(Default)]
pub struct Received {
    pub behaviour: Behaviour,
    /// Each tenant's replica, keyed by tenant ID. A tenant must not have more than one stream to this consumer.
    pub replicas: BTreeMap<String, Replica>,
    /// The headers and the body of the last request. Header names are in lower case.
    pub last_request: (BTreeMap<String, String>, Vec<u8>),
}

/// One tenant's rows, rebuilt from the events of the tenant's stream.
#[derive(Clone, Debug, Default)]
pub struct Replica {
    /// The rows, indexed by `schema.table` and then by row key. Rows that have no key are all stored under `null`.
    tables: BTreeMap<String, BTreeMap<String, Vec<Value>>>,
    /// Whether the replica has received a complete snapshot, and no `gap` event since then.
    pub is_complete: bool,
    /// The tables whose snapshot is being sent again. The events `table_snapshot_begin` and `table_snapshot_end`
    /// update only this set, never the rows. That way the tests show that a consumer gets the correct rows even if it
    /// ignores these two events, as a consumer written for release 0.2 does.
    pub outdated: BTreeSet<String>,
    /// Every event, without duplicates.
    pub events: Vec<Value>,
    pub duplicates: u64,
    /// Faults of the stream: events that are out of order or contradict the rows.
    pub errors: Vec<String>,
    seen: HashSet<String>,
    last_id: String,
}

impl Consumer {
    pub async fn start() -> Result<Consumer> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}/changes", listener.local_addr()?);
        let (received, mut server) = (Arc::new(Mutex::new(Received::default())), JoinSet::new());
        let shared = received.clone();
        server.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((socket, _)) = listener.accept().await {
                connections.spawn(serve(socket, shared.clone()));
            }
        });
        Ok(Consumer { url, received, _server: server })
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    pub fn set(&self, behaviour: Behaviour) {
        self.received().behaviour = behaviour;
    }

    /// Locks the received data. Requests wait while the guard is held.
    pub fn received(&self) -> MutexGuard<'_, Received> {
        self.received.lock()
    }

    /// A copy of a tenant's replica.
    pub fn replica(&self, tenant_id: &str) -> Replica {
        self.received().replicas.get(tenant_id).cloned().unwrap_or_default()
    }
}

async fn serve(socket: TcpStream, received: Arc<Mutex<Received>>) -> Result<()> {
    let mut socket = BufReader::new(socket);
    loop {
        let mut headers = BTreeMap::new();
        loop {
            let mut line = String::new();
            ensure!(socket.read_line(&mut line).await? > 0, "the connection is closed");
            if line.trim().is_empty() {
                break;
            }
            if let Some((name, value)) = line.split_once(':') {
                headers.insert(name.to_lowercase(), value.trim().to_owned());
            }
        }
        let mut body = vec![0; headers.get("content-length").context("no length")?.parse()?];
        socket.read_exact(&mut body).await?;
        let behaviour = received.lock().take(headers, body)?;
        let status = match behaviour {
            Behaviour::Store => "200 OK",
            Behaviour::Refuse => "503 Service Unavailable",
            Behaviour::StoreAndCrash => return Ok(()),
        };
        let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
        socket.write_all(response.as_bytes()).await?;
    }
}

impl Received {
    fn take(&mut self, headers: BTreeMap<String, String>, body: Vec<u8>) -> Result<Behaviour> {
        if self.behaviour != Behaviour::Refuse {
            for event in serde_json::from_slice::<Vec<Value>>(&body)? {
                let tenant = text(&event["tenant_id"]).to_owned();
                self.replicas.entry(tenant).or_default().apply(event);
            }
        }
        self.last_request = (headers, body);
        Ok(self.behaviour)
    }
}

impl Replica {
    /// Applies the stream's next event, which may be a duplicate.
    pub fn apply(&mut self, event: Value) {
        let id = text(&event["id"]).to_owned();
        if !self.seen.insert(id.clone()) {
            self.duplicates += 1;
            return;
        }
        let applied = match id > self.last_id {
            true if event["op"] == "m" => self.follow(&event),
            true => self.change(&event),
            false => Err(anyhow::anyhow!("the event is out of order: it came after {}", self.last_id)),
        };
        if let Err(error) = applied {
            self.errors.push(format!("{error}: {event}"));
        }
        self.last_id = id;
        self.events.push(event);
    }

    /// The streamed tables, as `schema.table`.
    pub fn tables(&self) -> Vec<String> {
        self.tables.keys().cloned().collect()
    }

    /// A table's rows, in no particular order.
    pub fn rows(&self, table: &str) -> Vec<Value> {
        let by_key = self.tables.get(table).into_iter().flat_map(BTreeMap::values);
        by_key.flatten().cloned().collect()
    }

    /// The received events of the given kind, such as `gap` or `snapshot_begin`.
    pub fn announced(&self, kind: &str) -> Vec<&Value> {
        self.events.iter().filter(|event| event["event"] == kind).collect()
    }

    fn follow(&mut self, event: &Value) -> Result<()> {
        match text(&event["event"]) {
            "gap" => self.is_complete = false,
            "snapshot_begin" => {
                (self.is_complete, self.tables) = (false, BTreeMap::new());
                self.outdated.clear();
            }
            "table_snapshot_begin" => drop(self.outdated.insert(name(&event["table"]))),
            "table_snapshot_end" => {
                ensure!(self.outdated.remove(&name(&event["table"])), "no snapshot of this table began")
            }
            "end" => {}
            "snapshot_end" => self.is_complete = true,
            "table" | "schema_change" => {
                let (old, new) = (&event["old_table"], &event["table"]);
                self.outdated.remove(&name(old));
                let mut rows = self.tables.remove(&name(old)).unwrap_or_default();
                let Some(columns) = new["columns"].as_array().filter(|_| new["not_streamed"].is_null())
                else {
                    return Ok(());
                };
                for row in rows.values_mut().flatten() {
                    let names = columns.iter().map(|column| text(&column["name"]));
                    let kept: Map<_, _> = names.map(|name| (name.to_owned(), row[name].clone())).collect();
                    *row = Value::Object(kept);
                }
                self.tables.insert(name(new), rows);
            }
            _ => bail!("the event is of an unknown kind"),
        }
        Ok(())
    }

    fn change(&mut self, event: &Value) -> Result<()> {
        let op = text(&event["op"]);
        ensure!(
            self.is_complete == (op != "r") || self.outdated.contains(&name(&event["source"])),
            "a snapshot row came after the snapshot's end, or a change came before the snapshot's end"
        );
        let table = self.tables.get_mut(&name(&event["source"]));
        let table = table.context("the event's table was not announced")?;
        let (key, has_key) = (event["key"].to_string(), !event["key"].is_null());
        let mut after = event["after"].clone();
        for column in event["unchanged"].as_array().into_iter().flatten().map(text) {
            let from = event.get("old_key").map_or(key.clone(), Value::to_string);
            let old = table.get(&from).and_then(|rows| rows.first());
            after[column] = old.context("the row's unchanged values are unknown")?[column].clone();
        }
        if op == "t" {
            table.clear();
            return Ok(());
        }
        let rows = table.entry(key).or_default();
        if op == "u" || op == "d" {
            let found = rows.iter().position(|row| has_key || *row == event["before"]);
            rows.swap_remove(found.context("the event's row does not exist")?);
        }
        if op != "d" {
            ensure!(!has_key || rows.is_empty(), "the event's row exists already");
            rows.push(after);
        }
        Ok(())
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn name(table: &Value) -> String {
    format!("{}.{}", text(&table["schema"]), text(&table["table"]))
}
