//! Tests that the agent's sessions do not inherit the settings of a tenant's database and roles.

use reeve_database::identifiers::RoleSuffix;
use sqlx::{AssertSqlSafe, PgConnection};

use crate::fixture::{FORWARD, TestInstance, TestTenant};

/// Gives every user-settable parameter an extreme value on `TARGET`, which is a database or a role. Parameters that
/// match the pattern `SKIPPED` are left alone.
const SPOIL: &str = "DO $$ DECLARE one record; BEGIN FOR one IN \
    SELECT name, CASE WHEN vartype = 'bool' THEN (NOT boot_val::bool)::text \
        WHEN vartype = 'enum' THEN (SELECT v FROM unnest(enumvals) v ORDER BY v = boot_val LIMIT 1) \
        WHEN name = 'local_preload_libraries' THEN 'missing' WHEN name = 'search_path' THEN 'public' \
        WHEN vartype = 'string' THEN reset_val \
        WHEN unit IN ('ms', 's') THEN '1' ELSE min_val END AS value \
    FROM pg_settings WHERE context = 'user' AND name !~ '^transaction_(iso|read|def)' AND name !~ 'SKIPPED' LOOP \
    EXECUTE format('ALTER TARGET SET %I = %L', one.name, one.value); END LOOP; END $$";

/// The settings that cannot affect Reeve's own SQL.
/// When a new version of PostgreSQL adds a setting, either list it here or make the agent set it in its sessions.
const HARMLESS: &str = "_cost$|_mem$|^geqo|^jit_|^vacuum_|^debug_|^trace_|^wal_|^lc_|parallel|_buffers$|_concurrency$\
    |^enable_(async|distinct|gather|group|incremental|material|memoize|partition|presorted|self_join)\
    |^default_(statistics|text_search|toast|table)|^(backend_flush_after|backslash_quote|check_function_bodies\
    |commit_siblings|constraint_exclusion|createrole_self_grant|cursor_tuple_fraction|effective_cache_size\
    |escape_string_warning|file_copy_method|gin_pending_list_limit|hash_mem_multiplier|icu_validation_level\
    |io_combine_limit|log_parameter_max_length_on_error|md5_password_warnings|password_encryption\
    |recursive_worktable_factor|restrict_nonsystem_relation_kind|row_security|scram_iterations|synchronize_seqscans\
    |synchronous_commit|temp_tablespaces|timezone_abbreviations|xmlbinary)$";

async fn inherited(session: &mut PgConnection) -> Vec<String> {
    let query =
        "SELECT name FROM pg_settings WHERE source IN ('database', 'user', 'database user') AND name !~ $1";
    let names = sqlx::query_scalar(query).bind(HARMLESS);
    names.fetch_all(session).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_sessions_do_not_inherit_database_or_role_settings() {
    let bench = TestInstance::new().await;
    let (host, case) = (&bench.host, TestTenant::new(&bench, "ehr"));
    let id = case.tenant.id.as_str();
    for step in FORWARD {
        // Change the settings just before the migrations. Do not set `local_preload_libraries` on the database,
        // because only a superuser could set it there.
        if step == "migrate" {
            for (target, skipped) in [
                (format!("DATABASE {id}"), "^local_preload|^default_table|^row_security"),
                (format!("ROLE {id}_a"), "^$"),
            ] {
                let spoil = SPOIL.replace("TARGET", &target).replace("SKIPPED", skipped);
                sqlx::raw_sql(AssertSqlSafe(spoil)).execute(host.server()).await.unwrap();
            }
        }
        let outcome = case.forward(step).await;
        match (step, &outcome) {
            // The isolation check still runs correctly, so it reports the changed settings as a finding.
            ("audit", Err(error)) => {
                assert!(error.to_string().contains("has settings of its own"), "{error}")
            }
            _ => assert!(step != "audit" && outcome.is_ok(), "{step}: {outcome:?}"),
        }
    }
    let mut superuser = host.server().control(id).await.unwrap();
    assert_eq!(inherited(&mut superuser).await, [""; 0]);
    let probe = host.as_tenant(&case.tenant.id, RoleSuffix::A, &case.login.password);
    assert_eq!(inherited(&mut probe.await.unwrap()).await, [""; 0]);
}
