//! Reading tenant lists. `tests/integration/tenants.rs` applies them.

use reeve_domain::tenant::Setting;

use super::entry::{self, Entry};
use super::{Problems, file};

const CLEAN: &str = "slug,region,name,domains,label.tier,setting.beds\n\
                     cho-ray,vn,Cho Ray,\"a.example, b.example\",gold,900\n\
                     charite,eu,Charité,,,\n";

/// The entries, or everything that is wrong.
fn read(bytes: impl AsRef<[u8]>, extension: &str) -> Result<Vec<Entry>, String> {
    let mut problems = Problems::default();
    let entries = entry::all(&file::decode(bytes.as_ref(), extension)?, &mut problems)?;
    match problems.count() {
        0 => Ok(entries.into_iter().map(|(_, entry)| entry).collect()),
        _ => Err(problems.lines().join("\n")),
    }
}

#[test]
fn a_csv_as_spreadsheets_save_it_reads_like_a_clean_one() {
    let clean = read(CLEAN, "csv").unwrap();
    assert_eq!((clean.len(), clean[0].claims.len()), (2, 2));
    assert_eq!(clean[0].settings["beds"], Setting::Int(900));
    assert_eq!(clean[1].name.as_deref(), Some("Charité"));
    assert!(clean[1].claim_kinds.is_empty() && clean[1].labels.is_empty());

    let semicolons = CLEAN.replace(',', ";");
    let tabs = CLEAN.replace(',', "\t");
    let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
    let header = "slug,region,name,domains,label.tier,setting.beds";
    let variants: Vec<(&str, Vec<u8>)> = vec![
        ("semicolons", semicolons.clone().into()),
        ("tabs", tabs.clone().into()),
        ("BOM", format!("\u{feff}{CLEAN}").into()),
        ("UTF-16 LE", utf16(&format!("\u{feff}{tabs}"), u16::to_le_bytes)),
        ("UTF-16 BE", utf16(&format!("\u{feff}{CLEAN}"), u16::to_be_bytes)),
        ("UTF-16 LE without BOM", utf16(CLEAN, u16::to_le_bytes)),
        ("UTF-16 BE without BOM", utf16(CLEAN, u16::to_be_bytes)),
        ("Windows-1252", encoding_rs::WINDOWS_1252.encode(CLEAN).0.into()),
        ("CRLF", CLEAN.replace('\n', "\r\n").into()),
        ("CR", CLEAN.replace('\n', "\r").into()),
        ("no final line ending", CLEAN.trim_end().into()),
        ("sep=", format!("sep=;\n{semicolons}").into()),
        (
            "title",
            format!("Tenant\nExported, by hand;today\n\n{semicolons}").into(),
        ),
        ("empty rows", CLEAN.replace('\n', "\n\n,,,,,\n").into()),
        ("empty columns", CLEAN.replace('\n', ",,\n").into()),
        ("short rows", CLEAN.replace(",,,", "").into()),
        (
            "comment and repeated header",
            format!("{CLEAN}# more to come\n{header}\n").into(),
        ),
        (
            "skipped column",
            CLEAN
                .replace("beds", "beds,# notes")
                .replace("900", "900,call")
                .into(),
        ),
        (
            "other headings",
            CLEAN
                .replace(
                    header,
                    "Slug, REGION ,Display Name,Domain,Label.Tier,SETTING.BEDS",
                )
                .into(),
        ),
        (
            "typed by hand",
            CLEAN
                .replace("cho-ray,vn", " Cho-Ray\u{a0},VN")
                .replace("a.example,", "https://A.example/\n")
                .into(),
        ),
    ];
    for (what, bytes) in variants {
        assert_eq!(read(bytes, "csv").as_ref(), Ok(&clean), "{what}");
    }
}

