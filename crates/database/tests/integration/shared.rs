//! Tests for shared servers: marker roles, a second cluster, admission by `CONNECT`, and the lock that only one agent
//! may hold.

use std::collections::BTreeMap;

use reeve_database::acting::{Lock, NOT_PRIMARY, READ_ONLY};
use reeve_database::backup::side::SideDatabase;
use reeve_database::identifiers::Ident;
use reeve_database::logins::{reader, roles as personal};
use reeve_database::provision::{self, tenant_roles};
use reeve_database::roles::{self, expiring, migrator};
use reeve_database::shared::{self, CLAIMED, FOREIGN};
use reeve_database::tenant::Slot;
use reeve_database::{Error, Server, admission, backup};
use reeve_domain::TenantId;
use reeve_domain::access::database_login::Access;
use zeroize::Zeroizing;

use crate::fixture::{ADMIN, Account, CLUSTER, GROUP, Postgres, run, spec};
use crate::logins::wanted;

/// The state of the built-in databases, and of the objects that `foreign_objects_are_never_changed` creates.
const FOREIGN_STATE: &str = "SELECT concat(datname, datdba, datacl, datallowconn, shobj_description(oid, 'pg_database')) \
        FROM pg_database WHERE datname ~ '^(postgres|template|t_00000000000[12])' \
    UNION ALL SELECT concat(r, shobj_description(oid, 'pg_authid'), ARRAY(SELECT member FROM pg_auth_members WHERE roleid = r.oid)) \
        FROM pg_authid r WHERE rolname ~ '^t_00000000000[12]' ORDER BY 1";

#[tokio::test]
async fn features_work_for_a_superuser_on_a_shared_server_and_change_no_foreign_object() {
    let postgres = &Postgres::start(Account::SharedSuperuser).await;
    foreign_objects_are_never_changed(postgres).await;
    crate::logins::a_login_works_until_it_is_disabled(postgres).await;
    crate::logins::a_read_only_login_cannot_write(postgres).await;
    crate::provision::a_new_tenant_is_isolated_and_can_be_dropped_completely(postgres).await;
    crate::migrations::files_are_applied_or_refused_with_the_reason(postgres).await;
    crate::backup::a_dump_loads_with_the_same_rows_and_definitions(postgres).await;
    crate::backup::row_security_never_hides_rows_from_a_dump(postgres).await;
    let mut operator = postgres.operator.control("postgres").await.unwrap();
    let is_open = "SELECT has_database_privilege('public', 'postgres', 'CONNECT')::text";
    assert_eq!(run(&mut operator, is_open).await.unwrap(), ["true"]);
}

#[tokio::test]
async fn an_ordinary_account_changes_no_foreign_object() {
    foreign_objects_are_never_changed(&Postgres::start(Account::Ordinary).await).await;
}

