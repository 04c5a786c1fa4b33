//! Asks the user to retype a name before a destructive or far-reaching change.
//!
//! The name is sent with the request and the registry checks it, so other API clients must confirm too.

use std::io::{self, BufRead, IsTerminal, Write};

use super::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::output::printable_lines;

/// The texts of a confirmation prompt.
pub struct Confirmation<'a> {
    /// What must be typed.
    pub expected: &'a str,
    /// The error message if the user does not confirm, such as "cho-ray was not deleted".
    pub stays: String,
    /// The text before the prompt, such as "this destroys all data of cho-ray".
    pub warning: String,
}

/// Returns the value of `--confirm`. Without that flag, prompts the user to type the name. A dry run does not prompt.
pub fn confirmed(given: Option<String>, stake: &Confirmation, trial: DryRunArgs) -> Result<String, Failure> {
    match given {
        Some(given) => Ok(given),
        None if trial.dry_run => Ok(stake.expected.to_owned()),
        None => typed(stake),
    }
}

fn typed(stake: &Confirmation) -> Result<String, Failure> {
    let Confirmation { expected, stays, warning } = stake;
    if !io::stdin().is_terminal() {
        let failure = Failure::usage(stays, format!("{warning}, and there is no terminal to confirm it on"));
        return Err(failure.fix(format!("add --confirm {expected}")));
    }
    let io_failure = |error: io::Error| Failure::error(stays, error.to_string());
    let mut err = io::stderr().lock();
    write!(err, "{}. Type {expected} to continue: ", printable_lines(warning)).map_err(io_failure)?;
    err.flush().map_err(io_failure)?;
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line).map_err(io_failure)?;
    match line.trim() {
        typed if typed == *expected => Ok(typed.to_owned()),
        _ => Err(Failure::usage(stays, format!("what you typed is not {expected}"))),
    }
}