#[test]
fn yaml_reads_like_csv_and_keeps_text_as_text() {
    let list = "- slug: cho-ray\n  region: vn\n  name: Cho Ray\n  domains: [a.example, b.example]\n  \
                labels: {tier: gold}\n  settings: {beds: 900}\n\
                - {slug: charite, region: eu, name: Charité, domains: , settings: {beds: }}\n";
    for (text, extension) in [
        (list.to_owned(), "YML"),
        (format!("# ours\ntenants:\n{list}"), ""),
    ] {
        assert_eq!(read(text, extension), read(CLEAN, ""));
    }

    let text = "- slug: 007\n  region: no\n  schema_version: 1.10\n  domains: []\n  headers: 'X-Tenant: a'\n  \
                setting.on: true\n  settings: {lang: no, code: '12'}\n";
    let entry = read(text, "yaml").unwrap().remove(0);
    assert_eq!(
        (entry.slug.as_str(), entry.region.as_deref()),
        ("007", Some("no"))
    );
    assert_eq!(entry.schema_version.as_deref(), Some("1.10"));
    assert_eq!((entry.claim_kinds.len(), entry.claims.len()), (2, 1));
    let text = |text: &str| Setting::Text(text.into());
    assert_eq!(
        Vec::from_iter(entry.settings.into_values()),
        [text("12"), text("no"), Setting::Bool(true)]
    );

    let merged: String = (0..300)
        .map(|n| format!("- {{<<: *all, slug: t{n}}}\n"))
        .collect();
    let entries = read(format!("x-all: &all {{region: vn}}\ntenants:\n{merged}"), "yaml").unwrap();
    assert_eq!(entries[299].region.as_deref(), Some("vn"));
}

#[test]
fn every_mistake_is_reported_with_its_row() {
    let text = "Our clinics\n\nslug,region,domains,class,connections,allow,labels,settings,notes,Domain\n\
                a,vn,\"a.example\nb.example\"\n\n\
                A,v n,b.example,huge,1.5,10.0.0.1/8,tier,beds,,,x\n\
                ,vn,none\n";
    let expected = [
        "row 3: unknown column \"notes\"; use slug, name, ",
        "row 3: there are two domains columns",
        "row 6: column 11 has no heading",
        "row 6: region: \"v n\" holds ' '",
        "row 6: class: \"huge\" is neither",
        "row 6: connections: \"1.5\" is not a whole number",
        "row 6: allowlist: \"10.0.0.1/8\"",
        "row 6: labels: \"tier\" is not",
        "row 6: settings: \"beds\" is not",
        "row 6: slug a is also in row 4",
        "row 6: domain b.example is also in row 4",
        "row 7: the slug is missing",
        "row 7: domains: \"none\" is not a domain",
    ];
    for text in [text.to_owned(), text.replace('\n', "\r\n")] {
        let problems = read(text, "csv").unwrap_err();
        assert_eq!(problems.lines().count(), expected.len(), "{problems}");
        for (line, start) in problems.lines().zip(expected) {
            assert!(line.starts_with(start), "{start}\n{problems}");
        }
    }
}

#[test]
fn a_file_that_is_no_tenant_list_is_refused_with_the_cause() {
    let rows = |count: usize, cell: &str| (0..count).map(|n| format!("t{n},{cell}\n")).collect::<String>();
    let too_many = format!("slug\n{}", rows(5_001, ""));
    let same_mistake = format!("slug,class\n{}", rows(8, "big"));
    let many_mistakes = format!("slug\n{}", rows(60, "").replace('t', "_"));
    for (text, extension, expected) in [
        ("", "csv", "no header row"),
        ("a,vn\nb,vn\n", "csv", "no header row"),
        ("slug,region\n", "csv", "lists no tenant"),
        ("slug,# notes\na,\"call\nb,\n", "csv", "row 2 opens a quote"),
        ("PK\u{3}\u{4}", "xlsx", "save the sheet as CSV"),
        ("slug\0\0", "csv", "not UTF-8 text"),
        (
            "slug,name\na,#N/A\n",
            "csv",
            "row 2: name: #N/A is a spreadsheet's",
        ),
        (
            "slug;setting.maxBeds\na;1,900\n",
            "csv",
            "row 2: setting.maxBeds: 1,900 is not",
        ),
        (
            "slug,setting.n\na,1\nb,n/a\n",
            "csv",
            "row 3: setting.n: \"n/a\" is text, but a number in row 2",
        ),
        (&too_many, "csv", "at most 5000"),
        (&same_mistake, "csv", "row 5, row 6 and 3 more: class"),
        (&many_mistakes, "csv", "\nand 10 more"),
        (
            "- slug: a\n- slug: b\n  regoin: vn\n",
            "yaml",
            "line 2: unknown column \"regoin\"",
        ),
        ("- slug: a\n  tenant: b\n", "yaml", "line 1: slug is given twice"),
        (
            "- slug: a\n  settings: {rate: 0.5}\n",
            "yaml",
            "line 1: setting \"rate\" must be",
        ),
        ("- slug: a\n  domains: {a: b}\n", "yaml", "text or a list"),
        ("- slug: a\n- slug: [b\n", "yaml", "line "),
        ("defaults: {}\n", "yaml", "unknown key \"defaults\""),
        ("just words\n", "yaml", "a list of tenants"),
    ] {
        let error = read(text, extension).unwrap_err();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}
