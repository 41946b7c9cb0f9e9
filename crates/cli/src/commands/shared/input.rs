//! Reads text from a file or from standard input.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

/// Input beyond this size is ignored.
const LIMIT_BYTES: u64 = 16 << 20;

pub(crate) fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
}

/// Reads the text, and decodes it according to its byte order mark.
pub(crate) fn text(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = match is_stdin(path) {
        true => io::stdin().take(LIMIT_BYTES).read_to_end(&mut bytes),
        false => File::open(path).and_then(|file| file.take(LIMIT_BYTES).read_to_end(&mut bytes)),
    };
    read.map_err(|error| error.to_string())?;
    model::text::decode(&bytes).map_err(|error| format!("it {error}"))
}
