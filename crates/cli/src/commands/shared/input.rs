//! Reads text from a file or from standard input.

use std::{fs::File, io, path::Path};

use ports::text::{LIMIT_BYTES, read_exact};

pub(crate) fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
}

pub(crate) fn text(path: &Path) -> Result<String, String> {
    exact_text(path).map(|text| model::text::fix_line_ends(&text))
}

/// For secrets, in which a CR can be data.
pub(crate) fn exact_text(path: &Path) -> Result<String, String> {
    let read = match is_stdin(path) {
        true => read_exact(io::stdin(), LIMIT_BYTES),
        false => File::open(path).and_then(|file| read_exact(file, LIMIT_BYTES)),
    };
    read.map_err(|error| error.to_string())
}
