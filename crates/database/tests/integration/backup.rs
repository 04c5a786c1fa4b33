//! Dumping a database, loading it into a side database with or without masking, and comparing the two.

use std::process::Stdio;

use futures::{StreamExt, stream};
use reeve_database::backup::archive::Archive;
use reeve_database::backup::contents::record;
use reeve_database::backup::differences::Differences;
use reeve_database::backup::dump::{self, Snapshot};
use reeve_database::backup::restore::Restore;
use reeve_database::backup::side::SideDatabase;
use reeve_database::backup::{compare, dump_session, program, template, verify};
use reeve_database::mask::Masker;
use reeve_database::progress::Progress;
use reeve_database::provision::database_settings;
use reeve_database::{Capability, Error, Server, provision, roles};
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::group::updates::bugs::can_share_standby_snapshot;
use reeve_proto::v1::{LoadDatabase, MaskColumn, MaskRules, MaskTable};
use reeve_storage::backup::{Manifest, Parts};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::fixture::{Account, EXTENSIONS, Postgres, Tenant, assert_missing, run};

as_both_accounts!(
    a_dump_loads_with_the_same_rows_and_definitions,
    a_masked_load_has_no_original_value,
    large_tables_are_dumped_in_ranges_as_of_one_snapshot,
    row_security_never_hides_rows_from_a_dump,
);

pub async fn a_dump_loads_with_the_same_rows_and_definitions(postgres: &Postgres) {
    let tenant = postgres.tenant_with_patient().await;
    let (names, differences) = copy(postgres, &tenant, None).await;
    assert_eq!(names, ["Lan"]);
    assert!(differences.all().is_empty(), "{:?}", differences.all());
    let unchecked =
        (!postgres.is_superuser).then(|| Capability::UntrustedExtensions.needed_for("the indexes: amcheck"));
    assert_eq!(differences.unchecked, Vec::from_iter(unchecked));

    let (server, id) = (&postgres.server, &tenant.spec.id);
    postgres.migrate(&tenant, "V002__feed", "CREATE PUBLICATION feed FOR TABLE patient;").await.unwrap();
    let sql = String::from_utf8(template::dump(server, id).await.unwrap()).unwrap();
    assert!(sql.contains("CREATE TABLE public.patient"));
    assert!(sql.contains("ALTER PUBLICATION feed ADD TABLE ONLY public.patient"), "{sql}");

    // An export has the tenant's publications, and not the agent's.
    let mut session = postgres.operator.control(id.as_str()).await.unwrap();
    for sql in [
        "CREATE PUBLICATION reeve_cdc_a FOR TABLE public.patient",
        "COMMENT ON PUBLICATION reeve_cdc_a IS 'a'",
    ] {
        run(&mut session, sql).await.unwrap();
    }
    let (pg_dump, output) = dump::start_with_publications(server, id.as_str(), &[dump::QUOTE_ALL]).unwrap();
    let mut export = Vec::new();
    dump::portable(output).await.unwrap().read_to_end(&mut export).await.unwrap();
    pg_dump.wait().await.map_err(dump::dump_failed).unwrap();
    let export = String::from_utf8_lossy(&export);
    assert!(export.contains("ALTER PUBLICATION \"feed\" ADD TABLE") && !export.contains("reeve_cdc_a"));
    run(&mut session, "DROP PUBLICATION reeve_cdc_a").await.unwrap();
}

