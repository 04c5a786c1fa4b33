mod drafts;
mod values;

use std::collections::BTreeSet;

use super::check::raise_sequence;
use super::schema::{Attribute, Table};
use super::*;

/// `rule` is `NAME`, `NAME:VALUE`, or `shift:DAYS:BY_COLUMN`.
fn rule_of(column: &str, rule: &str) -> v1::MaskColumn {
    let mut words = rule.split(':');
    let (rule, value) = (words.next().unwrap(), words.next().unwrap_or_default());
    let is_shift = rule == "shift";
    v1::MaskColumn {
        column: column.to_owned(),
        rule: rule.to_owned(),
        value: if is_shift { "" } else { value }.to_owned(),
        days: if is_shift { value.parse().unwrap() } else { 0 },
        by: words.next().unwrap_or_default().to_owned(),
    }
}

/// Each entry of `tables` starts with a table's name. The rest is either `column=rule` for each column, or `empty`.
fn masker(tables: &[&str], key: &str) -> Masker {
    let table = |text: &&str| {
        let mut words = text.split(' ');
        v1::MaskTable {
            table: format!("s.{}", words.next().unwrap()),
            empty: text.ends_with(" empty"),
            columns: words
                .filter_map(|word| word.split_once('='))
                .map(|(column, rule)| rule_of(column, rule))
                .collect(),
        }
    };
    let tables = tables.iter().map(table).collect();
    Masker::new(&v1::MaskRules { tables }, key.as_bytes()).unwrap()
}

fn column(name: &str, type_name: &str) -> Column {
    Column { name: name.to_owned(), type_name: type_name.to_owned() }
}

/// Returns a function that masks the values of one column.
fn one(rule: &str, type_name: &str) -> impl Fn(&str) -> String + use<> {
    let masker = masker(&[&format!("t c={rule}")], "key");
    let table = masker.table("s", "t", &[column("c", type_name)]).unwrap();
    move |value: &str| table.mask(0, &[Some(value)]).unwrap().unwrap()
}

#[test]
fn an_integer_gets_the_same_hash_in_every_integer_type() {
    let (small, big) = (one("hash", "smallint"), one("hash", "numeric(19,0)"));
    let all: BTreeSet<i16> = (1..=9_999).map(|n| small(&n.to_string()).parse().unwrap()).collect();
    assert!(all.iter().copied().eq(1..=9_999));
    assert!((1..100).filter(|n| small(&n.to_string()) == n.to_string()).count() < 3);
    for edge in [0, 9_999, 10_000, 32_767, 32_769, 99_999, i32::MAX.into(), 1 << 31, i64::MAX] {
        for number in [edge, -edge, -edge - 1] {
            let masked: i64 = big(&number.to_string()).parse().unwrap();
            assert_eq!(small(&number.to_string()), masked.to_string());
            let widths = |n: i64| (n.signum(), i16::try_from(n).is_ok(), i32::try_from(n).is_ok());
            assert_eq!(widths(masked), widths(number), "{number}");
            assert!(number == 0 || masked != number, "{number}");
        }
    }
}

#[test]
fn text_keeps_its_form_and_stays_unique() {
    let hash = one("hash", "character varying(3)");
    let letters = || "abcxyzABZ019-éÉệß名한ก😀".chars();
    let pairs: Vec<String> = letters().flat_map(|a| letters().map(move |b| format!("{a}{b}"))).collect();
    assert_eq!(pairs.iter().map(|pair| hash(pair)).collect::<BTreeSet<_>>().len(), pairs.len());
    assert!(pairs.iter().all(|pair| hash(pair).chars().count() == 2));

    let masked = hash("HN-2024/0017");
    let form = |text: &str| text.replace(char::is_uppercase, "A").replace(char::is_numeric, "9");
    assert_eq!(form(&masked), "AA-9999/9999");
    assert_eq!(hash("hn-2024/0017  "), masked.to_lowercase() + "  ");
    assert_eq!(hash("NGUYỄN").to_lowercase(), hash("nguyễn"));
    assert!(!hash("Nguyễn").contains('ễ'));
    // Changing one character changes the entire result.
    let differing = |a: String, b: String| a.chars().zip(b.chars()).filter(|(a, b)| a != b).count();
    assert!(differing(hash(&"a".repeat(100)), hash(&("a".repeat(99) + "b"))) > 80);
}

