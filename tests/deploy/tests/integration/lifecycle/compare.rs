//! Asks a tenant and its twin the same questions, in one psql session each, and lists the answers that differ.

use anyhow::{Result, ensure};

use super::outcome::{Difference, Topic};
use super::schema;
use super::server::psql;

/// The name of the tenant's personal read-only login.
pub const READ_ONLY: &str = "read-only";
const SETTINGS: [&str; 7] = [
    "timezone",
    "datestyle",
    "intervalstyle",
    "bytea_output",
    "extra_float_digits",
    "default_text_search_config",
    "work_mem",
];
/// Begins the answer to each question in psql's output.
const MARK: &str = "@@";
/// psql's exit code if it cannot connect.
const NO_CONNECTION: i32 = 2;

pub struct Login {
    pub name: &'static str,
    pub url: String,
    /// The twin's matching login. `None` if the login must be refused.
    pub twin_url: Option<String>,
    /// The login reads the tables of this many migrations.
    pub files: u32,
}

/// With `rows`, the login first writes those rows on both sides.
pub fn compare(login: &Login, rows: Option<u32>) -> Result<Vec<Difference>> {
    let differs = |topic, twin: &str, tenant: &str| Difference {
        login: login.name,
        topic,
        twin: twin.to_owned(),
        tenant: tenant.to_owned(),
    };
    let Some(twin_url) = &login.twin_url else {
        let is_admitted = psql(&login.url, "")?.status.code() != Some(NO_CONNECTION);
        return Ok(Vec::from_iter(is_admitted.then(|| differs(Topic::Login, "refused", "admitted"))));
    };
    let questions = questions(login.files, rows);
    let expected = ask(twin_url, &questions)?;
    let found = match ask(&login.url, &questions) {
        Ok(found) => found,
        Err(error) => return Ok(vec![differs(Topic::Login, "admitted", &error.to_string())]),
    };
    let mut differences = Vec::new();
    for ((topic, _), (twin, tenant)) in questions.into_iter().zip(expected.iter().zip(&found)) {
        // Two equal errors would hide a mistake in the question. Only privileges and older schemas may cause one.
        let may_fail = matches!(topic, Topic::Rows(_) | Topic::PasswordHashes | Topic::History);
        ensure!(may_fail || !twin.starts_with("error"), "the twin answers {topic:?} with {twin}");
        if twin != tenant {
            differences.push(differs(topic, twin, tenant));
        }
    }
    Ok(differences)
}

fn questions(files: u32, rows: Option<u32>) -> Vec<(Topic, String)> {
    let fixed = [
        (
            Topic::Tables,
            "SELECT relname, relrowsecurity, pg_get_expr(relpartbound, oid) FROM pg_class
            WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p') ORDER BY 1;",
        ),
        (Topic::PasswordHashes, "SELECT count(*) > 0 FROM pg_authid;"),
        (
            Topic::SortOrder,
            "SELECT unnest('{Vũ, anh, Ánh, An, Đào, Dung, Ăn, bed 10, bed 9}'::text[]) ORDER BY 1;",
        ),
        (Topic::CaseMapping, "SELECT upper('đặng ánh'), lower('ĐẶNG'), initcap('ánh'), 'Á' ILIKE 'á';"),
        (
            Topic::Formats,
            "SELECT timestamptz '2026-03-04 20:30Z', date '01/02/03', interval '26 hours', bytea 'é',
                0.1::float8 + 0.2, 1234.5::money, to_tsvector('running wards');",
        ),
        (
            Topic::Publications,
            "SELECT pubname, pubinsert, pubupdate, pubdelete, pubviaroot, tablename, attnames, rowfilter
            FROM pg_publication LEFT JOIN pg_publication_tables USING (pubname) ORDER BY pubname, tablename;",
        ),
        (
            Topic::History,
            "SELECT migration_name, left(checksum, 8), finished_at IS NOT NULL, rolled_back_at IS NOT NULL
            FROM _prisma_migrations ORDER BY 1;",
        ),
    ];
    let mut all = Vec::from_iter(rows.map(|number| (Topic::Write, schema::write(number))));
    all.extend(fixed.map(|(topic, query)| (topic, query.to_owned())));
    all.extend(SETTINGS.map(|name| (Topic::Setting(name), format!("SHOW {name};"))));
    all.extend(schema::tables(files).map(|table| {
        let query = format!("SELECT one FROM {table} one ORDER BY one::text COLLATE \"C\";");
        (Topic::Rows(table), query)
    }));
    all
}

/// Returns each answer on one line. The answer to a statement that fails is its SQLSTATE.
fn ask(url: &str, questions: &[(Topic, String)]) -> Result<Vec<String>> {
    let asked = |(_, query): &(Topic, String)| {
        format!("\\echo {MARK}\n{query}\n\\if :ERROR\n\\echo error :SQLSTATE\n\\endif\n")
    };
    // PostgreSQL would compile the query about publications, which takes longer than all the rest.
    let output = psql(url, &format!("SET jit = off;\n{}", questions.iter().map(asked).collect::<String>()))?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    let printed = String::from_utf8(output.stdout)?;
    let answers: Vec<_> = printed.split(MARK).skip(1).map(|lines| lines.trim().replace('\n', "  ")).collect();
    ensure!(answers.len() == questions.len(), "psql printed {printed}");
    Ok(answers)
}
