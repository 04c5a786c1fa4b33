//! Reads a tenant's profile, and gives it to another database.

use reeve_database::backup::side::SideDatabase;
use reeve_database::provision::database_settings;
use reeve_database::{profile, roles};
use reeve_domain::tenant::profile::{Locale, Profile, Setting};

use crate::fixture::{ADMIN, Postgres, Tenant, run};

as_both_accounts!(
    a_value_is_set_only_where_the_server_differs,
    a_custom_setting_of_the_server_is_kept_unless_it_is_a_secret,
    half_of_a_date_style_keeps_its_other_half,
    what_a_server_cannot_take_is_named_and_left_out
);

/// Creates a side database with the profile. Returns its name, and what was applied.
async fn load(postgres: &Postgres, tenant: &Tenant, wanted: &Profile) -> (String, profile::Applied) {
    let (server, id) = (&postgres.server, &tenant.spec.id);
    let name = format!("{id}_new_{:016}", 1);
    let options = profile::create_options(server, &tenant.spec, wanted).await.unwrap();
    SideDatabase::new(server, id, &name).unwrap().create_with(&tenant.spec, &options).await.unwrap();
    let applied = profile::apply(server, id, &name, wanted).await.unwrap();
    (name, applied)
}

fn own(profile: &Profile) -> Vec<String> {
    let mut all: Vec<String> =
        profile.own_settings().map(|one| format!("{}={}", one.name, one.value)).collect();
    all.sort();
    all
}

fn locale(provider: char, name: Option<&str>, libc: &str) -> Option<Locale> {
    let (name, collate, ctype) = (name.map(str::to_owned), libc.to_owned(), libc.to_owned());
    Some(Locale { provider, name, icu_rules: None, collate, ctype })
}

async fn a_value_is_set_only_where_the_server_differs(postgres: &Postgres) {
    let (server, mut tenant) = (&postgres.server, postgres.tenant().await);
    let (id, account) = (tenant.spec.id.clone(), &server.connector().account);
    tenant.spec.database_settings.insert("work_mem".to_owned(), "5MB".to_owned());
    database_settings::catch_up(server, &tenant.spec).await.unwrap();
    postgres
        .as_operator(&format!(
            "ALTER ROLE ALL SET timezone = 'Asia/Tokyo'; ALTER ROLE ALL SET datestyle = 'German, DMY'; \
             ALTER ROLE {account} SET xmloption = document; ALTER DATABASE {id} SET jit = off"
        ))
        .await;
    roles::admit_dump(server, id.as_str()).await.unwrap();
    let mut read = profile::read(server, &id, id.as_str()).await.unwrap();
    let values = ["timezone", "datestyle", "xmloption"].map(|name| read.inherited[name].as_str());
    assert_eq!(values, ["Asia/Tokyo", "German, DMY", "content"]);
    assert_eq!(own(&read), ["work_mem=5MB"], "a setting that breaks isolation is not the tenant's");

    // The server becomes one with another time zone.
    postgres.as_operator("ALTER ROLE ALL RESET timezone").await;
    read.locale = locale('i', Some("vi-VN-u-kn"), "C");
    assert!(profile::obstacles(server, &id, &read).await.unwrap().is_empty());
    let (side, applied) = load(postgres, &tenant, &read).await;
    assert_eq!(own(&applied.found), ["TimeZone=Asia/Tokyo", "work_mem=5MB"]);
    assert_eq!(Vec::from_iter(applied.kept.keys()), ["timezone"]);
    let mut session = postgres.operator.control(&side).await.unwrap();
    assert_eq!(run(&mut session, "SELECT least('bed 10', 'bed 9')").await.unwrap(), ["bed 9"]);

    read.inherited.clear();
    let again = profile::apply(server, &id, &side, &read).await.unwrap();
    assert_eq!(own(&again.found), ["work_mem=5MB"]);

    // A value that is kept on the tenant's own database outlasts a channel's new setting.
    let zone = [("timezone".to_owned(), "Asia/Tokyo".to_owned())].into();
    profile::keep_values(server, &id, id.as_str(), &zone).await.unwrap();
    tenant.spec.database_settings.insert("lock_timeout".to_owned(), "9s".to_owned());
    database_settings::catch_up(server, &tenant.spec).await.unwrap();
    let now = profile::read_catalog(server, &id, id.as_str()).await.unwrap();
    assert_eq!(own(&now), ["TimeZone=Asia/Tokyo", "lock_timeout=9s", "work_mem=5MB"]);
}

