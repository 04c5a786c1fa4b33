//! The application: its roles, its migrations in Prisma's layout, its migration tool and its writes.

/// Owns the tables of a database that Reeve has not made, and runs the team's tool.
pub const OWNER: &str = "keeper";
/// The channel maps it to the tenant's application role.
pub const APPLICATION: &str = "web";
/// The channel maps it to the tenant's reader role.
pub const READER: &str = "reports";
/// May read one table, under its row security.
pub const RESTRICTED: &str = "analyst";
/// A member of `pg_read_all_data`.
pub const AUDITOR: &str = "auditor";
/// May read `pg_authid`, as PgBouncer's `auth_user` does.
pub const POOLER: &str = "pooler";
pub const PASSWORD: &str = "only-for-this-test";

/// The first file's tables. `capitals` depends on the locale, and `admitted` on the time zone.
const TABLES: &str = "
CREATE TABLE fee (id int PRIMARY KEY, amount bigint NOT NULL);
CREATE TABLE patient (
    id int PRIMARY KEY,
    name text NOT NULL,
    capitals text GENERATED ALWAYS AS (upper(name)) STORED,
    admitted timestamp NOT NULL DEFAULT timestamptz '2026-03-04 20:30Z'
);
CREATE TABLE chart (id int, ward text, PRIMARY KEY (id, ward)) PARTITION BY LIST (ward);
CREATE TABLE chart_open PARTITION OF chart FOR VALUES IN ('open');
CREATE TABLE chart_closed PARTITION OF chart DEFAULT;
ALTER TABLE chart ENABLE ROW LEVEL SECURITY;
CREATE POLICY everyone ON chart FOR SELECT USING (ward = 'open');
CREATE POLICY staff ON chart TO web USING (ward <> 'secret') WITH CHECK (true);
GRANT SELECT, INSERT, UPDATE, DELETE ON fee, patient, chart TO web;
GRANT SELECT ON fee, patient, chart TO reports;
";

/// What a database from before Reeve has, and no migration can create.
pub const BY_HAND: &str = "
GRANT SELECT ON chart TO analyst;
CREATE PUBLICATION feed FOR TABLE fee WHERE (id > 0), chart
    WITH (publish = 'insert, update', publish_via_partition_root = true);
";

/// One step in the history of a database's contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The application writes the rows with this number.
    Rows(u32),
    /// The migration with this number runs. The first is 1.
    File(u32),
}

/// The names of the tables that the first `files` migrations create.
pub fn tables(files: u32) -> impl Iterator<Item = String> {
    let first = ["fee", "patient", "chart", "chart_open", "chart_closed"].map(str::to_owned);
    first.into_iter().chain((1..=files).map(|number| format!("stamp_{number}")))
}

pub fn file_name(number: u32) -> String {
    format!("202601010000{number:02}_step")
}

/// Each file stores a local time. A later file does not fail if it runs twice, but leaves other rows.
pub fn file_text(number: u32) -> String {
    let work = if number == 1 { TABLES } else { "UPDATE fee SET amount = amount * 10;" };
    format!(
        "{work}
CREATE TABLE IF NOT EXISTS stamp_{number} (local timestamp);
GRANT SELECT ON stamp_{number} TO web, reports;
INSERT INTO stamp_{number} VALUES (timestamptz '2026-07-01 23:15Z');
"
    )
}

/// A psql script that does what `prisma migrate deploy` does for one file: it takes Prisma's lock, reads the history,
/// and runs the file if that is missing.
pub fn deploy(number: u32) -> String {
    let (name, text) = (file_name(number), file_text(number));
    let history = "CREATE TABLE _prisma_migrations (
            id varchar(36) PRIMARY KEY, checksum varchar(64) NOT NULL, finished_at timestamptz,
            migration_name varchar(255) NOT NULL, logs text, rolled_back_at timestamptz,
            started_at timestamptz NOT NULL DEFAULT now(), applied_steps_count int NOT NULL DEFAULT 0);
        GRANT SELECT ON _prisma_migrations TO web;";
    let history = if number == 1 { history } else { "" };
    format!(
        "SELECT pg_advisory_lock(72707369);
        {history}
        SELECT count(*) = 0 AS pending FROM _prisma_migrations WHERE migration_name = '{name}' \\gset
        \\if :pending
        INSERT INTO _prisma_migrations (id, checksum, migration_name)
        VALUES (gen_random_uuid(), encode(sha256(convert_to($file${text}$file$, 'UTF8')), 'hex'), '{name}');
        {text}
        UPDATE _prisma_migrations SET finished_at = now(), applied_steps_count = 1 WHERE finished_at IS NULL;
        \\endif
        SELECT pg_advisory_unlock(72707369);
        "
    )
}

/// One statement, so that it either writes all its rows or none.
pub fn write(number: u32) -> String {
    format!(
        "WITH fees AS (INSERT INTO fee VALUES ({number}, 5)),
            patients AS (INSERT INTO patient (id, name) VALUES ({number}, 'Đặng ánh {number}'))
        INSERT INTO chart VALUES ({number}, 'open'), ({number}, 'staff'), ({number}, 'secret');
        "
    )
}
