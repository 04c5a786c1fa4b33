//! The output formats. If a subcommand does not support the requested format, it fails with a usage error before it
//! runs.

use clap::ValueEnum;

use crate::verbs::{self, VERBS};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    #[default]
    Table,
    /// A table with all columns, and nothing shortened
    Wide,
    Json,
    /// One JSON object per line
    Jsonl,
    Yaml,
    /// Only names, one per line
    Name,
    /// Variables for a shell
    Env,
}

/// Returns a usage error if the subcommand `path`, such as `tenant ls`, does not support this format or `--columns`.
pub fn refuse(path: &str, format: OutputFormat, columns: &[String]) -> Option<String> {
    let verb = verbs::find(path)?;
    if !verb.formats.contains(&format) {
        let mut why = format!("`reeve {path}` has no -o {}", format_name(format));
        if format == OutputFormat::Name {
            let others = VERBS.iter().filter(|other| other.formats.contains(&format));
            let others: Vec<&str> = others.map(|other| other.path).collect();
            why.push_str(&format!("; it is supported by: {}", others.join(", ")));
        }
        let supported: Vec<&str> = verb.formats.iter().copied().map(format_name).collect();
        return Some(format!("{why}\n  fix: use -o {}", supported.join(" or -o ")));
    }
    if columns.is_empty() {
        return None;
    }
    if !verb.takes_columns() {
        let why = format!("`reeve {path}` prints no table, so --columns does not apply");
        return Some(format!("{why}\n  fix: use -o json and select the fields that you need"));
    }
    match format {
        OutputFormat::Table | OutputFormat::Wide => None,
        other => Some(format!(
            "--columns applies only to tables, not to -o {}\n  fix: omit one of them",
            format_name(other)
        )),
    }
}

fn format_name(form: OutputFormat) -> &'static str {
    match form {
        OutputFormat::Table => "table",
        OutputFormat::Wide => "wide",
        OutputFormat::Json => "json",
        OutputFormat::Jsonl => "jsonl",
        OutputFormat::Yaml => "yaml",
        OutputFormat::Name => "name",
        OutputFormat::Env => "env",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_the_supported_formats() {
        let why = refuse("tenant get", OutputFormat::Jsonl, &[]).unwrap();
        assert_eq!(
            why,
            "`reeve tenant get` has no -o jsonl\n  fix: use -o table or -o wide or -o json or -o yaml or -o env"
        );
        assert_eq!(refuse("tenant ls", OutputFormat::Jsonl, &[]), None);
        assert_eq!(refuse("dev", OutputFormat::Json, &[]), None);
        assert!(refuse("dev", OutputFormat::Yaml, &[]).is_some());
        assert!(refuse("tenant ls", OutputFormat::Env, &[]).is_some());
    }

    #[test]
    fn columns_are_refused_without_a_table() {
        let columns = ["ID".to_owned()];
        assert_eq!(refuse("tenant ls", OutputFormat::Wide, &columns), None);
        assert!(refuse("tenant ls", OutputFormat::Json, &columns).unwrap().contains("not to -o json"));
        assert!(refuse("tenant delete", OutputFormat::Table, &columns).unwrap().contains("no table"));
    }
}
