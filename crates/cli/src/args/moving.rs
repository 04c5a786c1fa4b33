//! The flags `--offline`, `--switch`, `--max-pause` and `--transaction-wait`. A move or an import copies a tenant's
//! database and then switches the tenant to the copy. These flags control that switch.

use std::ops::RangeInclusive;
use std::time::Duration;

use clap::{Args, ValueEnum};
use reeve_client::v1;
use reeve_convert::online::{MAX_PAUSE_MS, TRANSACTION_WAIT_MS};
use reeve_convert::time;

use crate::session;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum SwitchMode {
    /// As soon as the copy is current, inside the maintenance window if there is one
    #[default]
    Auto,
    /// Keep the copy current until you run `reeve tenant switch`
    Manual,
    /// As soon as the copy is current, even outside the maintenance window
    Now,
}

/// When to switch to the copy, and how long the switch may pause writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Args)]
pub struct SwitchArgs {
    /// When to switch to the copy
    #[arg(long = "switch", value_enum, default_value_t, value_name = "WHEN")]
    pub switch_mode: SwitchMode,
    /// Fail instead of stopping writes for longer than this, such as 5s
    #[arg(long, value_parser = max_pause, value_name = "TIME")]
    pub max_pause: Option<Duration>,
    /// How long each attempt to switch waits for open transactions [default: 2s].
    ///
    /// New transactions are held back during this wait.
    #[arg(long, value_parser = transaction_wait, value_name = "TIME")]
    pub transaction_wait: Option<Duration>,
}

impl SwitchArgs {
    /// Whether every flag has its default value.
    pub fn is_default(self) -> bool {
        self == SwitchArgs::default()
    }

    pub fn mode(self) -> v1::SwitchMode {
        match self.switch_mode {
            SwitchMode::Auto => v1::SwitchMode::Unspecified,
            SwitchMode::Manual => v1::SwitchMode::Manual,
            SwitchMode::Now => v1::SwitchMode::Now,
        }
    }
}

/// The options of the commands that move tenants between groups.
#[derive(Clone, Copy, Debug, Args)]
pub struct MoveArgs {
    /// Refuse writes while copying, instead of pausing them only during the switch
    #[arg(long, conflicts_with_all = ["switch_mode", "transaction_wait"])]
    pub offline: bool,
    /// Never move offline, not even a suspended tenant
    #[arg(long, conflicts_with = "offline")]
    pub online_only: bool,
    /// Allow a target with a newer major version of PostgreSQL
    #[arg(long)]
    pub allow_major_upgrade: bool,
    /// Allow a target on which a tenant loses point-in-time recovery
    #[arg(long)]
    pub allow_no_pitr: bool,
    #[command(flatten)]
    pub switching: SwitchArgs,
}

impl MoveArgs {
    /// Converts the flags for an API request. Returns `None` if all flags have their defaults, so that the request is
    /// the same as in releases without these flags.
    pub fn wire(self) -> Option<v1::MoveOptions> {
        let options = v1::MoveOptions {
            offline: self.offline,
            online_only: self.online_only,
            allow_major_upgrade: self.allow_major_upgrade,
            allow_no_pitr: self.allow_no_pitr,
            max_pause: self.switching.max_pause.map(time::duration),
            switch_mode: self.switching.mode().into(),
            transaction_wait: self.switching.transaction_wait.map(time::duration),
        };
        (options != v1::MoveOptions::default()).then_some(options)
    }
}

fn max_pause(text: &str) -> Result<Duration, String> {
    within(text, MAX_PAUSE_MS, "100ms to 7d")
}

fn transaction_wait(text: &str) -> Result<Duration, String> {
    within(text, TRANSACTION_WAIT_MS, "0s to 60s")
}

fn within(text: &str, allowed_ms: RangeInclusive<u64>, in_words: &str) -> Result<Duration, String> {
    let length = session::duration(text)?;
    match u64::try_from(length.as_millis()).is_ok_and(|ms| allowed_ms.contains(&ms)) {
        true => Ok(length),
        false => Err(format!("it must be {in_words}")),
    }
}
