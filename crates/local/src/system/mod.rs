//! Processes, ports and program files of the local machine.

pub(crate) mod binaries;
pub(crate) mod host;
pub(crate) mod os;
pub(crate) mod pid_file;
pub(crate) mod ports;
pub(crate) mod process;
