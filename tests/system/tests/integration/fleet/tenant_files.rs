//! How `reeve tenant apply` reads CSV and YAML files.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::fixtures::admin::Admin;

const CLEAN: &str = "slug,region,name,domains,label.tier,setting.beds\n\
                     cho-ray,vn,Cho Ray,\"a.example, b.example\",gold,900\n\
                     charite,vn,Charité,,,\n";

struct Files<'a> {
    admin: Admin<'a>,
    dir: tempfile::TempDir,
}

impl Files<'_> {
    fn command(&self, bytes: impl AsRef<[u8]>, extension: &str) -> Result<String> {
        let path = self.dir.path().join("list").with_extension(extension);
        std::fs::write(&path, bytes)?;
        Ok(format!("tenant apply {} --dry-run", path.display()))
    }

    fn plan(&self, bytes: impl AsRef<[u8]>, extension: &str) -> Result<Value> {
        Ok(self.admin.json(&self.command(bytes, extension)?, 0)?["tenants"].clone())
    }

    fn refusal(&self, text: impl AsRef<[u8]>, extension: &str) -> Result<String> {
        let (code, output) = self.admin.code_and_output(&self.command(text, extension)?)?;
        ensure!(code == Some(2), "{code:?}: {output}");
        Ok(output)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn common_file_formats_are_accepted_and_invalid_files_are_refused_with_the_cause() -> Result<()> {
    let schema = tempfile::tempdir()?;
    let fleet = crate::fleet::tenants::fleet(1, schema.path()).await?;
    let files = Files { admin: Admin::of(&fleet)?, dir: tempfile::tempdir()? };
    a_csv_as_spreadsheets_save_it_reads_like_a_clean_one(&files)?;
    yaml_reads_like_csv_and_keeps_text_as_text(&files)?;
    every_mistake_is_reported_with_its_row(&files)?;
    a_file_that_is_no_tenant_list_is_refused_with_the_cause(&files)?;
    fleet.shutdown().await
}

/// Spreadsheets save CSV with various separators, encodings and extra rows. Each variant must give the same plan as
/// `CLEAN`.
fn a_csv_as_spreadsheets_save_it_reads_like_a_clean_one(files: &Files) -> Result<()> {
    let clean = files.plan(CLEAN, "csv")?;
    let first = json!([
        "region vn",
        "channel ehr",
        "name \"Cho Ray\"",
        "+domain a.example",
        "+domain b.example",
        "label tier=gold",
        "setting beds=900"
    ]);
    ensure!(clean[0]["changes"] == first, "{clean}");
    ensure!(clean[1]["changes"] == json!(["region vn", "channel ehr", "name \"Charité\""]), "{clean}");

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
        ("CRLF", CLEAN.replace('\n', "\r\n").into()),
        ("CR", CLEAN.replace('\n', "\r").into()),
        ("no final line ending", CLEAN.trim_end().into()),
        ("sep=", format!("sep=;\n{semicolons}").into()),
        ("title", format!("Tenant\nExported, by hand;today\n\n{semicolons}").into()),
        ("empty rows", CLEAN.replace('\n', "\n\n,,,,,\n").into()),
        ("empty columns", CLEAN.replace('\n', ",,\n").into()),
        ("short rows", CLEAN.replace(",,,", "").into()),
        ("comment and repeated header", format!("{CLEAN}# more to come\n{header}\n").into()),
        ("skipped column", CLEAN.replace("beds", "beds,# notes").replace("900", "900,call").into()),
        ("remarks", CLEAN.replace("beds", "beds,Contact name").replace("900", "900,#N/A").into()),
        ("totals", format!("{CLEAN}Total,,,,,900\n").into()),
        ("decimals", CLEAN.replace("900", "900.0").into()),
        (
            "other headings",
            CLEAN.replace(header, "Slug, REGION ,Display Name,Domain,Label.Tier,SETTING.BEDS").into(),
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
        let plan = files.plan(bytes, "csv")?;
        ensure!(plan == clean, "{what}: {plan}");
    }
    let command = files.command("slug,region,notes,setting.n\ntotal,vn,call,1\nTotal,,,1\n", "csv")?;
    let (code, output) = files.admin.code_and_output(&command)?;
    let warnings = ["the unknown column \"notes\" is ignored", "row 3 is ignored, because it holds totals"];
    ensure!(code == Some(0) && warnings.iter().all(|warning| output.contains(warning)), "{output}");

    let vietnamese = b"slug,region,name\ncho-ray,vn,Ch\xf5\xf2 R\xe2\xdey\n".to_vec();
    for (bytes, line) in [(vietnamese, 2), (utf16(CLEAN, u16::to_le_bytes), 1)] {
        let error = files.refusal(bytes, "csv")?;
        ensure!(error.contains(&format!("line {line} is not UTF-8 text")), "{error}");
    }
    Ok(())
}

/// A YAML list gives the same plan as the equivalent CSV. The slug `007` must not be read as a number, and the name
/// `no` must not be read as a boolean.
fn yaml_reads_like_csv_and_keeps_text_as_text(files: &Files) -> Result<()> {
    let list = "- slug: cho-ray\n  owner: {id: 1}\n  region: vn\n  name: Cho Ray\n  domains: [a.example, b.example]\n  \
                labels: {tier: gold}\n  settings: {beds: 900}\n\
                - {slug: charite, region: vn, name: Charité, domains: , settings: {beds: }}\n";
    for (text, extension) in [(list.to_owned(), "YML"), (format!("# ours\ntenants:\n{list}"), "")] {
        ensure!(files.plan(text, extension)? == files.plan(CLEAN, "")?);
    }

    let text = "- slug: 007\n  region: vn\n  name: no\n  domains: []\n  headers: 'X-Tenant: a'\n  \
                labels: {release: 1.10}\n  setting.on: true\n  settings: {lang: no, code: '12'}\n";
    let plan = files.plan(text, "yaml")?;
    let changes = json!([
        "region vn",
        "channel ehr",
        "name \"no\"",
        "+header x-tenant: a",
        "label release=1.10",
        "setting code=\"12\"",
        "setting lang=\"no\"",
        "setting on=true"
    ]);
    ensure!(plan[0]["slug"] == "007" && plan[0]["changes"] == changes, "{plan}");

    let merged: String = (0..120).map(|n| format!("- {{<<: *all, slug: t{n}}}\n")).collect();
    let plan = files.plan(format!("x-all: &all {{region: vn}}\ntenants:\n{merged}"), "yaml")?;
    ensure!(plan[119]["changes"][0] == "region vn", "{plan}");
    Ok(())
}

fn every_mistake_is_reported_with_its_row(files: &Files) -> Result<()> {
    let text = "Our clinics\n\nslug,region,domains,class,connections,allow,labels,settings,Region code,Domain\n\
                a,vn,\"a.example\nb.example\"\n\n\
                A,v n,b.example,huge,1.5,10.0.0.1/8,tier,beds,,,x\n\
                ,vn,none\n";
    let expected = [
        "row 3: unknown column \"Region code\"; did you mean region?",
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
        let problems = files.refusal(&text, "csv")?;
        ensure!(problems.contains(&format!("has {} problems", expected.len())), "{problems}");
        for (line, start) in problems.lines().skip(1).zip(expected) {
            ensure!(line.trim_start().starts_with(start), "{start}\n{problems}");
        }
    }
    Ok(())
}

fn a_file_that_is_no_tenant_list_is_refused_with_the_cause(files: &Files) -> Result<()> {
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
        ("slug,name\na,#N/A\n", "csv", "row 2: name: #N/A is a spreadsheet's"),
        ("slug;setting.maxBeds\na;1,900\n", "csv", "row 2: setting.maxBeds: 1,900 is not"),
        ("slug,setting.n\na,1.900E+03\n", "csv", "row 2: setting.n: 1.900E+03 is not"),
        ("slug,setting.n\na,1.000\n", "csv", "row 2: setting.n: 1.000 is not"),
        ("slug,seting.n\na,1\n", "csv", "did you mean settings?"),
        ("slug\na\nTotal\n", "csv", "row 3: \"Total\" looks like a total"),
        ("slug,setting.n\na,1\nb,n/a\n", "csv", "row 3: setting.n: \"n/a\" is text, but a number in row 2"),
        (&too_many, "csv", "at most 5000"),
        (&same_mistake, "csv", "row 5, row 6 and 3 more: class"),
        (&many_mistakes, "csv", "\n  and 10 more"),
        ("- slug: a\n- slug: b\n  regoin: vn\n", "yaml", "line 2: unknown column \"regoin\""),
        ("- slug: a\n  tenant: b\n", "yaml", "line 1: slug is given twice"),
        ("- slug: a\n  settings: {rate: 0.5}\n", "yaml", "line 1: setting \"rate\" must be"),
        ("- slug: a\n  domains: {a: b}\n", "yaml", "text or a list"),
        ("- slug: a\n- slug: [b\n", "yaml", "line "),
        ("defaults: {}\n", "yaml", "unknown key \"defaults\""),
        ("just words\n", "yaml", "a list of tenants"),
    ] {
        let error = files.refusal(text, extension)?;
        ensure!(error.contains(expected), "{expected}: {error}");
    }
    Ok(())
}