/// Foreign objects are databases and roles that do not belong to this Reeve cluster. The test creates them with
/// Reeve's PostgreSQL account, so PostgreSQL would let that account change them. Only Reeve's own check protects them.
async fn foreign_objects_are_never_changed(postgres: &Postgres) {
    let server = &postgres.server;
    let (one, two) = (spec(TenantId::from_random(1)), spec(TenantId::from_random(2)));
    let (side, login) = (format!("{}_old_0123456789abcdef", one.id), format!("{}_rw000000000001", one.id));
    let mut account = server.control("postgres").await.unwrap();
    for object in [
        format!("DATABASE {}", one.id),
        format!("DATABASE {side}"),
        format!("ROLE {login} LOGIN"),
        format!("ROLE {}_mig LOGIN", two.id),
    ] {
        run(&mut account, &format!("CREATE {object}")).await.unwrap();
    }
    let mut operator = postgres.operator.control("postgres").await.unwrap();
    let before = run(&mut operator, FOREIGN_STATE).await.unwrap();

    let verifier = reeve_database::scram::verifier("unused");
    let kept = SideDatabase::new(server, &one.id, &side).unwrap();
    let (personal_role, ..) = Ident::parse_login(&login).unwrap();
    let attempts = [
        provision::create_database(server, &one, false).await.map(drop),
        provision::drop_database(server, &one.id).await,
        server.control(one.id.as_str()).await.map(drop),
        roles::admit_dump(server, one.id.as_str()).await,
        admission::set(server, &one.id, true).await.map(drop),
        kept.remove().await,
        kept.mark_ready().await,
        expiring::disable(server, &personal_role, 0).await,
        tenant_roles::create(server, &two, Slot::A, &verifier).await,
        migrator::disable(server, &two.id).await,
    ];
    for (index, attempt) in attempts.into_iter().enumerate() {
        let error = attempt.unwrap_err();
        assert_eq!(error.code(), FOREIGN, "attempt {index}: {error}");
        assert!(error.to_string().contains("t_00000000000"), "{error}");
    }
    // Foreign objects count as absent, so an operation that failed on them can be rolled back.
    assert!(!provision::exists(server, &one.id).await.unwrap());
    assert!(!admission::set(server, &one.id, false).await.unwrap());
    SideDatabase::drop_all(server, &one.id, false).await.unwrap();
    for id in [&one.id, &two.id] {
        assert_eq!(tenant_roles::remove(server, id).await.unwrap(), 0);
    }
    assert!(personal::all(server).await.unwrap().is_empty());
    assert!(shared::tenants(server).await.unwrap().is_empty());
    assert_eq!(run(&mut operator, FOREIGN_STATE).await.unwrap(), before);
}

#[tokio::test]
async fn a_handle_to_a_copy_shares_no_session_with_the_original() {
    let (first, second) =
        tokio::join!(Postgres::start(Account::Ordinary), Postgres::start(Account::Ordinary));
    let address = second.server.connector();
    let copy = first.server.copy_at(address.transport.clone(), address.port);
    for server in [&first.server, &copy, &first.server] {
        for handle in [server, &server.observer()] {
            let port: i32 = sqlx::query_scalar("SELECT inet_server_port()").fetch_one(handle).await.unwrap();
            assert_eq!(port, i32::from(server.connector().port));
        }
    }
}

#[tokio::test]
async fn clusters_share_a_server_with_the_same_or_different_accounts() {
    let postgres = Postgres::start(Account::Ordinary).await;
    let (first, tenant) = (&postgres.server, postgres.tenant_with_patient().await);
    let id = &tenant.spec.id;
    let mut first_session = first.control("postgres").await.unwrap();
    let other_account = postgres.account("other", "").await;
    for (account, cluster) in [(first, "second"), (&other_account, "third")] {
        let other = account.shared_as(cluster, GROUP);
        shared::claim(&other).await.unwrap();
        let _lock = Lock::take(&other, 9).await.unwrap();
        assert_ne!(other.shadow_id(), first.shadow_id());
        let own = postgres.tenant_on(&other, TenantId::from_random(rand::random())).await;
        postgres.tenant_on(&other, other.shadow_id()).await;
        assert_eq!(shared::tenants(&other).await.unwrap(), [own.spec.id.clone()].into());
        assert_eq!(admission::all(&other).await.unwrap(), [(own.spec.id.clone(), true)].into());
        assert_eq!(code(provision::drop_database(&other, id).await), FOREIGN);
        assert_eq!(code(migrator::open(&other, id).await), FOREIGN);
        assert_eq!(tenant_roles::remove(&other, id).await.unwrap(), 0);
        assert_eq!(code(postgres.log_in(&own.login(), &own.password, id.as_str()).await), "42501");
    }
    run(&mut first_session, "SELECT ''").await.unwrap();
    assert_eq!(shared::tenants(first).await.unwrap(), [id.clone()].into());
    assert_eq!(backup::schema_of(first, id.as_str()).await.unwrap().0, 1);

    shared::claim(first).await.unwrap();
    assert_eq!(code(shared::claim(&first.shared_as(CLUSTER, "another")).await), CLAIMED);
    assert_eq!(code(shared::check_claim(&other_account.shared_as(CLUSTER, GROUP)).await), "ACCOUNT");
    let late = first.shared_as("fourth", GROUP);
    assert!(shared::has_claim(first).await.unwrap() && !shared::has_claim(&late).await.unwrap());
    for role in late.control_roles() {
        postgres.as_operator(&format!("CREATE ROLE {role}")).await;
        assert_eq!(code(shared::claim(&late).await), FOREIGN, "{role}");
        postgres.as_operator(&format!("DROP ROLE {role}")).await;
    }
}

