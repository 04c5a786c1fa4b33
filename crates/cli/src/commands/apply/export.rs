//! `reeve export`: prints the fleet in the form that `reeve apply` reads.

use clap::Args;
use serde_json::Value;

use super::files::VERSION;
use super::kinds;
use super::section::Section;
use crate::failure::Failure;
use crate::output::format::OutputFormat;
use crate::output::yaml;
use crate::session::Session;

/// Print the fleet as a file for `reeve apply`, without secrets
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve export > fleet.yaml\n  reeve export -o json\n\nEach secret is written as {stored: true}, which keeps its value. For a tenant's rows, use `reeve tenant export`."
)]
pub struct Export {}

pub async fn run(session: &Session) -> Result<(), Failure> {
    let mut sections = kinds::all();
    super::observe(session, &mut sections, true).await?;
    let document = document(&sections);
    for key in sections.iter().map(|section| section.key()).filter(|key| document.get(*key).is_none()) {
        session
            .print_warning(&format!("warning: the section {key} is left out, because you may not read it"));
    }
    let text = if session.form() == OutputFormat::Json { format!("{document:#}") } else { yaml(&document)? };
    session.put_document(format!("{text}\n"))
}

pub(super) fn document(sections: &[Box<dyn Section>]) -> Value {
    let read = sections.iter().filter_map(|section| Some((section.key(), section.export()?)));
    std::iter::once(("version", Value::from(VERSION))).chain(read).collect()
}
