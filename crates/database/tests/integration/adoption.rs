//! Adopting a database where it is, and giving it back.

use std::collections::BTreeMap;

use reeve_database::adoption::{self, Request};
use reeve_database::identifiers::quoted;
use reeve_database::progress::Progress;
use reeve_database::provision::tenant_roles;
use reeve_database::roles::migrator;
use reeve_database::schema::runner::Runner;
use reeve_database::schema::{Channel, extensions, privileges};
use reeve_database::scram::verifier;
use reeve_database::server::connector::Transport;
use reeve_database::tenant::{Slot, TenantSpec};
use reeve_database::{Error, admission, profile, settings_change};
use reeve_domain::TenantId;
use reeve_schema::roles::{Role, RoleMap};
use reeve_schema::{File, Kind, Layout, Migration, Setup};

use crate::fixture::{ADMIN, Account, Postgres, run, spec};

/// The team's roles. `owner` runs the migrations. `stranger` belongs to another customer.
pub const ROLES: &str = "CREATE ROLE owner LOGIN; CREATE ROLE app LOGIN; CREATE ROLE \"Report-1\" LOGIN; \
    CREATE ROLE stranger LOGIN; CREATE ROLE helper; GRANT owner, helper TO admin";

#[derive(Default)]
pub struct Case {
    pub name: &'static str,
    pub roles: &'static [(&'static str, Role)],
    /// Run by `owner` before the first migration. `$db` is the database.
    pub by_hand: &'static str,
    pub before: &'static str,
    pub after: &'static str,
    /// The application's login, and a query whose one value must not change. It also has to work after `after`.
    pub query: (&'static str, &'static str, &'static str),
    /// A statement of the application on what `after` creates.
    pub later: &'static str,
}

