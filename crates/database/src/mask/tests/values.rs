//! Tests the masking rules for noise, JSON paths, bounded date shifts and Vietnamese names.

use super::*;

fn table(rule: &str, type_name: &str) -> Result<TableMasker, Problems> {
    let (rule, value) = rule.split_once(':').unwrap();
    let masked = v1::MaskColumn {
        column: "c".to_owned(),
        rule: rule.to_owned(),
        value: value.to_owned(),
        days: if rule == "shift" { 180 } else { 0 },
        by: "id".to_owned(),
    };
    let tables = vec![v1::MaskTable {
        table: "s.t".to_owned(),
        empty: false,
        columns: vec![masked, rule_of("id", "keep")],
    }];
    let masker = Masker::new(&v1::MaskRules { tables }, b"key").unwrap();
    masker.table("s", "t", &[column("c", type_name), column("id", "integer")])
}

fn masked(table: &TableMasker, value: &str, person: u32) -> String {
    let person = person.to_string();
    table.mask(0, &[Some(value), Some(&person)]).unwrap().unwrap()
}

#[test]
fn noise_covers_exactly_the_allowed_range() {
    for (noise, type_name, value, lowest, highest) in [
        ("5%", "integer", "120", "114", "126"),
        ("5%", "integer", "2", "2", "2"),
        ("5", "integer", "2", "1", "7"),
        ("5", "integer", "-2", "-7", "-1"),
        ("5", "integer", "0", "0", "0"),
        ("5", "smallint", "32766", "32761", "32767"),
        ("5", "smallint", "-32768", "-32768", "-32763"),
        ("1", "bigint", "9223372036854775807", "9223372036854775806", "9223372036854775807"),
        ("1", "numeric(3,1)", "99.5", "98.5", "99.9"),
        ("0.02", "numeric(2,2)", "0.01", "0.01", "0.03"),
        ("0.5", "real", "37", "36.5", "37.5"),
        ("10%", "real", "3.3e+38", "30e37", "34e37"),
        ("10%", "double precision", "-1.5e-07", "-16e-8", "-14e-8"),
        ("5% min 97 max 100", "integer", "99", "97", "100"),
        ("5% max 90", "integer", "104", "90", "90"),
        ("5% min 0.25", "numeric", "0", "0.25", "0.25"),
        ("1 min -0.35", "numeric", "-0.2", "-0.3", "-0.1"),
    ] {
        let table = table(&format!("noise:{noise}"), type_name).unwrap();
        let mut all: Vec<String> = (0..300).map(|person| masked(&table, value, person)).collect();
        all.sort();
        all.sort_by(|a, b| a.parse::<f64>().unwrap().total_cmp(&b.parse().unwrap()));
        assert_eq!([&all[0], &all[299]], [lowest, highest], "{noise} of {value}");
        assert_eq!(masked(&table, value, 7), masked(&table, value, 7));
    }
    let any = table("noise:5%", "numeric[]").unwrap();
    assert_eq!(masked(&any, "{NaN,NULL,-Infinity}", 1), r#"{"NaN",NULL,"-Infinity"}"#);
    let any = table("noise:100%", "numeric").unwrap();
    for long in ["9".repeat(60), format!("0.{}", "3".repeat(60))] {
        let ratio = masked(&any, &long, 1).parse::<f64>().unwrap() / long.parse::<f64>().unwrap();
        assert!(ratio > 0.0 && ratio <= 2.0, "{ratio}");
    }
}

#[test]
fn a_rule_that_does_not_fit_its_type_is_refused() {
    for (rule, type_name, expected) in [
        ("noise:1", "text", "noise takes"),
        ("noise:1", "money", "noise takes"),
        ("noise:0.5", "integer", "more decimals"),
        ("noise:1 max 40000", "smallint", "min or max"),
        ("noise:1 min 0.25", "numeric(3,1)", "min or max"),
        ("noise:1 max 100", "numeric(3,1)", "min or max"),
        ("json:a=keep", "text", "json takes"),
    ] {
        let found = table(rule, type_name).err().unwrap().to_string();
        assert!(found.contains(expected), "{rule}: {found}");
    }
}

#[test]
fn only_named_paths_of_a_document_are_kept() {
    let paths = "json:a=keep\n$.b[*].c=keep\nn=null\nk=constant 0\nf=fake city\nd=shift 180\nw=noise 1 max 5";
    let table = table(paths, "json").unwrap();
    for (document, expected) in [
        (r#"{"Lan": 1, "a": 1.10000000000000000000001}"#, r#"{"a": 1.10000000000000000000001}"#),
        (r#" { "x" : {"a": ["}\"", "Lan\\"]} , "\u0061" : "é" } "#, r#"{"\u0061": "é"}"#),
        (r#"{"a": {"name": "Lan"}, "a": [1, [true]]}"#, r#"{"a": {}, "a": [1, [true]]}"#),
        (r#"{"b": [{"c": 1, "d": "Lan"}, "Lan"], "b.c": "Lan"}"#, r#"{"b": [{"c": 1}, null]}"#),
        (
            r#"{"n": {"x": "Lan"}, "k": ["Lan"], "k": "Lan", "k": null}"#,
            r#"{"n": null, "k": 0, "k": "0", "k": null}"#,
        ),
        (r#"{"f": 917355501, "w": "Lan", "w": 9, "w": "9"}"#, r#"{"f": null, "w": null, "w": 5, "w": "5"}"#),
        (
            r#"{"d": ["2020-01-15 Lan", "Lan infinity", "2020-01-15T10:00Z[Lan]"]}"#,
            r#"{"d": [null, null, null]}"#,
        ),
        (r#"["Lan", {"a": 1}]"#, r#"[null, {"a": 1}]"#),
        (r#""Lan""#, "null"),
    ] {
        assert_eq!(masked(&table, document, 1), expected);
    }
    let deep = format!("{}\"Lan\"{}", "[".repeat(5_000), "]".repeat(5_000));
    assert_eq!(masked(&table, &format!("{{\"x\": {deep}}}"), 1), "{}");
    for bad in [deep.as_str(), "{\"a\": \"Lan", "{\"Lan\"}", "{} Lan"] {
        let error = table.mask(0, &[Some(bad), None]).unwrap_err().to_string();
        assert!(error.contains("s.t.c") && !error.contains("Lan"), "{error}");
    }
}

#[test]
fn a_value_is_masked_the_same_in_a_json_document_as_in_a_column() {
    const UUID: &str = "0f8fad5b-d9cb-469f-a165-70867728950e";
    let document =
        format!(r#"{{"id": [7, "HN-1", "{UUID}"], "at": ["2020-01-15", "2020-01-15T10:00:00Z"]}}"#);
    let [number, text, uuid] = [("integer", "7"), ("text", "HN-1"), ("uuid", UUID)]
        .map(|(type_name, id)| one("hash", type_name)(id));
    let day = masked(&table("shift:", "date").unwrap(), "2020-01-15", 3);
    assert_eq!(
        masked(&table("json:id=hash\nat=shift 180", "jsonb").unwrap(), &document, 3),
        format!(r#"{{"id": [{number}, "{text}", "{uuid}"], "at": ["{day}", "{day}T10:00:00Z"]}}"#)
    );
}

#[test]
fn a_bounded_shift_changes_every_date_except_placeholders() {
    let [plain, bounded] = ["shift:", "shift:bounded"].map(|rule| table(rule, "timestamp").unwrap());
    for value in
        ["9999-12-31 23:59:59", "2099-12-31", "1900-01-01", "0001-01-01", "2000-03-15 BC", "20000-01-01"]
    {
        assert_eq!(masked(&bounded, value, 1), value);
        assert_ne!(masked(&plain, value, 1), value);
    }
    for value in ["1900-01-02", "1970-01-01 00:00:00", "2099-12-30"] {
        assert_eq!(masked(&bounded, value, 1), masked(&plain, value, 1));
    }
}

#[test]
fn vietnamese_names_begin_with_the_family_name_and_are_truncated_at_a_character() {
    let [full, short, family] =
        [("vi_name", "text"), ("vi_name", "character varying(5)"), ("vi_last_name", "text")]
            .map(|(fake, type_name)| one(&format!("fake:{fake}"), type_name));
    let values = || (0..300).map(|number| number.to_string());
    let families: BTreeSet<String> = values().map(|value| family(&value)).collect();
    assert!(families.contains("Nguyễn"));
    for value in values() {
        let name = full(&value);
        let words: Vec<&str> = name.split(' ').collect();
        assert!(words.len() == 3 && families.contains(words[0]), "{name}");
        assert_eq!(short(&value), name.chars().take(5).collect::<String>());
    }
}
