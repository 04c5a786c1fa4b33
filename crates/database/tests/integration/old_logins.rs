//! After an adoption, each old login can do what it could before, and no more.

use futures::{StreamExt, stream};
use reeve_database::adoption;
use reeve_database::backup::archive::{Archive, Entry};
use reeve_database::backup::contents::record;
use reeve_database::backup::dump::Snapshot;
use reeve_database::backup::restore::old_owners;
use reeve_database::isolation::streams::Registered;
use reeve_database::isolation::{self, AllowedObjects, CheckTarget, shared_catalogs};
use reeve_database::progress::Progress;
use reeve_database::roles::{self, migrator};
use reeve_database::schema::runner::Runner;
use reeve_database::schema::{Channel, extensions, privileges};
use reeve_domain::TenantId;
use reeve_schema::roles::Role;
use reeve_schema::{Layout, WithoutPolicies};

use crate::adoption::{Case, ROLES, adopt, as_role, can_connect, channel, create, release};
use crate::fixture::{Account, Postgres};

const CLINIC: &str = "clinic";
/// Row security shows one of the two rows.
const CHART: &str = "CREATE TABLE chart AS SELECT * FROM (VALUES (false), (true)) AS v (is_secret); \
    ALTER TABLE chart ENABLE ROW LEVEL SECURITY; CREATE POLICY open ON chart USING (NOT is_secret)";

async fn start(account: Account, more_roles: &str) -> Postgres {
    let postgres = Postgres::start(account).await;
    postgres.as_operator(&format!("{ROLES}; {more_roles}")).await;
    postgres
}

/// How many rows the role sees, or the SQLSTATE with which it is refused.
async fn count(postgres: &Postgres, role: &str, rows: &str) -> String {
    match as_role(postgres, role, CLINIC, &format!("SELECT count(*)::text FROM {rows}")).await {
        Ok(found) => found.concat(),
        Err(error) => error.code().to_owned(),
    }
}

async fn run_as(postgres: &Postgres, role: &str, sql: &str) {
    as_role(postgres, role, CLINIC, &format!("SET search_path = public; {sql}")).await.unwrap();
}

async fn catch_up(postgres: &Postgres, tenant: &TenantId) {
    adoption::catch_up(&postgres.server, tenant, &Progress::default()).await.unwrap();
}

/// Applies the channel's second version.
async fn migrate(postgres: &Postgres, tenant: &TenantId, channel: &Channel) {
    let (server, created) = (&postgres.server, extensions::Created::default());
    let mut session = migrator::open(server, tenant).await.unwrap();
    let mut runner = Runner::new(server, &mut session, tenant, &channel.setup, created);
    runner.apply(&channel.versions[1]).await.unwrap();
    privileges::grant(&mut session, &channel.setup).await.unwrap();
    drop(session);
    migrator::disable(server, tenant).await.unwrap();
}

/// Dumps the database as a scheduled backup does. Returns its entries and its warning.
async fn back_up(postgres: &Postgres) -> (Vec<Entry>, Option<String>) {
    let server = &postgres.server;
    roles::admit_dump(server, CLINIC).await.unwrap();
    let mut snapshot = Snapshot::open_with(server, CLINIC, true).await.unwrap();
    let (mut out, mut stored) = tokio::io::duplex(1 << 24);
    record::dump(server, CLINIC, &mut snapshot, &mut out, &Progress::default()).await.unwrap();
    drop(out);
    let mut bytes: Vec<u8> = Vec::new();
    tokio::io::copy(&mut stored, &mut bytes).await.unwrap();
    let mut archive = Archive::open(stream::iter([Ok(bytes.into())]).boxed()).await.unwrap();
    (std::mem::take(&mut archive.entries), snapshot.left_out.warning())
}

async fn findings(postgres: &Postgres, tenant: &TenantId) -> Vec<String> {
    let server = &postgres.server;
    let allowed = AllowedObjects { extensions: vec!["plpgsql".to_owned()], ..AllowedObjects::default() };
    let mut session = isolation::begin(server).await.unwrap();
    let mut found =
        shared_catalogs::check(server, &mut session, &allowed, CheckTarget::One(tenant)).await.unwrap();
    found.extend(
        isolation::database::check(server, &allowed, tenant, CLINIC, || Registered(None)).await.unwrap(),
    );
    found.retain(|one| ["F1", "F2", "F13"].contains(&one.rule.code()));
    found.into_iter().map(|one| one.subject).collect()
}