pub fn cases() -> [Case; 4] {
    [
        Case {
            name: "Clinic \"A\"-1",
            by_hand: "ALTER DATABASE $db SET search_path = ward, public; ALTER DATABASE $db CONNECTION LIMIT 70; \
                COMMENT ON DATABASE $db IS 'ours'; GRANT CREATE ON SCHEMA public TO PUBLIC",
            before: "CREATE EXTENSION citext SCHEMA public; CREATE SCHEMA ward; CREATE TYPE ward.mood AS ENUM ('ok');
                CREATE DOMAIN ward.dose AS int; CREATE TYPE ward.pair AS (a int); CREATE TYPE ward.span AS RANGE (subtype = int2);
                CREATE COLLATION ward.plain FROM \"C\";
                CREATE TABLE ward.patient (id serial PRIMARY KEY, n int GENERATED ALWAYS AS IDENTITY, name public.citext);
                CREATE STATISTICS ward.both ON id, n FROM ward.patient; CREATE SEQUENCE ward.ticket;
                CREATE TABLE ward.event (day int) PARTITION BY RANGE (day); CREATE TABLE ward.event_rest PARTITION OF ward.event DEFAULT;
                INSERT INTO ward.patient (name) VALUES ('Lan');
                CREATE VIEW ward.names AS SELECT name FROM ward.patient; CREATE VIEW ward.again AS TABLE ward.names;
                CREATE MATERIALIZED VIEW ward.counted AS SELECT count(*) FROM ward.patient;
                CREATE FUNCTION ward.total() RETURNS bigint SECURITY DEFINER LANGUAGE sql AS 'SELECT count(*) FROM ward.again';
                CREATE PROCEDURE ward.tidy() LANGUAGE plpgsql AS 'BEGIN END';
                REVOKE UPDATE ON ward.event FROM CURRENT_USER;",
            after: "CREATE SCHEMA lab; CREATE TABLE lab.result (id serial, value text); DROP SEQUENCE ward.ticket;
                ALTER TABLE ward.event RENAME TO happening; CREATE TYPE lab.unit AS ENUM ('mg');
                CREATE FUNCTION lab.one() RETURNS int LANGUAGE sql AS 'SELECT 1';
                CREATE FUNCTION lab.two() RETURNS int SECURITY DEFINER LANGUAGE sql AS 'SELECT 2';",
            query: ("owner", "REFRESH MATERIALIZED VIEW ward.counted; SELECT ward.total()::text", "1"),
            later: "INSERT INTO lab.result (value) VALUES (lab.one() + lab.two()); TRUNCATE lab.result",
            ..Case::default()
        },
        Case {
            name: "mapped",
            roles: &[("app", Role::Application), ("Report-1", Role::Reader)],
            by_hand: "REVOKE ALL ON DATABASE $db FROM PUBLIC; GRANT CONNECT, TEMPORARY ON DATABASE $db TO app; \
                GRANT CONNECT ON DATABASE $db TO \"Report-1\"; ALTER DEFAULT PRIVILEGES GRANT USAGE ON SEQUENCES TO app",
            before: "CREATE TABLE chart (id serial, ward text, note text); INSERT INTO chart (ward) VALUES ('a'), ('b');
                GRANT SELECT, INSERT, TRUNCATE ON chart TO app; GRANT UPDATE (note) ON chart TO app;
                GRANT SELECT ON chart TO \"Report-1\"; ALTER TABLE chart ENABLE ROW LEVEL SECURITY;
                CREATE POLICY own ON chart TO app USING (ward = 'a'); CREATE POLICY everything ON chart TO \"Report-1\" USING (true);
                CREATE FUNCTION all_charts() RETURNS bigint SECURITY DEFINER LANGUAGE sql AS 'SELECT count(*) FROM public.chart';
                REVOKE ALL ON FUNCTION all_charts FROM PUBLIC; GRANT EXECUTE ON FUNCTION all_charts TO app;",
            after: "CREATE TABLE log (id serial, line text); GRANT SELECT, INSERT ON log TO app; REVOKE INSERT ON chart FROM app;
                ALTER TABLE log ENABLE ROW LEVEL SECURITY; CREATE POLICY append ON log TO app USING (true);",
            query: (
                "app",
                "SELECT concat(count(*), public.all_charts(), has_table_privilege('public.chart', 'DELETE')) FROM public.chart",
                "12f",
            ),
            later: "INSERT INTO public.log (line) VALUES ('x')",
        },
        Case {
            name: "default privileges",
            by_hand: "ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT ALL ON TABLES TO app; \
                ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT USAGE ON SEQUENCES TO app; \
                ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO \"Report-1\"; \
                ALTER ROLE owner IN DATABASE $db SET statement_timeout = '9s'",
            before: "CREATE TABLE bed (id serial); INSERT INTO bed DEFAULT VALUES;",
            after: "CREATE TABLE cot (id serial); ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;",
            query: ("app", "SELECT count(*)::text FROM public.bed", "1"),
            later: "INSERT INTO public.cot DEFAULT VALUES",
            ..Case::default()
        },
        Case {
            name: "one role, named in the files",
            roles: &[("owner", Role::Application)],
            before: "CREATE TABLE note (line text); INSERT INTO note VALUES ('x'); ALTER TABLE note ENABLE ROW LEVEL SECURITY;
                CREATE POLICY nothing ON note TO owner USING (false);",
            after: "CREATE TABLE memo (line text); GRANT ALL ON memo TO owner; CREATE POLICY any_row ON memo TO owner USING (true);",
            query: ("owner", "SELECT count(*)::text FROM public.note", "1"),
            later: "INSERT INTO public.memo VALUES ('x')",
            ..Case::default()
        },
    ]
}

#[tokio::test]
async fn a_released_database_equals_one_that_its_owner_migrated() {
    for account in [Account::Ordinary, Account::SharedSuperuser] {
        let postgres = &Postgres::start(account).await;
        postgres.as_operator(ROLES).await;
        postgres.as_operator("CREATE DATABASE elsewhere OWNER stranger").await;
        for case in cases() {
            adopt_migrate_and_release(postgres, &case).await;
        }
    }
}

