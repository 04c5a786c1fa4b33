//! Tests the masking rules that a draft suggests from names, types and keys.

use super::*;

/// Drafts rules for `tables`. Each table is written as `name: column type, …`, and its first column is the primary
/// key. After a type, `!` means NOT NULL, and `>table` is a foreign key to that table. A `CHECK` may follow.
fn draft_of(tables: &[&str]) -> String {
    let (mut schema, mut keys) = (schema::Schema::default(), Vec::new());
    let tables = || tables.iter().map(|table| table.split_once(": ").unwrap());
    let key_of = |name: &str| {
        let (_, columns) = tables().find(|(table, _)| *table == name).unwrap();
        columns.split(' ').next().unwrap()
    };
    for (name, columns) in tables() {
        let mut table = Table { schema: "s".to_owned(), name: name.to_owned(), columns: Vec::new() };
        keys.push(format!("ALTER TABLE s.{name} ADD PRIMARY KEY ({})", key_of(name)));
        for text in columns.split(", ") {
            let (own, rest) = text.split_once(' ').unwrap();
            let (rest, check) = rest.split_once(" CHECK ").unwrap_or((rest, ""));
            let (type_name, parent) = rest.split_once('>').unwrap_or((rest, ""));
            if !parent.is_empty() {
                let other = key_of(parent);
                keys.push(format!(
                    "ALTER TABLE s.{name} ADD FOREIGN KEY ({own}) REFERENCES s.{parent}({other})"
                ));
            }
            table.columns.push(Attribute {
                column: column(own, type_name.trim_end_matches('!')),
                not_null: type_name.ends_with('!'),
                checks: vec![format!("CHECK {check}")],
                ..Attribute::default()
            });
        }
        schema.tables.insert(format!("s.{name}"), table);
    }
    keys.iter().for_each(|key| schema.add_key(key));
    let draft = draft::write(&schema);
    assert!(draft.parse::<toml::Table>().is_ok(), "{draft}");
    draft
}

/// Asserts that a line begins with `start`, and that its review note contains `doubt`. If `doubt` is empty, the line
/// must have no review note.
fn assert_line(draft: &str, start: &str, doubt: &str) {
    let line = draft.lines().find(|line| line.starts_with(start));
    let line = line.unwrap_or_else(|| panic!("no {start} in {draft}"));
    let mark = line.split_once("; REVIEW: ").map_or("", |(_, mark)| mark);
    assert!(mark.contains(doubt) && mark.is_empty() == doubt.is_empty(), "{line}");
}

#[test]
fn the_table_of_people_is_found_from_foreign_keys_alone() {
    let draft = draft_of(&[
        "a: k integer!, d0 date",
        "z: k integer!",
        "b: k integer!, owner integer!>a, x integer!>z, y integer!>z, d1 date",
        "c: k integer!, maybe integer>a, x integer!>z, y integer!>z, d2 date",
        "e: k integer!, part integer!>b, d3 date",
        "f: k integer!, d4 date",
        "g: k integer!, giver integer!>a, taker integer!>a, d5 date",
        "h: d6 date!",
    ]);
    for (start, doubt) in [
        (r#"# Each row of "s.a" is assumed to be a person"#, "a guess"),
        (r#"d0 = { shift = 180, by = "k", bounded = true }"#, ""),
        (r#"d1 = { shift = 180, by = "owner""#, ""),
        (r#"d2 = { shift = 180, by = "maybe""#, "rows without a person"),
        (r#"d3 = { shift = 180, by = "part""#, "shifted independently"),
        (r#"d4 = { shift = 180, by = "k""#, "shifted independently"),
        (r#"d5 = { shift = 180, by = "giver""#, "several columns"),
        ("d6 = { shift = 180, bounded", "all rows are shifted by the same amount"),
    ] {
        assert_line(&draft, start, doubt);
    }
}

#[test]
fn the_draft_treats_customers_rather_than_staff_as_the_people() {
    let draft = draft_of(&[
        "staff: k integer!",
        "customer: k integer!, dob integer",
        "insurance_card: number_code text!",
        "shift: k integer!, who integer!>staff, d0 date",
        "sale: k integer!, seller integer!>staff, buyer integer!>customer, paid_by text>insurance_card, d1 date",
    ]);
    assert_line(&draft, r#"d1 = { shift = 180, by = "buyer""#, "");
    assert_line(&draft, r#"dob = "null""#, "");
    assert_line(&draft, r#"paid_by = "hash""#, "");
}

#[test]
fn codes_are_kept_and_measurements_get_noise() {
    let draft = draft_of(&[
        "members: id uuid!, born date, ho_ten text, member_code text, birth_year integer!, birth_month integer!",
        "sites: id integer!, site_code text, street text, latitude real!",
        "texts: id integer!, code text, recipient text",
        "terms: term_no integer!, code text!, name text!",
        "readings: id uuid!, member_id uuid!, site_id integer!>sites, term integer!>terms, taken date, phone_type text, \
         icd10_code text, zip_code integer, systolic integer!, \
         pulse smallint CHECK (((pulse >= 20) AND (pulse < 300))), \
         kg numeric(4,1) CHECK (((kg IS NULL) OR ((kg > 0.5) AND (kg <= (400)::numeric)))), \
         cold integer CHECK ((VALUE >= '-40'::integer)), \
         odd integer CHECK (((odd < 5) OR (odd > 9))), \
         arm text CHECK (((arm)::text = ANY (ARRAY['left'::text])))",
    ]);
    for (start, doubt) in [
        (r#"taken = { shift = 180, by = "member_id""#, "no foreign key"),
        (r#"ho_ten = { fake = "vi_name" }"#, ""),
        (r#"member_code = "null""#, ""),
        (r#"site_code = "null""#, ""),
        (r#"site_id = "hash""#, ""),
        (r#"zip_code = "null""#, ""),
        (r#"latitude = { constant = "0" }"#, ""),
        (r#"birth_month = { constant = "1" }"#, ""),
        ("birth_year = { noise = 1, by", "close"),
        (r#"term_no = "keep""#, "code"),
        (r#"term = "keep""#, "code"),
        (r#"code = "keep""#, "code"),
        (r#"name = { fake = "text" }"#, ""),
        (r#"phone_type = "keep""#, "status"),
        (r#"icd10_code = "keep""#, "code"),
        (r#"arm = "keep""#, "code"),
        (r#"systolic = { noise = "5%", by = "member_id" }"#, "close"),
        (r#"pulse = { noise = "5%", min = 20, max = 299,"#, "close"),
        (r#"kg = { noise = "5%", min = 0.6, max = 400,"#, "close"),
        (r#"cold = { noise = "5%", min = -40, by"#, "close"),
        (r#"odd = { noise = "5%", by"#, "close"),
    ] {
        assert_line(&draft, start, doubt);
    }
    let offered: Vec<&str> = draft.lines().filter(|line| line.starts_with("# \"s.")).collect();
    assert_eq!(offered, [r#"# "s.terms" = ["term_no", "code", "name"]"#]);
}
