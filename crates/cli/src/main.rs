//! The `reeve` program.

fn main() -> std::io::Result<std::process::ExitCode> {
    reeve_cli::program::main()
}