async fn adopt_migrate_and_release(postgres: &Postgres, case: &Case) {
    let (server, name, twin) = (&postgres.server, case.name, &format!("{} twin", case.name));
    for database in [name, twin] {
        create(postgres, database, &format!("{}; {}", case.by_hand, case.before)).await;
    }
    let (login, query, value) = case.query;
    let works = async |stage: &str| {
        assert!(can_connect(postgres, login, name).await, "{name}, {stage}");
        assert_eq!(as_role(postgres, login, name, query).await.unwrap(), [value], "{name}, {stage}");
    };
    let (channel, original) = (channel(case), dump(postgres, name).await);
    let first = adopt(postgres, name, &channel).await.unwrap();
    release(postgres, &first.id).await;
    assert_eq!(dump(postgres, name).await, original, "{name}");

    let tenant = adopt(postgres, name, &channel).await.unwrap();
    works("adopted").await;
    assert!(!can_connect(postgres, "stranger", name).await, "{name}");
    assert!(can_connect(postgres, &format!("{}_a", tenant.id), name).await, "{name}");
    let listed = adoption::old_logins(server).await.unwrap();
    assert!(
        listed.iter().any(|one| one.role == login) && listed.iter().all(|one| one.role != ADMIN),
        "{listed:?}"
    );
    admission::set(server, &tenant.id, false).await.unwrap();
    assert!(!can_connect(postgres, login, name).await && can_connect(postgres, login, twin).await, "{name}");
    admission::set(server, &tenant.id, true).await.unwrap();

    let mut session = migrator::open(server, &tenant.id).await.unwrap();
    let mut runner =
        Runner::new(server, &mut session, &tenant.id, &channel.setup, extensions::Created::default());
    runner.apply(&channel.versions[1]).await.unwrap();
    privileges::grant(&mut session, &channel.setup).await.unwrap();
    drop(session);
    migrator::disable(server, &tenant.id).await.unwrap();
    as_role(postgres, "owner", twin, &format!("SET search_path = public; {}", case.after)).await.unwrap();
    works("migrated").await;
    as_role(postgres, login, name, case.later).await.unwrap();

    for database in [name, twin] {
        as_role(postgres, "owner", database, "CREATE TABLE public.by_the_old_login (id serial)")
            .await
            .unwrap();
    }
    adoption::catch_up(server, &tenant.id, &Progress::default()).await.unwrap();
    as_role(postgres, &format!("{}_ddl", tenant.id), name, "TRUNCATE public.by_the_old_login").await.unwrap();
    adoption::seal(server, &tenant.id).await.unwrap();
    assert!(!can_connect(postgres, login, name).await, "{name}");
    assert_eq!(adoption::old_logins(server).await.unwrap(), []);

    release(postgres, &tenant.id).await;
    works("released").await;
    as_role(postgres, login, name, case.later).await.unwrap();
    let (released, expected) = (dump(postgres, name).await, dump(postgres, twin).await);
    assert_eq!(released, expected, "{name}");
}

#[tokio::test]
async fn what_cannot_be_adopted_safely_is_refused_and_stays_unchanged() {
    let postgres = &Postgres::start(Account::Ordinary).await;
    postgres.as_operator(ROLES).await;
    let channel = channel(&Case::default());
    let cases = [
        ("CREATE TABLE t (); ALTER TABLE t OWNER TO stranger", "GRANT \"stranger\" TO \"admin\""),
        ("CREATE TABLE t ()", "The superuser provider owns table public.t"),
        ("CREATE TABLE t (); ALTER TABLE t OWNER TO helper", "helper would gain table public.base"),
        ("CREATE POLICY p ON base TO app USING (true)", "--role app=application"),
        ("ALTER TABLE base ENABLE ROW LEVEL SECURITY", "would hide every row of public.base"),
        ("ALTER TABLE base ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY", "BYPASSRLS"),
        ("CREATE SCHEMA AUTHORIZATION owner CREATE TABLE t ()", "may find the schema owner through its name"),
        ("CREATE EXTENSION hstore", "does not allow the extension hstore"),
        ("CREATE PUBLICATION reeve_cdc_mine", "has a name that Reeve uses"),
        ("SELECT lo_create(0)::text", "large objects"),
        ("ALTER DATABASE $db SET app.secret = 'x'", "GRANT SET ON PARAMETER app.secret"),
        (
            "GRANT SELECT ON base TO app WITH GRANT OPTION; SET ROLE app; GRANT SELECT ON base TO helper",
            "has granted",
        ),
    ];
    for (number, (sql, expected)) in cases.into_iter().enumerate() {
        let name = &format!("refused_{number}");
        create(postgres, name, "CREATE TABLE base ()").await;
        let sql = format!("SET search_path = public; {}", sql.replace("$db", name));
        as_role(postgres, "provider", name, &sql).await.unwrap();
        let original = dump(postgres, name).await;
        let error = adopt(postgres, name, &channel).await.unwrap_err();
        assert!(error.code() == adoption::REFUSED && error.to_string().contains(expected), "{sql}: {error}");
        assert_eq!(dump(postgres, name).await, original, "{sql}");
    }
}