#[tokio::test]
async fn only_an_admitted_tenant_connects_and_only_to_its_live_database() {
    let postgres = Postgres::start(Account::Ordinary).await;
    let (server, tenant) = (&postgres.server, postgres.tenant_with_patient().await);
    let (id, live) = (&tenant.spec.id, tenant.database());
    let read_only = wanted(&tenant, Access::ReadOnly);
    let can_connect = async |database: &str| {
        let mut results = Vec::new();
        for role in [&tenant.login(), &read_only.role] {
            let opened = postgres.log_in(role, &tenant.password, database).await;
            results.push(opened.map_err(|error| assert_eq!(error.code(), "42501")).is_ok());
        }
        assert_eq!(results[0], results[1]);
        results[0]
    };

    assert!(admission::set(server, id, false).await.unwrap());
    assert!(!admission::set(server, id, false).await.unwrap());
    // The tenant is not admitted, so it cannot connect. The following operations must still work, and must not admit
    // the tenant.
    let mut admin = server.control(live).await.unwrap();
    let statements = reader::setup(server, &mut admin, id, false).await.unwrap();
    server.in_one_transaction(live, &statements.unwrap()).await.unwrap();
    drop(admin);
    personal::enable(server, &read_only).await.unwrap();
    provision::create_database(server, &tenant.spec, true).await.unwrap();
    postgres.migrate(&tenant, "V002__ward", "CREATE TABLE ward ();").await.unwrap();
    assert_eq!(backup::schema_of(server, live).await.unwrap().0, 2);
    assert!(!can_connect(live).await);
    assert_eq!(admission::all(server).await.unwrap(), BTreeMap::from([(id.clone(), false)]));
    assert_eq!(code(postgres.log_in(&tenant.login(), "wrong", live).await), "28P01");

    for (is_open, digit) in [(false, 1), (true, 2)] {
        assert_eq!(admission::set(server, id, is_open).await.unwrap(), is_open);
        let (new, old) = (format!("{id}_new_{digit:016}"), format!("{id}_old_{digit:016}"));
        let side = SideDatabase::new(server, id, &new).unwrap();
        side.create(&tenant.spec).await.unwrap();
        side.drop_login().await.unwrap();
        assert!(!can_connect(&new).await);
        let mut swap = vec![
            format!(
                "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE starts_with(datname, '{id}')"
            ),
            format!("ALTER DATABASE {live} RENAME TO {old}"),
            format!("ALTER DATABASE {new} RENAME TO {live}"),
        ];
        swap.extend(admission::copy_statements(server, id, live, &new).await.unwrap());
        server.in_one_transaction("postgres", &swap).await.unwrap();
        assert_eq!([can_connect(live).await, can_connect(&old).await], [is_open, false]);
        migrator::open(server, id).await.unwrap();
    }

    // Closing the database fails if the tenant can still connect through a grant that Reeve cannot revoke.
    let detour = format!("CREATE ROLE detour ROLE {id}_a; GRANT CONNECT ON DATABASE {id} TO detour");
    postgres.as_operator(&detour).await;
    assert_eq!(code(admission::set(server, id, false).await), "ADMISSION");
}

