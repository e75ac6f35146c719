//! The entry point of the `swarmlite-fuzz` binary. The command line is in [`swarmlite_fuzz::cli`].

fn main() -> std::process::ExitCode {
    swarmlite_fuzz::cli::main()
}
