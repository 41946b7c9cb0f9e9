//! Splits bytes into lines. The caller keeps the state between calls.

/// Longer lines are truncated.
pub const LINE_LIMIT_BYTES: usize = 16 << 10;

/// A line within a buffer.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RawLine<'a> {
    /// The content, without the newline.
    pub(super) text: &'a [u8],
    /// The offset of the line in the buffer.
    pub(super) from: usize,
    /// The offset at which to continue.
    pub(super) next: usize,
    /// The line was truncated.
    pub(super) truncated: bool,
    /// The start of the line was returned by an earlier call.
    pub(super) continued: bool,
}

/// Calls `push` for each complete line, and for the start of an overlong one. Returns the number of
/// bytes consumed.
///
/// `emitted_bytes` tracks how many bytes of the current line have been emitted. At
/// [`LINE_LIMIT_BYTES`], the rest is skipped.
pub(super) fn split<'a>(
    bytes: &'a [u8],
    emitted_bytes: &mut usize,
    mut push: impl FnMut(RawLine<'a>),
) -> usize {
    let mut from = 0;
    loop {
        let rest = &bytes[from..];
        let end = rest.iter().position(|&byte| byte == b'\n');
        let room = LINE_LIMIT_BYTES.saturating_sub(*emitted_bytes);
        let continued = *emitted_bytes > 0;
        match end {
            // The end of a line that was already emitted or truncated.
            Some(end) if room == 0 || (continued && end == 0) => {
                (from, *emitted_bytes) = (from + end + 1, 0);
            }
            None if room == 0 => return bytes.len(),
            Some(end) if end <= room => {
                push(RawLine {
                    text: &rest[..end],
                    from,
                    next: from + end + 1,
                    truncated: false,
                    continued,
                });
                (from, *emitted_bytes) = (from + end + 1, 0);
            }
            _ if rest.len() > room => {
                push(RawLine {
                    text: trim_partial_char(&rest[..room]),
                    from,
                    next: from + room,
                    truncated: true,
                    continued,
                });
                (from, *emitted_bytes) = (from + room, LINE_LIMIT_BYTES);
            }
            _ => return from,
        }
    }
}

/// Drops an incomplete UTF-8 sequence from the end.
fn trim_partial_char(bytes: &[u8]) -> &[u8] {
    let start = bytes.iter().rposition(|byte| byte & 0xC0 != 0x80).unwrap_or(bytes.len());
    match std::str::from_utf8(&bytes[start..]) {
        Err(e) if e.error_len().is_none() => &bytes[..start],
        _ => bytes,
    }
}

/// The length of the unterminated last line of `before`, up to [`LINE_LIMIT_BYTES`].
pub(super) fn line_offset(before: &[u8]) -> usize {
    let start = before.iter().rposition(|&byte| byte == b'\n').map_or(0, |at| at + 1);
    (before.len() - start).min(LINE_LIMIT_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split_all(
        bytes: &[u8],
        mut emitted_bytes: usize,
    ) -> (Vec<(String, bool, bool)>, usize, usize) {
        let mut lines = Vec::new();
        let consumed = split(bytes, &mut emitted_bytes, |line| {
            lines.push((
                String::from_utf8_lossy(line.text).into_owned(),
                line.truncated,
                line.continued,
            ));
        });
        (lines, consumed, emitted_bytes)
    }

    fn plain(text: &str) -> (String, bool, bool) {
        (text.to_owned(), false, false)
    }

    #[test]
    fn trailing_partial_line_is_not_consumed() {
        assert_eq!(split_all(b"", 0), (vec![], 0, 0));
        assert_eq!(split_all(b"a\n\nbc", 0), (vec![plain("a"), plain("")], 3, 0));
    }

    #[test]
    fn long_line_is_truncated_once() {
        let long = "x".repeat(LINE_LIMIT_BYTES);
        let text = format!("{long}\n{long}y\nz\n");
        let truncated = (long.clone(), true, false);
        assert_eq!(
            split_all(text.as_bytes(), 0),
            (vec![plain(&long), truncated.clone(), plain("z")], text.len(), 0)
        );
        let (lines, consumed, emitted_bytes) = split_all(format!("{long}y").as_bytes(), 0);
        assert_eq!(
            (lines, consumed, emitted_bytes),
            (vec![truncated], LINE_LIMIT_BYTES + 1, LINE_LIMIT_BYTES)
        );
        assert_eq!(split_all(b"yy\nz\n", LINE_LIMIT_BYTES), (vec![plain("z")], 5, 0));
    }

    #[test]
    fn partial_line_resumes_as_continuation() {
        assert_eq!(
            split_all(b" end\nz\n", 7),
            (vec![(" end".to_owned(), false, true), plain("z")], 7, 0)
        );
        assert_eq!(split_all(b"\nz\n", 7), (vec![plain("z")], 3, 0), "only the newline remains");
    }

    #[test]
    fn truncation_respects_char_boundaries() {
        let text = format!("{}ü\n", "x".repeat(LINE_LIMIT_BYTES - 1));
        let (lines, consumed, _) = split_all(text.as_bytes(), 0);
        assert_eq!(lines, [("x".repeat(LINE_LIMIT_BYTES - 1), true, false)]);
        assert_eq!(consumed, text.len());
        assert_eq!(trim_partial_char(b"a\xff"), b"a\xff", "invalid bytes are kept");
    }

    #[test]
    fn line_offset_counts_from_last_newline() {
        assert_eq!(line_offset(b""), 0);
        assert_eq!(line_offset(b"a\n"), 0);
        assert_eq!(line_offset(b"a\nbc"), 2);
        assert_eq!(line_offset(&[b'x'; LINE_LIMIT_BYTES]), LINE_LIMIT_BYTES);
    }
}
