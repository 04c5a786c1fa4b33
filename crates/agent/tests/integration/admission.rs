//! Tests when a tenant can connect to PostgreSQL. That depends on the registry's list of admitted tenants, and on the
//! instance's mode (primary, standby or closed).

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use reeve_agent::credentials::Login;
use reeve_agent::executor::StepExecutor;
use reeve_agent::executor::fence::Fence;
use reeve_agent::executor::journal::Journal;
use reeve_database::identifiers::RoleSuffix;
use reeve_database::isolation::CheckTarget;
use reeve_database::roles::migrator;
use reeve_database::scram::{random_password, verifier};
use reeve_database::tenant::Slot;
use reeve_domain::values::Cidr;
use reeve_host::admission::SessionSweeper;
use reeve_host::hba::access::{Allowlists, Blocked};
use reeve_host::isolation::check;
use reeve_host::members::standbys;
use reeve_host::tasks::Tasks;
use reeve_host::{Host, Mode};
use reeve_local::until;
use reeve_proto::v1::step_report::Outcome;
use sqlx::{AssertSqlSafe, PgConnection};

use crate::allowlist::elsewhere;
use crate::fixture::{FORWARD, FixedCredential, TestInstance, TestTenant, order, perform};

const TIMEOUT: Duration = Duration::from_secs(60);
const NOT_ADMITTED: &str = "28000";

async fn onboard(instance: &TestInstance) -> Result<TestTenant> {
    let files = [("V001__t.sql", "CREATE TABLE t (n int);")];
    let mut tenant = TestTenant::new(instance, "small").with_files(instance, "small", &files);
    tenant.tenant.allowlist = vec![Cidr::parse("127.0.0.2/32")?];
    for step in FORWARD {
        tenant.forward(step).await?;
    }
    Ok(tenant)
}

fn listing(tenants: &[&TestTenant]) -> Allowlists {
    let entry = |one: &&TestTenant| (one.tenant.id.clone(), one.tenant.allowlist.clone());
    tenants.iter().map(entry).collect()
}

/// Connects as the tenant's service does, without a client certificate.
async fn connect(instance: &TestInstance, port: u16, tenant: &TestTenant) -> Result<PgConnection, String> {
    instance.enter_at(port, tenant, &tenant.login, tenant.tenant.id.as_str()).await
}

async fn open(instance: &TestInstance, port: u16, tenant: &TestTenant) -> Result<PgConnection> {
    until("a login", TIMEOUT, async || Ok(connect(instance, port, tenant).await.ok())).await
}

async fn wait_refused(instance: &TestInstance, port: u16, tenant: &TestTenant) -> Result<()> {
    until("a refusal", TIMEOUT, async || {
        let code = connect(instance, port, tenant).await.err();
        Ok((code.as_deref() == Some(NOT_ADMITTED)).then_some(()))
    })
    .await
}

async fn is_alive(session: &mut PgConnection) -> bool {
    sqlx::query("SELECT 1").execute(session).await.is_ok()
}

async fn wait_ended(mut session: PgConnection) -> Result<()> {
    let slept = sqlx::query("SELECT pg_sleep(60)").execute(&mut session).await;
    anyhow::ensure!(slept.is_err(), "the session was not terminated");
    Ok(())
}

