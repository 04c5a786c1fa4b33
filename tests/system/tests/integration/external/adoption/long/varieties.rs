//! Adopts and releases the kinds of database that real servers have. The old logins must see no difference.

use anyhow::{Context, Result, ensure};

use crate::external::adoption::team::Team;
use crate::external::life_cycle::write;
use crate::external::{Channel, External, Options, PATIENT};
use crate::migrations::fixture::all_of;

/// The application's login in the databases that have a separate owner. The channel maps it to `application`.
const WEB: &str = "web";
/// A login that the channel does not map.
const REPORTS: &str = "reports";
const SHARED: &str = "shared";
const FOR_WEB: &str =
    "GRANT SELECT, INSERT ON patient TO web; GRANT USAGE ON SEQUENCE patient_id_seq TO web;";
const ADOPT: &str = "tenant adopt --databases * --exclude billing --exclude bystander --domain-template {slug}.example \
     --schema-version 1";

/// A database with the table `patient`.
struct Variety {
    database: &'static str,
    slug: &'static str,
    owner: &'static str,
    /// What else the owner has run.
    sql: &'static [&'static str],
    /// A login, a query, and the value that it must always return.
    answers: &'static [(&'static str, &'static str, &'static str)],
}

const VARIETIES: [Variety; 9] = [
    Variety {
        database: "own_owner",
        slug: "own-owner",
        owner: "own_owner",
        sql: &[
            "COMMENT ON DATABASE own_owner IS 'our first customer'; ALTER DATABASE own_owner SET work_mem = '5MB';",
        ],
        answers: &[("own_owner", "SELECT current_setting('work_mem')", "5MB")],
    },
    Variety {
        database: "two_roles",
        slug: "two-roles",
        owner: "migrator",
        sql: &[
            FOR_WEB,
            "REVOKE ALL ON DATABASE two_roles FROM PUBLIC; GRANT CONNECT ON DATABASE two_roles TO web, reports; \
             ALTER DEFAULT PRIVILEGES GRANT SELECT, INSERT ON TABLES TO web; \
             ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT SELECT ON TABLES TO reports; \
             CREATE TABLE visit AS SELECT 1 AS id;",
        ],
        answers: &[
            (WEB, "SELECT id FROM visit", "1"),
            (REPORTS, "SELECT id FROM visit", "1"),
            (REPORTS, "SELECT has_table_privilege('visit', 'INSERT')", "false"),
        ],
    },
    Variety {
        database: "schemas",
        slug: "schemas",
        owner: SHARED,
        sql: &["CREATE SCHEMA lab; CREATE SCHEMA \"Front Desk\"; CREATE TYPE lab.unit AS ENUM ('mg'); \
             CREATE DOMAIN lab.dose AS int CHECK (VALUE > 0); CREATE TYPE lab.pair AS (a int, b int); \
             CREATE SEQUENCE \"Front Desk\".ticket; \
             CREATE TABLE lab.result (id int GENERATED ALWAYS AS IDENTITY, dose lab.dose, unit lab.unit); \
             CREATE PROCEDURE lab.add() LANGUAGE plpgsql AS $$ BEGIN INSERT INTO lab.result (dose) VALUES (5); END $$; \
             CALL lab.add();"],
        answers: &[
            (SHARED, "SELECT dose FROM lab.result", "5"),
            (SHARED, "SELECT nextval('\"Front Desk\".ticket') > 0", "true"),
        ],
    },
    Variety {
        database: "row_security",
        slug: "row-security",
        owner: "migrator",
        sql: &[
            FOR_WEB,
            "CREATE TABLE chart AS VALUES ('open'), ('closed'); GRANT SELECT ON chart TO web, reports; \
             ALTER TABLE chart ENABLE ROW LEVEL SECURITY; CREATE POLICY open ON chart TO web USING (column1 = 'open');",
        ],
        answers: &[
            ("migrator", "SELECT count(*) FROM chart", "2"),
            (WEB, "SELECT count(*) FROM chart", "1"),
            (REPORTS, "SELECT count(*) FROM chart", "0"),
        ],
    },
    Variety {
        database: "definer",
        slug: "definer",
        owner: "migrator",
        sql: &[
            FOR_WEB,
            "CREATE TABLE salary AS SELECT 7 AS amount; GRANT SELECT ON patient TO reports; \
             CREATE FUNCTION total() RETURNS bigint LANGUAGE sql SECURITY DEFINER SET search_path = public \
                 AS 'SELECT sum(amount) FROM salary'; \
             REVOKE ALL ON FUNCTION total FROM PUBLIC; GRANT EXECUTE ON FUNCTION total TO web;",
        ],
        answers: &[
            (WEB, "SELECT total()", "7"),
            (WEB, "SELECT has_table_privilege('salary', 'SELECT')", "false"),
            (REPORTS, "SELECT has_function_privilege('total()', 'EXECUTE')", "false"),
        ],
    },
    Variety {
        database: "extensions",
        slug: "extensions",
        owner: SHARED,
        sql: &[
            "CREATE EXTENSION citext; CREATE EXTENSION pg_trgm; CREATE TABLE mail AS SELECT 'An'::citext AS name; \
             CREATE INDEX ON patient USING gin (name gin_trgm_ops);",
        ],
        answers: &[(SHARED, "SELECT count(*) FROM mail WHERE name = 'AN'", "1")],
    },
    Variety {
        database: "views",
        slug: "views",
        owner: SHARED,
        sql: &["CREATE TABLE log (day int PRIMARY KEY) PARTITION BY LIST (day); \
             CREATE TABLE log_1 PARTITION OF log FOR VALUES IN (1); INSERT INTO log VALUES (1); \
             CREATE VIEW days AS TABLE log; CREATE MATERIALIZED VIEW kept AS TABLE days; \
             GRANT SELECT ON days TO reports;"],
        answers: &[(SHARED, "SELECT day FROM kept", "1"), (REPORTS, "SELECT day FROM days", "1")],
    },
    Variety {
        database: "Clinic A-1",
        slug: "clinic-a-1",
        owner: "Old Owner",
        sql: &["CREATE TABLE \"Waiting List\" AS SELECT 1 AS id;"],
        answers: &[("Old Owner", "SELECT id FROM \"Waiting List\"", "1")],
    },
    Variety {
        database: "O'Brien \"East\"",
        slug: "o-brien-east",
        owner: "Old Owner",
        sql: &[],
        answers: &[("Old Owner", "SELECT current_database()", "O'Brien \"East\"")],
    },
];