#[test]
fn a_different_key_gives_different_masked_values() {
    let with = |key| {
        let table = masker(&["t c=hash"], key).table("s", "t", &[column("c", "uuid")]).unwrap();
        table.mask(0, &[Some("0f8fad5b-d9cb-469f-a165-70867728950e")]).unwrap().unwrap()
    };
    assert_eq!(with("a"), with("a"));
    assert_ne!(with("a"), with("b"));
    assert_eq!(uuid::Uuid::parse_str(&with("a")).unwrap().get_version_num(), 4);
}

#[test]
fn fakes_fit_their_columns() {
    for kind in Fake::ALL.map(Fake::as_str) {
        let fake = one(&format!("fake:{kind}"), "public.citext");
        assert!(!fake("Lan 0901234567").contains("0901234567"), "{kind}");
        assert_eq!(fake("LAN").to_lowercase(), fake("lan").to_lowercase(), "{kind}");
    }
    assert_eq!(one("fake:name", "character(4)")("Lan").len(), 4);
    let email = one("fake:email", "character varying(35)");
    let all: BTreeSet<String> =
        (0..500).flat_map(|n| [email(&format!("p{n}@x")), email(&format!("P{n}@x"))]).collect();
    assert!(all.len() == 1_000 && all.iter().all(|one| one.ends_with("@example.com")));
    let phone = one("fake:phone", "text");
    assert!(phone("+84 90 123 4567").starts_with("+8") && phone("090 123 4567").starts_with('0'));
}

#[test]
fn dates_move_by_whole_days_in_any_year() {
    for (value, days, expected) in [
        ("2024-02-28", 2, "2024-03-01"),
        ("2000-01-01 23:59:59.5+00", -1, "1999-12-31 23:59:59.5+00"),
        ("9999-12-31", 1, "10000-01-01"),
        ("0001-01-01 00:00:00", -1, "0001-12-31 00:00:00 BC"),
        ("0001-12-31 BC", 1, "0001-01-01"),
        ("-infinity", 5, "-infinity"),
    ] {
        let mut out = String::new();
        dates::shift(value, days, &mut out).unwrap();
        assert_eq!(out, expected);
    }
}

#[test]
fn rows_are_masked_field_by_field() {
    let masker = masker(&["t id=keep a=shift:30:id b=null c=constant:x\ty d=hash e=hash", "u empty"], "key");
    let columns =
        [("id", "integer"), ("a", "date"), ("b", "json"), ("c", "text"), ("d", "text[]"), ("e", "bytea")];
    let table = masker.table("s", "t", &columns.map(|(name, type_name)| column(name, type_name))).unwrap();
    let rows =
        "7\t2020-01-15\t{}\tLan\t[0:2]={Lan,NULL,\"\\\\\"\\t,\"}\t\\\\x4c616e\n\\N\t\\N\t\\N\t\\N\t{}\t\\N\n";
    let (masked, count) = table.mask_rows(rows.into()).unwrap();
    let row = [Some("7"), Some("2020-01-15"), Some("{}"), None, None, Some("\\x4c616e")];
    let [date, bytes] = [1, 5].map(|position| table.mask(position, &row).unwrap().unwrap());
    assert!(date != "2020-01-15" && bytes != "\\x4c616e" && bytes.len() == 8);
    assert_eq!([2, 3].map(|position| table.mask(position, &row).unwrap()), [None, None]);
    let lan = one("hash", "text")("Lan");
    let expected = format!(
        "7\t{date}\t\\N\tx\\ty\t[0:2]={{\"{lan}\",NULL,\"\\\\\"\\t,\"}}\t\\{bytes}\n\\N\t\\N\t\\N\t\\N\t{{}}\t\\N\n"
    );
    assert_eq!((String::from_utf8(masked).unwrap(), count), (expected, 2));

    for bad in ["Lan\n", "7\tLan\t\\N\t\\N\t\\N\t\\N\n", "7\t\\N\t\\N\t\\N\tLan{}\t\\N\n", "7\tLan"] {
        let error = table.mask_rows(bad.into()).unwrap_err().to_string();
        assert!(error.contains("s.t") && !error.contains("Lan"), "{error}");
    }
    let empty = masker.table("s", "u", &[column("new", "text")]).unwrap();
    assert_eq!(empty.mask_rows("Lan\n".into()).unwrap(), (Vec::new(), 0));
}

