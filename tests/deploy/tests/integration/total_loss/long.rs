//! Runs many seeds.

use anyhow::{Context, Result};

use crate::total_loss::run_seeds;

#[test]
fn many_seeds_bring_back_the_newest_state_that_reached_the_store() -> Result<()> {
    let seeds = std::env::var("REEVE_LOSS_SEEDS").unwrap_or_else(|_| "3..13".to_owned());
    let (first, end) = seeds.split_once("..").context("REEVE_LOSS_SEEDS is not FIRST..END")?;
    run_seeds(first.parse()?..end.parse()?)
}
