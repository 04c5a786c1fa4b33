//! Tests that a partition gives the tenant's logins nothing that its parent withholds.

use reeve_database::isolation::streams::Registered;
use reeve_database::isolation::{AllowedObjects, database};
use reeve_database::logins::{reader, roles};
use reeve_database::schema::privileges::partitions;
use reeve_domain::access::database_login::Access;

use crate::fixture::{Postgres, refusal, run};
use crate::logins::wanted;

as_both_accounts!(descendants_keep_their_parents_restrictions);

const TABLES: &str = "
    CREATE TABLE note (owner text, day int) PARTITION BY LIST (day);
    CREATE TABLE note_1 PARTITION OF note FOR VALUES IN (1) PARTITION BY LIST (owner);
    CREATE TABLE note_1_all PARTITION OF note_1 DEFAULT; GRANT SELECT (owner) ON note_1_all TO PUBLIC;
    CREATE TABLE note_own PARTITION OF note FOR VALUES IN (2);
    ALTER TABLE note_own ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON note_own USING (owner = 'nurse');
    CREATE TABLE note_later (LIKE note);
    CREATE TABLE old (owner text); CREATE TABLE old_1 () INHERITS (old);
    CREATE FUNCTION route() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO old_1 VALUES (NEW.*); RETURN NULL; END';
    CREATE TRIGGER route BEFORE INSERT ON old FOR EACH ROW EXECUTE FUNCTION route();
    CREATE TABLE log (day int) PARTITION BY LIST (day); REVOKE UPDATE, DELETE ON log FROM CURRENT_USER;
    CREATE TABLE plain (day int) PARTITION BY LIST (day); CREATE TABLE plain_1 PARTITION OF plain FOR VALUES IN (1);
    CREATE FUNCTION grow() RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS $$ BEGIN
        CREATE TABLE note_3 PARTITION OF note FOR VALUES IN (3);
        ALTER TABLE note ATTACH PARTITION note_later FOR VALUES IN (4);
        GRANT SELECT ON note_later TO PUBLIC;
        CREATE TABLE log_1 PARTITION OF log FOR VALUES IN (1);
        CREATE TABLE plain_2 PARTITION OF plain FOR VALUES IN (2);
    END $$;";
const POLICIES: &str = "
    ALTER TABLE note ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON note USING (owner = 'nurse');
    ALTER TABLE old ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON old USING (owner = 'nurse');";
/// Lists the session's privileges on each partition and child table by their initials, such as `log_1=SI`.
const PRIVILEGES: &str = "SELECT string_agg(relname || '=' || (SELECT concat(string_agg(left(p, 1), '')) \
    FROM unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) AS p WHERE has_table_privilege(c.oid, p)), ' ' ORDER BY relname) \
    FROM pg_class c JOIN pg_inherits ON inhrelid = c.oid";

pub async fn descendants_keep_their_parents_restrictions(postgres: &Postgres) {
    let (server, tenant) = (&postgres.server, postgres.tenant().await);
    let (id, name) = (&tenant.spec.id, tenant.database());
    postgres.migrate(&tenant, "V001__tables", TABLES).await.unwrap();
    let mut admin = server.control(name).await.unwrap();
    let statements = reader::setup(server, &mut admin, id, false).await.unwrap();
    server.in_one_transaction(name, &statements.unwrap()).await.unwrap();
    let login = wanted(&tenant, Access::ReadOnly);
    roles::enable(server, &login).await.unwrap();
    let mut person = postgres.log_in(&login.role, &tenant.password, name).await.unwrap();
    let mut application = postgres.application(&tenant).await;
    for session in [&mut application, &mut person] {
        run(session, "SELECT owner FROM note_1_all").await.unwrap();
    }

    postgres.migrate(&tenant, "V002__policies", POLICIES).await.unwrap();
    for session in [&mut application, &mut person] {
        assert_eq!(refusal(session, "SELECT owner FROM note_1_all").await, "42501");
    }
    let expected = "note_1= note_1_all= note_own=S old_1= plain_1=S";
    assert_eq!(run(&mut person, PRIVILEGES).await.unwrap(), [expected]);
    let insert = "INSERT INTO note VALUES ('nurse', 1); INSERT INTO old VALUES ('nurse'); \
        SELECT note.owner FROM note, old";
    assert_eq!(run(&mut application, insert).await.unwrap(), ["nurse"]);

    // Only a superuser can create the event trigger. Without it, new partitions stay open until the agent looks again.
    assert_eq!(partitions::need_protection(server, &mut admin).await.unwrap(), postgres.is_superuser);
    partitions::protect(server, name).await.unwrap();
    run(&mut application, "SELECT grow()::text").await.unwrap();
    assert_eq!(partitions::need_protection(server, &mut admin).await.unwrap(), !postgres.is_superuser);
    partitions::protect(server, name).await.unwrap();
    let expected =
        "log_1=SI note_1= note_1_all= note_3= note_later= note_own=SIUD old_1=I plain_1=SIUD plain_2=SIUD";
    assert_eq!(run(&mut application, PRIVILEGES).await.unwrap(), [expected]);

    let allowed = AllowedObjects { extensions: vec!["plpgsql".to_owned()], ..Default::default() };
    let found = database::check(server, &allowed, id, name, || Registered(None)).await.unwrap();
    assert!(found.is_empty(), "{found:?}");
}