async fn assert_no_findings(instance: &TestInstance, tenants: &[&TestTenant]) -> Result<()> {
    let known = listing(tenants).into_keys().collect();
    assert_eq!(check(&instance.host, &instance.allowed(), CheckTarget::All(&known)).await?, []);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_tenant_is_refused_from_every_address_while_its_steps_go_on() -> Result<()> {
    let mut instance = TestInstance::new().await;
    let (mut tenant, other) = (onboard(&instance).await?, onboard(&instance).await?);
    let (local, remote) = (instance.settings.port, elsewhere(instance.settings.port).await);
    let sessions = [open(&instance, local, &tenant).await?, open(&instance, remote, &tenant).await?];
    let mut others = open(&instance, remote, &other).await?;

    let suspended = Blocked { all: false, tenants: [tenant.tenant.id.clone()].into() };
    instance.host.hba().admit(listing(&[&tenant, &other]), suspended)?;
    let mut probe = instance.host.as_tenant(&tenant.tenant.id, RoleSuffix::A, &tenant.login.password).await?;
    assert_eq!(SessionSweeper::default().sweep(&instance.host).await?, 2);
    for session in sessions {
        wait_ended(session).await?;
    }
    assert!(is_alive(&mut others).await && is_alive(&mut probe).await);

    instance.host.hba().admit(listing(&[&other]), Blocked::default())?;
    assert!(
        instance.host.hba().is_blocked(&tenant.tenant.id),
        "a blocked tenant must stay blocked while the registry does not list it"
    );

    // The agent saves the block, so the tenant stays blocked after a restart even without a registry.
    instance.host.supervisor().stop().await?;
    instance.host = Host::start(instance.settings.clone(), Tasks::default()).await?;
    (tenant.host, tenant.hosting) = (instance.host.clone(), instance.host.clone().into());
    tenant.login = Login { slot: Slot::B, password: random_password() };
    tenant.forward("prepare_login").await?;
    tenant.tenant.active_slot = Slot::B;
    for step in ["retire_login", "change_doors", "migrate", "probe", "audit"] {
        tenant.forward(step).await?;
    }
    for port in [local, remote] {
        assert_eq!(connect(&instance, port, &tenant).await.err().as_deref(), Some(NOT_ADMITTED));
    }
    assert_no_findings(&instance, &[&tenant, &other]).await?;

    // In a fenced group, a tenant can still be created and deleted.
    let others = open(&instance, remote, &other).await?;
    let fenced = Blocked { all: true, ..Blocked::default() };
    instance.host.hba().admit(listing(&[&tenant, &other]), fenced)?;
    SessionSweeper::default().sweep(&instance.host).await?;
    wait_ended(others).await?;
    wait_refused(&instance, local, &other).await?;
    onboard(&instance).await?.undo_all().await;

    instance.host.hba().admit(listing(&[&tenant, &other]), Blocked::default())?;
    for port in [local, remote] {
        open(&instance, port, &tenant).await?;
    }
    assert_no_findings(&instance, &[&tenant, &other]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn allowlists_come_from_steps_on_a_primary_and_from_the_registry_on_a_standby() -> Result<()> {
    let instance = TestInstance::new().await;
    let host = &instance.host;
    let (mut tenant, unknown) = (onboard(&instance).await?, onboard(&instance).await?);
    let (local, remote) = (instance.settings.port, elsewhere(instance.settings.port).await);
    let written = host.hba().allowlists();

    // Simulate a late response from the registry. The response has an outdated allowlist, and omits a tenant. A
    // primary ignores the response, even after a short time in `Mode::Closed`.
    tenant.tenant.allowlist = vec![Cidr::parse("192.0.2.0/24")?];
    host.hba().admit(listing(&[&tenant]), Blocked::default())?;
    let session = open(&instance, remote, &tenant).await?;
    host.set_mode(Mode::Closed).await?;
    wait_ended(session).await?;
    wait_refused(&instance, local, &tenant).await?;
    host.set_mode(Mode::Primary).await?;
    assert_eq!(host.hba().allowlists(), written);

    let removed_address = open(&instance, remote, &tenant).await?;
    let removed_tenant = open(&instance, local, &unknown).await?;
    let mut stays = open(&instance, local, &tenant).await?;
    host.set_mode(Mode::Standby).await?;
    assert_eq!(host.hba().allowlists(), listing(&[&tenant]));
    let mut sweeper = SessionSweeper::default();
    sweeper.sweep(host).await?;
    wait_ended(removed_address).await?;
    wait_ended(removed_tenant).await?;
    wait_refused(&instance, remote, &tenant).await?;
    assert!(is_alive(&mut stays).await);

    // Simulate replayed changes: the login is retired, and later gets a new password.
    let role = format!("{}_a", tenant.tenant.id);
    let alter = async |how: &str| {
        host.server().in_one_transaction("postgres", &[format!("ALTER ROLE {role} {how}")]).await
    };
    alter("NOLOGIN").await?;
    sweeper.sweep(host).await?;
    wait_ended(stays).await?;
    alter("LOGIN").await?;
    let old_password = open(&instance, local, &tenant).await?;
    sweeper.sweep(host).await?;
    tenant.login.password = random_password();
    alter(&format!("PASSWORD '{}'", verifier(&tenant.login.password))).await?;
    sweeper.sweep(host).await?;
    wait_ended(old_password).await?;

    // A standby refuses to run the step. After the promotion, the isolation check accepts the replayed password.
    let folder = tempfile::tempdir()?;
    let executor = StepExecutor::new(
        host.clone(),
        Journal::open(folder.path())?,
        Fence::open(folder.path())?,
        tenant.channels(),
        Arc::new(FixedCredential(Login { slot: Slot::A, password: tenant.login.password.clone() })),
        instance.allowed(),
    );
    let refused = perform(&executor, &order(&tenant, (0, "audit"), 1, TIMEOUT)).await?;
    assert_eq!((refused.outcome(), refused.code.as_str()), (Outcome::Retry, "NOT_PRIMARY"));
    host.set_mode(Mode::Primary).await?;
    let checked = perform(&executor, &order(&tenant, (0, "audit"), 2, TIMEOUT)).await?;
    assert_eq!(checked.outcome(), Outcome::Done, "{checked:?}");
    host.hba().admit(Allowlists::new(), Blocked::default())?;
    assert_eq!(host.hba().allowlists(), listing(&[&tenant]));

    host.supervisor().stop().await?;
    host.set_mode(Mode::Closed).await?;
    assert!(!host.hba().file_mentions(&tenant.tenant.id)?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_primary_admits_tenants_before_it_runs_a_step() -> Result<()> {
    let instance = TestInstance::new().await;
    let (host, tenant) = (&instance.host, onboard(&instance).await?);
    host.hba().admit(listing(&[&tenant]), Blocked::default())?;
    for _ in 0..10 {
        host.set_mode(Mode::Standby).await?;
        host.set_mode(Mode::Closed).await?;
        wait_refused(&instance, instance.settings.port, &tenant).await?;
        // A step starts as soon as the mode is `Primary`, and may log in as the tenant's migration role at once.
        let (waiting, id) = (host.clone(), tenant.tenant.id.clone());
        let step = tokio::spawn(async move {
            waiting.wait_until_primary().await;
            anyhow::ensure!(waiting.hba().file_mentions(&id)?, "pg_hba.conf still refuses the tenant");
            drop(migrator::open(waiting.server(), &id).await?);
            Ok(migrator::disable(waiting.server(), &id).await?)
        });
        host.set_mode(Mode::Primary).await?;
        step.await??;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_whose_wait_was_cancelled_does_not_count_as_replicated() -> Result<()> {
    let instance = TestInstance::new().await;
    let host = &instance.host;
    let set_quorum = async |names: &str| {
        let set = format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'");
        sqlx::raw_sql(AssertSqlSafe(set)).execute(host.server()).await?;
        instance.reload().await;
        anyhow::Ok(())
    };
    standbys::wait_for_quorum(host.server()).await?;
    set_quorum("ANY 1 (\"absent\")").await?;

    // Commits start to wait for the standby only after the checkpointer has loaded the new setting. So retry until a
    // commit has to be cancelled.
    let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    until("a cancelled wait", TIMEOUT, async || {
        let change = ["ALTER ROLE ctl_owner CONNECTION LIMIT 7".to_owned()];
        let mut commit = std::pin::pin!(host.server().in_one_transaction("postgres", &change));
        let mut was_cancelled = false;
        loop {
            tokio::select! {
                done = &mut commit => break Ok(done.map(|()| was_cancelled.then_some(()))?),
                () = tokio::time::sleep(Duration::from_millis(20)) => {
                    was_cancelled |= !sqlx::query(cancel).fetch_all(host.server()).await?.is_empty();
                }
            }
        }
    })
    .await?;
    let waited =
        tokio::time::timeout(Duration::from_millis(500), standbys::wait_for_quorum(host.server())).await;
    assert!(waited.is_err(), "{waited:?}");
    set_quorum("").await?;
    Ok(standbys::wait_for_quorum(host.server()).await?)
}
