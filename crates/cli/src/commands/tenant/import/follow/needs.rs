//! Prints what `tenant import --follow` requires of the source database, and what it will create and alter there.

use reeve_domain::consequence::{Kind, some_names};
use reeve_import::follow::{Closer, Need, Needs, Plan, SLOTS};

use crate::commands::tenant::import::Import;
use crate::failure::{Exit, Failure};
use crate::output::bytes;
use crate::session::{Colour, Session};

/// Prints the requirements, and fails unless all are met. Then prints the planned changes to the source. Also returns
/// the slots of other tools from which no consumer is streaming.
pub(super) fn show<'a>(
    needs: Needs<'a>,
    leftovers: &[String],
    max_retained_wal: u64,
    session: &Session,
) -> Result<(Closer<'a>, Vec<String>), Failure> {
    session.print_note("The import needs:");
    for Need { what, remedy } in &needs.list {
        match remedy {
            None => session.print_note(&format!(" {} {what}", session.paint(Colour::Green, "✓"))),
            Some(remedy) => session
                .print_warning(&format!(" {} {what}\n     fix: {remedy}", session.paint(Colour::Red, "✗"))),
        }
    }
    let unmet = needs.list.iter().filter(|need| need.remedy.is_some()).count();
    let Some(Plan { closer, name, published, keyless, idle_slots, notes }) = needs.plan else {
        let why = format!("it does not meet {unmet} of the requirements above; nothing was changed");
        return Err(Failure::new(Exit::Conflict, "the source cannot be followed", why)
            .fix("meet those requirements, or import without --follow"));
    };

    session.print_note("On the source, the import will:");
    for name in leftovers {
        session.print_note(&format!(" - remove the publication {name} of an earlier import"));
    }
    session.print_note(&format!(
        " - create a publication of {published} tables, and {SLOTS} temporary replication slots, named {name}; \
         the import gives up if the slots retain more than {} of WAL",
        bytes(max_retained_wal)
    ));
    for table in keyless {
        let table = table.replace(char::is_control, "?");
        session.print_note(&format!(" - set REPLICA IDENTITY FULL on {table}"));
    }
    session.print_note(" - at the switch, end all sessions, and set ALLOW_CONNECTIONS false and default_transaction_read_only");
    session
        .print_note(" - undo all of that at the end, except that the database stays closed after a switch");
    for note in notes {
        session.print_note(&format!("note: {}", note.replace(char::is_control, "?")));
    }
    Ok((closer, idle_slots))
}

/// Fails if other tools' slots have no consumer, unless the user accepts that those tools miss changes.
pub(super) fn check_idle_slots(slots: &[String], import: &Import, session: &Session) -> Result<(), Failure> {
    if slots.is_empty() {
        return Ok(());
    }
    let found = Kind::DataLoss.because(format!(
        "no consumer streams from these replication slots in the source of {}, and none can connect for the unread \
         changes after the switch: {}",
        import.create.slug,
        some_names(slots)
    ));
    session.check_consequences(&[found], import.create.trial.dry_run).map_err(|failure| {
        import
            .refused(failure)
            .fix("start the consumers, drop the slots that are no longer used, or add --accept-data-loss")
    })
}
