//! Kills the agent, its PostgreSQL or the registry's leader before and after every step.
//!
//! For each step, each moment (before, after, journaled) and each victim (agent, PostgreSQL, leader), the agent pauses
//! at that moment and the victim gets SIGKILL. Each operation must either complete or be rolled back. A completed
//! operation must have been applied only once. A rolled-back onboarding or a deletion must leave nothing behind.
//!
//! An operation's last step has no failpoint in the agent, because the registry runs that step when it applies the
//! agent's last report. To cover that step, the tests also kill the victim right after the operation ends.

use anyhow::{Context, Result, bail, ensure};
use reeve_client::grpc::reason;
use reeve_client::v1::operation::State;
use reeve_client::v1::{
    CancelOperationRequest, Claim, DeleteTenantRequest, ErrorReason, GetCredentialRequest, GetTenantRequest,
    Operation, ResolveRequest, ScanIsolationRequest, SetAllowlistRequest, Step, claim, step,
};
use reeve_domain::machine::operation::Kind;
use reeve_local::{tenants, until};

use crate::operations::fixture::{AGENT, Case, PausableFleet, TIMEOUT, Victim};

/// The paths in the agent's folder that keep history, and so may still mention a deleted tenant.
const HISTORY_PATHS: [&str; 4] = ["audit", "journal", "records", "postgres.log"];

/// Whether the agent rewrites this file on a timer, rather than in an operation's steps.
fn is_saved_periodically(file: &str) -> bool {
    file.starts_with("integrity.json") || file.contains(".samples")
}

impl PausableFleet {
    /// The files that mention a tenant, except those that are saved on a timer rather than by an operation's steps.
    fn written_by_steps(&self, tenant: &str) -> Result<Vec<String>> {
        let mut files = self.naming(tenant)?;
        files.retain(|file| !is_saved_periodically(file));
        Ok(files)
    }

    /// The files that mention a tenant. Searches `pg_hba.conf` and the agent's folder, but skips `HISTORY_PATHS`.
    fn naming(&self, tenant: &str) -> Result<Vec<String>> {
        let home = self.fleet.dir().join(AGENT);
        let mut left = vec![home.join("pg/pg_hba.conf"), home.join("agent")];
        let mut naming = Vec::new();
        while let Some(path) = left.pop() {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if HISTORY_PATHS.contains(&name.as_ref()) {
                continue;
            }
            if path.is_dir() {
                for entry in std::fs::read_dir(&path)? {
                    left.push(entry?.path());
                }
                continue;
            }
            // A temporary file may be gone by now.
            let bytes = std::fs::read(&path).unwrap_or_default();
            if String::from_utf8_lossy(&bytes).contains(tenant) {
                naming.push(name.into_owned());
            }
        }
        Ok(naming)
    }

    /// Checks that the tenant is complete, and that nothing was applied twice.
    async fn is_whole(&self, ended: &Operation) -> Result<()> {
        let tenant = &ended.tenant_id;
        for step in &ended.steps {
            let proved =
                step.state() == step::State::Done && (step.addressee == "registry" || !step.proof.is_empty());
            ensure!(proved, "{} is {:?}, with the proof {:?}", step.name, step.state(), step.proof);
        }
        let roles = format!("SELECT count(*) FROM pg_roles WHERE left(rolname, 14) = '{tenant}'");
        ensure!(self.ask("postgres", &roles).await? == "5", "roles");
        let book = "SELECT kind || ' ' || count(*) || ' ' || count(DISTINCT number) \
                    FROM _reeve.schema_migrations GROUP BY kind ORDER BY kind";
        let applied = self.ask(tenant, book).await?;
        let first = self.first.get_or_init(|| applied.clone());
        ensure!(
            &applied == first,
            "the migration history is {applied:?}, but the first tenant's is {first:?}"
        );
        let logins = format!(
            "SELECT string_agg(rolname, ' ') FROM pg_roles WHERE left(rolname, 14) = '{tenant}' AND rolcanlogin"
        );
        ensure!(self.ask("postgres", &logins).await? == format!("{tenant}_a"), "logins");
        let files = self.written_by_steps(tenant)?;
        ensure!(files.len() == 3, "{files:?}");
        Ok(())
    }

