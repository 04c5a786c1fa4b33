//! Checks that the agent's three crates spawn no detached tokio task. Each task must be owned by a
//! `reeve_host::tasks::Tasks` or a `JoinSet`.

use crate::workspace::{breaches, sources};

/// These functions return a `JoinHandle`. Dropping the handle leaves the task running.
const DETACHING: [&str; 3] = ["tokio::spawn", "task::spawn", "task::spawn_local"];

#[test]
fn a_planted_task_without_an_owner_is_found() {
    let is_found = |text: &str| !breaches(&[("a.rs".to_owned(), text.to_owned())], &DETACHING).is_empty();
    for text in [
        "tokio::spawn(work);",
        "tokio::task::spawn(work);",
        "use tokio::{select, spawn};",
        "use tokio::task::{JoinSet, spawn as start};",
    ] {
        assert!(is_found(text), "{text}");
    }
    for text in ["set.spawn(work);", "tokio::task::spawn_blocking(work).await;"] {
        assert!(!is_found(text), "{text}");
    }
}

#[test]
fn the_agents_crates_start_no_task_without_an_owner() {
    for name in ["database", "host", "agent"] {
        let found = breaches(&sources(&format!("crates/{name}/src")), &DETACHING);
        assert!(found.is_empty(), "{found:#?}");
    }
}
