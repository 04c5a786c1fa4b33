//! CLI cases that need setup: oversized input, stale changes, fields that no command sends, and dry runs.

use std::io::{Read, Write};
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, ensure};
use prost::Message;
use reeve_client::request_id;
use reeve_client::v1::claim::Kind;
use reeve_client::v1::{
    BatchResolveRequest, Claim, GetTenantRequest, ListTenantsRequest, SuspendTenantRequest, Tenant,
    UpdateTenantRequest,
};
use reeve_invalid_input::fixture::TestFleet;

use crate::cli::{CONFLICT, CliCase, CliRunner, USAGE, row, shown, words};
use crate::generated::{UNKNOWN_FIELD, text_field};
use crate::rewriting_proxy::{ExtraFields, RewritingProxy};
use crate::{ChangeDetector, Tally, note};

/// A list length that exceeds the limit of every list in these cases.
const BATCH: usize = 10_000;
/// The size of one long argument. Linux limits an argument to 128 KiB, so the test needs several arguments to exceed
/// the request limit of 1 MiB.
const WORD_BYTES: usize = 100_000;
const WORDS: usize = 11;

const LIST: &str = "/reeve.v1.TenantService/ListTenants";
const SUSPEND: &str = "/reeve.v1.TenantService/SuspendTenant";
const RESOLVE: &str = "/reeve.v1.ResolverService/Resolve";
const RESOLVE_MANY: &str = "/reeve.v1.ResolverService/BatchResolve";

/// The commands to run with `--dry-run`, each with an output format.
const TRIED: [(&str, &str); 23] = [
    ("tenant create da-nang --region vn --channel ehr", "table"),
    ("tenant set cho-ray --display-name x", "json"),
    ("tenant allowlist cho-ray 10.0.0.0/8", "yaml"),
    ("tenant suspend cho-ray --reason x", "env"),
    ("tenant resume hue", "wide"),
    ("tenant delete cho-ray --confirm cho-ray", "table"),
    ("tenant delete cho-ray --confirm cho-ray --no-wait", "json"),
    ("op limits --per-server 4", "table"),
    ("group fence vn-1 --confirm vn-1", "env"),
    ("group unfence vn-1", "json"),
    ("group config set vn-1 work_mem=8MB", "table"),
    ("group config unset vn-1 work_mem", "json"),
    ("group restart vn-1", "yaml"),
    ("region create us", "yaml"),
    ("isolation scan cho-ray bach-mai", "table"),
    ("isolation scan --all", "jsonl"),
    ("secret rotate cho-ray --leaked", "wide"),
    ("alert test --note x", "json"),
    ("principal revoke spiffe://hospital/svc/ehr --confirm spiffe://hospital/svc/ehr", "table"),
    ("cluster remove-node 1 --confirm hospital/1", "yaml"),
    ("cluster transfer-leader", "env"),
    ("cluster add-node --dir n9 --api n9.example:7400 --peer n9.example:7401", "json"),
    ("cluster join-token --role auditor --name quynh", "table"),
];

pub async fn play(program: &CliRunner<'_>, watch: &mut ChangeDetector, tally: &mut Tally) -> Result<()> {
    for (name, row) in much() {
        let ran = program.run(&row.words)?;
        note(watch, tally, name, row.faults(&ran), &shown(&ran)).await?;
    }
    for (name, row, more) in unsaid(program.world).await? {
        let between = RewritingProxy::start(program.world, more).await?;
        let ran = program.run_at(&between.address, &row.words)?;
        note(watch, tally, name, row.faults(&ran), &shown(&ran)).await?;
    }
    for (words, form) in TRIED {
        let ran = program
            .run(&self::words(&words.split(' ').chain(["--dry-run", "-o", form]).collect::<Vec<_>>()))?;
        let name = format!("reeve {words} --dry-run -o {form}");
        note(watch, tally, &name, untrue(&ran, form), &shown(&ran)).await?;
    }
    let (row, ran) = stale(program, watch).await?;
    note(watch, tally, "a tenant that changed during the prompt", row.faults(&ran), &shown(&ran)).await
}

