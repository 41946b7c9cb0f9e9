//! `completions`: prints a shell completion script.

use std::io;

use api::Exit;
use clap::CommandFactory as _;

use crate::args::{Arguments, Completions};

pub(super) fn run(args: &Completions) -> u8 {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Arguments::command(), "deployinator", &mut script);
    // Ignore a broken pipe.
    let _ = io::Write::write_all(&mut io::stdout(), &script);
    Exit::Done.code()
}
