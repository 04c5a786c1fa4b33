//! Tests how the registry stores a group's PostgreSQL settings, and which settings cannot be changed.

use reeve_domain::audit::{self, RecordFields};
use reeve_domain::cluster::agent_record::{self, StatementBody};
use reeve_domain::cluster::version;
use reeve_domain::group::config::protected::{SettingError, check_setting};
use reeve_domain::group::config::{SETTINGS_MAX, SettingState};
use reeve_domain::{Applied, Command, Refusal};

use crate::fixture::config::configure;
use crate::fixture::{TestCluster, name};

fn settings(world: &TestCluster) -> String {
    let settings = world.state.group_configs[&name("vn-1")].settings.iter();
    let pairs: Vec<String> = settings.map(|(name, s)| format!("{name}={}", s.value)).collect();
    pairs.join(" ")
}

fn audited(applied: &Applied) -> RecordFields {
    audit::decode(&applied.record.as_ref().unwrap().canonical).unwrap()
}

fn restart() -> Command {
    Command::RestartGroup { group: name("vn-1") }
}

#[test]
fn a_change_is_stored_and_audited_and_repeating_it_has_no_effect() {
    let mut world = TestCluster::with_regions(&["vn"]);
    let first = audited(&world.propose(configure("vn-1", "jit=off work_mem=8MB")));
    let second = audited(&world.propose(configure("vn-1", "jit work_mem=9MB")));
    assert_eq!(settings(&world), "work_mem=9MB");
    assert_ne!(first.before, first.after);
    assert_eq!(second.action, "group.configure");
    assert_eq!(second.reason, "tuning; set work_mem=9MB; unset jit");

    assert!(world.propose(configure("vn-1", "jit work_mem=9MB")).record.is_none());
    // After the agent has rejected a value, setting the same value again makes the agent retry it.
    world.report_config("vn-1", &[("work_mem", SettingState::Rejected)]);
    let again = world.propose(configure("vn-1", "work_mem=9MB")).revision;
    assert_eq!(world.state.group_configs[&name("vn-1")].settings["work_mem"].revision, again);

    let many: Vec<String> = (0..SETTINGS_MAX).map(|n| format!("s{n}=1")).collect();
    let refused = world.propose(configure("vn-1", &many.join(" "))).outcome.unwrap_err();
    assert!(refused.to_string().contains("at most 100"), "{refused}");
    assert_eq!(settings(&world), "work_mem=9MB");
    let unknown = world.propose(configure("mars-1", "jit=off")).outcome;
    assert!(matches!(unknown, Err(Refusal::GroupNotFound(_))));
}

#[test]
fn a_restart_is_refused_while_an_agent_is_too_old() {
    let mut world = TestCluster::with_regions(&["vn"]);
    let refused = world.propose(restart()).outcome.unwrap_err();
    assert!(refused.to_string().contains("upgrade agent vn-1"), "{refused}");
    world.report_config("vn-1", &[]);
    let applied = world.propose(restart());
    assert_eq!(world.state.group_configs[&name("vn-1")].restart_revision, applied.revision);
    assert_eq!(audited(&applied).action, "group.restart");
}

#[test]
fn settings_need_cluster_version_9_and_are_omitted_from_the_records_that_agents_keep() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.report_config("vn-1", &[]);
    let Some((_, StatementBody::Group(hosting))) =
        agent_record::of_group(&world.state, &world.state.groups[&name("vn-1")])
    else {
        panic!("no record of the group");
    };
    let facts = &hosting.group.members[0].facts;
    assert_eq!((&facts.config, facts.icu_locales), (&None, false));

    world.state.cluster.version = version::RELEASE_0_1 - 1;
    for applied in [world.propose(configure("vn-1", "jit=off")), world.propose(restart())] {
        assert!(matches!(applied.outcome, Err(Refusal::ClusterVersionTooLow { needs: 9, .. })));
    }
}

#[test]
fn a_protected_setting_is_refused_and_the_error_names_it() {
    let protected = "fsync FSYNC synchronous_commit full_page_writes zero_damaged_pages ignore_checksum_failure ssl \
        ssl_ciphers ssl_passphrase_command password_encryption superuser_reserved_connections allow_system_table_mods \
        listen_addresses port unix_socket_directories hba_file data_directory include include_dir include_if_exists \
        archive_command restore_command archive_library session_preload_libraries shared_preload_libraries \
        dynamic_library_path jit_provider plperl.on_init auto_explain.log_min_duration pg_stat_statements.track_utility \
        log_statement log_min_duration_statement log_directory log_rotation_size debug_print_plan wal_level archive_mode \
        hot_standby recovery_min_apply_delay primary_conninfo synchronous_standby_names max_replication_slots session_replication_role cluster_name \
        search_path standard_conforming_strings default_transaction_read_only transaction_timeout";
    for setting in protected.split_whitespace() {
        let refused = check_setting(setting, "x").unwrap_err().to_string();
        assert!(refused.starts_with(&format!("{} cannot be changed", setting.to_lowercase())), "{refused}");
    }
    let harmless = "work_mem shared_buffers max_connections max_wal_size wal_compression temp_file_limit TimeZone \
        statement_timeout random_page_cost autovacuum_naptime log_lock_waits max_files_per_process pg_stat_statements.max \
        hot_standby_feedback max_standby_streaming_delay max_standby_archive_delay max_slot_wal_keep_size";
    for setting in harmless.split_whitespace() {
        assert_eq!(check_setting(setting, "it's a \\ # value"), Ok(()));
    }
    assert_eq!(check_setting("shared_preload_libraries", "pg_stat_statements"), Ok(()));
    assert_eq!(check_setting("WAL_LEVEL", "Logical"), Ok(()));
    assert!(check_setting("wal_level", "minimal").is_err());
    assert!(check_setting("shared_preload_libraries", "pg_stat_statements,auto_explain").is_err());
    for bad in ["", "work-mem", "work_mem fsync", "1x", &"x".repeat(64)] {
        assert_eq!(check_setting(bad, "1"), Err(SettingError::Name), "{bad}");
    }
    for bad in ["8MB\nfsync = off", "8MB\0", &"1".repeat(256)] {
        assert_eq!(check_setting("work_mem", bad), Err(SettingError::Value("work_mem".into())));
    }
}