#[tokio::test]
async fn a_table_without_a_policy_is_open_only_to_the_tenants_own_logins() {
    let postgres = &start(Account::Ordinary, "CREATE ROLE auditor LOGIN IN ROLE pg_read_all_data").await;
    let case = Case {
        roles: &[("app", Role::Application)],
        before: "CREATE TABLE a AS SELECT 1 AS id; ALTER TABLE a ENABLE ROW LEVEL SECURITY; GRANT SELECT ON a TO app",
        after: "CREATE TABLE b AS SELECT 1 AS id; ALTER TABLE b ENABLE ROW LEVEL SECURITY; GRANT SELECT ON b TO app",
        ..Case::default()
    };
    create(postgres, CLINIC, case.before).await;
    let mut channel = channel(&case);
    channel.setup.without_policies = Some(WithoutPolicies::Allow);
    let tenant = &adopt(postgres, CLINIC, &channel).await.unwrap().id;
    migrate(postgres, tenant, &channel).await;
    // Release 0.4 made the policy for every role.
    run_as(postgres, "owner", "ALTER POLICY reeve_all_rows ON a TO PUBLIC").await;
    catch_up(postgres, tenant).await;
    let own = format!("{tenant}_a");
    for table in ["public.a", "public.b"] {
        for (role, rows) in [("auditor", "0"), ("app", "0"), ("owner", "1"), (own.as_str(), "1")] {
            assert_eq!(count(postgres, role, table).await, rows, "{role} in {table}");
        }
    }
    run_as(postgres, "owner", "CREATE POLICY nothing ON b USING (false)").await;
    catch_up(postgres, tenant).await;
    assert_eq!(count(postgres, &own, "public.b").await, "0");
}

#[tokio::test]
async fn roles_that_are_mapped_together_gain_nothing_from_each_other() {
    let postgres = &start(Account::SharedSuperuser, "CREATE ROLE hr LOGIN").await;
    let before = "CREATE TABLE pay AS SELECT 1 AS id; GRANT SELECT ON pay TO app, hr";
    let roles = &[("app", Role::Application), ("hr", Role::Application)];
    let with = |after| channel(&Case { roles, before, after, ..Case::default() });
    let secured = "ALTER TABLE pay ENABLE ROW LEVEL SECURITY";
    let refused = [
        (format!("{secured}; CREATE POLICY p ON pay TO hr USING (true)"), "gain policy p on public.pay"),
        (
            "CREATE POLICY p ON pay AS RESTRICTIVE TO hr USING (false)".to_owned(),
            "gain policy p on public.pay",
        ),
        ("GRANT UPDATE (id) ON pay TO hr".to_owned(), "app would share a tenant's role"),
        ("ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO hr".to_owned(), "gain later tables"),
        (
            format!("{secured}, FORCE ROW LEVEL SECURITY; CREATE POLICY p ON pay TO app, hr USING (true)"),
            "would also apply to the owner owner",
        ),
    ];
    for (number, (sql, expected)) in refused.into_iter().enumerate() {
        let name = &format!("refused_{number}");
        create(postgres, name, &format!("{before}; {sql}")).await;
        let error = adopt(postgres, name, &with("")).await.unwrap_err().to_string();
        assert!(error.to_lowercase().contains(expected), "{sql}: {error}");
    }

    create(postgres, CLINIC, before).await;
    let tenant = &adopt(postgres, CLINIC, &with("")).await.unwrap().id;
    let by_the_tool = format!(
        "CREATE TABLE bonus AS SELECT 1 AS id; GRANT SELECT ON bonus TO hr; {secured}; CREATE POLICY p ON pay TO hr USING (true)"
    );
    run_as(postgres, "owner", &by_the_tool).await;
    catch_up(postgres, tenant).await;
    for (role, table, rows) in
        [("hr", "bonus", "1"), ("app", "bonus", "42501"), ("hr", "pay", "1"), ("app", "pay", "0")]
    {
        assert_eq!(count(postgres, role, &format!("public.{table}")).await, rows, "{role} in {table}");
    }
    for (after, is_allowed) in [
        ("GRANT INSERT ON pay TO app, hr", true),
        ("GRANT INSERT ON pay TO app; GRANT INSERT ON pay TO hr", true),
        ("REVOKE SELECT ON pay FROM hr", true),
        ("GRANT INSERT ON pay TO hr", false),
        ("CREATE POLICY q ON pay TO hr USING (true)", false),
    ] {
        let checked = adoption::check_files(&postgres.server, tenant, &with(after), (1, 2)).await;
        assert_eq!(checked.is_ok(), is_allowed, "{after}: {checked:?}");
    }
    adoption::seal(&postgres.server, tenant).await.unwrap();
    let apart = with("GRANT INSERT ON pay TO hr");
    let refusal = adoption::check_files(&postgres.server, tenant, &apart, (1, 2)).await.unwrap_err();
    assert!(refusal.to_string().contains("ALTER ROLE \"app\" NOLOGIN"), "{refusal}");
    postgres.as_operator("ALTER ROLE app NOLOGIN").await;
    adoption::check_files(&postgres.server, tenant, &apart, (1, 2)).await.unwrap();
}

