//! Tests that privileges alone keep each tenant in its own database, even when `pg_hba.conf` admits everyone.

use std::process::{Command, Output};

use reeve_agent::checks::isolation::rules::check_tenant;
use reeve_database::provision::CANARY;
use reeve_database::scram::random_password;
use reeve_domain::tenant::isolation::Rule;
use sqlx::{AssertSqlSafe, Connection};

use crate::fixture::{FORBIDDEN, TestInstance, TestTenant, allowed};

async fn run(bench: &TestInstance, database: &str, sql: String) {
    let mut session = bench.host.server().control(database).await.unwrap();
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut session).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn privileges_alone_keep_each_tenant_in_its_own_database() {
    let bench = TestInstance::new().await;
    let (one, other) = (TestTenant::new(&bench, "ehr"), TestTenant::new(&bench, "ehr"));
    for case in [&one, &other] {
        case.onboard().await;
    }
    bench.allow_all_tenants().await;

    let elsewhere = [other.tenant.id.as_str(), "postgres", "template1", CANARY];
    for database in elsewhere {
        let refused = bench.enter(&one, &one.login, database).await.map(drop);
        assert_eq!(refused, Err(FORBIDDEN.to_owned()), "{database}: expected a refusal for lack of CONNECT");
    }
    let refused = bench.enter(&one, &one.login, "template0").await.map(drop);
    assert_eq!(refused, Err("55000".to_owned()), "template0 takes no connections");
    let own = bench.enter(&one, &one.login, one.tenant.id.as_str()).await.unwrap();
    own.close().await.unwrap();

    // Grant each privilege that would break isolation, to show that this test can detect a leak.
    let given = [
        (
            "postgres",
            format!("GRANT CONNECT ON DATABASE {} TO PUBLIC", other.tenant.id),
            other.tenant.id.as_str(),
        ),
        ("postgres", format!("GRANT {} TO {}_a", other.tenant.id, one.tenant.id), other.tenant.id.as_str()),
        ("postgres", "GRANT CONNECT ON DATABASE postgres TO PUBLIC".to_owned(), "postgres"),
    ];
    for (database, does, target) in given {
        run(&bench, database, does.clone()).await;
        let entered = bench.enter(&one, &one.login, target).await;
        assert!(entered.is_ok(), "{does}: {:?}", entered.err());
        run(&bench, database, does.replace("GRANT", "REVOKE").replace(" TO ", " FROM ")).await;
        let refused = bench.enter(&one, &one.login, target).await.map(drop);
        assert_eq!(refused, Err(FORBIDDEN.to_owned()), "after undoing {does}");
    }
}

/// Requests a base backup with a tenant's login. `way` is the value of the `replication` parameter.
fn copy(bench: &TestInstance, case: &TestTenant, way: &str) -> Output {
    let (id, ca) = (&case.tenant.id, bench.settings.tls.ca.display());
    let port = bench.settings.port;
    let from = format!(
        "host=127.0.0.1 port={port} user={id}_a dbname={id} replication={way} sslmode=verify-ca sslrootcert={ca}"
    );
    let mut psql = Command::new("psql");
    psql.args(["-X", "-d", &from, "-c", "BASE_BACKUP (CHECKPOINT 'fast')"]);
    psql.env("PGPASSWORD", case.login.password.as_str()).output().unwrap()
}

/// A tenant must not be able to take a base backup, because the backup holds every tenant's data.
#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_cannot_take_a_base_backup_and_a_login_with_replication_is_reported() {
    let bench = TestInstance::new().await;
    let mut case = TestTenant::onboarded(&bench).await;
    let closed = copy(&bench, &case, "true");
    let stderr = String::from_utf8_lossy(&closed.stderr).into_owned();
    assert!(!closed.status.success() && stderr.contains("pg_hba.conf rejects"), "{stderr}");
    bench.allow_all_tenants().await;
    let refused = || {
        for way in ["true", "database"] {
            let tried = copy(&bench, &case, way);
            let stderr =
                String::from_utf8_lossy(&tried.stderr).to_lowercase().replace("wal sender", "walsender");
            assert!(!tried.status.success() && stderr.contains("to start walsender"), "{way}: {stderr}");
        }
    };
    refused();
    let alter = |attribute| format!("ALTER ROLE {}_a {attribute}", case.tenant.id);
    run(&bench, "postgres", alter("REPLICATION")).await;
    let taken = copy(&bench, &case, "database").stdout.len();
    assert!(taken > 10 << 20, "{taken} bytes: a login with REPLICATION must get the backup");
    let found = check_tenant(&case.hosting, &allowed(), &case.tenant.id).await.unwrap();
    let is_found =
        found.iter().any(|one| one.rule == Rule::Attribute && one.subject.ends_with("_a: REPLICATION"));
    assert!(is_found, "{found:#?}");
    run(&bench, "postgres", alter("NOREPLICATION")).await;
    refused();

    // With a wrong password, refused connections prove nothing about isolation. So the probe must fail.
    case.login.password = random_password();
    let unproved = case.forward("probe").await.unwrap_err();
    assert_eq!(unproved.code(), "28P01", "{unproved}");
}
