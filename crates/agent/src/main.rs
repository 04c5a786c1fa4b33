//! The `reeve-agent` program.

fn main() -> std::process::ExitCode {
    reeve_agent::program::main()
}