#[tokio::test(flavor = "multi_thread")]
async fn each_variety_works_as_before_and_is_given_back_unchanged() -> Result<()> {
    let external = External::start(Options::default()).await?;
    let team = Team(&external.provider);
    for owner in ["own_owner", "migrator", SHARED, "Old Owner"] {
        team.create_owner(owner).await?;
    }
    team.create_login(WEB).await?;
    team.create_login(REPORTS).await?;
    team.create_database("bystander", SHARED, PATIENT).await?;
    for Variety { database, owner, sql, .. } in VARIETIES {
        team.create_database(database, owner, &format!("{PATIENT}{}", sql.concat())).await?;
    }
    let app = Channel::unpushed(&external.fleet, "app").await?;
    app.push_with(&[("1_init.sql", PATIENT)], "--no-trial --role web=application", 0, &[])?;
    app.expect("backup policy --every off", 0, &[])?;
    let before = team.everything().await?;
    expect_answers(team).await.context("before the adoption")?;

    app.expect(&format!("{ADOPT} --dry-run"), 0, &["9 can be adopted"])?;
    team.expect_unchanged(&before).await.context("after the dry run")?;

    app.expect(ADOPT, 0, &["9 adopted"])?;
    expect_answers(team).await.context("after the adoption")?;
    for Variety { slug, .. } in VARIETIES {
        write(&app, slug, "An").await.context(slug)?;
    }
    let now = team.everything().await?;
    let changed: Vec<&String> =
        before.symmetric_difference(&now).filter(|line| line.contains("bystander")).collect();
    ensure!(changed.is_empty(), "another database of the same owner has changed: {changed:#?}");

    app.expect("tenant seal two-roles clinic-a-1 --force", 0, &["2 sealed"])?;
    app.expect("tenant release --all", 0, &["9 released"])?;
    team.expect_unchanged(&before).await.context("after the release")?;
    expect_answers(team).await.context("after the release")?;
    for Variety { database, owner, .. } in VARIETIES {
        team.expect(owner, database, "SELECT name FROM patient", "An").await?;
    }
    drop(app);
    external.fleet.shutdown().await
}

async fn expect_answers(team: Team<'_>) -> Result<()> {
    let mut results = Vec::new();
    for Variety { database, answers, .. } in VARIETIES {
        for (role, query, expected) in answers {
            results.push(team.expect(role, database, query, expected).await);
        }
    }
    all_of(results)
}
