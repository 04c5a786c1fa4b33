//! Tests a group's PostgreSQL settings, and the locales of tenant databases, on a real PostgreSQL.

use std::fs;

use reeve_database::isolation::CheckTarget;
use reeve_domain::Revision;
use reeve_domain::group::config::SettingState::{self, Applied, Overridden, PendingRestart, Rejected};
use reeve_domain::group::config::{Config, Setting};
use reeve_domain::tenant::isolation::Rule;
use reeve_host::Host;
use reeve_host::reconfigure::apply_config;
use reeve_host::reconfigure::status::settings_status;
use reeve_host::tasks::Tasks;

use crate::fixture::{TestInstance, TestTenant};

/// Stands in for the registry: keeps the desired state and sends it to the host.
struct Group {
    bench: TestInstance,
    config: Config,
    revision: Revision,
}

impl Group {
    async fn new() -> Group {
        Group {
            // Turn pgaudit off, so that `shared_preload_libraries` is the same on every machine.
            bench: TestInstance::set(|settings| settings.audit.pgaudit = false).await,
            config: Config::default(),
            revision: Revision(0),
        }
    }

    async fn set(&mut self, settings: &[(&str, &str)]) {
        self.revision = self.revision.next();
        for (name, value) in settings {
            let (value, revision) = ((*value).to_owned(), self.revision);
            self.config.settings.insert((*name).to_owned(), Setting { value, revision });
        }
        self.config.revision = self.revision;
        self.send().await;
    }

    async fn unset(&mut self, name: &str) {
        self.config.settings.remove(name);
        self.set(&[]).await;
    }

    fn request_restart(&mut self) {
        self.revision = self.revision.next();
        self.config.restart_revision = self.revision;
    }

    async fn restart(&mut self) {
        self.request_restart();
        self.send().await;
    }

    async fn send(&self) {
        apply_config(&self.bench.host, &self.config, self.revision).await.unwrap();
    }

    /// Stops PostgreSQL and the agent, and starts both without a registry.
    async fn reboot(&mut self) {
        self.bench.host.supervisor().stop().await.unwrap();
        self.bench.host = Host::start(self.bench.settings.clone(), Tasks::default()).await.unwrap();
    }

    async fn expect(&self, name: &str, state: SettingState, running: &str, message: &str) {
        let status = settings_status(&self.bench.host).await.unwrap();
        let setting = &status.settings[name];
        assert_eq!((setting.state, setting.running.as_str()), (state, running), "{name}: {setting:?}");
        assert!(setting.message.contains(message), "{name}: {setting:?}");
    }

    fn postmaster(&self) -> String {
        let text = fs::read_to_string(self.bench.settings.data_dir.join("postmaster.pid")).unwrap();
        text.lines().next().unwrap().to_owned()
    }

