//! `cargo demo [--release] [--] [ARGUMENTS]`: builds the programs, and runs the demo.
//!
//! Out of scope: dependencies. Cargo builds this crate by itself, so it would compile them with
//! other features than the programs need, and then again. That is why this is not part of xtask.

use std::{
    env,
    ffi::OsString,
    io,
    os::unix::process::CommandExt,
    path::PathBuf,
    process::{Command, ExitCode},
};

/// The demo's binary. It expects the other programs beside it.
const DEMO: &str = "deployinator-demo";
const PROGRAMS: [&str; 4] = [DEMO, "deployinator", "deployinatord", "deployinatord-keeper"];

struct Options {
    release: bool,
    demo_args: Vec<OsString>,
}

impl Options {
    fn parse(args: impl Iterator<Item = OsString>) -> Self {
        let mut args = args.peekable();
        let release = args.next_if(|arg| arg == "--release").is_some();
        args.next_if(|arg| arg == "--");
        Self { release, demo_args: args.collect() }
    }
}

fn main() -> ExitCode {
    let options = Options::parse(env::args_os().skip(1));

    match build(&options) {
        Ok(Some(demo)) => {
            let error = Command::new(&demo).args(options.demo_args).exec();
            eprintln!("cargo demo: run {}: {error}", demo.display());
        }
        Ok(None) => {}
        Err(error) => eprintln!("cargo demo: build the programs: {error}"),
    }
    ExitCode::FAILURE
}

/// Returns the demo's path, or `None` if Cargo failed and printed its errors.
fn build(options: &Options) -> io::Result<Option<PathBuf>> {
    // With the whole workspace selected, dependencies get the same features as in `cargo test`,
    // which reuses them.
    let mut command = cargo();
    command.args(["build", "--workspace"]);
    command.args(PROGRAMS.iter().flat_map(|program| ["--bin", program]));

    let mut folder = env::current_exe()?;
    folder.pop();
    if options.release {
        command.arg("--release");
        folder.set_file_name("release");
    }

    if options.demo_args.iter().any(|arg| arg == "--aws") {
        eprintln!(
            "cargo demo: building with AWS; the first time takes many minutes, and 9 GB of memory"
        );
        command.args(["--features", "agent/aws,cli/aws"]);
    } else {
        eprintln!("cargo demo: building; the first time takes minutes");
    }

    Ok(command.status()?.success().then(|| folder.join(DEMO)))
}

/// Cargo, without the variables that `cargo run` has set. Some build scripts watch them, and would
/// run again in the next `cargo test`.
fn cargo() -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demo_gets_its_arguments_with_or_without_a_separator() {
        for (line, release) in [
            ("--bad health", false),
            ("-- --bad health", false),
            ("--release --bad health", true),
            ("--release -- --bad health", true),
        ] {
            let options = Options::parse(line.split(' ').map(OsString::from));
            assert_eq!(options.release, release, "{line}");
            assert_eq!(options.demo_args, ["--bad", "health"], "{line}");
        }
    }
}
