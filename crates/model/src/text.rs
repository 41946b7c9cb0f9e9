//! Decodes text files that users have edited.
//!
//! Guarantees: UTF-8 with or without a byte-order mark, and UTF-16 with one, decode to the same
//! text. Any other encoding is rejected with a suggested fix. LF, CRLF and CR all end a line.
//!
//! Out of scope: guessing other encodings, which a file does not identify.

/// Why the input could not be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input is not UTF-8, and has no UTF-16 byte-order mark.
    #[error("must be UTF-8 text, but line {line} is in another encoding: save it as UTF-8")]
    Encoding {
        /// The 1-based line of the first invalid byte.
        line: usize,
    },
    /// The input has a UTF-16 byte-order mark, but is not valid UTF-16.
    #[error("must be UTF-8 text, but is damaged UTF-16: save it as UTF-8")]
    Damaged,
    /// The input looks like UTF-16 without a byte-order mark.
    #[error(
        "must be UTF-8 text, but looks like UTF-16 without a byte-order mark: save it as UTF-8"
    )]
    Unmarked,
}

/// Decodes the bytes, strips any byte-order mark, and applies [`fix_line_ends`].
///
/// # Errors
/// The input is neither valid UTF-8 nor valid UTF-16 with a byte-order mark.
pub fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    decode_exact(bytes).map(|text| fix_line_ends(&text))
}

/// Turns each bare CR into LF. Most parsers would read on, so a comment would hide later lines.
#[must_use]
pub fn fix_line_ends(text: &str) -> String {
    text.split("\r\n").map(|part| part.replace('\r', "\n")).collect::<Vec<_>>().join("\r\n")
}

/// Like [`decode`], for text in which a CR can be data, as in a secret.
///
/// # Errors
/// See [`decode`].
pub fn decode_exact(bytes: &[u8]) -> Result<String, DecodeError> {
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [first, second, ..] if (*first == 0) != (*second == 0) => Err(DecodeError::Unmarked),
        _ => {
            let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            let text = str::from_utf8(bytes).map_err(|error| {
                let before = &bytes[..error.valid_up_to()];
                DecodeError::Encoding {
                    line: 1 + before.iter().filter(|byte| **byte == b'\n').count(),
                }
            })?;
            Ok(text.to_owned())
        }
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, DecodeError> {
    let (units, rest) = bytes.as_chunks::<2>();
    if !rest.is_empty() {
        return Err(DecodeError::Damaged);
    }
    let units: Vec<u16> = units.iter().map(|pair| unit(*pair)).collect();
    String::from_utf16(&units).map_err(|_| DecodeError::Damaged)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "soak = \"1m\" # für alle 🚀\r\n";

    fn utf16(mark: u16, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        [mark].into_iter().chain(TEXT.encode_utf16()).flat_map(unit).collect()
    }

    #[test]
    fn decode_handles_byte_order_marks() {
        let marked = [b"\xef\xbb\xbf", TEXT.as_bytes()].concat();
        for bytes in [
            TEXT.as_bytes().to_vec(),
            marked,
            utf16(0xfeff, u16::to_le_bytes),
            utf16(0xfeff, u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{bytes:x?}");
        }
        assert_eq!(decode(b""), Ok(String::new()));
        assert_eq!(decode(b"\xef\xbb\xbf"), Ok(String::new()));
    }

    #[test]
    fn decode_rejects_ambiguous_or_damaged_text() {
        assert_eq!(decode(b"a = 1\n# caf\xe9\n"), Err(DecodeError::Encoding { line: 2 }));
        assert_eq!(decode(&utf16(0xfeff, u16::to_le_bytes)[2..]), Err(DecodeError::Unmarked));
        assert_eq!(decode(&utf16(0xfeff, u16::to_be_bytes)[2..]), Err(DecodeError::Unmarked));
        assert_eq!(decode(b"\xff\xfea"), Err(DecodeError::Damaged));
        assert_eq!(decode(b"\xff\xfe\x00\xd8"), Err(DecodeError::Damaged), "unpaired surrogate");
    }
}