#[tokio::test]
async fn publications_and_their_consumer_outlast_adoption_sealing_and_release() {
    let postgres = &Postgres::start(Account::Ordinary).await;
    postgres.as_operator(ROLES).await;
    let feed = postgres.account("feed", "REPLICATION").await;
    // On PostgreSQL 15, such a login connects through a grant of its own.
    postgres.as_operator("ALTER ROLE feed NOINHERIT").await;
    let sql = "CREATE TABLE bed (id int PRIMARY KEY); CREATE TABLE cot (id int PRIMARY KEY); \
        GRANT SELECT ON bed TO feed; CREATE PUBLICATION beds FOR TABLE bed WHERE (id > 0)";
    create(postgres, "clinic", sql).await;
    let in_clinic = async |role: &str, sql: &str| as_role(postgres, role, "clinic", sql).await.unwrap();
    in_clinic("provider", "CREATE PUBLICATION everything FOR ALL TABLES").await;
    in_clinic("feed", "SELECT slot_name::text FROM pg_create_logical_replication_slot('feed', 'pgoutput')")
        .await;
    let (server, tenant) =
        (&postgres.server, &adopt(postgres, "clinic", &channel(&Case::default())).await.unwrap().id);
    in_clinic("owner", "ALTER PUBLICATION beds ADD TABLE public.cot; CREATE PUBLICATION later").await;

    adoption::catch_up(server, tenant, &Progress::default()).await.unwrap();
    adoption::seal(server, tenant).await.unwrap();
    assert!(can_connect(postgres, "feed", "clinic").await && !can_connect(postgres, "owner", "clinic").await);
    assert_eq!(in_clinic("feed", "SELECT count(*)::text FROM public.bed").await, ["0"]);
    let ddl = format!("{tenant}_ddl");
    in_clinic(
        &ddl,
        "ALTER PUBLICATION beds DROP TABLE public.cot; ALTER PUBLICATION later ADD TABLE public.cot",
    )
    .await;
    in_clinic(&ddl, "CREATE PUBLICATION migrated FOR TABLE public.bed; CREATE PUBLICATION reeve_cdc_stray")
        .await;
    let kept = profile::read_own(server, tenant, "clinic").await.unwrap().extras.publications;
    assert_eq!(
        Vec::from_iter(kept.iter().map(|one| &*one.name)),
        ["beds", "everything", "later", "migrated"]
    );
    let found = crate::extras::reported(server, tenant, "clinic").await;
    assert!(found.len() == 1 && found[0].contains("stray"), "{found:?}");
    in_clinic(&ddl, "DROP PUBLICATION reeve_cdc_stray").await;
    let _session = feed.control("clinic").await.unwrap();
    adoption::set_admission(server, tenant, false).await.unwrap();
    assert_eq!(adoption::end_old_sessions(server, &[tenant.to_string()], false).await.unwrap(), 1);
    adoption::set_admission(server, tenant, true).await.unwrap();

    release(postgres, tenant).await;
    assert!(can_connect(postgres, "feed", "clinic").await);
    in_clinic("owner", "ALTER PUBLICATION beds SET TABLE public.cot").await;
    let owners = "SELECT concat(pubname, ' ', pubowner::regrole) FROM pg_publication ORDER BY 1";
    assert_eq!(
        in_clinic("owner", owners).await,
        ["beds owner", "everything provider", "later owner", "migrated owner"]
    );
}

#[tokio::test]
async fn a_group_of_several_customers_logins_lets_no_other_customer_in() {
    let postgres = &Postgres::start(Account::Ordinary).await;
    postgres.as_operator(&format!("{ROLES}; GRANT helper TO app, stranger")).await;
    let sql = "REVOKE ALL ON DATABASE $db FROM PUBLIC; GRANT CONNECT ON DATABASE $db TO app; \
        CREATE TABLE bed (); GRANT SELECT ON bed TO helper";
    create(postgres, "clinic", sql).await;
    let channel = channel(&Case { roles: &[("helper", Role::Application)], ..Case::default() });
    adopt(postgres, "clinic", &channel).await.unwrap();
    as_role(postgres, "app", "clinic", "TABLE public.bed").await.unwrap();
    assert!(can_connect(postgres, "app", "clinic").await);
    assert!(!can_connect(postgres, "stranger", "clinic").await);
}

