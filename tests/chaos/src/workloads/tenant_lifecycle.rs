//! Creates, suspends, resumes and deletes tenants while services resolve and write.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::{
    Claim, DeleteTenantRequest, ErrorReason, FenceGroupRequest, ReadLevel, ResolveRequest,
    ResumeTenantRequest, SuspendTenantRequest, UnfenceGroupRequest, claim, operation, read_level,
};
use reeve_client::{
    Access, Selector,
    grpc::{Api, reason},
};
use reeve_local::{Fleet, Node, tenants, until};
use sqlx::Connection;
use sqlx::postgres::{PgConnectOptions, PgConnection};
use tonic::{Code, Request, Status};

use crate::cluster::{CHANNEL, REGIONS};
use crate::history::{Call, Fence, Level, Outcome, Recorder, ResolveRecord, TenantAction};

/// The timeout of one attempt. One attempt can outlast an election, and `TRIES_MAX` attempts can outlast any injected
/// fault.
const TRY_TIMEOUT: Duration = Duration::from_secs(10);
const TRIES_MAX: usize = 12;
const OPERATION_TIMEOUT: Duration = Duration::from_secs(90);

/// Drives one tenant through its lifecycle, using any available node.
pub struct TenantLifecycle<'a> {
    pub api: &'a Api,
    pub recorder: &'a Recorder,
    pub slug: String,
    pub region: &'static str,
}

impl<'a> TenantLifecycle<'a> {
    /// Prepares the lifecycle of a client's `n`-th tenant. `teller` is the client's name. Tenants are assigned to
    /// regions in round-robin order.
    pub fn new(api: &'a Api, recorder: &'a Recorder, teller: &str, n: usize) -> TenantLifecycle<'a> {
        TenantLifecycle { api, recorder, slug: format!("{teller}-{n}"), region: REGIONS[n % REGIONS.len()] }
    }

    pub fn domain(&self) -> String {
        domain(&self.slug)
    }

    /// Creates the tenant. Once the request is acknowledged, repeats the request and checks that the registry returns
    /// the same operation.
    pub async fn create(&self) -> Result<()> {
        let order = tenants::order(&self.slug, &self.domain(), self.region, CHANNEL);
        let send = || async {
            let answer = self.api.tenants().create_tenant(patiently(order.clone())).await?.into_inner();
            Ok(answer.operation.unwrap_or_default())
        };
        let answered = with_retries(send).await;
        let outcome =
            self.note(TenantAction::Create, &order.request_id, answered.map(|op| (op.tenant_id, op.id)));
        let Outcome::Acked { operation, .. } = outcome else {
            return Ok(());
        };
        let again = with_retries(send).await.context("repeating the request")?;
        ensure!(again.id == operation, "one request created two operations, {operation} and {}", again.id);
        self.end(&operation).await
    }

    /// Suspends and resumes the tenant.
    pub async fn pause(&self) -> Result<()> {
        let tenant = self.slug.clone();
        let order = SuspendTenantRequest { request_id: new_id(), tenant, ..Default::default() };
        let send = || async {
            let answer = self.api.tenants().suspend_tenant(patiently(order.clone())).await?.into_inner();
            Ok((answer.tenant.unwrap_or_default().id, String::new()))
        };
        self.note(TenantAction::Suspend, &order.request_id, with_retries(send).await);

        let order =
            ResumeTenantRequest { request_id: new_id(), tenant: self.slug.clone(), ..Default::default() };
        let send = || async {
            let answer = self.api.tenants().resume_tenant(patiently(order.clone())).await?.into_inner();
            Ok((answer.tenant.unwrap_or_default().id, String::new()))
        };
        self.note(TenantAction::Resume, &order.request_id, with_retries(send).await);
        Ok(())
    }

    /// Deletes the tenant.
    pub async fn delete(&self) -> Result<()> {
        let order = DeleteTenantRequest {
            request_id: new_id(),
            tenant: self.slug.clone(),
            confirm: self.slug.clone(),
            skip_backup: true,
            ..Default::default()
        };
        let send = || async {
            let answer = self.api.tenants().delete_tenant(patiently(order.clone())).await?.into_inner();
            Ok(answer.operation.unwrap_or_default())
        };
        let answered = with_retries(send).await.map(|op| (op.tenant_id, op.id));
        match self.note(TenantAction::Delete, &order.request_id, answered) {
            Outcome::Acked { operation, .. } => self.end(&operation).await,
            _ => Ok(()),
        }
    }

    async fn end(&self, operation: &str) -> Result<()> {
        let ended = tenants::ended(self.api, operation, OPERATION_TIMEOUT).await?;
        let is_done = ended.state() == operation::State::Done;
        ensure!(is_done, "{} of {} ended {:?}: {}", operation, self.slug, ended.state(), ended.detail);
        Ok(())
    }

    fn note(
        &self,
        wanted: TenantAction,
        request_id: &str,
        answered: Result<(String, String), Status>,
    ) -> Outcome {
        let outcome = match answered {
            Ok((tenant, operation)) => Outcome::Acked { tenant, operation },
            Err(status) if is_transient(&status) => Outcome::Unknown,
            Err(status) => Outcome::Refused(status.to_string()),
        };
        let call = Call {
            wanted,
            slug: self.slug.clone(),
            request_id: request_id.to_owned(),
            outcome: outcome.clone(),
        };
        self.recorder.with(|history| history.calls.push(call));
        outcome
    }
}

