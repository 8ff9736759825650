//! The `yadkv` program. Its commands are in [`yadkv_cli`].

mod allocator;

fn main() -> std::process::ExitCode {
    yadkv_cli::main()
}