    /// Checks that nothing of the tenant is left: no role, database, HBA rule, file, claim or secret.
    async fn is_gone(&self, ended: &Operation) -> Result<()> {
        let tenant = &ended.tenant_id;
        let things = format!(
            "SELECT count(*) FROM (SELECT rolname::text AS name FROM pg_roles UNION ALL SELECT datname FROM pg_database \
             UNION ALL SELECT usename FROM pg_stat_activity) AS named WHERE left(name, 14) = '{tenant}'"
        );
        ensure!(self.ask("postgres", &things).await? == "0", "roles, databases or sessions are left");
        let files = self.written_by_steps(tenant)?;
        ensure!(files.is_empty(), "{files:?} still mention the tenant");
        self.gone.lock().unwrap().push(tenant.clone());
        let slug = ended.tenant_slug.clone();
        let domain = format!("{slug}.example");
        for (kind, key) in [(claim::Kind::Slug, slug), (claim::Kind::Domain, domain)] {
            let request =
                ResolveRequest { claim: Some(Claim { kind: kind.into(), key }), ..Default::default() };
            let resolved = self.fleet.api().resolver().resolve(request).await;
            let free = resolved.as_ref().err().and_then(reason) == Some(ErrorReason::TenantNotFound);
            ensure!(free, "the tenant's claim was not released: {resolved:?}");
        }
        let request = GetCredentialRequest { tenant_id: tenant.clone(), ..Default::default() };
        let given = self.service().await?.api().resolver().get_credential(request).await;
        let error_reason = given.as_ref().err().and_then(reason);
        ensure!(
            error_reason == Some(ErrorReason::TenantNotFound),
            "fetching its password gave {error_reason:?}"
        );
        Ok(())
    }
}

/// Checks that the `migrate` and `seed` steps applied their files only once. When a step is sent again, the agent
/// returns the result from its journal. If the agent was killed before it journaled the result, it runs the step again
/// and must find no files left to apply.
fn was_applied_once(ended: &Operation, case: &Case) -> Result<()> {
    let applies = |step: &&Step| ["migrate", "seed"].contains(&step.name.as_str()) && step.attempt == 1;
    for step in ended.steps.iter().filter(applies) {
        let unwritten = (step.name.as_str(), "after", Victim::Agent);
        let was_done = (case.step, case.moment, case.victim) == unwritten;
        let [proof] = &step.proof[..] else {
            bail!("{} must have one proof, but has {:?}", step.name, step.proof);
        };
        ensure!(proof.contains(", 0 ") == was_done, "{}: {proof}", step.name);
    }
    Ok(())
}

