//! The binary `kiva`. Its code is in the library: cargo compiles a library beside its dependencies,
//! and a binary only after them.

fn main() -> std::process::ExitCode {
    kiva_cli::main()
}
