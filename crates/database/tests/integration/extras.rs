//! Tests the publications, tablespaces and privileges on PostgreSQL's own objects in a tenant's profile.

use reeve_database::isolation::streams::Registered;
use reeve_database::isolation::{self, AllowedObjects};
use reeve_database::profile::PublicationChanges;
use reeve_database::{Server, profile};
use reeve_domain::TenantId;
use reeve_domain::tenant::profile::Profile;
use reeve_domain::tenant::profile::extras::{BuiltInPrivilege, Extras, Publication, PublishedTable};

use crate::fixture::{Account, Postgres, run};

#[tokio::test]
async fn a_tenant_keeps_its_extras_and_a_copy_gains_nothing_for_other_roles() {
    let postgres = &Postgres::start(Account::SharedSuperuser).await;
    let (server, (tenant, wanted)) = (&postgres.server, prepare(postgres).await);
    assert_eq!(profile::obstacles(server, &tenant, &wanted).await.unwrap(), [""; 0]);
    for _ in 0..2 {
        assert_eq!(apply(server, &tenant, &wanted).await, wanted.extras);
    }

    let copy = postgres.tenant_with_patient().await.spec.id;
    let copied = apply(server, &copy, &wanted).await;
    let owned = |one: &Publication| Publication { owner: format!("{copy}_ddl"), ..one.clone() };
    assert_eq!(copied.publications, Vec::from_iter(wanted.extras.publications.iter().map(owned)));
    assert!(copied.built_in_privileges.is_empty(), "{copied:?}");

    // The filter's column had another type at the restored time, or did not exist.
    for (filter, column) in [(r#"("id" ~~ 'a'::"text")"#, r#""id""#), (r#"("later" > 0)"#, r#""later""#)] {
        let mut later = wanted.clone();
        for entry in later.extras.publications[1].tables.values_mut() {
            (entry.filter, entry.filter_columns) = (Some(filter.to_owned()), [column.to_owned()].into());
        }
        let warnings = profile::apply(server, &copy, copy.as_str(), &later).await.unwrap().warnings;
        assert!(warnings.concat().contains(r#"names lacks "public"."patient""#), "{filter}: {warnings:?}");
    }

    // What the profile lacks is dropped or revoked.
    let extras = Extras { origin: wanted.extras.origin.clone(), ..Extras::default() };
    let left = apply(server, &tenant, &Profile { extras, ..Profile::default() }).await;
    assert!(left.publications.is_empty() && left.built_in_privileges.is_empty(), "{left:?}");
}

#[tokio::test]
async fn an_ordinary_account_names_the_extras_that_it_cannot_keep() {
    let postgres = &Postgres::start(Account::Ordinary).await;
    let (server, (tenant, wanted)) = (&postgres.server, prepare(postgres).await);
    let obstacles = profile::obstacles(server, &tenant, &wanted).await.unwrap();
    let expected =
        ["everything would be left out", "names would lose its owner", "TABLESPACE \"fast\"", "pg_authid"];
    assert_eq!(obstacles.len(), expected.len(), "{obstacles:?}");
    assert!(obstacles.iter().zip(expected).all(|(one, text)| one.contains(text)), "{obstacles:?}");
    let copy = TenantId::from_random(rand::random());
    assert_eq!(profile::obstacles(server, &copy, &wanted).await.unwrap(), obstacles[..1]);

    let kept = apply(server, &tenant, &wanted).await;
    assert!(kept.publications.len() == 1 && kept.relation_tablespaces.is_empty(), "{kept:?}");
    for remedy in obstacles.iter().filter_map(|one| one.split_once("; run ")) {
        postgres.as_operator(remedy.1).await;
    }
    let kept = apply(server, &tenant, &wanted).await;
    assert_eq!(kept.publications, wanted.extras.publications[1..]);
    assert_eq!(kept.relation_tablespaces, wanted.extras.relation_tablespaces);
}

#[test]
fn a_restore_asks_before_it_drops_a_publication_or_publishes_more() {
    let of = |name: &str, actions: &str, filter: Option<&str>, column: Option<&str>| {
        let entry = PublishedTable {
            columns: column.map(|one| [one.to_owned()].into()),
            filter: filter.map(str::to_owned),
            ..PublishedTable::default()
        };
        let tables = [("fee".to_owned(), entry)].into();
        vec![Publication {
            name: name.to_owned(),
            actions: actions.to_owned(),
            tables,
            ..Publication::default()
        }]
    };
    let live = of("dwh", "insert", Some("a"), Some("id"));
    // The numbers of obstacles and of warnings.
    for (why, restored, expected) in [
        ("the same", live.clone(), (0, 0)),
        ("renamed", of("old", "insert", Some("a"), Some("id")), (2, 0)),
        ("more actions", of("dwh", "insert, update", Some("a"), Some("id")), (1, 0)),
        ("no filter", of("dwh", "insert", None, Some("id")), (1, 0)),
        ("all columns", of("dwh", "insert", Some("a"), None), (1, 0)),
        ("no table", vec![Publication { tables: Default::default(), ..live[0].clone() }], (0, 1)),
    ] {
        let changes = PublicationChanges::between(&live, &restored);
        assert_eq!((changes.obstacles.len(), changes.warnings.len()), expected, "{why}: {changes:?}");
    }
}

/// The isolation findings about publications.
pub async fn reported(server: &Server, tenant: &TenantId, database: &str) -> Vec<String> {
    let allowed = AllowedObjects::default();
    let found = isolation::database::check(server, &allowed, tenant, database, || Registered(None)).await;
    found
        .unwrap()
        .into_iter()
        .map(|one| one.subject)
        .filter(|subject| subject.contains("publication"))
        .collect()
}

/// Applies a profile to the tenant's database, and returns what the database then has.
async fn apply(server: &Server, tenant: &TenantId, wanted: &Profile) -> Extras {
    profile::apply(server, tenant, tenant.as_str(), wanted).await.unwrap();
    assert_eq!(reported(server, tenant, tenant.as_str()).await, [""; 0]);
    profile::read_own(server, tenant, tenant.as_str()).await.unwrap().extras
}

/// A tenant, and a profile that it might have had.
async fn prepare(postgres: &Postgres) -> (TenantId, Profile) {
    let (server, tenant) = (&postgres.server, postgres.tenant_with_patient().await.spec.id);
    let mut session = postgres.operator.control("postgres").await.unwrap();
    run(&mut session, "CREATE ROLE pooler; CREATE ROLE feed; SET allow_in_place_tablespaces = on")
        .await
        .unwrap();
    run(&mut session, "CREATE TABLESPACE fast LOCATION ''").await.unwrap();

    let mut extras = profile::read_own(server, &tenant, tenant.as_str()).await.unwrap().extras;
    let publication = |name: &str, owner: &str| Publication {
        name: name.to_owned(),
        owner: owner.to_owned(),
        actions: "insert, truncate".to_owned(),
        has_generated_columns: (server.connector().major >= 18).then_some(false),
        ..Publication::default()
    };
    let entry = PublishedTable {
        columns: Some([r#""name""#.to_owned()].into()),
        filter: Some(r#"("id" > 0)"#.to_owned()),
        filter_columns: [r#""id""#.to_owned()].into(),
    };
    let tables = [(r#""public"."patient""#.to_owned(), entry)].into();
    extras.publications = vec![
        Publication { has_all_tables: true, is_via_root: true, ..publication("everything", "provider") },
        Publication { tables, comment: Some("it's ours".to_owned()), ..publication("names", "feed") },
    ];
    extras.relation_tablespaces.insert(r#""public"."patient_pkey""#.to_owned(), "fast".to_owned());
    extras.built_in_privileges.insert(BuiltInPrivilege {
        object: r#"TABLE "pg_authid""#.to_owned(),
        privilege: "SELECT".to_owned(),
        role: Some("pooler".to_owned()),
        is_grantable: false,
        is_revoked: false,
    });
    (tenant, Profile { extras, ..Profile::default() })
}
