//! Converts real pg_dump output and handwritten dumps, and checks the resulting archives.

use std::io::{self, Cursor, Write};
use std::path::PathBuf;

use super::properties::Properties;
use super::toc::{DATA, POST_DATA, PRE_DATA};
use super::{Dump, Encoding};

const ROWS: [&[u8]; 3] = ["1\tJürgen\n".as_bytes(), b"2\tO'Brien\n\\.\n", b"\x00\xff\r\n"];

fn fixture(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/dumps").join(name)
}

fn bytes(name: &str) -> Vec<u8> {
    std::fs::read(fixture(name)).unwrap()
}

fn open(dump: impl Into<Vec<u8>>, encoding: Option<&str>) -> io::Result<Dump> {
    let encoding = encoding.map(|name| Encoding::parse(name).unwrap());
    Dump::of_stream(Cursor::new(dump.into()), encoding)
}

fn written(dump: io::Result<Dump>) -> io::Result<Vec<u8>> {
    let mut archive = Vec::new();
    dump?.write(&mut archive).map(|()| archive)
}

fn contains(archive: &[u8], part: &[u8]) -> bool {
    archive.windows(part.len()).any(|window| window == part)
}

fn refusal(dump: impl Into<Vec<u8>>, encoding: Option<&str>) -> String {
    written(open(dump, encoding)).unwrap_err().to_string()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn every_format_and_version_becomes_the_same_kind_of_archive() {
    for name in ["9.6.sql", "9.6.dump", "18.sql", "18.dump", "18.tar.gz"] {
        let dump = Dump::of_path(&fixture(name), None).unwrap();
        assert!(dump.has_large_objects(), "{name}");
        let archive = written(Ok(dump)).unwrap();
        assert!(ROWS.iter().all(|row| contains(&archive, row)), "{name}");
        assert!(contains(&archive, b"client_encoding = 'UTF8'"), "{name}");
        // Grants are kept, because the agent applies a grant if the channel maps its role.
        assert!(contains(&archive, b"GRANT"), "{name}");
        for left_out in ["hunter2", "CREATE DATABASE", "pg_restore_relation_stats"] {
            assert!(!contains(&archive, left_out.as_bytes()), "{name}: {left_out}");
        }
        assert_eq!(written(open(bytes(name), None)).unwrap(), archive, "{name} as a stream");
        assert!(contains(&archive, br#"COPY "desk"."author" ("id", "name") FROM stdin;"#), "{name}");
        assert!(contains(&written(open(archive, None)).unwrap(), ROWS[0]), "{name} converted twice");
    }
}

#[test]
fn a_directory_is_read_like_a_tar_archive_and_must_be_complete() {
    let folder = tempfile::tempdir().unwrap();
    let packed = bytes("18.tar.gz");
    let mut tar = tar::Archive::new(flate2::read::GzDecoder::new(packed.as_slice()));
    tar.unpack(folder.path()).unwrap();
    let read = || written(Dump::of_path(folder.path(), None));
    let expected = written(open(packed, None)).unwrap();
    assert_eq!(read().unwrap(), expected);

    let files = std::fs::read_dir(folder.path()).unwrap().map(|file| file.unwrap().path());
    let mut tables = files.filter(|path| std::fs::read(path).unwrap().starts_with(ROWS[0]));
    let table = tables.next().unwrap();
    let rows = std::fs::read(&table).unwrap();
    std::fs::write(&table, ROWS[0]).unwrap();
    assert!(read().unwrap_err().to_string().contains("table desk.author are incomplete"));
    std::fs::remove_file(&table).unwrap();
    assert!(read().unwrap_err().to_string().contains("is missing"));
    for (ending, content) in [("dat.gz", gzip(&rows)), ("dat.zst", zstd::encode_all(&*rows, 1).unwrap())] {
        std::fs::write(table.with_extension(ending), content).unwrap();
        assert_eq!(read().unwrap(), expected, "{ending}");
        std::fs::remove_file(table.with_extension(ending)).unwrap();
    }
    std::fs::write(table.with_extension("dat.lz4"), "").unwrap();
    assert!(read().unwrap_err().to_string().contains("LZ4"));

    let toc = folder.path().join("toc.dat");
    assert!(refusal(std::fs::read(&toc).unwrap(), None).contains("give the directory"));
    std::fs::remove_file(toc).unwrap();
    assert!(read().unwrap_err().to_string().contains("no toc.dat"));
}

#[test]
fn a_directory_whose_inserts_or_list_of_large_objects_were_truncated_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let packed = bytes("15-inserts.tar.gz");
    let mut tar = tar::Archive::new(flate2::read::GzDecoder::new(packed.as_slice()));
    tar.unpack(folder.path()).unwrap();
    let read = || written(Dump::of_path(folder.path(), None));
    assert!(contains(&read().unwrap(), b"VALUES ('2');"));
    let rows = std::fs::read_to_string(folder.path().join("3342.dat")).unwrap();
    for (name, kept, expected) in [
        ("3342.dat", 0, "table public.a are incomplete"),
        ("3342.dat", rows.find('\n').unwrap() + 1, "table public.a are incomplete"),
        ("blobs.toc", 0, "list of large objects is incomplete"),
    ] {
        let file = folder.path().join(name);
        let intact = std::fs::read(&file).unwrap();
        std::fs::write(&file, &intact[..kept]).unwrap();
        let refusal = read().unwrap_err().to_string();
        assert!(refusal.contains(expected), "{name} cut at {kept}: {refusal}");
        std::fs::write(&file, intact).unwrap();
    }
}

#[test]
fn a_plain_dump_gives_the_same_archive_however_it_was_saved() {
    let sql = String::from_utf8(bytes("18.sql")).unwrap();
    let expected = written(open(sql.clone(), None)).unwrap();
    let windows = format!("\u{feff}{}", sql.replace('\n', "\r\n"));
    let utf16 = |order: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(order).collect::<Vec<u8>>();
    for (what, variant) in [
        ("CR LF", sql.replace('\n', "\r\n").into_bytes()),
        ("BOM", windows.clone().into_bytes()),
        ("BOM and another declared encoding", windows.replacen("'UTF8'", "'LATIN1'", 1).into_bytes()),
        ("UTF-16LE", utf16(u16::to_le_bytes)),
        ("UTF-16BE", utf16(u16::to_be_bytes)),
        ("no last line feed", sql.trim_end().into()),
        ("gzip", gzip(sql.as_bytes())),
        ("zstd", zstd::encode_all(sql.as_bytes(), 1).unwrap()),
    ] {
        assert!(written(open(variant, None)).unwrap() == expected, "{what}");
    }
}

#[test]
fn a_dump_that_was_truncated_anywhere_is_refused() {
    for name in ["9.6.sql", "9.6.dump", "18.tar.gz"] {
        let whole = bytes(name);
        // Stop 10 bytes short of the end. A plain dump ends with comments, so a cut there loses nothing.
        for length in (0..whole.len() - 10).step_by(53) {
            assert!(written(open(&whole[..length], None)).is_err(), "{name} cut at {length}");
        }
    }
}

#[test]
fn statements_without_comments_are_sorted_into_sections() {
    let sql = r#"
        CREATE OR REPLACE VIEW w AS SELECT NULL::text AS x; DROP VIEW w;
        DROP TABLE old; ALTER TABLE ONLY old DROP CONSTRAINT c; SET standard_conforming_strings = off;
        CREATE TABLE a (x text DEFAULT 'it\'s;'); /* a; comment */ ;
        /* and
           another */
        INSERT INTO a VALUES ('1;'); INSERT INTO a VALUES ('2');
        ALTER TABLE a DISABLE TRIGGER ALL; CREATE UNIQUE INDEX i ON a (x); ALTER TABLE a CLUSTER ON i; COMMENT ON INDEX i IS '';
        DROP TABLE IF EXISTS s.b; CREATE UNLOGGED TABLE IF NOT EXISTS s.b (x text);
        CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END AS end; SELECT 2; END;
        CREATE RULE r AS ON DELETE TO a DO (NOTIFY x; NOTIFY y);
        INSERT INTO s.b VALUES ('3'); ALTER TABLE s.b SET (fillfactor = 70);
        ALTER TABLE s.b ADD CONSTRAINT k FOREIGN KEY (x) REFERENCES a (x); CREATE MATERIALIZED VIEW v AS TABLE a;
    "#;
    let entries = open(sql, None).unwrap().entries;
    let of = |section| {
        let entries = entries[2..].iter().filter(|entry| entry.section == section);
        entries.map(|entry| entry.kind.as_str()).collect::<Vec<_>>().join(", ")
    };
    assert_eq!(of(PRE_DATA), "TABLE, DROP, TABLE, FUNCTION, ALTER");
    assert_eq!(of(DATA), "TABLE DATA, TABLE DATA");
    assert_eq!(of(POST_DATA), "INDEX, COMMENT, RULE, FK CONSTRAINT, MATERIALIZED VIEW");
    let index = entries.iter().find(|entry| entry.kind == "INDEX").unwrap();
    assert_eq!(index.qualified_name(), "public.i");
    assert!(index.definition.ends_with("CLUSTER ON i;\n"));
    let archive = written(open(sql, None)).unwrap();
    assert!(contains(
        &archive,
        b"INSERT INTO \"public\".a VALUES ('1;');\nINSERT INTO \"public\".a VALUES ('2');\n"
    ));
}

#[test]
fn maintenance_statements_are_left_out() {
    let dump = "CREATE TABLE a (x text);\nANALYZE a;\nVACUUM FULL a;\n";
    let archive = written(open(dump, None)).unwrap();
    assert!(
        contains(&archive, b"CREATE TABLE a")
            && !contains(&archive, b"ANALYZE")
            && !contains(&archive, b"VACUUM")
    );
}

#[test]
fn input_other_than_a_dump_of_one_database_is_refused_with_the_line_number() {
    let table = "CREATE TABLE a (x text);\n";
    for (rest, why) in [
        ("\\! true", "line 2: Reeve does not run psql commands"),
        ("SELECT 1 \\gexec", "line 2: this statement has a psql command"),
        ("\\connect other", "line 2: this line refers to a whole server"),
        ("CREATE ROLE app;", "whole server"),
        ("CREATE DATABASE a; CREATE DATABASE b;", "second database"),
        ("-- PostgreSQL database cluster dump", "whole server"),
        ("-- MySQL dump 10.13", "MySQL"),
        ("UPDATE a SET x = 'Lan';", "line 2: pg_dump writes no such statement"),
        ("DROP TABLE a;", "no such statement"),
        ("SET timezone = 'UTC';", "no such statement"),
        ("COPY a FROM '/tmp/Lan';", "no such statement"),
        ("COPY a FROM stdin;\nLan\n", "line 2: the rows of this COPY have no end"),
        ("INSERT INTO a VALUES ('Lan\n\n", "line 2: this is not a complete"),
        ("SELECT pg_catalog.lowrite(0, '\\x00');", "no such statement"),
        ("SELECT pg_catalog.lo_open('1', 131072);", "was not closed"),
        ("SET client_encoding = 'EUC_TW';", "pg_dump --encoding=UTF8"),
        ("\0", "not a dump"),
    ] {
        let error = refusal(format!("{table}{rest}"), None);
        assert!(error.contains(why) && !error.contains("Lan"), "{rest}: {error}");
    }
    for (dump, why) in [
        (&b""[..], "empty"),
        (b"-- nothing\n", "no definitions"),
        (b"PK\x03\x04", "unzip"),
        (b"BZh9", "bzcat"),
        (b"\xfd7zXZ\0", "xzcat"),
        (b"\x04\x22\x4d\x18", "lz4cat"),
        (b"\xff\xfeP\0G\0D\0M\0P\0", "pg_dump --file"),
        (b"\xff\xfe\0\xd8a\0", "not valid UTF-16"),
        (b"PGDMP\x01\x11\0\x04\x08\x01", "version 1.17"),
    ] {
        let error = refusal(dump, None);
        assert!(error.contains(why), "{why}: {error}");
    }
}

#[test]
fn text_is_converted_and_errors_name_the_tables_with_invalid_bytes() {
    let dump = |declared: &str, row: &[u8]| {
        let head = format!("SET client_encoding = '{declared}';\nCOPY a FROM stdin;\nplain\n");
        [head.as_bytes(), row, b"\n", row, b"\n\\.\nINSERT INTO s.b VALUES ('", row, b"');\n"].concat()
    };
    for (declared, given, row, text) in [
        ("LATIN1", None, &b"gr\xfcn\x80"[..], "grün\u{80}"),
        ("LATIN1", Some("iso-8859-1"), b"\xc3\xbc", "Ã¼"),
        ("SQL_ASCII", Some("windows-1252"), b"gr\xfcn\x80", "grün€"),
        ("SQL_ASCII", None, "grün".as_bytes(), "grün"),
        // The second byte of this character is the same as an ASCII backslash.
        ("SJIS", None, b"\x95\x5c", "表"),
    ] {
        let archive = written(open(dump(declared, row), given)).unwrap();
        assert!(contains(&archive, format!("plain\n{text}\n").as_bytes()), "{declared}");
    }
    for (declared, given, row, why) in [
        ("SQL_ASCII", None, &b"gr\xfcn"[..], "--encoding"),
        ("UTF8", None, b"gr\xfcn", "not valid UTF8"),
        ("WIN1252", None, b"\x81", "not valid WIN1252"),
        ("SQL_ASCII", Some("LATIN1"), "grün".as_bytes(), "in UTF-8 already"),
    ] {
        let error = refusal(dump(declared, row), given);
        let tables = "row 2 and 1 more of table public.a; row 1 of table s.b";
        assert!(error.contains(why) && error.contains(tables), "{error}");
    }
    assert!(refusal(dump("UTF8", b""), Some("LATIN1")).contains("only for a dump in SQL_ASCII"));
    assert!(refusal(&b"\nCOMMENT ON TABLE a IS '\xfc';"[..], None).contains("the statement on line 2"));
}

#[test]
fn the_servers_time_zone_is_kept_unless_the_database_or_the_user_sets_one() {
    let zone = |name: &str, given: &[(String, String)]| {
        let dump = Dump {
            time_zone: Some(("Europe/Berlin".to_owned(), false)),
            ..Dump::of_path(&fixture(name), None).unwrap()
        };
        Properties::of(&dump, None, given).settings["timezone"].clone()
    };
    assert_eq!(zone("9.6.sql", &[]), "Europe/Berlin");
    assert_eq!(zone("18.sql", &[]), "Asia/Ho_Chi_Minh");
    assert_eq!(zone("9.6.sql", &[("timezone".to_owned(), "UTC".to_owned())]), "UTC");
}

#[test]
fn the_time_zone_is_unknown_unless_the_user_or_the_dump_gives_one_for_every_role() {
    let (of_database, of_role) = (
        "ALTER DATABASE a SET timezone TO 'UTC';",
        "ALTER ROLE app IN DATABASE a SET timezone TO 'Asia/Tokyo';",
    );
    for (sql, given, expected) in [
        (String::new(), None, true),
        (String::new(), Some(""), false),
        (of_database.to_owned(), None, false),
        (format!("{of_database} {of_role}"), None, true),
        (format!("{of_database} {of_role}"), Some("Asia/Tokyo"), false),
    ] {
        let dump = open(format!("{sql} CREATE TABLE t ();"), None).unwrap();
        let given = Vec::from_iter(given.map(|zone| ("TimeZone".to_owned(), zone.to_owned())));
        assert_eq!(Properties::of(&dump, None, &given).is_time_zone_unknown, expected, "{sql} {given:?}");
    }
    let dump = open(format!("{of_database} CREATE TABLE t ();"), None).unwrap();
    let found = Properties::of(&Dump { time_zone: Some(("Asia/Tokyo".to_owned(), true)), ..dump }, None, &[]);
    assert!(found.is_time_zone_unknown);
    assert_eq!(found.time_zone_conflict.unwrap(), "a role has Asia/Tokyo, but the tenant would get UTC");

    let dump = open("CREATE TABLE t ();".to_owned(), None).unwrap();
    let dump = Dump { time_zone: Some(("localtime".to_owned(), false)), ..dump };
    let found = Properties::of(&dump, None, &[]);
    assert!(found.settings.is_empty() && found.profile.zone_obstacle().is_some(), "{found:?}");
    let named = [("timezone".to_owned(), "Asia/Tokyo".to_owned())];
    assert_eq!(Properties::of(&dump, None, &named).profile.zone_obstacle(), None);
    assert_eq!(found.profile.with_registered(&named.into()).zone_obstacle(), None);
}

#[test]
fn only_a_default_that_stores_the_local_time_depends_on_the_time_zone() {
    for (definition, expected) in [
        ("TABLE t (id int, at timestamp(3) without time zone DEFAULT CURRENT_TIMESTAMP NOT NULL)", true),
        (r#"TABLE t ("on" "date" DEFAULT "date_trunc"('month'::"text", "now"()))"#, true),
        ("TABLE t (day date DEFAULT ('now'::text)::date)", true),
        ("DOMAIN d AS timestamp without time zone DEFAULT now()", true),
        ("TABLE t (day date, at timestamp with time zone DEFAULT now())", false),
        ("TABLE t (at timestamp without time zone DEFAULT (now() AT TIME ZONE 'utc'::text))", false),
        ("TABLE t (at timestamp without time zone DEFAULT timezone('utc'::text, now()))", false),
        ("TABLE t (day date DEFAULT '2000-01-01'::date)", false),
        ("TABLE flyway_schema_history (installed_on timestamp DEFAULT now())", false),
        ("TABLE own_history (installed_on timestamp DEFAULT now())", false),
    ] {
        let dump = open(format!("CREATE {definition};"), None).unwrap();
        assert_eq!(dump.local_time_defaults("own_history").len(), usize::from(expected), "{definition}");
    }
}

#[test]
fn a_servers_setting_is_kept() {
    let settings = [
        ("datestyle", "ISO, DMY"),
        ("intervalstyle", "iso_8601"),
        ("lc_monetary", "ja_JP.UTF-8"),
        ("bytea_output", "hex"),
    ];
    let settings = settings.map(|(name, value)| crate::pg_dump::ServerSetting {
        name: name.to_owned(),
        value: value.to_owned(),
        is_of_role: false,
    });
    let dump = Dump { settings: settings.to_vec(), ..Dump::of_path(&fixture("9.6.sql"), None).unwrap() };
    let found = Properties::of(&dump, None, &[("IntervalStyle".to_owned(), "postgres".to_owned())]);
    assert_eq!(format!("{:?}", found.settings), r#"{"datestyle": "ISO, DMY", "intervalstyle": "postgres"}"#);
    assert_eq!(
        format!("{:?}", found.profile.inherited),
        r#"{"bytea_output": "hex", "lc_monetary": "ja_JP.UTF-8"}"#
    );

    let half = Properties::of(&dump, None, &[("DateStyle".to_owned(), "SQL".to_owned())]);
    assert_eq!(half.profile.inherited["datestyle"], "ISO, DMY");
    let of_dump =
        open("ALTER DATABASE a SET datestyle TO 'ISO'; CREATE TABLE t ();".to_owned(), None).unwrap();
    let half = Properties::of(&Dump { settings: settings.to_vec(), ..of_dump }, None, &[]);
    assert_eq!([&half.settings["datestyle"], &half.profile.inherited["datestyle"]], ["ISO", "ISO, DMY"]);
}

#[test]
fn a_roles_setting_that_changes_what_sql_means_is_lost_unless_the_tenant_gets_it() {
    let of_role = "ALTER ROLE app IN DATABASE a SET search_path TO 'x';";
    for (sql, given, is_lost) in [
        ("", None, true),
        ("ALTER DATABASE a SET search_path TO 'y';", None, true),
        ("ALTER DATABASE a SET search_path TO 'x';", None, false),
        ("", Some("x, public"), false),
    ] {
        let dump = open(format!("{sql} {of_role} CREATE TABLE t ();"), None).unwrap();
        let given = Vec::from_iter(given.map(|path| ("search_path".to_owned(), path.to_owned())));
        let expected = Vec::from_iter(is_lost.then_some("role app has search_path = 'x'"));
        assert_eq!(Properties::of(&dump, None, &given).lost_settings, expected, "{sql}");
    }
}

#[test]
fn the_exact_locale_goes_to_the_agent() {
    for (options, exact, nearest) in [
        ("LOCALE = 'C'", "C (libc)", None),
        ("ENCODING = 'UTF8' LOCALE = 'en_US.utf8'", "en_US.utf8 (libc)", Some("en-US")),
        ("ENCODING = 'LATIN9' LC_COLLATE = 'de_DE@euro'", "de_DE.UTF-8 (libc)", Some("de-DE")),
        ("LOCALE_PROVIDER = icu LOCALE = 'C' ICU_LOCALE = 'vi-VN-u-kn'", "vi-VN-u-kn (ICU)", Some("vi-VN")),
        ("LOCALE_PROVIDER = builtin LOCALE = 'C' BUILTIN_LOCALE = 'C.UTF-8'", "C.UTF-8 (builtin)", None),
    ] {
        let mut dump = open(format!("CREATE DATABASE a {options}; CREATE TABLE t ();"), None).unwrap();
        let found = Properties::of(&dump, None, &[]);
        assert_eq!(found.profile.locale.as_ref().unwrap().to_string(), exact);
        assert_eq!(found.locale.as_deref(), nearest, "{options}");
        let entry = reeve_database::profile::stored::for_upload(&found.profile);
        dump.profile = Some(found.profile);
        assert!(contains(&written(Ok(dump)).unwrap(), entry.as_bytes()), "{options}");
    }
}

#[test]
fn the_importing_roles_time_zone_is_kept_and_named() {
    let time_zone = Some(("America/Lima".to_owned(), true));
    let found =
        Properties::of(&Dump { time_zone, ..Dump::of_path(&fixture("9.6.sql"), None).unwrap() }, None, &[]);
    assert_eq!(found.settings["timezone"], "America/Lima");
    assert!(found.warnings.iter().any(|warning| warning.contains("the tenant gets America/Lima")));
}

#[test]
fn the_locale_and_each_setting_are_kept_or_cause_a_warning() {
    for name in ["18.sql", "18.dump"] {
        let dump = Dump::of_path(&fixture(name), None).unwrap();
        let found = Properties::of(&dump, None, &[]);
        assert_eq!(found.locale.as_deref(), Some("vi-VN"));
        let settings = format!("{:?}", found.settings);
        assert_eq!(settings, r#"{"search_path": "\"$user\", desk, public", "timezone": "Asia/Ho_Chi_Minh"}"#);
        assert_eq!(found.warnings.len(), 1, "{:?}", found.warnings);
        assert_eq!(found.profile.own("app.secret"), Some("hunter2"));

        let given = [("TimeZone", ""), ("search_path", "desk"), ("app.secret", "")];
        let found = Properties::of(&dump, Some("C"), &given.map(|(name, value)| (name.into(), value.into())));
        assert_eq!(found.profile, Default::default());
        assert_eq!((found.locale, found.settings.into_values().collect()), (None, vec!["desk".to_owned()]));
    }
    for (sql, locale, warning) in [
        ("", None, "pass --locale"),
        ("", None, "pg_dump --create"),
        ("CREATE DATABASE a;", None, "pass --locale"),
        ("CREATE DATABASE a LOCALE = 'C.UTF-8';", None, "time zone"),
        ("CREATE DATABASE a LC_COLLATE = 'de_DE@euro';", Some("de-DE"), "time zone"),
        ("ALTER DATABASE a CONNECTION LIMIT = 5;", None, "--connections"),
        ("ALTER ROLE app IN DATABASE a SET work_mem TO '1GB';", None, "work_mem of role app"),
        ("CREATE SCHEMA app; ALTER SCHEMA app OWNER TO app;", None, "will not find these schemas"),
        ("SET default_tablespace = fast;", None, "tablespaces (public.t)"),
        ("SET default_with_oids = true;", None, "WITH OIDS (public.t)"),
    ] {
        let found = Properties::of(&open(format!("{sql} CREATE TABLE t ();"), None).unwrap(), None, &[]);
        assert_eq!(found.locale.as_deref(), locale, "{sql}");
        assert!(found.warnings.iter().any(|one| one.contains(warning)), "{sql}: {:?}", found.warnings);
    }
    for (value, is_read_only) in [("on", true), ("off", false)] {
        let sql =
            format!("ALTER DATABASE a SET default_transaction_read_only TO '{value}'; CREATE TABLE t ();");
        let found = Properties::of(&open(sql, None).unwrap(), None, &[]);
        assert_eq!(found.is_read_only, is_read_only);
        assert!(found.profile.settings.is_empty() && !found.warnings.concat().contains("read_only"));
    }
}

#[test]
fn the_migration_history_is_sent_before_other_rows_and_only_once() {
    let plain = |version: &str| {
        format!(
            "CREATE TABLE public.a (x text);\nCREATE TABLE public.schema_migrations (version text);\n\
             COPY public.a (x) FROM stdin;\nsome-row\n\\.\n\
             COPY public.schema_migrations (version) FROM stdin;\n{version}\n\\.\n"
        )
    };
    let custom = |version| written(open(plain(version), None)).unwrap();
    let send = |dump: Vec<u8>, again: Option<Vec<u8>>| {
        let mut dump = open(dump, None)?;
        dump.read_history("", |_| again.map(|again| open(again, None)).transpose())?;
        let text = String::from_utf8_lossy(&written(Ok(dump))?).into_owned();
        assert_eq!(text.matches("v-one").count(), 1);
        io::Result::Ok(text.find("v-one") < text.find("some-row"))
    };
    assert!(send(plain("v-one").into_bytes(), None).unwrap());
    assert!(send(custom("v-one"), Some(custom("v-one"))).unwrap());
    assert!(!send(custom("v-one"), None).unwrap());
    let changed = send(custom("v-one"), Some(custom("v-two"))).unwrap_err();
    assert!(changed.to_string().contains("changed while it was read"), "{changed}");
}

#[test]
fn a_publication_is_sent_to_the_agent() {
    let sql =
        "CREATE TABLE public.t (); CREATE PUBLICATION feed; ALTER PUBLICATION feed ADD TABLE ONLY public.t;";
    let archive = written(open(sql, None)).unwrap();
    assert!(contains(&archive, b"CREATE PUBLICATION feed") && contains(&archive, b"ADD TABLE ONLY public.t"));
}

#[test]
fn the_replica_identities_that_another_import_has_replaced_are_restored() {
    let sql = r#"CREATE TABLE public."it's" (n int); ALTER TABLE ONLY public."it's" REPLICA IDENTITY FULL;
        CREATE PUBLICATION reeve_move_0123456789abcdef;
        COMMENT ON PUBLICATION reeve_move_0123456789abcdef IS '{"version":1,"baseline":null,"identities":[
            {"oid":1,"schema":"public","table":"it''s","kind":"nothing","index":""},
            {"oid":2,"schema":"public","table":"gone","kind":"default","index":""}]}';"#;
    for is_followed in [false, true] {
        let archive = written(open(sql, None).map(|dump| Dump { is_followed, ..dump })).unwrap();
        assert_eq!(contains(&archive, b"REPLICA IDENTITY NOTHING"), !is_followed);
        assert!(!contains(&archive, b"REPLICA IDENTITY DEFAULT"));
    }
}