    async fn findings(&self) -> Vec<(Rule, String)> {
        let (allowed, tenants) = (self.bench.allowed(), Default::default());
        let found = reeve_host::isolation::check(&self.bench.host, &allowed, CheckTarget::All(&tenants))
            .await
            .unwrap();
        found.into_iter().map(|found| (found.rule, found.subject)).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_setting_is_applied_or_rejected_separately_and_values_cannot_inject_settings() {
    let mut group = Group::new().await;
    group.expect("shared_buffers", Applied, "64MB", "").await;
    group.set(&[("work_mem", "8MB"), ("timezone", "Asia/Ho_Chi_Minh")]).await;
    let text = r"a\' fsync = off # \";
    group
        .set(&[
            ("work_mem", "8mb"),
            ("wrok_mem", "8MB"),
            ("random_page_cost", "1.1"),
            ("default_text_search_config", text),
            ("application_name", text),
            // The registry refuses the next two settings too, but the agent does not rely on that check.
            ("fsync", "off"),
            ("temp_buffers", "8MB'\nfsync = 'off"),
        ])
        .await;
    group.expect("work_mem", Rejected, "8MB", "\"8mb\". Valid units for this parameter are").await;
    group.expect("wrok_mem", Rejected, "", "unrecognized configuration parameter").await;
    group.expect("random_page_cost", Applied, "1.1", "").await;
    group.expect("timezone", Applied, "Asia/Ho_Chi_Minh", "").await;
    group.expect("default_text_search_config", Rejected, "pg_catalog.simple", "invalid").await;
    let in_file = sqlx::query_scalar("SELECT setting FROM pg_file_settings WHERE name = 'application_name'");
    let in_file: String = in_file.fetch_one(group.bench.host.server()).await.unwrap();
    assert_eq!(in_file, text);
    group.expect("fsync", Rejected, "on", "fsync cannot be changed").await;
    group.expect("temp_buffers", Rejected, "8MB", "one line").await;
    assert_eq!(group.findings().await, []);

    group.unset("work_mem").await;
    group.expect("work_mem", Applied, "4MB", "").await;
    // The agent ignores an older configuration, which a lagging registry node might send.
    apply_config(&group.bench.host, &Config::default(), Revision(1)).await.unwrap();
    group.reboot().await;
    group.expect("random_page_cost", Applied, "1.1", "").await;
    group.expect("wrok_mem", Rejected, "", "unrecognized").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_prevents_startup_is_rejected_and_postgres_starts_again() {
    let mut group = Group::new().await;
    group.set(&[("max_pred_locks_per_transaction", "100")]).await;
    group.expect("max_pred_locks_per_transaction", PendingRestart, "64", "").await;
    group.unset("max_pred_locks_per_transaction").await;
    let status = settings_status(&group.bench.host).await.unwrap();
    assert!(!status.settings.contains_key("max_pred_locks_per_transaction"), "{status:?}");

    group.set(&[("shared_buffers", "32MB"), ("shared_preload_libraries", "pg_stat_statements")]).await;
    group.expect("shared_buffers", PendingRestart, "64MB", "").await;
    group.restart().await;
    group.expect("shared_buffers", Applied, "32MB", "").await;
    group.expect("shared_preload_libraries", Applied, "pg_stat_statements", "").await;

    group.set(&[("shared_buffers", "7TB"), ("work_mem", "8MB")]).await;
    group.restart().await;
    group.expect("shared_buffers", Rejected, "32MB", "shared memory").await;
    group.expect("work_mem", Applied, "8MB", "").await;

    // A reload accepts this `min_wal_size`, but PostgreSQL cannot start with it. The agent must recover even if the
    // registry did not request the restart.
    group.set(&[("min_wal_size", "2MB"), ("max_connections", "50")]).await;
    group.expect("min_wal_size", Applied, "2MB", "").await;
    group.reboot().await;
    group.expect("min_wal_size", Rejected, "80MB", "must be at least twice").await;
    group.expect("max_connections", Applied, "50", "").await;
    group.expect("shared_buffers", Rejected, "32MB", "shared memory").await;
    assert_eq!(group.findings().await, []);

    group.unset("shared_preload_libraries").await;
    let status = settings_status(&group.bench.host).await.unwrap();
    assert!(
        !status.settings.contains_key("shared_preload_libraries"),
        "the library is also loaded by default, so no restart should be pending: {status:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_restarts_once_per_request_even_if_the_agent_crashes_halfway() {
    let mut group = Group::new().await;
    let first = group.postmaster();
    group.restart().await;
    let second = group.postmaster();
    assert_ne!(first, second);
    group.send().await;
    assert_eq!(group.postmaster(), second);

    // Simulate a crash by dropping the future after PostgreSQL got the stop signal, but before the restart is recorded.
    group.request_restart();
    let pid_file = group.bench.settings.data_dir.join("postmaster.pid");
    let is_running = || {
        fs::read_to_string(&pid_file).is_ok_and(|text| text.starts_with(&second) && text.contains("ready"))
    };
    tokio::select! {
        biased;
        () = async {
            while is_running() {
                tokio::task::yield_now().await;
            }
        } => {}
        () = group.send() => panic!("the restart was not interrupted"),
    }
    group.bench.host = Host::start(group.bench.settings.clone(), Tasks::default()).await.unwrap();
    let third = group.postmaster();
    assert_ne!(third, second);
    group.send().await;
    assert_eq!(group.postmaster(), third);
    let status = settings_status(&group.bench.host).await.unwrap();
    assert_eq!(status.restart_revision, group.revision);
}

#[tokio::test(flavor = "multi_thread")]
async fn alter_system_blocks_onboarding_only_for_a_protected_setting() {
    let mut group = Group::new().await;
    let host = group.bench.host.clone();
    host.server().execute_outside_transaction("ALTER SYSTEM SET work_mem = '16MB'".into()).await.unwrap();
    // Limits that are meant for tenants must not end the agent's own sessions.
    group.set(&[("work_mem", "8MB"), ("statement_timeout", "1ms"), ("lock_timeout", "1ms")]).await;
    group.expect("work_mem", Overridden, "16MB", "ALTER SYSTEM RESET work_mem").await;
    let warning = (Rule::RoleSetting, "setting work_mem: set by ALTER SYSTEM or another file".to_owned());
    assert_eq!(group.findings().await, [warning]);
    let case = TestTenant::onboarded(&group.bench).await;

    for (name, value) in [("synchronous_commit", "off"), ("shared_preload_libraries", "auto_explain")] {
        host.server()
            .execute_outside_transaction(format!("ALTER SYSTEM SET {name} = {value}"))
            .await
            .unwrap();
        let refused = case.forward("audit").await.unwrap_err().to_string();
        assert!(refused.starts_with(&format!("F12: setting {name}")), "{refused}");
        host.server().execute_outside_transaction(format!("ALTER SYSTEM RESET {name}")).await.unwrap();
    }
    // The isolation check requires certain values for these settings. The registry must therefore refuse to change
    // any of them.
    for (name, _) in host.config_files().wanted_settings() {
        assert!(reeve_domain::group::config::protected::protection(name, "x").is_some(), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_locale_sorts_vietnamese_names_and_an_unknown_locale_is_refused() {
    let bench = TestInstance::new().await;
    let case = |locale: &str| {
        let mut case = TestTenant::new(&bench, "ehr");
        case.tenant.locale = locale.to_owned();
        case
    };
    // In Vietnamese, Ă and Â are separate letters that sort after A. ICU's root locale would put Ăn before Anh.
    let sorted = "SELECT name FROM unnest(ARRAY['Vũ', 'Đặng', 'Ăn', 'Ánh', 'anh', 'Dũng', 'An', 'Ân']) name ORDER BY name";
    for (locale, expected) in
        [("vi-VN", "An anh Ánh Ăn Ân Dũng Đặng Vũ"), ("", "An Dũng Vũ anh Ánh Ân Ăn Đặng")]
    {
        let case = case(locale);
        case.onboard().await;
        assert_eq!(case.query(sorted).await.join(" "), expected);
    }
    for (locale, unknown_part) in [("zh-CN", None), ("xyz", Some("xyz")), ("vi-QQ", Some("QQ"))] {
        let case = case(locale);
        case.forward("create_roles").await.unwrap();
        match (case.forward("create_database").await, unknown_part) {
            (Ok(_), None) => {}
            (Err(error), Some(part)) => {
                assert!(error.is_permanent() && error.to_string().contains(&format!("\"{part}\"")), "{error}")
            }
            (outcome, _) => panic!("{locale}: {outcome:?}"),
        }
    }
}
