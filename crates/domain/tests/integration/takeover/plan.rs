//! Tests of a takeover's changes, obstacles and consequences. Each case edits a stock Debian server.

use reeve_domain::consequence::Kind;
use reeve_domain::takeover::{FORMAT, KeptCertificate, Plan, Request, Setting, Survey, is_owned, plan};
use reeve_domain::values::Cidr;

use super::DEBIAN_HBA;

const IDENTIFIER: &str = "7400000000000000001";

struct Case {
    survey: Survey,
    request: Request,
}

type Edit = fn(&mut Case);

fn names(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

impl Case {
    fn debian() -> Case {
        let explicit = "data_directory=/var/lib/postgresql/15/main hba_file=/etc/postgresql/15/main/pg_hba.conf \
            external_pid_file=/var/run/postgresql/15-main.pid port=5432 max_connections=100 ssl=on \
            unix_socket_directories=/var/run/postgresql ssl_cert_file=/etc/ssl/certs/ssl-cert-snakeoil.pem \
            shared_buffers=128MB log_timezone=Etc/UTC cluster_name=15/main DateStyle=ISO,MDY lc_messages=C.UTF-8";
        let defaults = "listen_addresses=localhost TimeZone=GMT work_mem=4MB archive_mode=off fsync=on \
            archive_command=(disabled) wal_level=replica wal_segment_size=16MB ssl_min_protocol_version=TLSv1.2 \
            log_statement=none log_destination=stderr log_min_duration_statement=-1 log_transaction_sample_rate=0";
        let settings = [(explicit, true), (defaults, false)].into_iter().flat_map(|(pairs, is_explicit)| {
            let pairs = pairs.split_whitespace().map(|pair| pair.split_once('=').unwrap());
            pairs
                .map(move |(name, value)| (name.to_owned(), Setting { value: value.to_owned(), is_explicit }))
        });
        let cert_file = "/etc/ssl/certs/ssl-cert-snakeoil.pem".into();
        let survey = Survey {
            data_dir: "/var/lib/postgresql/15/main".into(),
            major: 15,
            system_identifier: IDENTIFIER.to_owned(),
            os_user: "postgres".to_owned(),
            settings: settings.collect(),
            hba: DEBIAN_HBA.to_owned(),
            databases: names("postgres ehr_cho_ray"),
            certificate: Some(Ok(KeptCertificate { cert_file, ..KeptCertificate::default() })),
            ..Survey::default()
        };
        let request = Request {
            group: "main".to_owned(),
            listen: "*".to_owned(),
            service_user: Some("postgres".to_owned()),
            ..Request::default()
        };
        Case { survey, request }
    }

    fn set(&mut self, name: &str, value: &str) -> &mut Case {
        self.survey.settings.insert(name.to_owned(), Setting { value: value.to_owned(), is_explicit: true });
        self
    }

    fn rule(&mut self, rule: &str) -> &mut Case {
        self.survey.hba.push_str(rule);
        self
    }

    fn listen(&mut self, reeve: &str, old: &str) -> &mut Case {
        self.request.listen = reeve.to_owned();
        self.set("listen_addresses", old)
    }

    fn allow(&mut self, cidr: &str) -> &mut Case {
        self.request.allow.push(Cidr::parse(cidr).unwrap());
        self
    }

    fn client(&mut self, address: &str) -> &mut Case {
        self.survey.tenant_clients.push(address.parse().unwrap());
        self
    }

    /// Makes the server that of the external group, which the request converts.
    fn converted(&mut self) -> &mut Case {
        self.survey.claim = Some("reeve cluster c1, group main".to_owned());
        self.survey.control_names =
            names("ctl_audit ctl_canary_0a1b2c3d ctl_mark_0a1b2c3d ctl_owner_0a1b2c3d");
        self.request.converts = Some(IDENTIFIER.to_owned());
        self
    }

    fn plan(&self) -> Plan {
        plan(&self.survey, &self.request)
    }
}

fn planned(edit: Edit) -> Plan {
    let mut case = Case::debian();
    edit(&mut case);
    case.plan()
}

#[test]
fn a_stock_debian_server_needs_no_decision() {
    let plan = Case::debian().plan();
    assert!(plan.obstacles.is_empty() && plan.consequences.is_empty(), "{plan:?}");
    assert_eq!((plan.listen.as_str(), plan.port, plan.max_connections), ("*", 5432, 120));
    assert_eq!(plan.default_cidrs, ["127.0.0.1", "::1"].map(|cidr| Cidr::parse(cidr).unwrap()));
    let inherited: Vec<String> =
        plan.inherited.settings.iter().map(|(name, value)| format!("{name}={value}")).collect();
    assert_eq!(inherited, ["datestyle=ISO,MDY", "shared_buffers=128MB", "timezone=GMT"]);
    assert_eq!((plan.inherited.format, plan.origin.format), (FORMAT, FORMAT));
    assert_eq!(plan.origin.system_identifier, IDENTIFIER);
    assert_eq!(plan.origin.socket_dirs, ["/var/run/postgresql"]);
    assert!(plan.origin.certificate.is_some());
    for expected in [
        "listen_addresses changes from 'localhost' to '*'",
        "max_connections changes from '100' to '120'",
        "wal_level changes from 'replica' to 'logical'",
        "cluster_name changes from '15/main' to PostgreSQL's default",
        "shared_preload_libraries gains pgaudit, if it is installed",
        "tenants' logins may connect from this host and from 127.0.0.1/32, ::1/128",
        "kept: all roles and extensions, 2 databases, 7 HBA rules, 3 settings",
        "kept: data checksums are off, so integrity checks do not check pages",
    ] {
        assert!(plan.changes.iter().any(|change| change == expected), "{expected}: {:#?}", plan.changes);
    }
}

#[test]
fn only_what_changes_is_listed_and_no_password_is_shown() {
    let mut case = Case::debian();
    case.converted().listen("*", "*").set("max_connections", "10000");
    case.set("shared_preload_libraries", "$libdir/pgaudit, pg_stat_statements");
    case.set("primary_conninfo", "password=s3cret")
        .set("archive_mode", "on")
        .set("archive_command", "push s3cret");
    case.survey.hba = "local all all peer".to_owned();
    (case.survey.has_checksums, case.survey.certificate, case.survey.slots) = (true, None, names("debezium"));
    let plan = case.plan();
    let text = format!("{plan:?}");
    for absent in ["s3cret", "listen_addresses", "max_connections changes", " gains ", "checksums", "fsync"] {
        assert!(!text.contains(absent), "{absent}: {text}");
    }
    for present in
        ["the external group main", "1 HBA rule, 4 settings, 1 replication slot", "only from this host"]
    {
        assert!(text.contains(present), "{present}: {text}");
    }
}

#[test]
fn reeve_owns_only_the_settings_that_it_depends_on() {
    for name in
        names("port SSL ssl_passphrase_command log_statement pgaudit.log recovery_target external_pid_file")
    {
        assert!(is_owned(&name), "{name}");
    }
    for name in
        names("work_mem ssl_ciphers hot_standby_feedback log_lock_waits cron.database_name search_path")
    {
        assert!(!is_owned(&name), "{name}");
    }
}

#[test]
fn socket_folders_are_read_as_postgresql_reads_them() {
    let mut case = Case::debian();
    case.set("unix_socket_directories", r#"/tmp , "/a,""b", run,@abstract"#);
    assert_eq!(
        case.plan().origin.socket_dirs,
        ["/tmp", "/a,\"b", "/var/lib/postgresql/15/main/run", "@abstract"]
    );
}

#[test]
fn the_server_listens_on_its_own_addresses_and_on_reeves() {
    for (reeve, old, merged, is_wider) in [
        ("127.0.0.1", "localhost", "127.0.0.1,localhost", false),
        ("10.0.0.5", "localhost, 10.0.0.5", "10.0.0.5,localhost", false),
        ("10.0.0.5", "10.0.0.6", "10.0.0.5,10.0.0.6", true),
        ("10.0.0.5", "", "10.0.0.5", true),
        ("10.0.0.5", "*", "*", false),
        ("10.0.0.5", "0.0.0.0", "0.0.0.0", false),
        ("[fd00::5]", "0.0.0.0", "fd00::5,0.0.0.0", true),
        ("0.0.0.0", "10.0.0.5,::1", "0.0.0.0,::1", true),
        ("0.0.0.0", "localhost", "*", true),
        ("db.example", "\"DB.example\"", "db.example", false),
        ("*", "0.0.0.0", "*", true),
        ("*", "0.0.0.0,::", "*", false),
    ] {
        let plan = Case::debian().listen(reeve, old).rule("host all all 10.0.0.0/8 md5").plan();
        let kinds: Vec<Kind> = plan.consequences.iter().map(|consequence| consequence.kind).collect();
        let expected = if is_wider { vec![Kind::WiderAccess] } else { Vec::new() };
        assert_eq!((plan.listen.as_str(), kinds), (merged, expected), "{reeve} and {old}");
    }
}

#[test]
fn each_obstacle_is_found_and_has_a_remedy() {
    let cases: &[(&str, Edit)] = &[
        ("PostgreSQL 14", |c| c.survey.major = 14),
        ("PostgreSQL 19", |c| c.survey.major = 19),
        ("is a standby", |c| c.survey.is_in_recovery = true),
        ("Patroni manages", |c| c.survey.manager = Some("Patroni".to_owned())),
        ("app.service", |c| c.survey.dependent_units = names("app.service")),
        ("runs as pg,", |c| c.survey.os_user = "pg".to_owned()),
        ("no database postgres", |c| c.survey.databases = names("app")),
        ("main/fast", |c| c.survey.tablespaces = vec![c.survey.data_dir.join("fast")]),
        ("replica1", |c| c.survey.standbys = names("replica1")),
        ("synchronous_standby_names", |c| _ = c.set("synchronous_standby_names", "*")),
        ("wal_segment_size", |c| _ = c.set("wal_segment_size", "64MB")),
        ("archive_command", |c| _ = c.set("archive_mode", "on").set("archive_command", "wal-g wal-push %p")),
        ("archive_library", |c| {
            _ = c.set("archive_mode", "always").set("archive_command", "").set("archive_library", "a")
        }),
        ("shared_buffers", |c| c.survey.pending_restart = names("shared_buffers")),
        ("line_7", |c| c.survey.file_errors = names("line_7")),
        ("could not be read: port", |c| _ = c.set("port", "")),
        ("ssl_crl_file", |c| _ = c.set("ssl_crl_file", "root.crl")),
        ("ssl_crl_dir", |c| _ = c.set("ssl_crl_dir", "lists")),
        ("ssl_max_protocol_version", |c| _ = c.set("ssl_max_protocol_version", "TLSv1.1")),
        ("db_user_namespace", |c| _ = c.set("db_user_namespace", "on")),
        ("no Unix socket", |c| _ = c.set("unix_socket_directories", "")),
        ("128 KiB", |c| {
            let ca_pem = "a".repeat(200_000);
            c.survey.certificate = Some(Ok(KeptCertificate { ca_pem, ..KeptCertificate::default() }));
        }),
        ("has no rules", |c| c.survey.hba.clear()),
        ("own: members", |c| c.survey.ident = "# ctl a b\n\"members\" a b\nctl2 a b".to_owned()),
        ("reserves: ctl_agent", |c| c.survey.control_names = names("ctl_agent ctl_audit")),
        ("reserves: ctl_mark_0a1b2c3d", |c| c.survey.control_names = names("ctl_mark_0a1b2c3d")),
        ("reserves: ctl_mark_ffffffff", |c| {
            c.converted().survey.control_names.push("ctl_mark_ffffffff".to_owned())
        }),
        ("already uses", |c| c.converted().request.converts = None),
        ("already uses", |c| c.converted().request.group = "other".to_owned()),
        ("already uses", |c| c.converted().survey.claim = Some("main".to_owned())),
        ("this server has 1", |c| c.converted().survey.system_identifier = "1".to_owned()),
        ("does not have the roles", |c| c.request.converts = Some(IDENTIFIER.to_owned())),
        ("refused: 10.0.0.9", |c| _ = c.converted().allow("10.1.0.0/16").client("::ffff:10.0.0.9")),
        ("`host all all all md5`", |c| _ = c.converted().rule("host all all all md5")),
        ("samenet", |c| {
            _ = c.converted().listen("10.0.0.5", "").allow("10.0.0.5").rule("host a b samenet md5")
        }),
    ];
    for (expected, edit) in cases {
        let found = planned(*edit).obstacles;
        assert!(
            matches!(found.as_slice(), [only] if only.what.contains(expected) && !only.remedy.is_empty()),
            "{expected}: {found:#?}"
        );
    }
}

#[test]
fn harmless_differences_are_no_obstacle() {
    let cases: &[Edit] = &[
        |c| c.survey.major = 18,
        |c| (c.survey.os_user, c.request.service_user) = ("pg".to_owned(), None),
        |c| c.survey.tablespaces = vec!["/var/lib/postgresql/15/main2".into()],
        |c| _ = c.set("archive_mode", "on").set("archive_command", " /bin/true "),
        |c| _ = c.set("archive_library", "unused"),
        |c| _ = c.rule("host all all all md5").client("10.0.0.9"),
        |c| _ = c.converted(),
        |c| _ = c.converted().rule("host all all 10.0.0.0/8 md5").client("10.0.0.9"),
        |c| _ = c.converted().listen("10.0.0.5", "").client("10.0.0.5"),
        |c| _ = c.converted().rule("host all all all md5").allow("10.0.0.0/8").client("10.0.0.9"),
        |c| _ = c.converted().rule("host replication all all md5\nhost all all all reject"),
    ];
    for (index, edit) in cases.iter().enumerate() {
        let found = planned(*edit).obstacles;
        assert!(found.is_empty(), "case {index}: {found:#?}");
    }
}

#[test]
fn what_cannot_be_kept_is_a_consequence() {
    use Kind::{OtherSettings, ServerCertificate, WiderAccess};
    let cases: &[(Kind, &str, Edit)] = &[
        (ServerCertificate, "it has expired", |c| {
            c.survey.certificate = Some(Err("it has expired".to_owned()))
        }),
        (WiderAccess, "`host all all all trust`", |c| _ = c.rule("host all all all trust")),
        (WiderAccess, "TLS is turned on", |c| c.rule("hostssl a b ::1/128 trust").survey.certificate = None),
        (WiderAccess, "TLS 1.3", |c| _ = c.set("ssl_min_protocol_version", "TLSv1.3")),
        (OtherSettings, "from TLSv1 to", |c| _ = c.set("ssl_min_protocol_version", "TLSv1")),
        (OtherSettings, "from 12000 to 10000", |c| _ = c.set("max_connections", "12000")),
        (OtherSettings, "log_statement = 'mod'", |c| _ = c.set("log_statement", "mod")),
        (OtherSettings, "log_duration", |c| _ = c.set("log_duration", "on")),
        (OtherSettings, "log_min_duration_statement", |c| _ = c.set("log_min_duration_statement", "0")),
        (OtherSettings, "log_min_duration_sample", |c| _ = c.set("log_min_duration_sample", "250ms")),
        (OtherSettings, "log_transaction_sample_rate", |c| _ = c.set("log_transaction_sample_rate", "0.01")),
        (OtherSettings, "syslog", |c| _ = c.set("log_destination", "stderr, syslog")),
        (OtherSettings, "pgaudit.log", |c| _ = c.set("pgaudit.log", "ddl, WRITE")),
        (OtherSettings, "pgaudit.role", |c| _ = c.set("pgaudit.role", "auditor")),
    ];
    for (kind, expected, edit) in cases {
        let plan = planned(*edit);
        let found = plan.consequences;
        assert!(
            matches!(found.as_slice(), [only] if only.kind == *kind && only.description.contains(expected)),
            "{expected}: {found:#?}"
        );
        assert!(*kind != ServerCertificate || plan.origin.certificate.is_none(), "{expected}");
    }
}

#[test]
fn nothing_is_asked_if_nothing_is_lost() {
    let cases: &[Edit] = &[
        |c| _ = c.set("log_statement", "ddl").set("pgaudit.log", "DDL, role, -misc"),
        |c| _ = c.rule("host all all all reject"),
        |c| c.set("ssl", "off").set("ssl_min_protocol_version", "TLSv1.3").survey.certificate = None,
        |c| c.set("ssl", "off").set("ssl_min_protocol_version", "TLSv1").survey.certificate = None,
    ];
    for (index, edit) in cases.iter().enumerate() {
        let found = planned(*edit).consequences;
        assert!(found.is_empty(), "case {index}: {found:#?}");
    }
}