#[tokio::test]
async fn large_objects_and_default_privileges_in_other_databases_do_not_block_dropping_a_tenant() {
    let postgres = Postgres::start(Account::Ordinary).await;
    let (server, tenant) = (&postgres.server, postgres.tenant_with_patient().await);
    let (id, login) = (&tenant.spec.id, wanted(&tenant, Access::ReadWrite));
    personal::enable(server, &login).await.unwrap();
    postgres.as_operator("SELECT lo_create(1)::text").await;
    for role in [&tenant.login(), &login.role] {
        let mut session = postgres.log_in(role, &tenant.password, "postgres").await.unwrap();
        let leave = "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC; SELECT lo_create(0)::text";
        run(&mut session, leave).await.unwrap();
    }
    // A personal login that owns a database cannot be removed, because REASSIGN OWNED would give that database to the
    // tenant.
    let personal_role = login.role.as_str();
    postgres.as_operator(&format!("CREATE DATABASE copy OWNER {personal_role}")).await;
    expiring::disable(server, &login.role, 0).await.unwrap();
    let role = personal::all(server).await.unwrap().remove(0);
    let error = personal::remove(server, &role).await.unwrap_err();
    assert!(error.to_string().contains("owns a database"), "{error}");
    postgres.as_operator("DROP DATABASE copy").await;
    personal::remove(server, &role).await.unwrap();

    provision::drop_database(server, id).await.unwrap();
    postgres
        .as_operator(&format!("CREATE TABLE public.kept (); ALTER TABLE public.kept OWNER TO {id}_ddl"))
        .await;
    assert_eq!(code(tenant_roles::remove(server, id).await), "OWNS");
    postgres.as_operator("DROP TABLE public.kept").await;
    tenant_roles::remove(server, id).await.unwrap();
    assert!(tenant_roles::existing(server, id).await.unwrap().is_empty());
    let mut operator = postgres.operator.control("postgres").await.unwrap();
    let left = run(&mut operator, "SELECT oid::text FROM pg_largeobject_metadata").await;
    assert_eq!(left.unwrap(), ["1"]);
}

#[tokio::test]
async fn the_lock_goes_to_the_agent_with_the_higher_epoch_and_the_former_holder_cannot_write() {
    let postgres = Postgres::start(Account::Ordinary).await;
    let (first, tenant) = (&postgres.server, postgres.tenant_with_patient().await);
    let (id, change) = (&tenant.spec.id, ["CREATE ROLE passing", "DROP ROLE passing"].map(str::to_owned));
    let agent = async || {
        let server = Server::measure(first.connector().clone()).await;
        server.unwrap().shared_as(CLUSTER, GROUP)
    };
    let lock = Lock::take(first, 5).await.unwrap();
    lock.check().await.unwrap();
    let mut former = [
        first.control("postgres").await.unwrap(),
        first.control(id.as_str()).await.unwrap(),
        migrator::open(first, id).await.unwrap(),
        backup::dump_session(first, id.as_str()).await.unwrap(),
    ];
    let unshared = Server::measure(first.connector().clone()).await.unwrap();
    let mut spared = [
        first.observer().control("postgres").await.unwrap(),
        unshared.control("postgres").await.unwrap(),
        postgres.application(&tenant).await,
    ];

    let second = agent().await;
    assert_eq!(code(Lock::take(&second, 4).await), NOT_PRIMARY);
    lock.check().await.unwrap();
    assert_eq!(code(second.control("postgres").await), NOT_PRIMARY);
    let second_lock = Lock::take(&second, 6).await.unwrap();
    for session in &mut former {
        assert!(run(session, "SELECT ''").await.is_err());
    }
    for session in &mut spared {
        run(session, "SELECT ''").await.unwrap();
    }
    // The first agent has not noticed yet that it lost the lock.
    let error = first.in_one_transaction("postgres", &change).await.unwrap_err();
    assert_eq!((error.code(), error.is_permanent()), (NOT_PRIMARY, false));
    assert_eq!(code(lock.check().await), NOT_PRIMARY);
    assert!(provision::exists(&first.observer(), id).await.unwrap());

    // A restarted agent takes the lock with the same epoch, and then takes it once more. Dropping the earlier `Lock`
    // value must not release the newer lock.
    let third = agent().await;
    let earlier = Lock::take(&third, 6).await.unwrap();
    assert!(second_lock.check().await.is_err());
    let third_lock = Lock::take(&third, 6).await.unwrap();
    drop(earlier);
    third.in_one_transaction("postgres", &change).await.unwrap();

    // After a burst of work, an idle agent keeps only a few connections open.
    let busy = |server: Server| async move {
        sqlx::query("SELECT pg_sleep(0.2)").execute(&server).await.unwrap();
    };
    futures::future::join_all((0..12).map(|n| busy([third.clone(), third.observer()][n % 2].clone()))).await;
    drop((spared, second, unshared));
    first.observer().close_idle_sessions();
    let mut operator = postgres.operator.control("postgres").await.unwrap();
    let count = format!("SELECT count(*)::text FROM pg_stat_activity WHERE usename = '{ADMIN}'");
    until(async || run(&mut operator, &count).await.unwrap() == ["4"]).await;

    postgres.as_operator("ALTER SYSTEM SET default_transaction_read_only = on").await;
    postgres.as_operator("SELECT pg_reload_conf()::text").await;
    until(async || third_lock.check().await.is_err_and(|error| error.code() == READ_ONLY)).await;
    drop(third_lock);
    assert_eq!(code(third.control("postgres").await), NOT_PRIMARY);
    assert_eq!(code(Lock::take(&third, 7).await), READ_ONLY);
}

