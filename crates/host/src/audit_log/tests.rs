//! Tests the pipeline from log files to signed segments, on files that the tests write.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::PathBuf;
use std::time::SystemTime;

use reeve_database::schema::rehearsal::BEGIN_REHEARSAL;
use reeve_database::server::capabilities::Capabilities;
use reeve_database::server::connector::{Connector, Programs, Transport};
use reeve_database::{Server, marks};
use reeve_domain::Stamp;
use reeve_pki::{Credentials, Issuer, KeyRequest, Kind, SpiffeId, Usage, ca};
use reeve_proto::audit_segment::{self, Error, Head};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::databases::Databases;
use super::follow::LINE_BYTES_MAX;
use super::{Auditing, Collector, Record, now_ms, settings, sync, unread_files};
use crate::audit_log;

const FIRST: &str = "postgresql-2030-01-01_000000.json";
const SECOND: &str = "postgresql-2030-01-01_010000.json";
const TENANT: &str = "t_00000000000a";
const APP: &str = "t_00000000000a_a";
const PERSON: &str = "t_00000000000a_rw0123456789ab";

fn credentials(agent: &str) -> Credentials {
    let now = SystemTime::now();
    let root = ca::root("test", now).unwrap();
    let issuing = ca::issuing(&root, "test", now).unwrap();
    let issuer = Issuer::new(&issuing.cert_pem, &issuing.key_pem, &root.cert_pem).unwrap();
    let (key, id) =
        (KeyRequest::generate().unwrap(), SpiffeId::new("test", Kind::Agent(agent.into())).unwrap());
    let issued = issuer.issue(&key.csr_pem, &id, &Usage::Client, ca::AGENT_TTL, now).unwrap();
    Credentials::from_pem(&issued.chain_pem, &key.key_pem, &root.cert_pem).unwrap()
}

/// Simulates one member: its agent's folders and collector, and a registry that verifies the segments it receives.
struct Member {
    dir: TempDir,
    auditing: Auditing,
    collector: Collector,
    agent: Credentials,
    head: Option<Head>,
    current: &'static str,
    time_ms: i64,
    spool_bytes_max: u64,
}

/// A session as PostgreSQL logs it.
struct Session {
    fields: Value,
    line_num: u64,
}

