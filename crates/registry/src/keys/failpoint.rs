//! Points at which a test can pause a change of keys, in order to kill the node at that moment.
//!
//! Pausing requires the feature `mutants` and the environment variable `REEVE_HOLD=FOLDER`. The test writes the name
//! of a point to `FOLDER/at`. When the node reaches that point, it creates `FOLDER/here` and pauses.

#[cfg(not(feature = "mutants"))]
pub fn at(_moment: &str) {}

/// Blocks the thread for as long as `FOLDER/at` contains `moment`.
#[cfg(feature = "mutants")]
pub fn at(moment: &str) {
    let Some(folder) = std::env::var_os("REEVE_HOLD").map(std::path::PathBuf::from) else {
        return;
    };
    let is_wanted = || std::fs::read_to_string(folder.join("at")).is_ok_and(|at| at == moment);
    if is_wanted() && std::fs::write(folder.join("here"), moment).is_ok() {
        while is_wanted() {
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
    }
}