#[tokio::test]
async fn a_role_gets_no_table_that_it_was_not_granted() {
    let postgres = &start(Account::Ordinary, "CREATE ROLE intake LOGIN").await;
    let sql = "CREATE TABLE pay AS SELECT 1 AS id; CREATE VIEW total AS SELECT sum(id) FROM pay; \
        GRANT SELECT ON total TO app; GRANT ALL ON pay TO intake";
    create(postgres, CLINIC, sql).await;
    let after = "CREATE TABLE bonus AS SELECT 1 AS id";
    let channel = channel(&Case { roles: &[("app", Role::Application)], after, ..Case::default() });
    let tenant = &adopt(postgres, CLINIC, &channel).await.unwrap().id;
    migrate(postgres, tenant, &channel).await;
    assert_eq!(count(postgres, "app", "public.total").await, "1");
    for (role, table) in [("app", "public.pay"), ("app", "public.bonus"), ("intake", "public.bonus")] {
        assert_eq!(count(postgres, role, table).await, "42501", "{role} in {table}");
    }
}

#[tokio::test]
async fn a_restricted_logins_later_objects_keep_its_privileges() {
    let postgres =
        &start(Account::Ordinary, "CREATE ROLE analyst LOGIN ROLE admin; CREATE ROLE guest LOGIN").await;
    let grants = "GRANT SELECT ON chart TO analyst, guest; GRANT CREATE ON SCHEMA public TO analyst, guest";
    create(postgres, CLINIC, &format!("{CHART}; {grants}")).await;
    let (server, tenant) =
        (&postgres.server, &adopt(postgres, CLINIC, &channel(&Case::default())).await.unwrap().id);
    let of_analyst = "CREATE VIEW shown AS TABLE chart; CREATE MATERIALIZED VIEW kept AS TABLE chart; \
        CREATE FUNCTION charts() RETURNS SETOF chart SECURITY DEFINER LANGUAGE sql AS 'TABLE public.chart'; \
        CREATE TABLE own AS SELECT 1 AS id";
    run_as(postgres, "analyst", of_analyst).await;
    // The agent's account is no member of this login.
    run_as(postgres, "guest", "CREATE VIEW seen AS TABLE chart; CREATE TABLE hidden (id serial)").await;
    let is_as_before = async |stage: &str| {
        for rows in ["public.shown", "public.kept", "public.charts()", "public.own"] {
            assert_eq!(count(postgres, "analyst", rows).await, "1", "{rows}, {stage}");
        }
        assert_eq!(count(postgres, "guest", "public.seen").await, "1", "{stage}");
        assert_eq!(count(postgres, "owner", "public.own").await, "42501", "{stage}");
    };

    catch_up(postgres, tenant).await;
    let (entries, warning) = back_up(postgres).await;
    is_as_before("backed up").await;
    assert!(entries.iter().any(|entry| entry.kind == "TABLE DATA" && entry.name == "own"));
    assert!(warning.unwrap().contains("lacks public.hidden"));
    assert!(Snapshot::open(server, CLINIC).await.is_err(), "a final backup leaves nothing out");

    // A load creates every object as the tenant's owner role.
    let objects = ["VIEW shown", "MATERIALIZED VIEW kept", "FUNCTION charts", "TABLE own", "VIEW seen"];
    let load = objects.map(|object| format!("ALTER {object} OWNER TO {tenant}_ddl")).join("; ");
    run_as(postgres, "provider", &format!("{load}; REFRESH MATERIALIZED VIEW kept")).await;
    let warnings =
        old_owners::restore(server, tenant, CLINIC, &old_owners::find(server, &entries)).await.unwrap();
    let [warning, remedy] = warnings.as_slice() else { panic!("{warnings:?}") };
    assert!(warning.contains("privileges: view public.seen."), "{warning}");
    is_as_before("restored").await;
    let remedy = remedy.split_once("a superuser runs: ").unwrap().1;
    let owner = "SELECT relowner::regrole::text FROM pg_class WHERE relname = 'seen' AND reloptions IS NULL";
    let tried = format!("BEGIN; {remedy}; {owner}; ROLLBACK");
    assert_eq!(as_role(postgres, "provider", CLINIC, &tried).await.unwrap(), ["guest"]);

    let refusal = adoption::seal(server, tenant).await.unwrap_err().to_string();
    assert!(refusal.contains("guest owns") && can_connect(postgres, "guest", CLINIC).await, "{refusal}");
    assert!(adoption::sealing_obstacles(server, tenant).await.unwrap().concat().contains("guest owns"));
    run_as(postgres, "guest", "DROP TABLE hidden").await;
    assert_eq!(adoption::sealing_obstacles(server, tenant).await.unwrap(), [""; 0]);
    run_as(postgres, "analyst", "GRANT SELECT ON shown TO PUBLIC").await;
    adoption::seal(server, tenant).await.unwrap();
    for (rows, expected) in [("public.shown", "1"), ("public.charts()", "1"), ("public.own", "42501")] {
        assert_eq!(count(postgres, &format!("{tenant}_a"), rows).await, expected, "{rows}");
    }
    assert_eq!(findings(postgres, tenant).await, [""; 0]);
    release(postgres, tenant).await;
    is_as_before("released").await;
}