/// Definitions that differ slightly after a plain dump and restore. The differences are harmless.
const CHANGED_BY_A_DUMP: [&str; 6] = [
    // The partition lacks its parent's defaults. `note` has a `DEFAULT NULL` of its own, which must stay.
    r#"CREATE DOMAIN dose AS int DEFAULT 7;
     CREATE TABLE event (day date, tags int[], "seen, at" timestamp(3) NOT NULL DEFAULT now(), note varchar(9),
         price numeric(5, 2) DEFAULT 1, dose dose DEFAULT 1) PARTITION BY RANGE (day);
     CREATE TABLE event_rest (LIKE event); ALTER TABLE event ATTACH PARTITION event_rest DEFAULT;
     ALTER TABLE event_rest ALTER tags SET DEFAULT ARRAY[1, 2], ALTER note SET DEFAULT NULL;"#,
    // The child table lacks its parent's defaults. It only inherits `code`, but it also declares `ward` itself.
    "CREATE TABLE bed (code char(2) DEFAULT 'a', ward varchar(9) DEFAULT 'b');
     CREATE TABLE cot (ward varchar(9)) INHERITS (bed); ALTER TABLE cot ALTER code DROP DEFAULT, ALTER ward DROP DEFAULT;",
    // PostgreSQL does not store `DEFAULT NULL` for the column's new type.
    "CREATE TABLE visit (reason varchar(9) DEFAULT NULL, later int GENERATED ALWAYS AS (NULL) STORED);
     ALTER TABLE visit ALTER reason TYPE varchar;",
    // The index that served as the table's replica identity has been dropped.
    "CREATE TABLE scan (id int NOT NULL); CREATE UNIQUE INDEX scan_id ON scan (id);
     ALTER TABLE scan REPLICA IDENTITY USING INDEX scan_id; DROP INDEX scan_id;",
    // The sequence has a larger type than its column.
    "CREATE TABLE ticket (id int GENERATED ALWAYS AS IDENTITY); ALTER SEQUENCE ticket_id_seq AS bigint;",
    // The joined tables have no common column.
    "CREATE VIEW pairs AS SELECT * FROM bed NATURAL LEFT JOIN scan;",
];

#[tokio::test]
async fn a_harmless_difference_does_not_fail_a_restore() {
    let postgres = Postgres::start(Account::Superuser).await;
    let tenant = postgres.tenant_with_patient().await;
    postgres.migrate(&tenant, "V002__changed", &CHANGED_BY_A_DUMP.concat()).await.unwrap();
    let (_, differences) = copy(&postgres, &tenant, None).await;
    assert!(differences.all().is_empty(), "{:?}", differences.all());

    // Imitate a backup from another minor release, which prints the view differently and marks each column.
    let option = "ALTER TABLE patient ALTER name SET (n_distinct = 123456789); \
        ALTER TABLE ONLY patient ALTER COLUMN id SET (pg_attver=22252480);";
    postgres.migrate(&tenant, "V003__option", option).await.unwrap();
    let (mut bytes, mut manifest) = back_up(&postgres.server, tenant.database()).await;
    assert_eq!(memchr::memmem::find(&bytes, b"(pg_attver="), None);
    let at = memchr::memmem::find(&bytes, b"(n_distinct=123456789)").unwrap();
    bytes[at..at + 22].copy_from_slice(b"(pg_attver=1234567890)");
    let mut definitions = manifest.contents.as_mut().unwrap().definitions.iter_mut();
    definitions.find(|one| one.name == "view public.pairs").unwrap().text = "another".to_owned();
    let mut backup = (bytes, manifest);
    let (_, differences) = load(&postgres, &tenant, &backup, None, "SELECT ''").await.unwrap();
    assert_eq!(differences.all(), ["view public.pairs differs from the source"]);
    backup.1.postgres_version += "1";
    let (_, differences) = load(&postgres, &tenant, &backup, None, "SELECT ''").await.unwrap();
    assert!(differences.all().is_empty(), "{:?}", differences.all());
    assert!(differences.unchecked.concat().contains("the text of expressions in view public.pairs, "));
}

#[tokio::test]
async fn a_standby_exports_no_snapshot_that_could_damage_it() {
    let postgres = Postgres::start(Account::Superuser).await;
    let (server, tenant) = (&postgres.server, postgres.tenant_with_patient().await);
    let version = back_up(server, tenant.database()).await.1.postgres_version;
    postgres.restart_as_standby();
    let refusal = Snapshot::open(server, tenant.database()).await.err();
    let expected = (!can_share_standby_snapshot(&version)).then_some("NEEDS_PRIMARY");
    assert_eq!(refusal.as_ref().map(Error::code), expected);
}