#[tokio::test]
async fn the_schema_public_is_taken_over_from_a_providers_role() {
    let postgres = Postgres::start(Account::Ordinary).await;
    postgres.as_operator("CREATE ROLE azure_pg_admin; ALTER DATABASE template0 ALLOW_CONNECTIONS true").await;
    let mut template = postgres.operator.control("template0").await.unwrap();
    let give = "ALTER SCHEMA public OWNER TO azure_pg_admin; GRANT ALL ON SCHEMA public TO PUBLIC";
    run(&mut template, give).await.unwrap();
    drop(template);
    let (server, first) = (&postgres.server, spec(TenantId::from_random(1)));
    let verifier = reeve_database::scram::verifier("unused");
    tenant_roles::create(server, &first, Slot::A, &verifier).await.unwrap();
    let error = provision::create_database(server, &first, false).await.unwrap_err();
    assert!(error.to_string().contains("owns the schema public"), "{error}");

    postgres.as_operator(&format!("GRANT azure_pg_admin TO {ADMIN}")).await;
    provision::create_database(server, &first, false).await.unwrap();
    let mut session = postgres.application(&postgres.tenant_with_patient().await).await;
    assert_eq!(run(&mut session, "SELECT name FROM patient").await.unwrap(), ["Lan"]);
    assert_eq!(code(run(&mut session, "CREATE TABLE own ()").await), "42501");
}

#[tokio::test]
async fn a_new_password_and_new_rights_reach_every_clone_of_the_server_handle() {
    let postgres = Postgres::start(Account::Ordinary).await;
    let (server, clone) = (&postgres.server, postgres.server.observer());
    assert_eq!((server.provider(), server.sees_tls()), ("", true));
    postgres
        .as_operator(&format!(
            "ALTER ROLE {ADMIN} PASSWORD 'changed'; CREATE ROLE rds_superuser; CREATE ROLE rds_replication ROLE {ADMIN}"
        ))
        .await;
    assert_eq!(code(clone.remeasure().await), "28P01");
    server.set_password(Zeroizing::new("changed".to_owned()));
    assert_eq!(clone.remeasure().await.unwrap(), server.connector().major);
    server.control("postgres").await.unwrap();
    let names = server.capabilities().names();
    assert!(names.contains(&"replication".to_owned()), "{names:?}");
    assert!(!names.contains(&"bypass_rls".to_owned()), "{names:?}");
    assert_eq!(server.provider(), "rds");
}

#[track_caller]
fn code<T>(result: Result<T, Error>) -> String {
    result.map(drop).unwrap_err().code().to_owned()
}

/// Waits until the condition is true. Tests have to wait because PostgreSQL closes sessions and reloads its settings
/// in the background.
async fn until(mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    let waited = tokio::time::timeout(std::time::Duration::from_secs(20), waiting).await;
    waited.unwrap();
}
