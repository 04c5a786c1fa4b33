//! Scenarios in which a node lacks disk, memory, CPU time or file descriptors.

pub mod disk_stall;
pub mod no_file_handles;
pub mod out_of_memory;
pub mod read_only_disk;
pub mod slow_node;
