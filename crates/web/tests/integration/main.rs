//! Tests of the REST API against a running fleet, and of its documents.

#![allow(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

mod compatibility;
mod documents;
mod fixture;
mod listener;
mod long;
mod proxy;
mod rest;
