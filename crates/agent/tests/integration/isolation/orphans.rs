//! Tests that the agent removes a deleted tenant's leftovers completely or not at all, and leaves renamed objects
//! alone.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use reeve_agent::credentials::{CredentialSelector, CredentialSource, Login};
use reeve_agent::executor::StepExecutor;
use reeve_agent::executor::fence::Fence;
use reeve_agent::executor::journal::Journal;
use reeve_database::identifiers::RoleSuffix;
use reeve_database::isolation::CheckTarget;
use reeve_domain::TenantId;
use reeve_host::isolation::check;

use crate::fixture::{TestInstance, TestTenant, allowed, order, perform};

/// A registry that knows of no tenant.
struct EmptyRegistry;

#[tonic::async_trait]
impl CredentialSource for EmptyRegistry {
    async fn is_gone(&self, _: &TenantId) -> Result<bool, String> {
        Ok(true)
    }

    async fn fetch(&self, _: &TenantId, _: CredentialSelector) -> Result<Login, String> {
        Err("there is none".to_owned())
    }
}

async fn run(bench: &TestInstance, database: &str, sql: String) {
    let mut session = bench.host.server().control(database).await.unwrap();
    sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&mut session).await.unwrap();
}

/// Runs a counting query in one database.
async fn count(bench: &TestInstance, database: &str, of: &'static str, like: &str) -> i64 {
    let mut session = bench.host.server().control(database).await.unwrap();
    let counting = sqlx::query_scalar(of).bind(like);
    counting.fetch_one(&mut session).await.unwrap()
}

const ROLES: &str = "SELECT count(*) FROM pg_roles WHERE rolname LIKE $1 || '%'";
const DATABASES: &str = "SELECT count(*) FROM pg_database WHERE datname = $1";
const OWNED: &str = "SELECT count(*) FROM pg_class WHERE pg_get_userbyid(relowner) = $1";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offboarding_keeps_the_data_of_a_renamed_database() {
    let bench = TestInstance::new().await;
    let case = TestTenant::onboarded(&bench).await;
    let id = case.tenant.id.clone();
    let (name, owner) = (id.as_str(), format!("{id}_ddl"));
    let kept = count(&bench, name, OWNED, &owner).await;
    assert!(kept > 0, "the tenant must have tables");
    let rename = format!("ALTER DATABASE {name} RENAME TO kept");
    run(&bench, "postgres", rename).await;
    for step in ["close_doors", "drop_database"] {
        case.forward(step).await.unwrap();
    }
    for _ in 0..2 {
        let refused = case.forward("drop_roles").await.unwrap_err();
        assert_eq!((refused.code(), refused.is_permanent()), ("OWNS", true));
        assert_eq!(count(&bench, "kept", OWNED, &owner).await, kept);
        assert_eq!(count(&bench, "postgres", ROLES, name).await, 5);
    }
    // An operator reassigns the objects, and runs `reeve op retry`.
    run(&bench, "kept", format!("REASSIGN OWNED BY {owner} TO ctl_owner")).await;
    case.forward("drop_roles").await.unwrap();
    assert_eq!(count(&bench, "kept", OWNED, "ctl_owner").await, kept);
    assert_eq!(count(&bench, "postgres", ROLES, name).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leftovers_are_kept_while_a_tenant_role_owns_objects_in_another_database() {
    let bench = TestInstance::new().await;
    let case = TestTenant::onboarded(&bench).await;
    let folder = tempfile::tempdir().unwrap();
    let executor = StepExecutor::new(
        bench.host.clone(),
        Journal::open(folder.path()).unwrap(),
        Fence::open(folder.path()).unwrap(),
        case.channels(),
        Arc::new(EmptyRegistry),
        allowed(),
    );
    let id = case.tenant.id.clone();
    let (name, owner) = (id.as_str(), format!("{id}_ddl"));
    let kept = count(&bench, name, OWNED, &owner).await;
    assert!(kept > 0, "the tenant must have tables");

    // An operator renames the tenant's database to keep its data, and then creates a new database with the old name.
    run(&bench, "postgres", format!("ALTER DATABASE {name} RENAME TO kept")).await;
    run(&bench, "postgres", format!("CREATE DATABASE {name} OWNER {owner}")).await;
    for why in ["objects in database kept", "database kept, objects in database kept"] {
        let refused = executor.reap(&id).await.unwrap_err();
        assert_eq!(refused.code(), "OWNS");
        assert_eq!(refused.to_string(), format!("its roles own objects outside its database: {why}"));
        assert_eq!(count(&bench, "kept", OWNED, &owner).await, kept, "the kept tables still exist");
        assert_eq!(count(&bench, "postgres", ROLES, name).await, 5);
        assert_eq!(count(&bench, "postgres", DATABASES, name).await, 1);
        assert!(bench.host.hba().allowlist_of(&id).is_some(), "the removal must not have started");
        run(&bench, "postgres", format!("ALTER DATABASE kept OWNER TO {owner}")).await;
    }

    // Once the kept database has another owner, the privileges that remain in it do not block the removal.
    run(&bench, "postgres", "ALTER DATABASE kept OWNER TO ctl_owner".to_owned()).await;
    run(&bench, "kept", format!("REASSIGN OWNED BY {owner} TO ctl_owner")).await;
    executor.reap(&id).await.unwrap();
    assert_eq!(count(&bench, "postgres", ROLES, name).await, 0);
    assert_eq!(count(&bench, "postgres", DATABASES, name).await, 0);
    assert_eq!(count(&bench, "kept", OWNED, "ctl_owner").await, kept, "the kept tables still exist");

    // Simulate restoring an old copy of the agent's disk. The agent's files again contain the tenant's HBA rules, and
    // a login whose role no longer exists.
    let host = &bench.host;
    let reported = async || {
        let none = BTreeSet::new();
        let found = check(host, &allowed(), CheckTarget::All(&none)).await.unwrap();
        let its = found.into_iter().filter(|found| found.tenant.as_ref() == Some(&id));
        its.map(|found| found.subject).collect::<Vec<String>>()
    };
    let expected = format!("nobody's HBA rules or login of {id}, in the agent's own files");
    host.desired_logins().allow(&id, RoleSuffix::B, "its verifier").unwrap();
    assert_eq!(reported().await, [expected.as_str()]);
    host.hba().set_allowlist(&id, Some(vec![])).await.unwrap();
    assert_eq!(reported().await, [expected.as_str()]);
    executor.reap(&id).await.unwrap();
    assert_eq!(reported().await, [] as [&str; 0]);
    assert!(host.hba().allowlist_of(&id).is_none() && host.desired_logins().checksums().is_empty());

    // The agent records the tenant as deleted only after `prove_absence`. After `drop_roles` it merely forgets the
    // tenant, because that step also runs when a tenant moves to another group.
    for (step, is_gone) in [((2, "drop_roles"), None), ((3, "prove_absence"), Some(&true))] {
        let request = order(&case, step, 1, Duration::from_secs(30));
        let reported = perform(&executor, &request).await.unwrap();
        assert!(reported.error.is_empty(), "{reported:?}");
        assert_eq!(executor.ordered().get(&id), is_gone, "{}", step.1);
    }
}
