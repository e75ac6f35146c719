//! The simulator binary.

fn main() -> std::process::ExitCode {
    swarmlite_simulation::cli::main()
}