/// A schema with a table of patients, who each have a unique code, and a partitioned table of their visits.
fn clinic() -> schema::Schema {
    let table = |name: &str, columns: &[(&str, &str)]| {
        let attribute = |(name, type_name): &(&str, &str)| Attribute {
            column: column(name, type_name.trim_end_matches('!')),
            not_null: type_name.ends_with('!'),
            is_generated: *name == "initial",
            has_check: *name == "code",
            ..Attribute::default()
        };
        let table = Table {
            schema: "s".to_owned(),
            name: name.to_owned(),
            columns: columns.iter().map(attribute).collect(),
        };
        (format!("s.{name}"), table)
    };
    let mut schema = schema::Schema::default();
    schema.tables.extend([
        table("patient", &[("id", "integer!"), ("code", "character varying(8)"), ("initial", "text")]),
        table("visit", &[("patient_id", "bigint"), ("day", "date!")]),
    ]);
    schema.roots.insert("s.visit_1".to_owned(), "s.visit".to_owned());
    for statement in [
        r#"ALTER TABLE ONLY "s"."patient" ADD CONSTRAINT "a.(""b" PRIMARY KEY ("id")"#,
        "CREATE UNIQUE INDEX c ON s.patient USING btree (lower((code)::text)) WHERE (initial <> 'id')",
        "CREATE INDEX d ON s.visit USING btree (day)",
        "ALTER TABLE ONLY s.visit_1 ADD CONSTRAINT e UNIQUE NULLS NOT DISTINCT (patient_id, day)",
        "ALTER TABLE s.visit ADD CONSTRAINT f FOREIGN KEY (patient_id) REFERENCES s.patient(id) ON DELETE CASCADE",
    ] {
        schema.add_key(statement);
    }
    schema
}

#[test]
fn rules_are_checked_against_columns_and_keys() {
    const PATIENT: &str = "patient id=hash code=hash";
    const VISIT: &str = "visit patient_id=hash day=shift:9:patient_id";
    let schema = clinic();
    for (tables, expected) in [
        (&[PATIENT, VISIT][..], ""),
        (&["patient empty", "visit empty"], ""),
        (&["patient id=keep code=null", "visit patient_id=keep day=shift:9"], ""),
        (
            &["patient id=hash"],
            "s.patient.code has no rule; s.visit.patient_id has no rule; s.visit.day has no rule",
        ),
        (&[PATIENT, VISIT, "gone empty"], "s.gone has rules, but there is no such table"),
        (&[PATIENT, VISIT, "visit_1 empty"], "follows the rules of s.visit"),
        (&["patient id=hash code=hash cod=keep", VISIT], "s.patient.cod: there is no such column"),
        (&["patient id=hash code=hash initial=keep", VISIT], "s.patient.initial: it is generated"),
        (&[PATIENT, "visit patient_id=hash day=null"], "s.visit.day: it is NOT NULL"),
        (&[PATIENT, "visit patient_id=hash day=hash"], "s.visit.day: it is date, and hash takes"),
        (&[PATIENT, "visit patient_id=hash day=fake:city"], "fake takes text"),
        (&[PATIENT, "visit patient_id=hash day=shift:9:who"], "shifted by who"),
        (&["patient id=noise:5 code=hash", "visit empty"], "s.patient.id: it is in a unique key"),
        (&["patient id=hash code=shift:9", VISIT], "shift takes dates"),
        (&["patient id=hash code=fake:email", VISIT], "needs 35 characters"),
        (&["patient id=hash code=constant:123456789", VISIT], "the constant is longer"),
        (&["patient id=hash code=fake:name", VISIT], "s.patient.code: it is in a unique key"),
        (&[PATIENT, "visit patient_id=null day=keep"], "s.visit.patient_id: it is in a unique key"),
        (&["patient id=keep code=hash", VISIT], "references s.patient.id, so both need the same rule"),
        (&["patient empty", VISIT], "references s.patient.id, which is left empty"),
    ] {
        let found = masker(tables, "key").check(&schema).problems.to_string();
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{tables:?}: {found}");
    }
    let mut masker = masker(&[PATIENT, VISIT], "key");
    assert_eq!(Vec::from_iter(masker.check(&schema).unchecked), ["s.patient.code", "s.patient.initial"]);
    assert!(masker.for_rows(&schema, "s.visit_1", &["day".to_owned(), "patient_id".to_owned()]).is_ok());
    assert!(masker.for_rows(&schema, "s.patient", &["new".to_owned()]).is_err());
    assert!(masker.for_rows(&schema, "s.new", &[]).is_err());
}