/// Each of these tables and partitions is large enough for two ranges. `indexed` must be left to `pg_dump`, because
/// planning a query on it would run the tenant's function.
const LARGE_TABLES: &str = r#"
    CREATE TABLE "Bệnh ""án"".*" (id int PRIMARY KEY, gone int, note text, kind regclass DEFAULT 'patient',
        twice int GENERATED ALWAYS AS (id * 2) STORED);
    ALTER TABLE "Bệnh ""án"".*" DROP gone;
    INSERT INTO "Bệnh ""án"".*" SELECT n, repeat(E'a\tb\n\\.', 200) FROM generate_series(1, 14000) n;
    CREATE TABLE "Bệnh ""án"".x" AS SELECT 1 AS id;
    CREATE TABLE visit (id int, note text, kind regclass DEFAULT 'patient') PARTITION BY RANGE (id);
    CREATE TABLE visit_few PARTITION OF visit DEFAULT;
    CREATE TABLE visit_many (kind regclass, note text, id int);
    ALTER TABLE visit ATTACH PARTITION visit_many FOR VALUES FROM (10) TO (MAXVALUE);
    INSERT INTO visit SELECT n, repeat('x', 1200) FROM generate_series(1, 14000) n;
    CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE plpgsql AS
        $$ BEGIN ASSERT session_user !~ 'dump'; RETURN 1; END $$;
    GRANT EXECUTE ON FUNCTION one TO PUBLIC;
    CREATE TABLE indexed AS SELECT id, note FROM visit;
    CREATE INDEX ON indexed ((id + public.one()));"#;
const LARGE_COUNTS: &str = r#"SELECT concat_ws(' ', (SELECT sum(twice) FROM public."Bệnh ""án"".*"),
    (SELECT count(*) FROM public."Bệnh ""án"".x"), (SELECT count(*) FROM public.visit), (SELECT count(*) FROM public.indexed))"#;