#[tokio::test]
async fn what_the_team_does_after_the_adoption_takes_effect() {
    let postgres = &Postgres::start(Account::Ordinary).await;
    postgres.as_operator(ROLES).await;
    let (before, after) =
        ("CREATE TABLE bed (); GRANT SELECT, DELETE ON bed TO app", "REVOKE DELETE ON public.bed FROM app");
    let history = "CREATE TABLE schema_migrations (version text); INSERT INTO schema_migrations VALUES ('1')";
    create(postgres, "clinic", &format!("REVOKE ALL ON DATABASE $db FROM PUBLIC; GRANT CONNECT ON DATABASE $db TO app; {before}; {history}")).await;
    let mut channel =
        channel(&Case { roles: &[("app", Role::Application)], before, after, ..Case::default() });
    (channel.layout, channel.setup.layout) = (Layout::Dbmate, Layout::Dbmate);
    (channel.versions[0].name, channel.versions[1].name) = ("1_before".to_owned(), "2_after".to_owned());
    let (server, tenant) =
        (&postgres.server, &adopt_at(postgres, "clinic", &channel, None).await.unwrap().id);

    let by_the_tool =
        format!("{after}; INSERT INTO public.schema_migrations VALUES ('2'); SELECT lo_create(7)::text");
    as_role(postgres, "owner", "clinic", &by_the_tool).await.unwrap();
    adoption::catch_up(server, tenant, &Progress::default()).await.unwrap();
    let mut session = migrator::open(server, tenant).await.unwrap();
    adoption::follow_history_for_release(server, &mut session, tenant, &channel).await.unwrap();
    assert_eq!(
        run(&mut session, "SELECT max(number)::text FROM _reeve.schema_migrations").await.unwrap(),
        ["2"]
    );
    as_role(postgres, "owner", "clinic", "INSERT INTO public.schema_migrations VALUES ('3')").await.unwrap();
    let unknown = adoption::follow_history_for_release(server, &mut session, tenant, &channel).await;
    assert!(unknown.unwrap_err().to_string().contains("a REVOKE from app could be lost"));
    drop(session);
    assert_eq!(
        as_role(postgres, "app", "clinic", "DELETE FROM public.bed").await.unwrap_err().code(),
        "42501"
    );
    as_role(postgres, tenant.as_str(), "clinic", "SELECT lo_get(7)::text").await.unwrap();

    postgres.as_operator("GRANT CONNECT ON DATABASE clinic TO stranger").await;
    for is_open in [false, true] {
        adoption::set_admission(server, tenant, is_open).await.unwrap();
        assert_eq!(can_connect(postgres, "stranger", "clinic").await, is_open);
    }
    release(postgres, tenant).await;
    assert!(can_connect(postgres, "stranger", "clinic").await);
    assert_eq!(
        as_role(postgres, "app", "clinic", "DELETE FROM public.bed").await.unwrap_err().code(),
        "42501"
    );
}