#[tokio::test]
async fn no_login_is_locked_out_and_sealing_spares_a_pooler() {
    let logins = ["bouncer", "lookup", "feed", "monitor", "probe", "careful"];
    for account in [Account::Ordinary, Account::SharedSuperuser] {
        let more = "CREATE ROLE bouncer LOGIN; CREATE ROLE lookup LOGIN; CREATE ROLE feed LOGIN REPLICATION; \
            CREATE ROLE monitor LOGIN CREATEROLE IN ROLE pg_monitor; CREATE ROLE probe LOGIN; CREATE ROLE careful LOGIN NOINHERIT";
        let postgres = &start(account, more).await;
        create(postgres, CLINIC, CHART).await;
        create(
            postgres,
            "other",
            "CREATE TABLE t (); GRANT SELECT ON t TO stranger, bouncer, lookup, feed, monitor",
        )
        .await;
        let of_pooler = "GRANT SELECT ON pg_authid TO bouncer; CREATE SCHEMA pooler AUTHORIZATION lookup; \
            CREATE FUNCTION pooler.users() RETURNS SETOF name SECURITY DEFINER LANGUAGE sql AS 'SELECT usename FROM pg_shadow'";
        run_as(postgres, "provider", of_pooler).await;
        let (server, tenant) =
            (&postgres.server, &adopt(postgres, CLINIC, &channel(&Case::default())).await.unwrap().id);
        for is_open in [true, false, true] {
            adoption::set_admission(server, tenant, is_open).await.unwrap();
            catch_up(postgres, tenant).await;
            for login in logins {
                assert_eq!(can_connect(postgres, login, CLINIC).await, is_open, "{login}");
            }
            assert!(!can_connect(postgres, "stranger", CLINIC).await);
        }
        assert!(adoption::old_logins(server).await.unwrap().iter().all(|login| login.role != "bouncer"));

        adoption::seal(server, tenant).await.unwrap();
        for login in logins {
            assert_eq!(
                can_connect(postgres, login, CLINIC).await,
                ["bouncer", "lookup"].contains(&login),
                "{login}"
            );
        }
        assert_eq!(count(postgres, "lookup", "pooler.users() AS u WHERE u = 'owner'").await, "1");
        assert_eq!(findings(postgres, tenant).await, [""; 0]);
        release(postgres, tenant).await;
        assert!(can_connect(postgres, "careful", CLINIC).await);
    }
}