fn done_or_undone(ended: &Operation, case: &Case) -> Result<State> {
    match ended.state() {
        State::Done => Ok(State::Done),
        // If PostgreSQL is slow to recover, the onboarding may run out of attempts and be rolled back.
        State::Undone if case.victim == Victim::Postgres => Ok(State::Undone),
        state => bail!("the operation ended as {state:?}: {} {}", ended.reason, ended.detail),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn onboarding_is_atomic_with_a_kill_around_any_step() -> Result<()> {
    let held = PausableFleet::start().await?;
    let cases = Case::forth(Kind::Onboard);
    let mut here = 0;
    for case in &cases {
        here += usize::from(held.onboard(case).await.with_context(|| case.name())?);
    }
    // An operation waits for a killed PostgreSQL to recover, so rollbacks should be rare. Allow a rollback in at most
    // half of the cases that kill PostgreSQL.
    let died = cases.iter().filter(|case| case.victim == Victim::Postgres);
    let least = cases.len() - died.count() / 2;
    ensure!(here >= least, "only {here} of {} tenants were created", cases.len());
    held.has_no_leftovers(here).await?;
    held.fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollback_leaves_nothing_with_a_kill_around_any_step() -> Result<()> {
    let held = PausableFleet::start().await?;
    // Every rollback ends with `create_roles` and `prove_absence`, no matter where it begins. The second loop below
    // tests the cases of these two steps by cancelling the onboarding at different steps.
    let (last, others): (Vec<Case>, Vec<Case>) = Case::back(Kind::Onboard)
        .into_iter()
        .partition(|case| ["create_roles", "prove_absence"].contains(&case.step));
    for case in others {
        held.roll_back(&case).await.with_context(|| case.name())?;
    }
    // Cancel while the agent is paused inside the step. Skip "journaled", because from there the rollback could start
    // before the test has set its failpoint.
    let turns = Case::forth(Kind::Onboard)
        .into_iter()
        .filter(|at| at.victim == Victim::Agent && at.moment != "journaled");
    for (at, case) in turns.zip(last.iter().cycle()) {
        let names = || format!("{}, cancelled {} {}", case.name(), at.moment, at.step);
        held.take_back(&at, case).await.with_context(names)?;
    }
    held.has_no_leftovers(0).await?;
    held.fleet.shutdown().await
}

/// The tenant stays available throughout. After each case, its HBA rules must match the allowlist in the registry, and
/// must not be a mix of old and new rules.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn allowlist_changes_are_atomic_and_scans_change_nothing_with_a_kill_around_any_step() -> Result<()> {
    let held = PausableFleet::start().await?;
    let made = held.ended(&held.create("hue", "ehr").await?.id).await?;
    let tenant = made.tenant_id;
    let mut hba_rules = held.hba_rules(&tenant)?;
    for (i, case) in Case::forth(Kind::Allow).iter().enumerate() {
        let wanted = format!("127.{i}.0.0/16");
        held.hold(case)?;
        let operation = held.allow(&tenant, &wanted).await?;
        held.inject(case).await?;
        let ended = held.ended(&operation.id).await?;
        ensure!(ended.state() == State::Done, "{}: {ended:?}", case.name());
        hba_rules = held.hba_rules(&tenant)?;
        // The first range is for the agent's own login probes.
        let open = ["127.0.0.1/32".to_owned(), wanted.clone()];
        let is_open =
            |cidr: &String| hba_rules.iter().filter(|line| line.contains(cidr.as_str())).count() == 1;
        ensure!(hba_rules.len() == 2 && open.iter().all(is_open), "{}: {hba_rules:?}", case.name());
        ensure!(held.allowlist(&tenant).await? == [wanted], "{}", case.name());
    }
    let before = held.allowlist(&tenant).await?;
    for case in Case::back(Kind::Allow) {
        held.hold(&Case { way: "forward", moment: "before", ..case })?;
        let operation = held.allow(&tenant, "127.99.0.0/16").await?;
        held.is_there().await?;
        held.cancel(&operation.id).await?;
        held.go_on_to(&case)?;
        held.inject(&case).await?;
        let ended = held.ended(&operation.id).await?;
        ensure!(ended.state() == State::Undone, "{}: {ended:?}", case.name());
        ensure!(held.hba_rules(&tenant)? == hba_rules, "{}", case.name());
        ensure!(held.allowlist(&tenant).await? == before, "{}", case.name());
    }
    // Allow this test's address again.
    let operation = held.allow(&tenant, "127.0.0.0/8").await?;
    ensure!(held.ended(&operation.id).await?.state() == State::Done);
    hba_rules = held.hba_rules(&tenant)?;
    for case in Case::forth(Kind::Scan) {
        held.hold(&case)?;
        let operation = held.scan(&tenant).await?;
        held.inject(&case).await?;
        let ended = held.ended(&operation.id).await?;
        ensure!(ended.state() == State::Done, "{}: {ended:?}", case.name());
        ensure!(held.hba_rules(&tenant)? == hba_rules, "{}", case.name());
    }
    held.has_no_leftovers(1).await?;
    held.fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_leaves_nothing_with_a_kill_around_any_step() -> Result<()> {
    let held = PausableFleet::start().await?;
    for case in Case::forth(Kind::Offboard) {
        held.offboard(&case).await.with_context(|| case.name())?;
    }
    held.has_no_leftovers(0).await?;
    held.fleet.shutdown().await
}

impl PausableFleet {
    /// Onboards a tenant, and kills the victim at the case's failpoint. Returns false if the onboarding was rolled
    /// back.
    async fn onboard(&self, case: &Case) -> Result<bool> {
        self.hold(case)?;
        let operation = self.create(&case.slug(), "ehr").await?;
        self.inject(case).await?;
        let ended = self.ended_for_good(&operation.id, case, Kind::Onboard).await?;
        if done_or_undone(&ended, case)? != State::Done {
            return self.is_gone(&ended).await.map(|()| false);
        }
        // `was_applied_once` checks first attempts only, and killing PostgreSQL may make a step's first attempt fail.
        if case.victim != Victim::Postgres {
            was_applied_once(&ended, case)?;
        }
        self.is_whole(&ended).await.map(|()| true)
    }

    /// Checks that a failed migration rolls the onboarding back.
    async fn roll_back(&self, case: &Case) -> Result<()> {
        self.hold(case)?;
        let operation = self.create(&case.slug(), "ehr-broken").await?;
        self.inject(case).await?;
        let ended = self.ended(&operation.id).await?;
        ensure!(ended.state() == State::Undone && ended.reason == "42P01", "{ended:?}");
        self.is_gone(&ended).await
    }

    /// Checks that a cancellation rolls the onboarding back.
    async fn take_back(&self, at: &Case, case: &Case) -> Result<()> {
        self.hold(at)?;
        let operation = self.create(&case.slug(), "ehr").await?;
        self.is_there().await?;
        self.cancel(&operation.id).await?;
        self.go_on_to(case)?;
        self.inject(case).await?;
        let ended = self.ended(&operation.id).await?;
        ensure!(ended.state() == State::Undone && ended.reason == "CANCELLED", "{ended:?}");
        self.is_gone(&ended).await
    }

    /// Waits for the operation to end. If the case's failpoint is the "before" moment of the agent's last step, kills
    /// the victim a second time after the operation ends. The second kill must not change the result.
    async fn ended_for_good(&self, id: &str, case: &Case, kind: Kind) -> Result<Operation> {
        if !case.is_last_of(kind) || case.moment != "before" {
            return self.ended(id).await;
        }
        let finished = tenants::ended(self.fleet.api(), id, TIMEOUT).await?;
        self.kill(case.victim).await?;
        let ended = self.ended(id).await?;
        ensure!(ended == finished, "the kill changed {finished:?} to {ended:?}");
        Ok(ended)
    }

    async fn offboard(&self, case: &Case) -> Result<()> {
        let slug = case.slug();
        let made = self.ended(&self.create(&slug, "ehr").await?.id).await?;
        ensure!(made.state() == State::Done, "{made:?}");
        self.hold(case)?;
        let order = DeleteTenantRequest {
            request_id: reeve_client::request_id(),
            tenant: slug.clone(),
            confirm: slug,
            skip_backup: true,
            ..Default::default()
        };
        let answer = self.fleet.api().tenants().delete_tenant(order).await?.into_inner();
        let operation = answer.operation.context("no operation")?;
        self.inject(case).await?;
        let ended = self.ended_for_good(&operation.id, case, Kind::Offboard).await?;
        ensure!(ended.state() == State::Done, "{ended:?}");
        self.is_gone(&ended).await
    }

    async fn allow(&self, tenant: &str, cidr: &str) -> Result<Operation> {
        let order = SetAllowlistRequest {
            request_id: reeve_client::request_id(),
            tenant: tenant.to_owned(),
            allowlist_cidrs: vec![cidr.to_owned()],
            ..Default::default()
        };
        let answer = self.fleet.api().tenants().set_allowlist(order).await?;
        answer.into_inner().operation.context("no operation")
    }

    async fn scan(&self, tenant: &str) -> Result<Operation> {
        let order = ScanIsolationRequest {
            request_id: reeve_client::request_id(),
            tenant: tenant.to_owned(),
            ..Default::default()
        };
        let answer = self.fleet.api().databases().scan_isolation(order).await?;
        answer.into_inner().operation.context("no operation")
    }

    async fn cancel(&self, operation: &str) -> Result<()> {
        let order = CancelOperationRequest {
            request_id: reeve_client::request_id(),
            operation: operation.to_owned(),
            ..Default::default()
        };
        self.fleet.api().operations().cancel_operation(order).await?;
        Ok(())
    }

    async fn allowlist(&self, tenant: &str) -> Result<Vec<String>> {
        let request = GetTenantRequest { tenant: tenant.to_owned(), ..Default::default() };
        let answer = self.fleet.api().tenants().get_tenant(request).await?;
        let tenant = answer.into_inner().tenant.context("no tenant")?;
        Ok(tenant.allowlist_cidrs)
    }

    /// The tenant's lines in `pg_hba.conf`.
    fn hba_rules(&self, tenant: &str) -> Result<Vec<String>> {
        let lines = std::fs::read_to_string(self.fleet.dir().join(AGENT).join("pg/pg_hba.conf"))?;
        let its = lines.lines().filter(|line| line.starts_with("hostssl") && line.contains(tenant));
        Ok(its.map(str::to_owned).collect())
    }

    /// Checks that the instance has objects only for the tenants that still exist.
    async fn has_no_leftovers(&self, tenants: usize) -> Result<()> {
        let databases = "SELECT count(*) FROM pg_database WHERE datname ~ '^t_'";
        let roles = "SELECT count(*) FROM pg_roles WHERE rolname ~ '^t_'";
        ensure!(self.ask("postgres", databases).await? == tenants.to_string(), "databases");
        ensure!(self.ask("postgres", roles).await? == (5 * tenants).to_string(), "roles");
        let gone = self.gone.lock().unwrap().clone();
        until("removed tenants to disappear from all files", TIMEOUT, async || {
            for tenant in &gone {
                let files = self.naming(tenant)?;
                ensure!(files.is_empty(), "{files:?} still mention {tenant}");
            }
            Ok(Some(()))
        })
        .await
    }
}