fn much() -> [(&'static str, CliCase); 2] {
    let labels: Vec<String> =
        (0..WORDS).map(|i| format!("--label=k{i}={}", "x".repeat(WORD_BYTES))).collect();
    let ranges: Vec<String> = (0..BATCH).map(|i| format!("10.{}.{}.0/24", i / 256, i % 256)).collect();
    let with = |first: &[&str], more: &[String], expected_text: &[&'static str]| {
        let all: Vec<&str> = first.iter().copied().chain(more.iter().map(String::as_str)).collect();
        row(&all, USAGE, expected_text)
    };
    [
        (
            "labels that exceed the request size limit",
            with(
                &["tenant", "create", "da-nang", "--region", "vn", "--channel", "ehr"],
                &labels,
                &["request: ", "limits.request_bytes", "BAD_FIELD"],
            ),
        ),
        (
            "ten thousand ranges",
            with(&["tenant", "allowlist", "cho-ray"], &ranges, &["cidrs: ", "BAD_FIELD"]),
        ),
    ]
}

/// Cases in which `RewritingProxy` makes the CLI's request invalid. No CLI argument can produce these requests: the
/// CLI chooses page tokens and etags itself, resolves one claim at a time, and sends no unknown fields.
async fn unsaid(world: &TestFleet) -> Result<[(&'static str, CliCase, ExtraFields); 4]> {
    let mut tenants = world.api()?.tenants();
    let first = ListTenantsRequest { page_size: 1, ..Default::default() };
    let first = tenants.list_tenants(first).await?.into_inner();
    let next = ListTenantsRequest { page_token: first.next_page_token, ..Default::default() };
    let other = GetTenantRequest { tenant: "bach-mai".to_owned(), ..Default::default() };
    let other = tenants.get_tenant(other).await?.into_inner().tenant;
    let other = SuspendTenantRequest { etag: other.context("no tenant")?.etag, ..Default::default() };
    let claim = Claim { kind: Kind::Slug.into(), key: "cho-ray".to_owned() };
    // The CLI sends one claim of its own, so the request has `BATCH` claims in total.
    let many = BatchResolveRequest { claims: vec![claim; BATCH - 1], ..Default::default() };
    let more = |call, into, fields| ExtraFields { call, into, fields };
    let suspend = ["tenant", "suspend", "cho-ray"];
    Ok([
        (
            "a page token of another query",
            row(&["tenant", "ls", "--region", "vn"], USAGE, &["page_token: ", "BAD_FIELD"]),
            more(LIST, LIST, next.encode_to_vec()),
        ),
        (
            "a batch of ten thousand claims",
            row(&["resolve", "cho-ray"], USAGE, &["claims: ", "BAD_FIELD"]),
            more(RESOLVE, RESOLVE_MANY, many.encode_to_vec()),
        ),
        (
            "an etag of another tenant",
            row(&suspend, CONFLICT, &["was not suspended", "field: etag", "ETAG_MISMATCH"]),
            more(SUSPEND, SUSPEND, other.encode_to_vec()),
        ),
        (
            "an unknown field",
            row(&suspend, USAGE, &["5000: ", "UNKNOWN_FIELD"]),
            more(SUSPEND, SUSPEND, text_field(UNKNOWN_FIELD, b"x")),
        ),
    ])
}

/// Checks the output of a dry run. In every format, the output must state that nothing was changed.
fn untrue(ran: &Output, form: &str) -> Vec<String> {
    let output = String::from_utf8_lossy(&ran.stdout);
    let expected_text = match form {
        "json" => "\"dry_run\": true",
        "jsonl" => "\"dry_run\":true",
        "yaml" => "dry_run: true",
        "env" => "DRY_RUN=true",
        _ => "; nothing was changed",
    };
    let mut faults = Vec::new();
    if ran.status.code() != Some(0) {
        faults.push(format!("it exits with {:?}", ran.status.code()));
    }
    if !output.contains(expected_text) || !output.contains("would") && !output.contains("WOULD") {
        faults.push(format!("its stdout lacks {expected_text:?}: {output}"));
    }
    faults
}

/// Changes a tenant while `tenant delete` waits for the user to type its name.
async fn stale(program: &CliRunner<'_>, watch: &mut ChangeDetector) -> Result<(CliCase, Output)> {
    let row = row(
        &["tenant", "delete", "bach-mai"],
        CONFLICT,
        &["field: etag", "ETAG_MISMATCH", "bach-mai was not deleted"],
    );
    let line = program.line(&row.words);
    let mut typing = Command::new("script")
        .args(["--quiet", "--return", "--command", &line, "/dev/null"])
        .envs(program.environment())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .context("starting `script`, which gives the command a terminal")?;
    let mut screen = typing.stdout.take().context("no stdout")?;
    let mut seen = Vec::new();
    let mut letter = [0];
    while !seen.ends_with(b"Type bach-mai to continue: ") {
        ensure!(screen.read(&mut letter)? == 1, "{}", String::from_utf8_lossy(&seen));
        seen.push(letter[0]);
    }
    let change = UpdateTenantRequest {
        request_id: request_id(),
        tenant: Some(Tenant {
            slug: "bach-mai".to_owned(),
            display_name: "Bach Mai".to_owned(),
            ..Default::default()
        }),
        update_mask: vec!["display_name".to_owned()],
        ..Default::default()
    };
    program.world.fleet.api().tenants().update_tenant(change).await?;
    watch.forget().await?;
    typing.stdin.take().context("no stdin")?.write_all(b"bach-mai\n")?;
    let mut output = Vec::new();
    screen.read_to_end(&mut output)?;
    let status = typing.wait()?;
    // A terminal merges stdout and stderr, and echoes the input.
    let output = String::from_utf8_lossy(&output).replace("\r\n", "\n");
    Ok((row, Output { status, stdout: Vec::new(), stderr: output.into_bytes() }))
}