#[tokio::test]
async fn the_old_tool_can_build_on_its_new_objects_and_change_its_default_privileges() {
    let postgres = &start(Account::Ordinary, "CREATE ROLE intake LOGIN").await;
    let sql = "CREATE TABLE fee AS SELECT 1 AS id; CREATE VIEW fees AS TABLE fee; GRANT SELECT ON fees TO app; \
        ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO intake";
    create(postgres, CLINIC, sql).await;
    let after = "CREATE TABLE later AS SELECT 1 AS id";
    let channel = channel(&Case { roles: &[("app", Role::Application)], after, ..Case::default() });
    let tenant = &adopt(postgres, CLINIC, &channel).await.unwrap().id;
    let by_the_tool = "CREATE SCHEMA lab AUTHORIZATION owner; CREATE EXTENSION citext; \
        CREATE TABLE lab.fee AS SELECT generate_series(1, 2) AS id; ALTER TABLE lab.fee OWNER TO owner; \
        CREATE OR REPLACE VIEW fees AS TABLE lab.fee; ALTER TABLE fee ADD n int GENERATED BY DEFAULT AS IDENTITY; \
        ALTER DEFAULT PRIVILEGES FOR ROLE owner REVOKE SELECT ON TABLES FROM intake; \
        ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO stranger";
    run_as(postgres, "owner", by_the_tool).await;
    assert_eq!(count(postgres, "app", "public.fees").await, "2");
    catch_up(postgres, tenant).await;
    migrate(postgres, tenant, &channel).await;
    assert_eq!(count(postgres, "intake", "public.later").await, "42501");
    assert_eq!(count(postgres, "stranger", "public.later").await, "1");
}

#[tokio::test]
async fn the_tenants_logins_get_what_the_old_tool_grants_and_no_old_login_gains() {
    for account in [Account::Ordinary, Account::SharedSuperuser] {
        let postgres = &start(account, "CREATE ROLE intake LOGIN").await;
        let sql = "CREATE TABLE fee (); GRANT SELECT ON fee TO app, intake; \
            CREATE TABLE schema_migrations (version text PRIMARY KEY); INSERT INTO schema_migrations VALUES ('1')";
        create(postgres, CLINIC, sql).await;
        let roles = &[("app", Role::Application), ("intake", Role::Application), ("Report-1", Role::Reader)];
        let mut channel = channel(&Case { roles, ..Case::default() });
        (channel.layout, channel.setup.layout) = (Layout::Dbmate, Layout::Dbmate);
        (channel.versions[0].name, channel.versions[1].name) = ("1_before".to_owned(), "2_after".to_owned());
        let tenant = &adopt(postgres, CLINIC, &channel).await.unwrap().id;
        let (own, reader) = (&format!("{tenant}_a"), &format!("{tenant}_read"));
        let by_the_tool = "CREATE TABLE lab (id serial, is_secret boolean) PARTITION BY LIST (is_secret); \
            CREATE TABLE lab_all PARTITION OF lab DEFAULT; INSERT INTO lab (is_secret) VALUES (true); \
            ALTER TABLE lab ENABLE ROW LEVEL SECURITY; CREATE POLICY open ON lab TO app, intake USING (NOT is_secret); \
            CREATE POLICY every ON lab TO \"Report-1\" USING (true); GRANT SELECT ON lab TO \"Report-1\"; \
            GRANT SELECT, INSERT ON lab, lab_all TO app, intake; GRANT USAGE ON lab_id_seq TO app, intake; \
            CREATE TABLE pay (); GRANT SELECT ON pay TO intake; INSERT INTO schema_migrations VALUES ('2')";
        run_as(postgres, "owner", by_the_tool).await;
        run_as(postgres, own, "INSERT INTO lab (is_secret) VALUES (false)").await;
        assert_eq!(count(postgres, own, "public.lab").await, "1");
        assert_eq!(count(postgres, reader, "public.lab").await, "2");
        assert_eq!(count(postgres, own, "public.lab_all").await, "42501");
        assert_eq!(count(postgres, "app", "public.pay").await, "42501");
        let revoke = "REVOKE SELECT ON lab FROM app; INSERT INTO schema_migrations VALUES ('3')";
        run_as(postgres, "owner", revoke).await;
        assert_eq!(count(postgres, "app", "public.lab").await, "42501");
        catch_up(postgres, tenant).await;
        assert_eq!(count(postgres, reader, "public.lab").await, "2");
        release(postgres, tenant).await;
    }
}