async fn a_custom_setting_of_the_server_is_kept_unless_it_is_a_secret(postgres: &Postgres) {
    let (server, tenant) = (&postgres.server, postgres.tenant().await);
    let id = &tenant.spec.id;
    postgres
        .as_operator(
            "ALTER ROLE ALL SET app.motto = 'It''s'; ALTER ROLE ALL SET app.org = ''; \
             ALTER ROLE ALL SET app.jwt_secret = 'hunter2'; ALTER ROLE ALL SET plpgsql.print_strict_params = on",
        )
        .await;
    roles::admit_dump(server, id.as_str()).await.unwrap();
    let read = profile::read(server, id, id.as_str()).await.unwrap();
    let names: Vec<&String> = read.inherited.keys().filter(|name| name.contains('.')).collect();
    assert_eq!(names, ["app.jwt_secret", "app.motto", "app.org"]);
    assert!(!format!("{read:?}").contains("hunter2"));
    let dry = Profile { inherited: profile::custom::without_values(server).await.unwrap(), ..read.clone() };
    assert!(!format!("{dry:?}").contains("It's"));
    for one in [&read, &dry] {
        assert_eq!(profile::obstacles(server, id, one).await.unwrap(), [""; 0]);
    }
    assert!(load(postgres, &tenant, &read).await.1.kept.is_empty(), "the server has the same values");

    // The server becomes one without them.
    postgres.as_operator("ALTER ROLE ALL RESET ALL").await;
    if !postgres.is_superuser {
        assert_eq!(profile::obstacles(server, id, &read).await.unwrap().len(), 3);
        postgres.as_operator(&format!("GRANT SET ON PARAMETER app.motto, app.org TO {ADMIN}")).await;
    }
    for one in [&read, &dry] {
        let obstacles = profile::obstacles(server, id, one).await.unwrap();
        assert!(obstacles.len() == 1 && obstacles[0].contains("app.jwt_secret"), "{obstacles:?}");
    }
    let applied = profile::apply(server, id, &format!("{id}_new_{:016}", 1), &read).await.unwrap();
    assert_eq!(own(&applied.found), ["app.motto=It's", "app.org=", "work_mem=8MB"]);
}

async fn half_of_a_date_style_keeps_its_other_half(postgres: &Postgres) {
    let server = &postgres.server;
    for (half, here, whole) in [("ISO", "ISO, MDY", "ISO, DMY"), ("ymd", "ISO, YMD", "SQL, YMD")] {
        let mut tenant = postgres.tenant().await;
        let id = tenant.spec.id.clone();
        tenant.spec.database_settings.insert("datestyle".to_owned(), half.to_owned());
        database_settings::catch_up(server, &tenant.spec).await.unwrap();
        roles::admit_dump(server, id.as_str()).await.unwrap();
        let mut read = profile::read(server, &id, id.as_str()).await.unwrap();
        assert_eq!(read.inherited["datestyle"], here);
        let (side, applied) = load(postgres, &tenant, &read).await;
        assert_eq!(applied.found.own("datestyle"), Some(half), "the servers agree");

        // The profile becomes one from another server.
        read.inherited.insert("datestyle".to_owned(), "SQL, DMY".to_owned());
        let applied = profile::apply(server, &id, &side, &read).await.unwrap();
        assert_eq!(applied.found.changes_to(&tenant.spec.database_settings)["datestyle"], whole);

        // The registry may still have the half.
        profile::keep_values(server, &id, id.as_str(), &read.inherited).await.unwrap();
        tenant.spec.database_settings.insert("jit".to_owned(), "off".to_owned());
        database_settings::catch_up(server, &tenant.spec).await.unwrap();
        let now = profile::read_catalog(server, &id, id.as_str()).await.unwrap();
        assert_eq!([now.own("datestyle"), now.own("jit")], [Some(whole), Some("off")]);
    }
}

async fn what_a_server_cannot_take_is_named_and_left_out(postgres: &Postgres) {
    let (server, tenant) = (&postgres.server, postgres.tenant().await);
    let settings =
        [("app.key", "hunter2"), ("log_statement", "none"), ("pgaudit.log", "none"), ("jit", "off")];
    let wanted = Profile {
        locale: locale('c', None, "vi_XX.UTF-8"),
        settings: settings.map(|(name, value)| Setting::of_database(name, value)).into(),
        inherited: [("timezone".to_owned(), "Mars/Olympus".to_owned())].into(),
        ..Profile::default()
    };
    let obstacles = profile::obstacles(server, &tenant.spec.id, &wanted).await.unwrap();
    let mut expected = vec!["vi_XX.UTF-8", "log_statement", "pgaudit.log", "Mars/Olympus"];
    expected.extend((!postgres.is_superuser).then_some("GRANT SET ON PARAMETER app.key"));
    let all = obstacles.join("\n");
    assert!(obstacles.len() == expected.len() && expected.iter().all(|one| all.contains(one)), "{all}");
    assert!(!all.contains("hunter2"), "{all}");

    if !postgres.is_superuser {
        postgres.as_operator(&format!("GRANT SET ON PARAMETER app.key TO {ADMIN}")).await;
    }
    let (_, applied) = load(postgres, &tenant, &wanted).await;
    assert_eq!(own(&applied.found), ["app.key=hunter2", "jit=off"]);
    assert_eq!(applied.found.locale.unwrap().to_string(), "vi-XX (ICU)");

    // A standby can have a database whose locale its machine lacks.
    assert!(profile::missing_locales(server).await.unwrap().is_empty());
    let lacking =
        format!("UPDATE pg_database SET datctype = 'vi_XX.UTF-8' WHERE datname = '{}'", tenant.spec.id);
    postgres.as_operator(&lacking).await;
    assert_eq!(profile::missing_locales(server).await.unwrap(), ["vi_XX.UTF-8"]);
}