impl Member {
    fn new() -> Member {
        let (dir, auditing) = (tempfile::tempdir().unwrap(), Auditing::default());
        let logs = dir.path().join("log");
        fs::create_dir(&logs).unwrap();
        Member {
            collector: Collector::open_in("a", &dir.path().join("audit"), &logs, u64::MAX, &auditing),
            dir,
            auditing,
            agent: credentials("a"),
            head: None,
            current: FIRST,
            time_ms: now_ms(),
            spool_bytes_max: u64::MAX,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn log(&self) -> PathBuf {
        self.path("log").join(self.current)
    }

    fn restart(&mut self) {
        self.auditing = Auditing::default();
        let (folder, logs) = (self.path("audit"), self.path("log"));
        self.collector = Collector::open_in("a", &folder, &logs, self.spool_bytes_max, &self.auditing);
    }

    fn append(&self, bytes: &[u8]) {
        let mut file = OpenOptions::new().create(true).append(true).open(self.log()).unwrap();
        file.write_all(bytes).unwrap();
    }

    /// Builds the session's next log line. `source` is the C code that wrote the line, as "file:function".
    fn line(&mut self, session: &mut Session, source: &str, message: &str, more: Value) -> String {
        self.time_ms += 1;
        session.line_num += 1;
        let time = jiff::Timestamp::from_millisecond(self.time_ms).unwrap();
        let (file, function) = source.split_once(':').unwrap();
        let mut line = json!({
            "timestamp": time.strftime("%Y-%m-%d %H:%M:%S%.3f UTC").to_string(),
            "line_num": session.line_num,
            "error_severity": "LOG",
            "file_name": file,
            "func_name": function,
        });
        for fields in [session.fields.clone(), json!({"message": message}), more] {
            let fields = fields.as_object().unwrap().clone();
            line.as_object_mut().unwrap().extend(fields);
        }
        format!("{line}\n")
    }

    fn write(&mut self, session: &mut Session, source: &str, message: &str, more: Value) {
        let line = self.line(session, source, message, more);
        self.append(line.as_bytes());
    }

    fn run(&mut self, session: &mut Session, sql: &str) {
        let message = format!("statement: {sql}");
        self.write(session, "postgres.c:exec_simple_query", &message, json!({}));
    }

    fn log_in(&mut self, role: &str, application_name: &str) -> Session {
        let mut session = session(role, TENANT);
        let message = format!("connection authorized: user={role} application_name={application_name}");
        self.write(&mut session, "postinit.c:PerformAuthentication", &message, json!({}));
        session
    }

    fn collect(&mut self) {
        let logs = self.path("log");
        let catalog = |_: &str| "a b c d e f g h i j note".split(' ').map(str::to_owned).collect();
        while self.collector.round_in(&|| logs.clone(), self.current, &catalog, &self.auditing) {}
    }

    /// Empties the spool, and checks that the chain has no gap.
    fn receive(&mut self) -> Vec<Record> {
        let (spool, mut records) = (self.collector.spool(), Vec::new());
        while spool.count() > 0 {
            let (request, sent) = sync::request(&self.auditing, &spool, &self.agent);
            for segment in &request.segments {
                let checked = audit_segment::check(segment, Some(&self.agent.roots_pem())).unwrap();
                assert!(self.head.as_ref().is_none_or(|head| checked.follows(head)));
                self.head = Some(checked.head());
                records.extend(checked.records.into_values().flatten());
            }
            sent.into_iter().for_each(|sequence| spool.remove(sequence));
        }
        records
    }

    /// The action and the statement of each new record.
    fn read(&mut self) -> Vec<String> {
        self.collect();
        let text = |record: Record| format!("{} {}", record.action, record.statement).trim_end().to_owned();
        self.receive().into_iter().map(text).collect()
    }

    fn problems(&self) -> Vec<String> {
        self.auditing.problems().into_iter().map(|problem| problem.kind).collect()
    }
}

fn session(role: &str, database: &str) -> Session {
    let id = format!("{:x}.{:x}", now_ms() / 1_000 + 5, rand::random::<u32>());
    Session {
        fields: json!({"user": role, "dbname": database, "session_id": id, "remote_host": "10.0.0.7"}),
        line_num: 0,
    }
}

#[test]
fn a_crash_is_counted_once_and_outlasts_the_agent_and_a_client_cannot_forge_one() {
    let mut member = Member::new();
    let killed = "server process (PID 7) was terminated by signal 9: Killed";
    let mut app = member.log_in(APP, "x");
    member.write(&mut app, "pl_exec.c:exec_stmt_raise", killed, json!({}));
    let more = json!({"backend_type": "postmaster", "detail": "Failed process was running: SELECT 'Hidden'"});
    member.write(&mut session("", ""), "postmaster.c:LogChildExit", killed, more);
    member.collect();
    for _ in 0..2 {
        let crashes = member.auditing.crashes.lock().recent(audit_log::now());
        assert_eq!((crashes.count, crashes.latest.and_then(|crash| crash.signal)), (1, Some(9)));
        member.restart();
        member.collect();
    }
    assert!(!fs::read_to_string(member.path("audit/state.json")).unwrap().contains("Hidden"));
}

#[test]
fn each_line_is_recorded_once_across_partial_writes_rotation_and_crashes() {
    let mut member = Member::new();
    let mut app = member.log_in(APP, "x");
    let line = member.line(&mut app, "postgres.c:exec_simple_query", "statement: DROP TABLE a", json!({}));
    member.append(&line.as_bytes()[..40]);
    assert_eq!(member.read(), [""; 0]);
    member.append(&line.as_bytes()[40..]);
    member.current = SECOND;
    member.run(&mut app, "SELECT 1; DROP TABLE b");

    // Simulate a crash after the segment is written, but before the position in the log is saved.
    let state = fs::read(member.path("audit/state.json")).unwrap();
    member.collect();
    fs::write(member.path("audit/state.json"), state).unwrap();
    member.restart();
    member.collect();
    member.restart();
    assert_eq!(member.read(), ["DROP TABLE DROP TABLE a", "DROP TABLE DROP TABLE b"]);

    let is_unread = unread_files(Some(&member.path("audit")));
    let size = |name: &str| fs::metadata(member.path("log").join(name)).unwrap().len();
    assert!(!is_unread(FIRST, size(FIRST)) && is_unread(FIRST, size(FIRST) + 1));
    assert!(is_unread(SECOND, size(SECOND)) && !is_unread("postgresql-2030-01-01_000000.log", 1));
    fs::remove_file(member.path("log").join(FIRST)).unwrap();

    // A segment covers a single day.
    member.run(&mut app, "DROP TABLE c");
    member.time_ms += 86_400_000;
    member.run(&mut app, "DROP TABLE d");
    member.collect();
    assert_eq!(member.collector.spool().count(), 2);
    assert_eq!(member.read().len(), 2);
    assert_eq!(member.problems(), [""; 0]);
}

#[test]
fn a_statement_is_recorded_once_if_the_agent_restarts_before_its_pgaudit_line() {
    let mut member = Member::new();
    let mut app = member.log_in(APP, "x");
    member.run(&mut app, "DROP TABLE a");
    member.collect();
    member.restart();
    let entry = "AUDIT: SESSION,1,1,DDL,DROP TABLE,TABLE,public.a,DROP TABLE a,<not logged>";
    member.write(&mut app, "pgaudit.c:log_audit_event", entry, json!({}));
    assert_eq!(member.read(), ["DROP TABLE DROP TABLE a"]);
}

#[test]
fn the_records_of_a_rehearsal_have_no_names_and_only_the_agent_begins_one() {
    let mut member = Member::new();
    let mut agent = member.log_in(marks::SUPERUSER, &marks::marked("reeve-agent"));
    let mut file = member.log_in("t_00000000000a_mig", "reeve-migrate");
    // The catalog has the name `note`, which stands for a row's value.
    let records_with_name = |member: &mut Member, file: &mut Session| {
        let entry = "AUDIT: SESSION,1,1,DDL,CREATE TABLE,TABLE,public.note,CREATE TABLE note (),<not logged>";
        let refused = json!({"error_severity": "ERROR", "state_code": "42501"});
        member.run(file, "DROP TABLE note CASCADE");
        member.write(file, "dependency.c:reportDependentObjects", "drop cascades to view note", json!({}));
        member.write(file, "pgaudit.c:log_audit_event", entry, json!({}));
        member.write(file, "aclchk.c:aclcheck_error", "permission denied for table note", refused);
        member.collect();
        let records = member.receive();
        assert!(records.iter().any(|one| one.action == "DROP CASCADE"));
        records.iter().filter(|one| format!("{one:?}").contains("note")).count()
    };
    member.run(&mut file, BEGIN_REHEARSAL);
    assert!(records_with_name(&mut member, &mut file) >= 3);

    member.run(&mut agent, BEGIN_REHEARSAL);
    member.collect();
    member.restart();
    assert_eq!(records_with_name(&mut member, &mut file), 0);

    member.run(&mut agent, "DROP ROLE IF EXISTS \"t_00000000000a_mig\"");
    assert!(records_with_name(&mut member, &mut file) >= 2);
}

/// The fields of an error of the command with this tag, in the virtual transaction `vxid`.
fn error_of(tag: &str, vxid: &str) -> Value {
    json!({"error_severity": "ERROR", "state_code": "42P01", "ps": tag, "vxid": vxid})
}

#[test]
fn a_statement_is_marked_as_failed_only_by_its_own_error() {
    let fatal = json!({"error_severity": "FATAL", "state_code": "57P01", "ps": "DROP TABLE"});
    let cases: [(&str, Value, &[&str]); 8] = [
        ("DROP TABLE a", error_of("DROP TABLE", "3/2"), &["42P01"]),
        ("GRANT a TO b", error_of("GRANT ROLE", "3/2"), &["42P01"]),
        ("DROP VIEW b; DROP TABLE a", error_of("DROP TABLE", "3/2"), &["42P01", "42P01"]),
        // The first table is gone, or may be.
        ("DROP TABLE b; COMMIT; DROP TABLE a", error_of("DROP TABLE", "3/3"), &["", ""]),
        ("DROP TABLE b; SAVEPOINT c; DROP TABLE a", error_of("DROP TABLE", "3/2"), &["", ""]),
        // An application's later SELECT is not logged.
        ("SELECT 1; DROP TABLE a", error_of("SELECT", "3/2"), &[""]),
        ("DROP TABLE a", error_of("DROP TABLESPACE", "3/2"), &[""]),
        ("DROP TABLE a", fatal, &[""]),
    ];
    for (sql, error, expected) in cases {
        let mut member = Member::new();
        let (mut app, mut other) = (member.log_in(APP, "x"), member.log_in(APP, "x"));
        app.fields["vxid"] = json!("3/2");
        member.run(&mut app, sql);
        member.run(&mut other, "DROP TABLE d");
        member.write(&mut app, "tablecmds.c:DropErrorMsgNonExistent", "it failed", error);
        member.collect();
        let codes: Vec<String> = member.receive().into_iter().map(|record| record.sqlstate).collect();
        assert_eq!(codes, [expected, &[""][..]].concat(), "{sql}");
    }
}

#[test]
fn a_late_failure_gets_a_record_of_its_own_unless_a_line_is_missing() {
    for missing_lines in [0, 1] {
        let mut member = Member::new();
        let mut app = member.log_in(APP, "x");
        member.run(&mut app, "DROP TABLE a");
        assert_eq!(member.read(), ["DROP TABLE DROP TABLE a"]);
        member.restart();
        app.line_num += missing_lines;
        member.write(
            &mut app,
            "tablecmds.c:DropErrorMsgNonExistent",
            "it failed",
            error_of("DROP TABLE", ""),
        );
        member.collect();
        let records = member.receive();
        let found: Vec<[&str; 3]> =
            records.iter().map(|one| [&*one.kind, &*one.statement, &*one.sqlstate]).collect();
        assert_eq!(
            found,
            [if missing_lines == 0 { ["ddl", "DROP TABLE a", "42P01"] } else { ["gap", "", ""] }]
        );
    }
}

#[test]
fn every_loss_is_recorded_and_reported() {
    type Damage = fn(&mut Member, &mut Session);
    let cases: [(&str, Damage); 9] = [
        ("was removed", |member, _| fs::remove_file(member.log()).unwrap()),
        ("truncated or rewritten", |member, _| {
            let text = fs::read_to_string(member.log()).unwrap();
            fs::write(member.log(), text.split_inclusive('\n').next().unwrap()).unwrap();
        }),
        ("truncated or rewritten", |member, _| {
            let text = fs::read_to_string(member.log()).unwrap();
            fs::write(member.log(), text.replace("TABLE a", "TABLE abc")).unwrap();
        }),
        ("damaged", |member, _| member.append(b"\0\0\0\n")),
        ("damaged", |member, _| {
            member.append(b"{\"timest");
            member.current = SECOND;
            member.append(b"");
        }),
        ("too long", |member, app| member.run(app, &" ".repeat(LINE_BYTES_MAX as usize))),
        ("lines of a session", |member, app| {
            app.line_num += 1;
            member.run(app, "SELECT 1");
        }),
        ("lines of a session", |member, _| member.run(&mut session(APP, TENANT), "SELECT 1")),
        ("lost its position", |member, _| {
            fs::write(member.path("audit/state.json"), "{").unwrap();
            member.restart();
        }),
    ];
    for (detail, damage) in cases {
        let mut member = Member::new();
        let mut app = member.log_in(APP, "x");
        member.run(&mut app, "DROP TABLE a");
        member.collect();
        damage(&mut member, &mut app);
        member.collect();
        member.restart();
        let records = member.receive();
        let actions: Vec<&str> = records.iter().map(|record| record.action.as_str()).collect();
        assert_eq!(actions, ["DROP TABLE", "LOG_LOST"], "{detail}");
        assert!(records[1].kind == "gap" && records[1].detail.contains(detail), "{records:?}");
        assert_eq!(member.problems(), ["LOG_LOST"], "{detail}");
        if detail == "too long" {
            assert_eq!([&*records[1].tenant_id, &*records[1].role], [TENANT, APP]);
        }
    }
}

#[test]
fn the_newest_segments_can_be_sent_ahead_of_a_backlog() {
    let mut member = Member::new();
    let mut app = member.log_in(APP, "x");
    for table in ["a", "b", "c"] {
        member.run(&mut app, &format!("DROP TABLE {table}"));
        member.collect();
    }
    let newest = sync::newest_after(1, &member.collector.spool(), &member.agent);
    let sequence = |segment| audit_segment::check(segment, None).unwrap().header.sequence;
    assert_eq!(newest.iter().map(sequence).collect::<Vec<_>>(), [2, 3]);
}

#[test]
fn a_full_or_unwritable_spool_is_reported_and_loses_nothing() {
    let mut member = Member::new();
    member.spool_bytes_max = 1;
    member.restart();
    let mut app = member.log_in(APP, "x");
    member.run(&mut app, "DROP TABLE a");
    member.collect();
    member.run(&mut app, "DROP TABLE b");
    member.collect();
    assert_eq!(member.read(), ["DROP TABLE DROP TABLE a", "SPOOL_FULL"]);
    assert_eq!(member.read(), ["DROP TABLE DROP TABLE b"]);

    let blocked = member.path("audit/00000000000000000004.segment");
    fs::create_dir_all(blocked.join("x")).unwrap();
    member.run(&mut app, "DROP TABLE c");
    assert_eq!(member.read(), [""; 0]);
    let problem = member.auditing.problems().remove(0);
    assert!(problem.kind == "SPOOL_FULL" && problem.detail.contains("cannot be copied"), "{problem:?}");
    fs::remove_dir_all(blocked).unwrap();
    assert_eq!(member.read(), ["SPOOL_FULL", "DROP TABLE DROP TABLE c"]);

    member.run(&mut app, "DROP TABLE d");
    member.collect();
    fs::write(member.path("audit/00000000000000000005.segment"), "damaged").unwrap();
    assert!(member.receive().is_empty());
    member.head = None;
    assert_eq!(member.read(), ["LOG_LOST"]);
}

#[test]
fn a_segment_verifies_with_a_subset_of_its_parts_but_not_after_tampering() {
    let record = |tenant_id: &str| Record { tenant_id: tenant_id.to_owned(), ..Record::default() };
    let start = Head { chain_id: "0".repeat(32), ..Head::default() };
    let (agent, records) = (credentials("a"), vec![record(TENANT), record("")]);
    let (mut segment, head) = audit_segment::seal("a", &start, Stamp(1), records, rand::random);
    let unsigned = segment.clone();
    audit_segment::sign(&mut segment, &agent, audit_log::now()).unwrap();
    let checked = audit_segment::check(&segment, None).unwrap();
    assert!(checked.is_complete() && checked.follows(&start) && !checked.follows(&head));

    let check = |change: &dyn Fn(&mut reeve_proto::v1::AuditSegment)| {
        let mut changed = segment.clone();
        change(&mut changed);
        audit_segment::check(&changed, Some(&agent.roots_pem())).map(|checked| checked.is_complete())
    };
    assert_eq!(check(&|segment| drop(segment.parts.pop())), Ok(false));
    assert_eq!(check(&|segment| segment.parts[1].records[2] ^= 1), Err(Error::Part(TENANT.into())));
    assert_eq!(
        check(&|segment| segment.parts[1] = segment.parts[0].clone()),
        Err(Error::Part(String::new()))
    );
    assert_eq!(check(&|segment| segment.sign_time_ms += 1), Err(Error::Signature));
    assert_eq!(check(&|segment| segment.header.clear()), Err(Error::Header));
    assert_eq!(check(&|segment| *segment = unsigned.clone()), Err(Error::Signature));
    for (signer, error) in [("a", Error::Issuer), ("b", Error::Signature)] {
        let signer = credentials(signer);
        assert_eq!(
            check(&|segment| audit_segment::sign(segment, &signer, audit_log::now()).unwrap()),
            Err(error)
        );
    }
}

#[test]
fn a_session_mark_is_accepted_once_and_only_for_its_own_operation() {
    let (mut seen, first) = (marks::Seen::default(), marks::marked("reeve-agent"));
    let late = marks::marked("a name that is much too long for PostgreSQL");
    assert!(late.len() + "op_0000000000000001".len() - 1 <= 63, "{late}");
    assert_eq!(seen.accept(&first.replace(" -", " op_0000000000000001")), None);
    assert_eq!(seen.accept(&format!("{first} SSL enabled")), Some(String::new()));
    for name in [first.as_str(), "reeve-agent", "reeve-agent 1.2 -", ""] {
        assert_eq!(seen.accept(name), None, "{name}");
    }
    assert!((0..300).all(|_| seen.accept(&marks::marked("reeve-agent")).is_some()));
    assert_eq!(seen.accept(&first), None);
}

#[test]
fn the_name_of_a_prepared_statement_is_never_mistaken_for_its_text() {
    let mut member = Member::new();
    let owner = ("person/lan".to_owned(), Stamp(u64::MAX));
    member.auditing.add_owners([(PERSON.to_owned(), owner)].into());
    let mut person = member.log_in(PERSON, "x");
    member.collect();
    member.restart();
    for (tag, message) in [
        ("DELETE", "execute S_1: DELETE FROM a WHERE note = 'seen: today'"),
        ("DELETE", "execute x: DROP TABLE b; --: (DELETE FROM c)"),
        ("DELETE", "execute x: DELETE FROM d --: DELETE FROM e"),
        ("SELECT", "execute <unnamed>: /* */ TABLE f"),
        ("INSERT", "execute S_2: WITH g AS (DELETE FROM h) INSERT INTO i TABLE j"),
    ] {
        member.write(&mut person, "postgres.c:exec_execute_message", message, json!({"ps": tag}));
    }
    let call = "fastpath function call: \"lo_open\" (OID 952)";
    member.write(&mut person, "fastpath.c:HandleFunctionRequest", call, json!({}));
    member.collect();
    let records = member.receive();
    let found: Vec<(&str, &str)> = records.iter().map(|one| (&*one.action, &*one.statement)).collect();
    let expected = [
        ("LOGIN", ""),
        ("DELETE", "DELETE FROM a WHERE note = ?"),
        ("DELETE", "(DELETE FROM c)"),
        ("DELETE", ""),
        ("TABLE", "TABLE f"),
        ("DELETE", "WITH g AS (DELETE FROM h) INSERT INTO i TABLE j"),
        ("INSERT", "WITH g AS (DELETE FROM h) INSERT INTO i TABLE j"),
        ("FUNCTION CALL", ""),
    ];
    assert_eq!(found, expected);
    assert!(records[3].detail.contains("the logged text is ambiguous"));
    assert!(records.iter().all(|one| one.person == "person/lan" && one.login_id == "l_0123456789ab"));
}

#[test]
fn a_failed_login_names_no_person_and_repeats_are_counted() {
    let mut member = Member::new();
    let owner = ("person/lan".to_owned(), Stamp(u64::MAX));
    member.auditing.add_owners([(PERSON.to_owned(), owner)].into());
    for (role, code) in [(PERSON, "28P01"), (PERSON, "28P01"), ("typed-password", "28000")] {
        let more = json!({"ps": "authentication", "error_severity": "FATAL", "state_code": code});
        member.write(&mut session(role, TENANT), "auth.c:auth_failed", role, more);
    }
    member.collect();
    let records = member.receive();
    let found: Vec<[&str; 3]> = records.iter().map(|one| [&*one.role, &*one.person, &*one.detail]).collect();
    let expected = [
        [PERSON, "", "the password is wrong or has expired (2 times)"],
        ["?", "", "the HBA rules do not admit it"],
    ];
    assert_eq!(found, expected);
}

#[test]
fn pgaudit_is_added_to_the_groups_preloaded_libraries() {
    let auditing = Auditing::default();
    assert_eq!(auditing.libraries("a"), "a");
    auditing.wants_pgaudit.store(true, std::sync::atomic::Ordering::Relaxed);
    assert_eq!([auditing.libraries(""), auditing.libraries("a")], ["pgaudit", "a,pgaudit"]);
    assert_eq!(settings::other_libraries("a, pgaudit"), "a");
    assert!(!auditing.give_up_pgaudit("out of memory"));
    assert!(auditing.give_up_pgaudit("could not access file \"pgaudit\": No such file or directory"));
    assert_eq!(auditing.libraries(""), "");
}

#[test]
fn errors_are_counted_once_without_values_and_without_the_agents_own() {
    let mut member = Member::new();
    let error = |code: &str| json!({"error_severity": "ERROR", "state_code": code});
    let denied = "permission denied for table note";
    let sessions = [
        member.log_in(APP, "x"),
        member.log_in(PERSON, "x"),
        member.log_in(APP, &marks::marked("reeve-probe")),
        member.log_in("t_00000000000a_mig", "reeve-migrate"),
    ];
    for mut session in sessions {
        member.write(&mut session, "aclchk.c:aclcheck_error", denied, error("42501"));
    }
    for code in ["53300", "57P03"] {
        let refused = json!({"error_severity": "FATAL", "state_code": code, "ps": "startup"});
        member.write(&mut session(APP, TENANT), "postmaster.c:ProcessStartupPacket", "refused", refused);
    }
    let (mut app, mut deadlock) = (member.log_in(APP, "x"), error("40P01"));
    deadlock["detail"] = json!(
        "Process 7 waits for a lock.\nProcess 6 waits for a lock.\n\
         Process 7: UPDATE note SET a = 'Lan'\nProcess 6: DELETE FROM note WHERE b = 'Vu"
    );
    member.write(&mut app, "deadlock.c:DeadLockReport", "deadlock detected", deadlock);
    member.collect();
    member.collect();

    let tenant = reeve_domain::TenantId::parse(TENANT).unwrap();
    let counts = member.auditing.errors.lock().since(&tenant, Stamp(0));
    let shown: Vec<String> = counts.iter().map(|one| format!("{} {}", one.count, one.kind)).collect();
    let denied = "1 42501 permission denied: table note";
    assert_eq!(shown, [denied, "1 53300 too many connections", "1 40P01 deadlock", denied]);
    let statements = counts[2].statements.join("; ");
    assert!(statements.starts_with("UPDATE note SET a = ?; DELETE FROM note"), "{statements}");
    assert!(!statements.contains("Vu"), "{statements}");
}

#[test]
fn on_a_taken_over_server_only_what_concerns_a_tenant_is_recorded() {
    let connector = Connector {
        transport: Transport::Socket(PathBuf::new()),
        port: 5432,
        account: marks::SUPERUSER.to_owned(),
        major: 18,
        programs: Programs { bin_dir: PathBuf::new(), run_as: None },
    };
    let server = Server::new(connector, Capabilities::of_superuser(18)).shared_locally("c", "g");
    server.note_adopted(&reeve_domain::TenantId::parse(TENANT).unwrap(), Some("shop"));
    let mut member = Member::new();
    member.auditing.databases = Databases::of(&server);
    member.collector =
        Collector::open_in("a", &member.path("audit"), &member.path("log"), u64::MAX, &member.auditing);
    type Expected = &'static [(&'static str, &'static str)];
    let cases: [(&str, &str, &str, Expected); 6] = [
        ("old", "shop", "CREATE TABLE a ()", &[("CREATE TABLE", TENANT)]),
        ("postgres", "shop", "DROP TABLE a", &[("LOGIN", TENANT), ("DROP TABLE", TENANT)]),
        ("old", "wiki", "CREATE TABLE shop ()", &[]),
        ("postgres", "postgres", "DROP DATABASE wiki", &[]),
        ("postgres", "postgres", "ALTER DATABASE shop CONNECTION LIMIT 1", &[("ALTER DATABASE", TENANT)]),
        ("postgres", "wiki", "ALTER ROLE a SUPERUSER", &[("ALTER ROLE", "")]),
    ];
    for (role, database, sql, expected) in cases {
        let mut session = session(role, database);
        member.write(&mut session, "postinit.c:PerformAuthentication", "connection authorized", json!({}));
        member.run(&mut session, sql);
        member.collect();
        let records = member.receive();
        let found: Vec<_> = records.iter().map(|one| (one.action.as_str(), one.tenant_id.as_str())).collect();
        assert_eq!(found, expected, "{role} in {database}: {sql}");
    }

    for (role, database, source, severity, is_seen) in [
        ("old", "shop", "postinit.c:PerformAuthentication", "LOG", true),
        ("old", "shop", "postgres.c:log_disconnections", "LOG", true),
        ("old", "shop", "auth.c:auth_failed", "FATAL", false),
        ("old", "wiki", "postinit.c:PerformAuthentication", "LOG", false),
        (APP, "shop", "postinit.c:PerformAuthentication", "LOG", false),
    ] {
        member.auditing.old_logins.lock().clear();
        member.write(&mut session(role, database), source, "", json!({"error_severity": severity}));
        member.collect();
        let seen = member.auditing.old_logins.lock().pop_first();
        let seen = seen.map(|((tenant, role), at)| (tenant.to_string(), role, at));
        let expected = (TENANT.to_owned(), role.to_owned(), Stamp(member.time_ms.unsigned_abs()));
        assert_eq!(seen, is_seen.then_some(expected), "{role} in {database}: {source}");
    }
}
