//! Dumping a database, loading it into a side database with or without masking, and comparing the two.

use futures::{StreamExt, stream};
use reeve_database::backup::archive::Archive;
use reeve_database::backup::contents::{definitions, record, relations};
use reeve_database::backup::differences::Differences;
use reeve_database::backup::dump::{self, Snapshot};
use reeve_database::backup::restore::Restore;
use reeve_database::backup::side::SideDatabase;
use reeve_database::backup::{compare, dump_session, verify};
use reeve_database::mask::Masker;
use reeve_database::progress::Progress;
use reeve_database::{Capability, Server, provision, roles};
use reeve_proto::v1::{LoadDatabase, MaskColumn, MaskRules, MaskTable};
use reeve_storage::backup::{Contents, Manifest, Parts};

use crate::fixture::{Postgres, Tenant, run};

as_both_accounts!(
    a_dump_loads_with_the_same_rows_and_definitions,
    a_masked_load_has_no_original_value,
    row_security_never_hides_rows_from_a_dump,
);

async fn a_dump_loads_with_the_same_rows_and_definitions(postgres: &Postgres) {
    let tenant = postgres.tenant_with_patient().await;
    let (names, differences) = copy(postgres, &tenant, None).await;
    assert_eq!(names, ["Lan"]);
    assert!(differences.all().is_empty(), "{:?}", differences.all());
    let unchecked =
        (!postgres.is_superuser).then(|| Capability::UntrustedExtensions.needed_for("the indexes: amcheck"));
    assert_eq!(differences.unchecked, Vec::from_iter(unchecked));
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
        columns: [("id", "keep", ""), ("name", "constant", "masked")]
            .map(column)
            .into(),
    };
    let masker = Masker::new(&MaskRules { tables: vec![table] }, b"key").unwrap();
    let (names, differences) = copy(postgres, &tenant, Some(masker)).await;
    assert_eq!(names, ["masked"]);
    assert!(differences.all().is_empty(), "{:?}", differences.all());
}

async fn row_security_never_hides_rows_from_a_dump(postgres: &Postgres) {
    let (server, tenant) = (&postgres.server, postgres.tenant_with_patient().await);
    dump_session(server, tenant.database()).await.unwrap();
    // The dump role gets its password back.
    postgres.as_operator("ALTER ROLE ctl_dump PASSWORD NULL").await;
    let hide =
        "ALTER TABLE patient ENABLE ROW LEVEL SECURITY; CREATE POLICY no_rows ON patient USING (false);";
    postgres.migrate(&tenant, "V002__hide", hide).await.unwrap();
    postgres.needs(
        Capability::BypassRls,
        dump_session(server, tenant.database()).await,
    );
    let opened = Snapshot::open(server, tenant.database()).await;
    if let Some(mut snapshot) = postgres.needs(Capability::BypassRls, opened) {
        let tables = snapshot.tables(false, &Progress::default()).await.unwrap();
        assert!(
            tables
                .iter()
                .any(|table| table.name == "public.patient" && table.rows == 1)
        );
    }
}

/// Dumps, loads, compares and drops the copy. Returns the patients' names in it.
async fn copy(postgres: &Postgres, tenant: &Tenant, masker: Option<Masker>) -> (Vec<String>, Differences) {
    let (server, id, progress) = (&postgres.server, &tenant.spec.id, Progress::default());
    let (bytes, manifest) = back_up(server, tenant.database()).await;
    let name = format!("{id}_new_0123456789abcdef");
    let side = SideDatabase::new(server, id, &name).unwrap();
    let loader = side.create(&tenant.spec).await.unwrap();
    let restore = Restore {
        server,
        tenant: id,
        allowed_extensions: &[],
        progress: &progress,
        side: &side,
        loader: &loader,
        upload_channel: None,
        order: &LoadDatabase::default(),
        row_sets: &[],
        catalog_edits: None,
        accepts_differences: false,
    };
    let archive = Archive::open(stream::iter([Ok(bytes.into())]).boxed())
        .await
        .unwrap();
    let mut differences = Differences::default();
    let restored = restore.run(archive, masker, &mut differences).await.unwrap();

    let source = compare::Source {
        manifest: Some(&manifest),
        recorded: manifest.contents.as_ref(),
        masked_rows: restored.masked_rows,
    };
    let loaded = source
        .compare_rows(server, &progress, &name, &mut differences)
        .await;
    assert_eq!(loaded.unwrap().schema_version, 1);
    let mut session = loader.session().await.unwrap();
    let passed = verify::indexes(server, &side, &mut session, &mut differences).await;
    assert_eq!(passed.unwrap() > 0, postgres.is_superuser);
    let names = run(&mut session, "SELECT name FROM public.patient")
        .await
        .unwrap();
    drop(session);
    side.drop_login().await.unwrap();
    source
        .compare_definitions(server, &name, &mut differences)
        .await
        .unwrap();
    side.mark_ready().await.unwrap();
    assert!(side.is_ready().await.unwrap());
    SideDatabase::drop_all(server, id).await.unwrap();
    assert_eq!(provision::comment(server, &name).await.unwrap(), None);
    (names, differences)
}

async fn back_up(server: &Server, database: &str) -> (Vec<u8>, Manifest) {
    roles::admit_dump(server, database).await.unwrap();
    let mut snapshot = Snapshot::open(server, database).await.unwrap();
    let args = ["--compress=0", dump::QUOTE_ALL, "--snapshot", &snapshot.id];
    let (pg_dump, stdout) = dump::start(server, database, &args).unwrap();
    let relations = relations::list(&mut snapshot.session).await.unwrap();
    // The whole backup fits into the pipe.
    let (mut out, mut stored) = tokio::io::duplex(1 << 20);
    let recorded = record::pass_on(stdout, &mut out, &relations).await;
    pg_dump.wait().await.unwrap();
    let recorded = recorded.unwrap();
    let definitions = definitions::read(&mut snapshot.session, false).await.unwrap();
    let contents = recorded
        .finish(&mut snapshot, &mut out, &relations)
        .await
        .unwrap();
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
        tables: recorded.tables(&relations),
        contents: Some(Contents {
            definitions,
            ..contents
        }),
        parts: Parts::begin().unwrap(),
        warnings: Vec::new(),
    };
    (bytes, manifest)
}
