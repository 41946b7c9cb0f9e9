//! `man`: generates the man pages.

use std::{io, path::Path};

use api::Exit;
use clap::CommandFactory as _;

use crate::{
    args::{Arguments, Man, with_examples},
    failure::Failure,
};

pub(super) fn run(args: &Man) -> Result<u8, Failure> {
    let written = match &args.dir {
        Some(dir) => {
            pages(dir).map_err(|error| (format!("write manual pages to {}", dir.display()), error))
        }
        None => page().map_err(|error| ("write the manual page".to_owned(), error)),
    };
    written.map_err(|(action, error)| {
        Failure::new(Exit::Failed, format!("{action}: {error}"), None)
    })?;
    Ok(Exit::Done.code())
}

fn page() -> io::Result<()> {
    let mut text = Vec::new();
    clap_mangen::Man::new(with_examples(Arguments::command())).render(&mut text)?;
    io::Write::write_all(&mut io::stdout(), &text)
}

fn pages(dir: &Path) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    clap_mangen::generate_to(with_examples(Arguments::command()), dir)
}
