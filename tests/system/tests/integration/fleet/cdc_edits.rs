//! Tests `reeve cdc set`, dry runs and a stream's final event, against real PostgreSQL and HTTP sinks.

use anyhow::{Context, Result, ensure};
use reeve_local::consumer::{Consumer, Replica};
use reeve_local::until;
use reeve_storage::webhook;
use serde_json::Value;

use crate::backups::fixture::{GROUP, TIMEOUT, small_fleet};
use crate::fixtures::leak_scan;
use crate::migrations::fixture::Channel;

const SCHEMA: &str = "CREATE TABLE visit (id int PRIMARY KEY, patient text, note text);
    CREATE TABLE invoice (id int PRIMARY KEY, patient text);";
const ROWS: &str = "INSERT INTO visit VALUES (1, 'An', 'flu'); INSERT INTO invoice VALUES (1, 'An')";
const TOKEN: &str = "token-of-the-sink";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edited_stream_keeps_its_position_and_pseudonyms() -> Result<()> {
    let fleet = small_fleet().start().await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", SCHEMA)]).await?;
    app.onboard("vn", &["hue"]).await?;
    app.sql("hue", ROWS).await?;
    let (sink, files) = (Consumer::start().await?, tempfile::tempdir()?);
    let file = |name: &str, text: &str| -> Result<String> {
        let path = files.path().join(name);
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    };
    let rules = |note: &str| {
        let columns = "id = \"keep\"\npatient = \"hash\"";
        let text =
            format!("[tables.\"public.invoice\"]\n{columns}\n[tables.\"public.visit\"]\n{columns}\n{note}");
        file("rules.toml", &text)
    };
    let (mask, token) = (rules("note = \"null\"")?, file("token", &format!("{TOKEN}\r\n"))?);
    let create = format!("cdc create hue --to {} --tables visit --mask {mask}", sink.url());
    let created = json(&app, &format!("{create} --bearer-token-file {token}"))?;
    let (tenant, first_secret) = (text(&created["tenant_id"])?, text(&created["signing_secret"])?);
    let has = async |what: &str, holds: &dyn Fn(&Replica) -> bool| {
        until(what, TIMEOUT, async || Ok(Some(sink.replica(tenant)).filter(|found| holds(found)))).await
    };
    let visits = has("the snapshot", &|found| found.is_complete).await?.rows("public.visit");
    let pseudonym = visits[0]["patient"].clone();
    ensure!(pseudonym.is_string() && pseudonym != "An", "{visits:?}");
    ensure!(sink.received().last_request.0["authorization"] == format!("Bearer {TOKEN}"));

    // A refused edit changes nothing. If the same command also has `--rotate-secret`, the secret is not rotated.
    app.expect("cdc set hue --add-tables invoice", 2, &["masked stream"])?;
    app.expect("cdc set hue --remove-tables visit", 2, &["no table would be left"])?;
    let set = format!("cdc set hue --add-tables invoice --mask {}", rules("")?);
    let refused = app.expect(&format!("{set} --rotate-secret"), 4, &["was not edited", "note"])?;
    ensure!(!refused.contains("whsec_"));
    let status = json(&app, "cdc status hue")?;
    ensure!(status["table_count"] == 1 && status["overlap_end_time"] == "", "{status}");

    rules("note = \"null\"")?;
    app.expect(&set, 0, &["public.invoice, public.visit (masked)"])?;
    let found = has("the added table", &|found| found.announced("table_snapshot_end").len() == 1).await?;
    ensure!(found.rows("public.invoice")[0]["patient"] == pseudonym);
    ensure!(snapshot_rows(&found, "visit") == 1, "an unchanged table was sent again");

    // The agent validates an edit even while the stream is paused.
    app.expect("cdc pause hue", 0, &[])?;
    app.expect(&format!("cdc edit hue --mask {}", rules("note = \"keep\"")?), 0, &["paused"])?;
    app.expect("cdc resume hue", 0, &[])?;
    let found = has("the changed table", &|found| found.announced("table_snapshot_end").len() == 2).await?;
    let visit = &found.rows("public.visit")[0];
    ensure!(visit["note"] == "flu" && visit["patient"] == pseudonym, "{visit}");
    ensure!(snapshot_rows(&found, "invoice") == 1, "an unchanged table was sent again");

    app.expect("cdc set hue --remove-tables invoice", 0, &[])?;
    let found = has("the removed table", &|found| found.tables() == ["public.visit"]).await?;
    ensure!(found.errors.is_empty() && found.announced("gap").is_empty(), "{:?}", found.errors);

    let rotated = json(&app, "cdc set hue --rotate-secret")?;
    let second_secret = text(&rotated["signing_secret"])?;
    app.expect("cdc status hue", 0, &["also signs until", "bearer token"])?;
    is_signed_with(&app, &sink, &[first_secret, second_secret]).await?;
    let rotated = json(&app, "cdc set hue --rotate-secret --overlap 0")?;
    let third_secret = text(&rotated["signing_secret"])?;
    is_signed_with(&app, &sink, &[third_secret]).await?;

    let other = Consumer::start().await?;
    let set = format!("cdc set hue --to {}", other.url());
    app.expect(&set, 2, &["another host"])?;
    app.expect(&format!("{set} --no-credentials"), 0, &["reeve cdc resnapshot"])?;
    is_signed_with(&app, &other, &[third_secret]).await?;
    ensure!(!other.received().last_request.0.contains_key("authorization"));
    ensure!(snapshot_rows(&other.replica(tenant), "visit") == 0);
    ensure!(json(&app, "cdc status hue")?["generation"] == 1);

    let mut secrets = leak_scan::Secrets::default();
    for secret in [TOKEN, first_secret, second_secret, third_secret] {
        secrets.add("a secret of the sink", secret.as_bytes(), &[])?;
    }
    secrets.verify(&leak_scan::written(fleet.dir())?)?;
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ending_stream_sends_a_last_event_and_dry_runs_show_the_effect_on_streams() -> Result<()> {
    let fleet = small_fleet().regions(["vn", "eu"]).start().await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", SCHEMA)]).await?;
    let beta = Channel::new(&fleet, "beta", &[("1_init.sql", SCHEMA)]).await?;
    app.onboard("vn", &["hue", "vinh"]).await?;
    let (shared, own) = (Consumer::start().await?, Consumer::start().await?);
    let channel = json(&app, &format!("cdc create --channel app --to {}", shared.url()))?;
    let hue = json(&app, "cdc status hue")?;
    let vinh = json(&app, &format!("cdc create vinh --to {}", own.url()))?;

    let set = format!("cdc set {} --tables", text(&channel["id"])?);
    app.expect(&format!("{set} visits"), 4, &["was not edited", "visits"])?;
    app.expect(&format!("{set} visit"), 0, &["public.visit"])?;
    app.expect("cdc set hue --all-tables", 2, &["belongs to the channel's stream"])?;

    let id = text(&hue["id"])?;
    app.push(&[("2_paid.sql", "ALTER TABLE invoice ADD paid bool;")])?;
    app.expect("backup policy --every off", 0, &[])?;
    fleet.add_backup_stores(0).await?;
    app.expect("tenant set hue --allow-region eu", 0, &[])?;
    app.expect("group config set eu-1 wal_level=logical", 0, &[])?;
    app.eventually("cdc status hue", |status| status["state"] == "streaming").await?;
    app.eventually(&format!("cdc status {}", text(&vinh["id"])?), |status| status["state"] == "streaming")
        .await?;
    for (command, effect) in [
        ("tenant move hue --to eu-1", "would continue without a gap"),
        ("group drain vn-1 --to eu-1", "would continue without a gap"),
        ("tenant migrate hue", "would send a table again if a migration rewrites"),
        ("rollout start app", "would send a table again if a migration rewrites"),
        ("tenant set-channel hue beta", "would send a last event"),
        ("tenant delete hue --confirm hue", "would send a last event"),
    ] {
        let (_, shown) = app.admin.code_and_output(&format!("{command} --dry-run -o json"))?;
        ensure!(shown.contains(id) && shown.contains(effect), "{command}: {shown}");
        ensure!(!shown.contains("wal_level"), "{command}: {shown}");
    }

    app.expect("tenant set-channel hue beta", 0, &[])?;
    app.expect("tenant delete vinh --confirm vinh --no-backup --accept-data-loss", 0, &[])?;
    for (sink, stream, reason) in
        [(&shared, &hue, "left_channel"), (&shared, &vinh, "tenant_deleted"), (&own, &vinh, "tenant_deleted")]
    {
        let tenant = text(&stream["tenant_id"])?;
        let replica = until(reason, TIMEOUT, async || {
            Ok(Some(sink.replica(tenant)).filter(|found| !found.announced("end").is_empty()))
        });
        let replica = replica.await?;
        let last = replica.events.last().context("no event")?;
        ensure!(last["event"] == "end" && last["reason"] == reason, "{last}");
        ensure!(replica.errors.is_empty(), "{:?}", replica.errors);
    }
    until("the last events to be recorded", TIMEOUT, async || {
        let audit = app.expect("audit tail --limit 200 -o json", 0, &[])?;
        let slots = "SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'logical'";
        let slots = fleet.postgres(GROUP)?.ask("postgres", slots).await?;
        Ok((audit.matches("sent its last event").count() == 3 && slots == "0").then_some(()))
    })
    .await?;
    app.expect("tenant set-channel hue app", 0, &["outbox"])?;
    drop((app, beta));
    fleet.shutdown().await
}

fn json(app: &Channel<'_>, command: &str) -> Result<Value> {
    app.admin.json(command, 0)
}

fn text(value: &Value) -> Result<&str> {
    value.as_str().filter(|text| !text.is_empty()).context("a field is missing")
}

fn snapshot_rows(replica: &Replica, table: &str) -> usize {
    let events = replica.events.iter();
    events.filter(|event| event["op"] == "r" && event["source"]["table"] == table).count()
}

/// Writes rows until the sink gets a request that is signed with exactly these secrets.
async fn is_signed_with(app: &Channel<'_>, sink: &Consumer, secrets: &[&str]) -> Result<()> {
    until("the signatures", TIMEOUT, async || {
        app.sql("hue", "INSERT INTO visit SELECT max(id) + 1 FROM visit").await?;
        let (headers, body) = sink.received().last_request.clone();
        let Some(signatures) = headers.get("webhook-signature") else {
            return Ok(None);
        };
        let mut expected = Vec::new();
        for secret in secrets {
            let key = webhook::secret_key(secret).context("the secret is malformed")?;
            expected.push(webhook::sign(
                &key,
                &headers["webhook-id"],
                headers["webhook-timestamp"].parse()?,
                &body,
            ));
        }
        let mut found: Vec<&str> = signatures.split(' ').collect();
        expected.sort();
        found.sort_unstable();
        Ok((found == expected).then_some(()))
    })
    .await
}
