//! Tests loading a backup into a new database. A restore can edit the system catalogs so that generated columns and
//! materialized views keep their backed-up values. The test runs with and without these edits.

use futures::{StreamExt, stream};
use reeve_database::backup::archive::Archive;
use reeve_database::backup::compare;
use reeve_database::backup::contents::record;
use reeve_database::backup::differences::Differences;
use reeve_database::backup::dump::Snapshot;
use reeve_database::backup::restore::Restore;
use reeve_database::backup::side::SideDatabase;
use reeve_database::progress::Progress;
use reeve_database::roles;
use reeve_domain::backup::restore::differences::Accept;
use reeve_host::catalog_edits;
use reeve_proto::v1::LoadDatabase;
use reeve_storage::backup::Contents;

use crate::fixture::{TestInstance, TestTenant};

/// The column `price.gross` and the view `stale` get different values if they are recomputed. The column `pair.two`
/// and the view `fresh` get the same values again.
const SCHEMA: &str = "CREATE FUNCTION taxed(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1 + 1';
    CREATE FUNCTION doubled(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1 * 2';
    CREATE TABLE price (net int, gross int GENERATED ALWAYS AS (taxed(net)) STORED);
    CREATE TABLE pair (one int, two int GENERATED ALWAYS AS (doubled(one)) STORED);
    INSERT INTO price VALUES (10);
    CREATE MATERIALIZED VIEW stale AS SELECT count(*) FROM pair;
    INSERT INTO pair VALUES (3);
    CREATE MATERIALIZED VIEW fresh AS SELECT count(*) FROM pair;
    CREATE OR REPLACE FUNCTION taxed(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1 + 2'";
const VALUES: &str = "SELECT concat_ws(' ', gross, two, stale.count, fresh.count) \
    FROM public.price, public.pair, public.stale, public.fresh";

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_without_catalog_edits_recomputes_values_and_reports_the_differences() {
    let bench = TestInstance::new().await;
    let case = TestTenant::new(&bench, "ehr");
    for step in ["create_roles", "create_database"] {
        case.forward(step).await.unwrap();
    }
    case.as_owner(SCHEMA).await;
    let (bytes, contents) = back_up(&case).await;

    let (server, tenant, progress) = (case.host.server(), &case.tenant.id, Progress::default());
    let name = format!("{tenant}_new_0123456789abcdef");
    let side = SideDatabase::new(server, tenant, &name).unwrap();
    let recomputed = [
        "table public.price has rows that differ from the backup's",
        "materialized view public.stale has rows that differ from the backup's",
    ];
    for (catalog_edits, values, lines) in
        [(Some(&catalog_edits::FOR_RESTORE), "11 6 0 1", &[][..]), (None, "12 6 1 1", &recomputed[..])]
    {
        let loader = side.create(&case.tenant).await.unwrap();
        let restore = Restore {
            server,
            tenant,
            allowed_extensions: &case.allowed.extensions,
            progress: &progress,
            side: &side,
            loader: &loader,
            upload_channel: None,
            order: &LoadDatabase::default(),
            row_sets: &contents.rows,
            catalog_edits,
            accept: Accept::Nothing,
        };
        let chunks = stream::iter([Ok(bytes.clone().into())]).boxed();
        let (archive, mut differences) = (Archive::open(chunks).await.unwrap(), Differences::default());
        restore.run(archive, None, &mut differences).await.unwrap();
        let source = compare::Source { manifest: None, recorded: Some(&contents), masked_rows: None };
        let compared = source.compare_rows(server, &progress, &name, &mut differences);
        compared.await.unwrap();
        assert_eq!(differences.all(), lines);
        assert!(differences.unchecked.is_empty(), "{:?}", differences.unchecked);

        let mut session = server.control(&name).await.unwrap();
        let found: String = sqlx::query_scalar(VALUES).fetch_one(&mut session).await.unwrap();
        assert_eq!(found, values);
    }
}

/// Takes a backup as the step `take_backup` does, but keeps it in memory instead of writing it to a backup store.
async fn back_up(case: &TestTenant) -> (Vec<u8>, Contents) {
    let (server, database) = (case.host.server(), case.tenant.id.as_str());
    roles::admit_dump(server, database).await.unwrap();
    let mut snapshot = Snapshot::open(server, database).await.unwrap();
    // The whole backup fits into the pipe.
    let (mut out, mut stored) = tokio::io::duplex(1 << 20);
    let dumped = record::dump(server, database, &mut snapshot, &mut out, &Progress::default()).await;
    drop(out);
    let mut bytes = Vec::new();
    tokio::io::copy(&mut stored, &mut bytes).await.unwrap();
    (bytes, dumped.unwrap().0)
}
