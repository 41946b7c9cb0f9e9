//! Reads users' text files, with a size limit and the decoding of [`model::text`].

use std::{
    fs::{self, File},
    io::{self, Read},
    path::Path,
};

/// The size limit of a file whose format has no lower one.
pub const LIMIT_BYTES: usize = 16 << 20;

/// Reads a regular file.
///
/// # Errors
/// It is another kind of file, or [`read`] fails.
pub fn read_file(path: &Path, limit_bytes: usize) -> io::Result<String> {
    // Opening a FIFO would block until it has a writer.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    read(File::open(path)?, limit_bytes)
}

/// Reads a stream.
///
/// # Errors
/// It is unreadable, too large, or in an unknown encoding.
pub fn read(from: impl Read, limit_bytes: usize) -> io::Result<String> {
    read_exact(from, limit_bytes).map(|text| model::text::fix_line_ends(&text))
}

/// Like [`read`], for text in which a CR can be data, as in a secret.
///
/// # Errors
/// See [`read`].
pub fn read_exact(from: impl Read, limit_bytes: usize) -> io::Result<String> {
    model::text::decode_exact(&read_bytes(from, limit_bytes)?)
        .map_err(|error| io::Error::other(format!("it {error}")))
}

/// Reads a stream without decoding it.
///
/// # Errors
/// It is unreadable or too large.
pub fn read_bytes(from: impl Read, limit_bytes: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if from.take(limit_bytes as u64 + 1).read_to_end(&mut bytes)? > limit_bytes {
        let limit = limit_bytes >> 10;
        return Err(io::Error::other(format!("it is larger than the limit of {limit} KiB")));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_past_the_limit_is_refused() {
        assert_eq!(read(&[b'a'; 1024][..], 1024).unwrap().len(), 1024);
        assert!(read(io::repeat(b'a'), 1024).unwrap_err().to_string().contains("1 KiB"));
    }

    #[test]
    fn bare_cr_ends_a_line_unless_it_can_be_data() {
        let text = "# a\rb\r\nc\n\r";
        assert_eq!(read(text.as_bytes(), 1024).unwrap(), "# a\nb\r\nc\n\n");
        assert_eq!(read_exact(text.as_bytes(), 1024).unwrap(), text);
    }
}
