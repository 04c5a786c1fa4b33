//! Prints what `tenant import --follow` requires of the source database, and what it will create and alter there.

use reeve_import::follow::{Closer, Need, Needs, Plan, SLOTS};

use crate::failure::{Exit, Failure};
use crate::output::bytes;
use crate::session::{Colour, Session};

/// Prints the requirements, and fails unless all are met. Then prints the planned changes to the source.
pub(super) fn show<'a>(
    needs: Needs<'a>,
    leftovers: &[String],
    max_retained_wal: u64,
    session: &Session,
) -> Result<Closer<'a>, Failure> {
    session.say("The import needs:");
    for Need { what, remedy } in &needs.list {
        match remedy {
            None => session.say(&format!(" {} {what}", session.paint(Colour::Green, "✓"))),
            Some(remedy) => {
                session.complain(&format!(" {} {what}\n     fix: {remedy}", session.paint(Colour::Red, "✗")))
            }
        }
    }
    let unmet = needs.list.iter().filter(|need| need.remedy.is_some()).count();
    let Some(Plan { closer, name, published, keyless, other_slots, notes }) = needs.plan else {
        let why = format!("it does not meet {unmet} of the requirements above; nothing was changed");
        return Err(Failure::new(Exit::Conflict, "the source cannot be followed", why)
            .fix("meet those requirements, or import without --follow"));
    };

    session.say("On the source, the import will:");
    for name in leftovers {
        session.say(&format!(" - remove the publication {name} of an earlier import"));
    }
    session.say(&format!(
        " - create a publication of {published} tables, and {SLOTS} temporary replication slots, named {name}; \
         the import gives up if the slots retain more than {} of WAL",
        bytes(max_retained_wal)
    ));
    for table in keyless {
        let table = table.replace(char::is_control, "?");
        session.say(&format!(" - set REPLICA IDENTITY FULL on {table}"));
    }
    session.say(" - at the switch, end all sessions, and set ALLOW_CONNECTIONS false and default_transaction_read_only");
    session.say(" - undo all of that at the end, except that the database stays closed after a switch");
    for note in notes {
        session.say(&format!("note: {}", note.replace(char::is_control, "?")));
    }
    if !other_slots.is_empty() {
        session.complain(&format!(
            "warning: the switch does not wait for the consumers of these replication slots: {}. Let them \
             catch up, and keep them connected, because the closed database refuses new connections. Drop a \
             slot only once its consumer has read everything, or its unsent changes are lost",
            other_slots.join(", ")
        ));
    }
    Ok(closer)
}