/// A tenant's domain.
pub fn domain(slug: &str) -> String {
    format!("{slug}.example")
}

/// Writes and reads in one tenant's database until `is_over` is set, and counts the rounds in `served`. Any error is
/// fatal.
pub async fn serve(
    service: &reeve_client::Fleet,
    slug: &str,
    is_over: &AtomicBool,
    served: &AtomicU64,
) -> Result<()> {
    tenants::wait_resolved(service, &domain(slug)).await?;
    while !is_over.load(Ordering::Relaxed) {
        let resolution = service.resolve(&Selector::domain(&domain(slug))?).await?;
        let pool = service.pool(&resolution, Access::Write).await?;
        sqlx::query("INSERT INTO note (hospital, text) VALUES ($1, 'seen')")
            .bind(slug)
            .execute(&pool)
            .await?;
        let strangers: i64 = sqlx::query_scalar("SELECT count(*) FROM note WHERE hospital <> $1")
            .bind(slug)
            .fetch_one(&pool)
            .await?;
        ensure!(strangers == 0, "{slug} has {strangers} rows of other tenants");
        served.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

/// Retries a request until it is acknowledged or definitely refused.
async fn with_retries<T, F: Future<Output = Result<T, Status>>>(send: impl Fn() -> F) -> Result<T, Status> {
    let mut last = Status::unavailable("never sent");
    for _ in 0..TRIES_MAX {
        match send().await {
            Err(status) if is_transient(&status) => last = status,
            answered => return answered,
        }
    }
    Err(last)
}

fn is_transient(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unknown
            | Code::ResourceExhausted
    )
}

fn patiently<T>(order: T) -> Request<T> {
    let mut request = Request::new(order);
    request.set_timeout(TRY_TIMEOUT);
    request
}

fn new_id() -> String {
    uuid::Uuid::new_v4().to_string()
}

/// Resolves tenants on one node, at each read level in turn, and records the hosts in the responses.
pub async fn ask(
    node: &Node,
    recorder: &Recorder,
    slugs: &[String],
    group: &str,
    goes_on: &AtomicBool,
) -> Result<()> {
    let levels = [Level::Linearizable, Level::Bounded, Level::Stale];
    for (slug, level) in slugs.iter().cycle().zip(levels.iter().cycle()) {
        if !goes_on.load(Ordering::Relaxed) {
            break;
        }
        let claim = Claim { kind: claim::Kind::Domain.into(), key: domain(slug) };
        let requested_at = recorder.now();
        let read = Some(ReadLevel { level: wire(*level) });
        let request = ResolveRequest { claim: Some(claim), read, ..Default::default() };
        let reply = node.api().resolver().resolve(request).await;
        let answered = recorder.now();
        let (revision, hosts, found) = match reply.map(|answer| answer.into_inner()) {
            Ok(answer) => {
                let resolution = answer.resolution.context("an answer without a resolution")?;
                let hosts =
                    resolution.write.iter().map(|host| format!("{}:{}", host.host, host.port)).collect();
                (answer.freshness.map(|freshness| freshness.revision), hosts, resolution.group)
            }
            // The tenants in `slugs` stop serving only while their group is fenced. Record the refusal as a response
            // without hosts.
            Err(status) if reason(&status) == Some(ErrorReason::TenantNotServing) => {
                (None, Vec::new(), group.to_owned())
            }
            Err(status) => return Err(status).context(format!("resolving {slug}")),
        };
        let answer = ResolveRecord {
            node: node.id(),
            level: *level,
            requested_at,
            answered,
            revision,
            group: found,
            hosts,
        };
        recorder.with(|history| history.answers.push(answer));
    }
    Ok(())
}

/// Fences a group, and waits until the registry nodes return no hosts for it and PostgreSQL refuses `login`. Then
/// unfences the group, waits until every node returns the hosts again, and checks that `login` succeeds. `login` must
/// belong to a tenant in the group.
pub async fn fence_for_a_while(
    fleet: &Fleet,
    recorder: &Recorder,
    group: &str,
    login: &PgConnectOptions,
) -> Result<()> {
    answers_after(recorder, group, |answer| !answer.hosts.is_empty()).await?;
    let order = FenceGroupRequest {
        request_id: new_id(),
        group: group.to_owned(),
        reason: "a test".into(),
        confirm: group.to_owned(),
        ..Default::default()
    };
    let fenced = fleet.api().groups().fence_group(order).await?.into_inner().group.context("no group")?;
    let raised = recorder.now();
    recorder.with(|history| {
        history.fences.push(Fence {
            group: group.to_owned(),
            raised,
            raised_at_revision: fenced.mod_revision,
            lowered: None,
            lowered_at_revision: None,
        });
    });
    answers_after(recorder, group, |answer| answer.hosts.is_empty()).await?;
    until("PostgreSQL to refuse a login", OPERATION_TIMEOUT, async || {
        match PgConnection::connect_with(login).await {
            Ok(_) => Ok(None),
            Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some("28000") => Ok(Some(())),
            Err(error) => Err(error.into()),
        }
    })
    .await?;
    let lowering = recorder.now();
    let order = UnfenceGroupRequest {
        request_id: new_id(),
        group: group.to_owned(),
        reason: "a test".into(),
        ..Default::default()
    };
    let open = fleet.api().groups().unfence_group(order).await?.into_inner().group.context("no group")?;
    recorder.with(|history| {
        if let Some(fence) = history.fences.last_mut() {
            (fence.lowered, fence.lowered_at_revision) = (Some(lowering), Some(open.mod_revision));
        }
    });
    answers_after(recorder, group, |answer| !answer.hosts.is_empty()).await?;
    Ok(PgConnection::connect_with(login).await?.close().await?)
}

/// Waits until every node has sent several more responses for `group` that match `wanted`.
async fn answers_after(
    recorder: &Recorder,
    group: &str,
    wanted: impl Fn(&ResolveRecord) -> bool,
) -> Result<()> {
    const EACH: usize = 6;
    let from = recorder.with(|history| history.answers.len());
    until("responses from every node", OPERATION_TIMEOUT, async || {
        let counts = recorder.with(|history| {
            let new =
                history.answers.iter().skip(from).filter(|answer| answer.group == group && wanted(answer));
            new.fold([0usize; 8], |mut counts, answer| {
                counts[usize::try_from(answer.node).unwrap_or_default() % 8] += 1;
                counts
            })
        });
        Ok((counts.iter().filter(|count| **count >= EACH).count() >= 3).then_some(()))
    })
    .await
}

fn wire(level: Level) -> Option<read_level::Level> {
    match level {
        Level::Linearizable => Some(read_level::Level::Linearizable(Default::default())),
        Level::Bounded => None,
        Level::Stale => Some(read_level::Level::Stale(Default::default())),
    }
}
