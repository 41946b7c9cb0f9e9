//! Reads text from a file or from standard input.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

const LIMIT_BYTES: usize = 16 << 20;

pub(crate) fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
}

/// Reads the text, and decodes it according to its byte order mark.
pub(crate) fn text(path: &Path) -> Result<String, String> {
    let read = match is_stdin(path) {
        true => read_at_most(io::stdin(), LIMIT_BYTES),
        false => File::open(path).and_then(|file| read_at_most(file, LIMIT_BYTES)),
    };
    model::text::decode(&read.map_err(|error| error.to_string())?)
        .map_err(|error| format!("it {error}"))
}

/// Reads all of the input, or fails.
pub(crate) fn read_at_most(from: impl Read, limit_bytes: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if from.take(limit_bytes as u64 + 1).read_to_end(&mut bytes)? > limit_bytes {
        return Err(io::Error::other(format!(
            "it is larger than the limit of {} KiB",
            limit_bytes >> 10
        )));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_past_the_limit_is_refused() {
        assert_eq!(read_at_most(&[0; 1024][..], 1024).unwrap().len(), 1024);
        assert!(read_at_most(io::repeat(0), 1024).unwrap_err().to_string().contains("1 KiB"));
    }
}