#[test]
fn generated_columns_and_match_full_foreign_keys_are_checked() {
    let mut schema = clinic();
    schema.unique_keys.clear();
    schema.foreign_keys.clear();
    let columns = &mut schema.tables.get_mut("s.patient").unwrap().columns;
    (columns[1].has_check, columns[1].is_input) = (false, true);
    columns[2].sources = vec!["code".to_owned()];
    schema.add_key("ALTER TABLE ONLY s.patient ADD CONSTRAINT a UNIQUE (initial)");
    let generated = "s.patient.code: a column of a unique key is generated from it";
    for (rule, expected, is_checked) in [
        ("keep", "", true),
        ("hash", "", false),
        ("null", "", false),
        ("constant:x", generated, false),
        ("fake:name", generated, false),
    ] {
        let patient = format!("patient id=keep code={rule}");
        let checked = masker(&[&patient, "visit empty"], "key").check(&schema);
        let found = checked.problems.to_string();
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{rule}: {found}");
        assert_eq!(checked.unchecked.is_empty(), is_checked, "{rule}");
    }
    assert!(draft::write(&schema).contains("code = \"hash\""));

    schema.tables.get_mut("s.visit").unwrap().columns[1].not_null = false;
    schema.add_key("ALTER TABLE s.visit ADD CONSTRAINT f FOREIGN KEY (patient_id, day) REFERENCES s.patient(id, code) MATCH FULL");
    for (day, is_refused) in [("keep", true), ("null", false)] {
        let visit = format!("visit patient_id=null day={day}");
        let checked = masker(&["patient id=keep code=keep", &visit], "key").check(&schema);
        assert_eq!(checked.problems.to_string().contains("MATCH FULL"), is_refused, "{day}");
    }
}

#[test]
fn a_draft_marks_every_kept_column_for_review() {
    let mut schema = clinic();
    let cases = [
        ("Họ \"tên\"\n", "text", r#""Họ \"tên\"\u000A" = { fake = "text" }"#),
        ("work_email", "text", r#"work_email = { fake = "email" }"#),
        ("hiv", "boolean", "hiv = \"keep\"  # boolean; REVIEW"),
        ("ssn", "bigint", "ssn = \"hash\""),
        ("tags", "text[]", r#"tags = { constant = "{}" }"#),
        ("chart", "jsonb", r#"chart = { constant = "{}" }"#),
        ("scan", "bytea", r#"scan = { constant = "" }"#),
        ("ip", "inet", r#"ip = { constant = "0.0.0.0" }"#),
        ("kg", "real", r#"kg = { noise = "5%", by = "id" }"#),
        ("fee", "numeric(8,2)", r#"fee = { noise = "5%", by = "id" }"#),
        ("at", "time without time zone", r#"at = { constant = "00:00" }"#),
        ("born", "date", r#"born = { shift = 180, by = "id", bounded = true }"#),
        ("home", "point", "# home = ?"),
    ];
    let columns = &mut schema.tables.get_mut("s.patient").unwrap().columns;
    columns.extend(cases.map(|(name, type_name, _)| Attribute {
        column: column(name, type_name),
        not_null: true,
        ..Attribute::default()
    }));
    let draft = draft::write(&schema);
    for expected in cases.map(|(.., line)| line).into_iter().chain([
        "day = { shift = 180, by = \"patient_id\", bounded = true }  # date; REVIEW: rows without",
        "code = \"hash\"",
    ]) {
        assert!(draft.contains(&format!("\n{expected}")), "{expected}: {draft}");
    }
    assert!(draft.parse::<toml::Table>().is_ok() && !draft.contains("initial"), "{draft}");
}

#[test]
fn a_sequence_is_raised_above_every_hashed_id() {
    let setval = |value: &str| format!("SELECT pg_catalog.setval('\"s\".\"a, b\"', {value});\n");
    assert_eq!(raise_sequence(&setval("1, false"), i64::MAX), Some(setval("9999, true")));
    assert_eq!(raise_sequence(&setval("123456, true"), 500_000), Some(setval("500000, true")));
    assert_eq!(raise_sequence(&setval("-5, true"), -1), None);
}
