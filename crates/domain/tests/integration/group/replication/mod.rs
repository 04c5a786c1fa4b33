//! Tests of failover: tables of cases for the planner and the commands, and a seeded simulation.

mod commands;
mod fixture;
mod forgotten;
mod health;
mod planner;
mod preferences;
mod restored;
mod simulation;