#[tokio::test]
async fn a_release_keeps_apart_the_roles_that_the_tools_last_file_tells_apart() {
    let postgres = &Postgres::start(Account::Ordinary).await;
    postgres.as_operator(&format!("{ROLES}; CREATE ROLE hr LOGIN")).await;
    let before = "CREATE TABLE pay (); GRANT SELECT, DELETE ON pay TO app, hr";
    let after = "CREATE TABLE public.bonus (); GRANT SELECT ON public.bonus TO hr; \
        REVOKE ALL ON public.pay FROM hr; GRANT SELECT ON public.pay TO hr";
    let history = "CREATE TABLE schema_migrations (version text); INSERT INTO schema_migrations VALUES ('1')";
    let defaults = "ALTER DEFAULT PRIVILEGES GRANT INSERT ON TABLES TO app, hr";
    create(postgres, "clinic", &format!("{before}; {history}; {defaults}")).await;
    let roles = &[("app", Role::Application), ("hr", Role::Application)];
    let mut channel = channel(&Case { roles, before, after, ..Case::default() });
    (channel.layout, channel.setup.layout) = (Layout::Dbmate, Layout::Dbmate);
    for (version, (name, sql)) in channel.versions.iter_mut().zip([("1_before", before), ("2_after", after)])
    {
        let file = File {
            path: format!("{name}.sql"),
            bytes: format!("-- migrate:up\n{sql};\n-- migrate:down\n").into(),
        };
        *version = Migration::parse_with(
            &channel.setup.roles,
            Layout::Dbmate,
            Kind::Version,
            name.to_owned(),
            file,
            None,
        )
        .unwrap();
    }
    let (server, tenant) =
        (&postgres.server, &adopt_at(postgres, "clinic", &channel, None).await.unwrap().id);
    let by_the_tool = format!("{after}; INSERT INTO public.schema_migrations VALUES ('2')");
    as_role(postgres, "owner", "clinic", &by_the_tool).await.unwrap();

    adoption::catch_up(server, tenant, &Progress::default()).await.unwrap();
    let mut session = migrator::open(server, tenant).await.unwrap();
    adoption::follow_history_for_release(server, &mut session, tenant, &channel).await.unwrap();
    drop(session);
    release(postgres, tenant).await;
    let privileges = "SELECT concat(has_table_privilege('public.bonus', 'SELECT'), \
        has_table_privilege('public.pay', 'SELECT'), has_table_privilege('public.pay', 'DELETE'))";
    for (role, expected) in [("app", "ftt"), ("hr", "ttf")] {
        assert_eq!(as_role(postgres, role, "clinic", privileges).await.unwrap(), [expected], "{role}");
    }
}