async fn large_tables_are_dumped_in_ranges_as_of_one_snapshot(postgres: &Postgres) {
    let (server, tenant) = (&postgres.server, postgres.tenant_with_patient().await);
    postgres.migrate(&tenant, "V002__large", LARGE_TABLES).await.unwrap();
    server.set_jobs(3);
    roles::admit_dump(server, tenant.database()).await.unwrap();
    let snapshot = Snapshot::open(server, tenant.database()).await.unwrap();
    run(&mut postgres.application(&tenant).await, "DELETE FROM visit WHERE id % 100 = 0").await.unwrap();
    let backup = dump_snapshot(server, tenant.database(), snapshot).await;

    let archive = Archive::open(stream::iter([Ok(backup.0.clone().into())]).boxed()).await.unwrap();
    let with_rows = archive.entries.iter().filter(|entry| entry.kind == "TABLE DATA");
    let names: Vec<&str> = with_rows.map(|entry| entry.name.as_str()).collect();
    assert_eq!(names[names.len() - 3..], ["visit_few", "Bệnh \"án\".*", "visit_many"]);
    let (counts, differences) = load(postgres, &tenant, &backup, None, LARGE_COUNTS).await.unwrap();
    assert_eq!(counts, ["196014000 1 14000 14000"]);
    assert!(differences.all().is_empty(), "{:?}", differences.all());

    // `pg_restore` reads the archive from a pipe, and finds the same rows as in a dump that `pg_dump` made alone.
    let mut scripts = Vec::new();
    for jobs in [3, 1] {
        server.set_jobs(jobs);
        let bytes = back_up(server, tenant.database()).await.0;
        let mut command = program::command(server, "pg_restore");
        command.args(["--data-only", "--file=-"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut pg_restore = command.spawn().unwrap();
        let mut stdin = pg_restore.stdin.take().unwrap();
        let writing = async move { stdin.write_all(&bytes).await };
        let (written, output) = tokio::join!(writing, pg_restore.wait_with_output());
        let output = written.and(output).unwrap();
        assert!(output.status.success());
        let script = String::from_utf8(output.stdout).unwrap();
        // A partition's columns may be listed in another order.
        let rows = script.lines().filter(|line| line.contains('\t'));
        let mut fields: Vec<String> = rows.flat_map(|row| row.split('\t').map(str::to_owned)).collect();
        fields.sort();
        scripts.push(fields);
    }
    server.set_jobs(2);
    assert!(scripts[0].len() > 100_000 && scripts[0] == scripts[1]);
}

async fn a_masked_load_has_no_original_value(postgres: &Postgres) {
    let tenant = postgres.tenant_with_patient().await;
    let column = |(column, rule, value): (&str, &str, &str)| MaskColumn {
        column: column.to_owned(),
        rule: rule.to_owned(),
        value: value.to_owned(),
        ..MaskColumn::default()
    };
    let table = MaskTable {
        table: "public.patient".to_owned(),
        empty: false,
        columns: [("id", "keep", ""), ("name", "constant", "masked")].map(column).into(),
    };
    let masker = Masker::new(&MaskRules { tables: vec![table] }, b"key").unwrap();
    let (names, differences) = copy(postgres, &tenant, Some(masker)).await;
    assert_eq!(names, ["masked"]);
    assert!(differences.all().is_empty(), "{:?}", differences.all());
}

pub async fn row_security_never_hides_rows_from_a_dump(postgres: &Postgres) {
    let (server, tenant) = (&postgres.server, postgres.tenant_with_patient().await);
    dump_session(server, tenant.database()).await.unwrap();
    // Clear the dump login's password. The next dump must set it again.
    let role = server.dump_role(tenant.database());
    postgres.as_operator(&format!("ALTER ROLE {role} PASSWORD NULL")).await;
    let hide =
        "ALTER TABLE patient ENABLE ROW LEVEL SECURITY; CREATE POLICY no_rows ON patient USING (false);";
    postgres.migrate(&tenant, "V002__hide", hide).await.unwrap();
    assert_eq!(copy(postgres, &tenant, None).await.0, ["Lan"]);
    let force = "ALTER TABLE patient FORCE ROW LEVEL SECURITY;";
    postgres.migrate(&tenant, "V003__force", force).await.unwrap();
    postgres.needs(Capability::BypassRls, dump_session(server, tenant.database()).await);
    let opened = Snapshot::open(server, tenant.database()).await;
    if let Some(mut snapshot) = postgres.needs(Capability::BypassRls, opened) {
        let tables = snapshot.tables(false, &Progress::default()).await.unwrap();
        assert!(tables.iter().any(|table| table.name == "public.patient" && table.rows == 1));
    }
}

#[tokio::test]
async fn a_backup_with_large_objects_moves_between_a_dedicated_and_a_shared_server() {
    let own = Postgres::start(Account::Superuser).await;
    let shared = Postgres::start(Account::Ordinary).await;
    let schema = "CREATE EXTENSION citext; CREATE SCHEMA ward; CREATE TYPE ward.state AS ENUM ('free');
        CREATE TABLE ward.bed (id int GENERATED ALWAYS AS IDENTITY, label citext, state ward.state,
            patient int REFERENCES patient, twice int GENERATED ALWAYS AS (patient * 2) STORED);
        INSERT INTO ward.bed (label, patient) VALUES ('A', 1);
        CREATE FUNCTION ward.low(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RETURN lower($1); END $$;
        CREATE INDEX ON patient (ward.low(name)); CREATE VIEW ward.names AS SELECT name FROM patient;
        CREATE MATERIALIZED VIEW ward.beds AS SELECT count(*) FROM ward.bed;
        ALTER TABLE ward.bed ENABLE ROW LEVEL SECURITY; CREATE POLICY every ON ward.bed USING (true);";
    for (source, target) in [(&own, &shared), (&shared, &own)] {
        let (mut tenant, mut moved) = (source.tenant_with_patient().await, target.tenant().await);
        source.migrate(&tenant, "V002__ward", schema).await.unwrap();
        // On the shared server, the tenant can create large objects although its channel does not allow them.
        (tenant.spec.large_objects, moved.spec.large_objects) = (source.is_superuser, target.is_superuser);
        database_settings::catch_up(&source.server, &tenant.spec).await.unwrap();
        let create = "SELECT lo_from_bytea(70000, 'scan')::text";
        run(&mut source.application(&tenant).await, create).await.unwrap();

        let backup = back_up(&source.server, tenant.database()).await;
        assert_eq!(backup.1.contents.as_ref().unwrap().large_objects.count, 1);
        let read =
            "SET ROLE $group; SELECT convert_from(lo_get(70000), 'UTF8')".replace("$group", moved.database());
        let (found, differences) = load(target, &moved, &backup, None, &read).await.unwrap();
        assert_eq!(found, ["scan"]);
        assert!(differences.all().is_empty(), "{:?}", differences.all());
        if target.is_superuser {
            moved.spec.large_objects = false;
            let refused = load(target, &moved, &backup, None, &read).await.map(drop);
            assert!(refused.unwrap_err().to_string().contains("large objects"));
        } else {
            let force = "ALTER TABLE ward.bed FORCE ROW LEVEL SECURITY;";
            source.migrate(&tenant, "V003__force", force).await.unwrap();
            let backup = back_up(&source.server, tenant.database()).await;
            assert_missing(Capability::BypassRls, load(target, &moved, &backup, None, &read).await);
        }
    }
}

/// Dumps the tenant's database and loads the dump into a copy. Then compares and drops the copy. Returns the patients'
/// names that the copy held.
async fn copy(postgres: &Postgres, tenant: &Tenant, masker: Option<Masker>) -> (Vec<String>, Differences) {
    let backup = back_up(&postgres.server, tenant.database()).await;
    let names = "SELECT name FROM public.patient";
    load(postgres, tenant, &backup, masker, names).await.unwrap()
}

/// Loads a backup into a side database, compares that database with the manifest, and drops it. Returns the rows that
/// `query` selected there, and the differences.
async fn load(
    postgres: &Postgres,
    tenant: &Tenant,
    (bytes, manifest): &(Vec<u8>, Manifest),
    masker: Option<Masker>,
    query: &str,
) -> Result<(Vec<String>, Differences), Error> {
    let (server, id, progress) = (&postgres.server, &tenant.spec.id, Progress::default());
    let name = format!("{id}_new_0123456789abcdef");
    let side = SideDatabase::new(server, id, &name).unwrap();
    let loader = side.create(&tenant.spec).await.unwrap();
    let restore = Restore {
        server,
        tenant: id,
        allowed_extensions: &EXTENSIONS.map(str::to_owned),
        progress: &progress,
        side: &side,
        loader: &loader,
        upload_channel: None,
        order: &LoadDatabase::default(),
        row_sets: &[],
        catalog_edits: None,
        accept: Accept::Nothing,
    };
    let archive = Archive::open(stream::iter([Ok(bytes.clone().into())]).boxed()).await.unwrap();
    let mut differences = Differences::default();
    let restored = restore.run(archive, masker, &mut differences).await?;

    let source = compare::Source {
        manifest: Some(manifest),
        recorded: manifest.contents.as_ref(),
        masked_rows: restored.masked_rows,
    };
    let loaded = source.compare_rows(server, &progress, &name, &mut differences).await;
    assert_eq!(loaded.unwrap().schema_version, manifest.schema_version);
    let mut session = loader.session().await.unwrap();
    let passed = verify::indexes(server, &side, &mut session, &mut differences).await;
    assert_eq!(passed.unwrap() > 0, postgres.is_superuser);
    for statement in &restored.cleanup {
        run(&mut session, statement).await.unwrap();
    }
    let names = run(&mut session, query).await.unwrap();
    drop(session);
    side.drop_login().await.unwrap();
    source.compare_definitions(server, &name, &mut differences).await.unwrap();
    side.mark_ready().await.unwrap();
    assert!(side.is_ready().await.unwrap());
    SideDatabase::drop_all(server, id, false).await.unwrap();
    assert_eq!(provision::comment(server, &name).await.unwrap(), None);
    Ok((names, differences))
}

async fn back_up(server: &Server, database: &str) -> (Vec<u8>, Manifest) {
    roles::admit_dump(server, database).await.unwrap();
    dump_snapshot(server, database, Snapshot::open(server, database).await.unwrap()).await
}

async fn dump_snapshot(server: &Server, database: &str, mut snapshot: Snapshot) -> (Vec<u8>, Manifest) {
    // The entire backup fits into the pipe's buffer, so the pipe can be read after all writes are done.
    let (mut out, mut stored) = tokio::io::duplex(1 << 28);
    let dumped = record::dump(server, database, &mut snapshot, &mut out, &Progress::default()).await;
    let (contents, tables) = dumped.unwrap();
    drop(out);
    let mut bytes = Vec::new();
    tokio::io::copy(&mut stored, &mut bytes).await.unwrap();
    let manifest = Manifest {
        slug: String::new(),
        data_time_micros: 0,
        is_point_in_time: false,
        schema_version: snapshot.schema().await.unwrap().0,
        postgres_version: snapshot.postgres_version.clone(),
        database_bytes: snapshot.database_bytes,
        tables,
        contents: Some(contents),
        parts: Parts::begin().unwrap(),
        warnings: Vec::new(),
        slot_lsn: None,
        profile: None,
    };
    (bytes, manifest)
}
