//! The command line, `deployinator`.
//!
//! Guarantees: the exit code reflects the outcome ([`api::Exit`]), and each error states the
//! attempted action, the cause and the next step.
//!
//! Fleet commands use the public gRPC API, and can connect to any agent. `setup` and host
//! maintenance also use SSH, through the `provision` crate. Commands such as `init` and `pack` work
//! on local files.

mod args;
mod commands;
mod credentials;
mod failure;
mod hold_guide;
mod identity;
mod render;

use std::{
    io::{IsTerminal as _, Write as _},
    process::ExitCode,
};

use clap::{FromArgMatches as _, error::ErrorKind};

use self::args::{Arguments, Command, Invocation, Policy};

/// Parses the process's arguments, and runs the command.
#[must_use]
pub fn main(version: &'static str) -> ExitCode {
    let matches = args::parser(version).try_get_matches();
    let parsed = matches.and_then(|matches| Ok((Arguments::from_arg_matches(&matches)?, matches)));
    let (arguments, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => {
            let error = improve(error);
            let code =
                if error.use_stderr() { api::Exit::Usage.code() } else { api::Exit::Done.code() };
            render::stdout::record(error.print());
            return exit(code, true);
        }
    };
    // The command runs on this thread, and may block on SSH or a prompt. One worker thread keeps
    // the API connections alive meanwhile.
    let runtime =
        match tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => {
                eprintln!("deployinator: start: {error}");
                return ExitCode::from(api::Exit::Unavailable.code());
            }
        };
    let json = arguments.is_json();
    let saves_policy = matches!(arguments.command, Command::Policy(Policy::Show(_)))
        && !json
        && !std::io::stdout().is_terminal();
    let invocation = Invocation::new(&matches);
    let result = runtime.block_on(commands::run(arguments, invocation.patience()));
    let code = result.unwrap_or_else(|failure| {
        failure::print(&failure, json);
        if saves_policy {
            // An empty file would be a valid policy, which removes all gates.
            let _ = writeln!(std::io::stdout(), "Not a policy: `deployinator policy show` failed.");
        }
        failure.exit.code()
    });
    exit(code, invocation.prints_result())
}

/// Reports lost output. A change that was made keeps its exit code, or a script might repeat it.
fn exit(code: u8, prints_result: bool) -> ExitCode {
    if let Some(error) = render::stdout::error() {
        render::to_stderr(&format!("deployinator: write to standard output: {error}"));
        if prints_result && code == api::Exit::Done.code() {
            return ExitCode::from(api::Exit::Failed.code());
        }
    }
    ExitCode::from(code)
}

/// Shortens the help unless all of it was asked for, or adds suggestions to an error.
fn improve(error: clap::Error) -> clap::Error {
    let words: Vec<String> =
        std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    let wants_short_help =
        error.kind() == ErrorKind::DisplayHelp && words.iter().any(|word| word == "-h");
    if wants_short_help || words.is_empty() {
        return args::short_parser().try_get_matches().err().unwrap_or(error);
    }
    args::add_suggestions(error, &words)
}