#[tokio::test]
async fn a_release_follows_renamed_roles_and_refuses_a_renamed_database() {
    let postgres = &Postgres::start(Account::Ordinary).await;
    postgres.as_operator(ROLES).await;
    let case = &cases()[1];
    for database in ["clinic", "twin"] {
        create(postgres, database, &format!("{}; {}", case.by_hand, case.before)).await;
    }
    let tenant = &adopt(postgres, "clinic", &channel(case)).await.unwrap().id;
    // Another role takes the application's former name.
    let renames =
        "ALTER ROLE owner RENAME TO keeper; ALTER ROLE app RENAME TO web; ALTER ROLE stranger RENAME TO app";
    postgres.as_operator(&format!("{renames}; ALTER DATABASE clinic RENAME TO elsewhere")).await;
    let refusal = adoption::release(&postgres.server, tenant, &Progress::default()).await.unwrap_err();
    assert!(refusal.to_string().contains(r#"ALTER DATABASE "elsewhere" RENAME TO "clinic""#), "{refusal}");
    postgres.as_operator("ALTER DATABASE elsewhere RENAME TO clinic").await;
    release(postgres, tenant).await;
    assert_eq!(dump(postgres, "clinic").await, dump(postgres, "twin").await);
}

#[tokio::test]
async fn a_restore_keeps_a_privileged_setting_or_names_the_grants_that_it_needs() {
    let postgres = &Postgres::start(Account::Ordinary).await;
    postgres.as_operator(ROLES).await;
    for database in ["clinic", "incoming"] {
        create(postgres, database, "CREATE TABLE bed (); GRANT SELECT ON bed TO app").await;
    }
    let server = &postgres.server;
    let tenant = &adopt(postgres, "clinic", &channel(&Case::default())).await.unwrap().id;
    postgres.as_operator("ALTER ROLE app IN DATABASE clinic SET app.org = 'a'").await;
    let live = profile::read_catalog(server, tenant, "clinic").await.unwrap();
    let obstacles = profile::obstacles(server, tenant, &live).await.unwrap();
    assert!(!obstacles.is_empty());
    for obstacle in obstacles {
        postgres.as_operator(obstacle.split_once("; run ").unwrap().1).await;
    }
    adoption::prepare_swap(server, tenant, "incoming").await.unwrap();
    profile::apply(server, tenant, "incoming", &live).await.unwrap();
    let copied = "SELECT setconfig::text FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase \
        WHERE datname = 'incoming' AND setrole = 'app'::regrole";
    assert_eq!(as_role(postgres, "owner", "clinic", copied).await.unwrap(), ["{app.org=a}"]);
}

#[tokio::test]
async fn a_restore_does_not_widen_the_former_owners_default_privileges() {
    let postgres = &Postgres::start(Account::Ordinary).await;
    postgres.as_operator(ROLES).await;
    create(postgres, "clinic", "CREATE TABLE bed (); GRANT SELECT ON bed TO app").await;
    let tenant = &adopt(postgres, "clinic", &channel(&Case::default())).await.unwrap().id;
    let granted = format!(
        "SELECT concat(defaclobjtype, ' ', privilege_type) FROM pg_default_acl, aclexplode(defaclacl) \
         WHERE defaclrole = 'owner'::regrole AND grantee = '{tenant}'::regrole AND defaclnamespace = 0 \
         AND defaclobjtype IN ('S', 'f', 'T') ORDER BY 1"
    );
    assert_eq!(as_role(postgres, "owner", "clinic", &granted).await.unwrap(), ["S SELECT", "S USAGE"]);
    // A restored database has the same default privileges for the tenant's owner role as this one.
    adoption::prepare_swap(&postgres.server, tenant, "clinic").await.unwrap();
    assert_eq!(as_role(postgres, "owner", "clinic", &granted).await.unwrap(), ["S SELECT", "S USAGE"]);
}

#[tokio::test]
async fn a_restore_names_the_objects_that_would_lose_their_owner() {
    let postgres = &Postgres::start(Account::Ordinary).await;
    postgres.as_operator(ROLES).await;
    create(postgres, "clinic", "CREATE TABLE bed (); GRANT CREATE ON SCHEMA public TO app, helper").await;
    let lookup = "CREATE FUNCTION public.get_auth(text) RETURNS text SECURITY DEFINER LANGUAGE sql \
        AS 'SELECT passwd FROM pg_shadow WHERE usename = $1'; REVOKE ALL ON FUNCTION public.get_auth FROM PUBLIC";
    as_role(postgres, "provider", "clinic", lookup).await.unwrap();
    let server = &postgres.server;
    let tenant = &adopt(postgres, "clinic", &channel(&Case::default())).await.unwrap().id;
    for role in ["app", "helper"] {
        as_role(postgres, role, "clinic", &format!("CREATE VIEW public.of_{role} AS SELECT 1"))
            .await
            .unwrap();
    }
    let live = profile::read_own(server, tenant, "clinic").await.unwrap();
    let obstacles = profile::obstacles(server, tenant, &live).await.unwrap();
    let [of_app, of_provider] = obstacles.as_slice() else { panic!("{obstacles:?}") };
    assert!(of_app.starts_with("app would no longer own view public.of_app; run GRANT"), "{of_app}");
    let again = of_provider.split_once("run again: ").unwrap().1;
    assert!(again.contains("OWNER TO provider") && again.ends_with("SECURITY DEFINER"), "{again}");
    as_role(postgres, "provider", "clinic", again).await.unwrap();
}

#[tokio::test]
async fn an_operators_settings_override_an_adopted_databases_own_and_outlast_a_release() {
    let postgres = &Postgres::start(Account::Ordinary).await;
    postgres.as_operator(ROLES).await;
    let own = "CREATE TABLE bed (); ALTER DATABASE $db SET timezone = 'Europe/Berlin'; ALTER DATABASE $db SET jit = off";
    create(postgres, "clinic", own).await;
    let tenant = &adopt(postgres, "clinic", &channel(&Case::default())).await.unwrap().id;
    let changes = [("timezone", "Asia/Tokyo"), ("jit", ""), ("work_mem", "")];
    let changes = BTreeMap::from(changes.map(|(name, value)| (name.to_owned(), value.to_owned())));
    settings_change::apply(&postgres.server, tenant, &changes).await.unwrap();
    let settings = "SELECT setconfig::text FROM pg_db_role_setting WHERE setrole = 0";
    assert_eq!(as_role(postgres, "owner", "clinic", settings).await.unwrap(), ["{TimeZone=Asia/Tokyo}"]);
    release(postgres, tenant).await;
    assert_eq!(as_role(postgres, "owner", "clinic", settings).await.unwrap(), ["{TimeZone=Asia/Tokyo}"]);
}

pub fn channel(case: &Case) -> Channel {
    let mut setup = Setup::from(Layout::Numbered);
    setup.roles = RoleMap::default();
    case.roles.iter().for_each(|(name, role)| setup.roles.add(name, *role));
    let parse = |(name, sql): (&str, &str)| {
        let file = File { path: format!("{name}.sql"), bytes: format!("SELECT 1; {sql}").into() };
        Migration::parse_with(&setup.roles, Layout::Numbered, Kind::Version, name.to_owned(), file, None)
            .unwrap()
    };
    Channel {
        layout: Layout::Numbered,
        versions: [("V001__before", case.before), ("V002__after", case.after)].map(parse).into(),
        setup,
        start_callbacks: Vec::new(),
        baseline: None,
        repeatables: Vec::new(),
        seeds: Vec::new(),
        earlier: BTreeMap::new(),
        trial_adds_after: None,
        bootstrap: None,
        drift_ignore: Vec::new(),
        templates: None,
        expected: Default::default(),
    }
}

pub async fn create(postgres: &Postgres, database: &str, sql: &str) {
    postgres.as_operator(&format!("CREATE DATABASE {} OWNER owner", quoted(database))).await;
    let sql = format!("SET search_path = public; {}", sql.replace("$db", &quoted(database)));
    as_role(postgres, "owner", database, &sql).await.unwrap();
}

pub async fn adopt(postgres: &Postgres, database: &str, channel: &Channel) -> Result<TenantSpec, Error> {
    adopt_at(postgres, database, channel, Some(1)).await
}

async fn adopt_at(
    postgres: &Postgres,
    database: &str,
    channel: &Channel,
    schema_version: Option<u32>,
) -> Result<TenantSpec, Error> {
    let (server, tenant) = (&postgres.server, spec(TenantId::from_random(rand::random())));
    tenant_roles::create(server, &tenant, Slot::A, &verifier("unused")).await?;
    let request = Request {
        database,
        channel: Some(channel),
        schema_version,
        settings: &tenant.database_settings,
        large_objects: false,
        allowed_extensions: &["plpgsql".to_owned(), "citext".to_owned()],
    };
    // An agent that is killed before it reports the step repeats it.
    for _ in 0..2 {
        adoption::take_over(server, &tenant, &request, channel, &Progress::default()).await?;
    }
    admission::set(server, &tenant.id, true).await?;
    Ok(tenant)
}

pub async fn release(postgres: &Postgres, tenant: &TenantId) {
    adoption::release(&postgres.server, tenant, &Progress::default()).await.unwrap();
    tenant_roles::remove(&postgres.server, tenant).await.unwrap();
}

pub async fn as_role(
    postgres: &Postgres,
    role: &str,
    database: &str,
    sql: &str,
) -> Result<Vec<String>, Error> {
    let mut session = postgres.operator.control(database).await?;
    run(&mut session, &format!("SET SESSION AUTHORIZATION {}; {sql}", quoted(role))).await
}

pub async fn can_connect(postgres: &Postgres, role: &str, database: &str) -> bool {
    let query = sqlx::query_scalar("SELECT has_database_privilege($1::name, $2::text, 'CONNECT')");
    query.bind(role).bind(database).fetch_one(&postgres.operator).await.unwrap()
}

/// The statements of `pg_dump --schema-only --create`, without the database's name.
pub async fn dump(postgres: &Postgres, database: &str) -> Vec<String> {
    let connector = postgres.operator.connector();
    let Transport::Socket(folder) = &connector.transport else { unreachable!() };
    let mut command = connector.programs.command("pg_dump");
    command.args(["--schema-only", "--create", "--username", &connector.account]).env("PGDATABASE", database);
    let output =
        command.env("PGHOST", folder).env("PGPORT", connector.port.to_string()).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    let text =
        String::from_utf8(output.stdout).unwrap().replace(&quoted(database), "DB").replace(database, "DB");
    text.lines()
        .filter(|line| !line.is_empty() && !line.starts_with(['-', '\\']))
        .map(str::to_owned)
        .collect()
}

#[tokio::test]
async fn the_advised_grant_works_for_an_owner_that_the_account_has_created() {
    let postgres = &Postgres::start(Account::Ordinary).await;
    postgres.as_operator(&format!("SET ROLE {ADMIN}; CREATE ROLE owner LOGIN; RESET ROLE")).await;
    create(postgres, "clinic", "CREATE TABLE bed ()").await;
    let channel = channel(&Case::default());
    let refusal = adopt(postgres, "clinic", &channel).await.map(drop).unwrap_err().to_string();
    let advice = &refusal[refusal.find("GRANT \"owner\"").unwrap()..];
    postgres.as_operator(advice.split(". ").next().unwrap()).await;
    adopt(postgres, "clinic", &channel).await.unwrap();
}
