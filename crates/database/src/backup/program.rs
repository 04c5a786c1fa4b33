//! Runs PostgreSQL's client programs, and extracts the cause of a failure from their stderr.

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::task::JoinSet;

use crate::error::Error;
use crate::marks;
use crate::redact::Names;
use crate::server::Server;

const LINE_BYTES_MAX: u64 = 1_024;
const SHOWN_CHARS_MAX: usize = 200;

/// A running program. Dropping it kills the program.
pub struct Program {
    child: Child,
    /// Holds a single task, which reads stderr.
    reader: JoinSet<Failure>,
}

/// Why a program failed, without row data.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Failure {
    message: String,
    /// True if the server rejected a statement. False if the connection, the input or the program failed.
    is_rejection: bool,
}

/// Builds a command that runs one of PostgreSQL's programs. The program does not inherit the agent's `PG*` and
/// `LANGUAGE` environment variables.
pub fn command(server: &Server, program: &str) -> Command {
    let mut command = server.connector().programs.command(program);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"PG")) {
        command.env_remove(name);
    }
    command.env_remove("LANGUAGE").env("PGAPPNAME", marks::marked("reeve-backup")).kill_on_drop(true);
    command
}

impl Program {
    pub(super) fn spawn(
        command: &mut Command,
        names: Names,
    ) -> Result<(Program, ChildStdin, ChildStdout), Error> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let path = command.as_std().get_program().display().to_string();
        let unusable = |why: String| {
            let message = format!("cannot run {path}: {why}. Install PostgreSQL's client programs");
            Error::permanent("NO_POSTGRES", message)
        };
        let mut child = command.spawn().map_err(|error| unusable(error.to_string()))?;
        let (Some(stdin), Some(stdout), Some(stderr)) =
            (child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            return Err(unusable("it has no pipes".to_owned()));
        };
        let mut reader = JoinSet::new();
        reader.spawn(async move {
            let (mut lines, mut line) = (BufReader::new(stderr), Vec::new());
            let mut failure = Failure::default();
            while let Ok(1..) = (&mut lines).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await {
                failure.observe(&String::from_utf8_lossy(&line), &names);
                line.clear();
            }
            failure
        });
        Ok((Program { child, reader }, stdin, stdout))
    }

    pub async fn wait(mut self) -> Result<(), Failure> {
        let ended = match self.child.wait().await {
            Ok(status) if status.success() => return Ok(()),
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
        let read = self.reader.join_next().await;
        let mut failure = read.and_then(Result::ok).unwrap_or_default();
        if failure.message.is_empty() {
            failure.message = ended;
        }
        Err(failure)
    }
}

impl Failure {
    fn observe(&mut self, line: &str, names: &Names) {
        // Skip lines that do not begin with the program's name. They are the continuation of a server message.
        let own = line.trim_end().split_once(": ");
        let Some((_, text)) = own.filter(|(program, _)| program.starts_with("pg_")) else {
            return;
        };
        let shown = |text: &str| text.chars().filter(|c| !c.is_control()).take(SHOWN_CHARS_MAX).collect();
        let from_server = text.split_once("ERROR:  ").map(|(_, message)| message);
        if let Some(message) = from_server.filter(|_| !self.is_rejection) {
            self.is_rejection = true;
            self.message = shown(&names.with(|known| known.message("", message)));
        } else if !self.message.is_empty() {
            // Ignore the lines after the first error, because they may quote rows.
        } else if let Some(message) = text.strip_prefix("error: ") {
            self.message = shown(message);
        }
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(stderr: &str) -> Failure {
        let mut failure = Failure::default();
        let names = Names::default();
        names.add(["app"]);
        stderr.lines().for_each(|line| failure.observe(line, &names));
        failure
    }

    #[test]
    fn a_failure_names_the_object_and_quotes_no_row() {
        let value = failure(
            "pg_dump: error: Dumping the contents of table \"patient\" failed: PQgetResult() failed.\n\
             pg_dump: detail: Error message from server: ERROR:  invalid input syntax: \"Lan does not exist\"\n\
             CONTEXT:  COPY patient, line 1: \"ERROR:  Lan does not exist\"",
        );
        assert!(value.is_rejection && !value.to_string().contains("Lan"), "{value}");

        let object = failure("pg_dump: error: query failed: ERROR:  role \"app\" does not exist");
        assert_eq!(object.to_string(), "role \"app\" does not exist");

        let output = failure("pg_dump: error: could not write to output file: Broken pipe");
        assert!(!output.is_rejection && output.to_string().contains("Broken pipe"));
    }
}
