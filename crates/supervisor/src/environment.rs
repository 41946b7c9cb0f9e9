//! Parses environment files in the format of systemd's `EnvironmentFile=`.
//!
//! ```text
//! # a comment, as is a line that begins with `;`
//! NAME=value with spaces; \\ escapes the next character, or continues the line
//! NAME='literal text, which may span lines'
//! NAME="the same, but \\ escapes \" \\ ` and $"
//! ```
//!
//! Unlike systemd, this parser rejects a malformed line instead of skipping it. Out of scope:
//! variable expansion.

use std::{
    collections::BTreeMap,
    fs::OpenOptions,
    io,
    iter::{self, Peekable},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    str::Chars,
};

use ports::supervisor::EnvironmentFile;
use rustix::fs::OFlags;

const FILE_LIMIT_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum EnvironmentError {
    #[error("read environment file {path}", path = path.display())]
    Read { path: PathBuf, source: io::Error },
    /// A line is malformed.
    #[error("environment file {path}, line {line}: {problem}", path = path.display())]
    Line {
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
        /// Never quotes the value, which may be a secret.
        problem: String,
    },
}

/// Reads and merges the files; later ones take precedence. An optional file may be missing, but not
/// malformed.
///
/// # Errors
/// A file cannot be read or parsed.
pub fn read(files: &[EnvironmentFile]) -> Result<BTreeMap<String, String>, EnvironmentError> {
    let mut variables = BTreeMap::new();
    for EnvironmentFile { path, optional } in files {
        let text = match read_text(path) {
            Ok(text) => text,
            Err(e) if *optional && e.kind() == io::ErrorKind::NotFound => continue,
            Err(source) => return Err(EnvironmentError::Read { path: path.clone(), source }),
        };
        let parsed = parse(&text);
        let line_error =
            |(line, problem)| EnvironmentError::Line { path: path.clone(), line, problem };
        variables.extend(parsed.map_err(line_error)?);
    }
    Ok(variables)
}

fn read_text(path: &Path) -> io::Result<String> {
    let nonblocking = i32::try_from(OFlags::NONBLOCK.bits()).unwrap_or_default();
    // Without `O_NONBLOCK`, opening a FIFO would block the keeper until a writer appears.
    let file = OpenOptions::new().read(true).custom_flags(nonblocking).open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("it is not a file"));
    }
    ports::text::read_exact(file, FILE_LIMIT_BYTES)
}

/// A line number and an error message.
type ParseError = (usize, String);

/// The line and name of each variable whose value includes what `.env` files treat as a comment. A
/// malformed file has none, because [`read`] rejects it.
#[must_use]
pub fn trailing_comments(text: &str) -> Vec<(usize, String)> {
    let mut reader = Reader::new(text);
    if reader.variables().is_ok() { reader.trailing_comments } else { Vec::new() }
}

fn parse(text: &str) -> Result<Vec<(String, String)>, ParseError> {
    Reader::new(text).variables()
}

struct Reader<'a> {
    rest: Peekable<Chars<'a>>,
    /// The line number of the next character.
    line: usize,
    trailing_comments: Vec<(usize, String)>,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str) -> Self {
        Self { rest: text.chars().peekable(), line: 1, trailing_comments: Vec::new() }
    }

    fn variables(&mut self) -> Result<Vec<(String, String)>, ParseError> {
        iter::from_fn(|| self.variable().transpose()).collect()
    }

    /// Outside quotes, a bare CR ends the line, as it does for systemd.
    fn next(&mut self) -> Option<char> {
        let next = self.next_in_quotes()?;
        if next == '\r' && self.rest.peek() != Some(&'\n') {
            self.line += 1;
            return Some('\n');
        }
        Some(next)
    }

    fn next_in_quotes(&mut self) -> Option<char> {
        let next = self.rest.next()?;
        self.line += usize::from(next == '\n');
        Some(next)
    }

    /// Parses the next variable. Returns `None` at the end of the input.
    fn variable(&mut self) -> Result<Option<(String, String)>, ParseError> {
        loop {
            match self.rest.peek() {
                None => return Ok(None),
                Some('#' | ';') => while self.next().is_some_and(|c| c != '\n') {},
                Some(c) if c.is_whitespace() => drop(self.next()),
                Some(_) => break,
            }
        }
        let line = self.line;
        let mut name = String::new();
        loop {
            match self.next() {
                Some('=') => break,
                Some('\n') | None => {
                    return Err((
                        line,
                        "has no `=`; write NAME=VALUE, or # before a comment".to_owned(),
                    ));
                }
                Some(c) => name.push(c),
            }
        }
        let name = name.trim_end();
        check_name(name).map_err(|problem| (line, problem))?;
        let value = self.value(name, line)?;
        if value.contains('\0') {
            return Err((line, "must not contain a NUL byte".to_owned()));
        }
        Ok(Some((name.to_owned(), value)))
    }

    fn value(&mut self, name: &str, line: usize) -> Result<String, ParseError> {
        let spaces =
            iter::from_fn(|| self.rest.next_if(|&c| c.is_whitespace() && c != '\n' && c != '\r'))
                .count();
        match self.rest.peek() {
            Some(&quote @ ('\'' | '"')) => {
                self.next();
                let value = self.quoted(quote, line)?;
                self.expect_end_of_line()?;
                Ok(value)
            }
            _ => {
                let (value, has_comment) = self.unquoted(spaces > 0);
                if has_comment {
                    self.trailing_comments.push((line, name.to_owned()));
                }
                Ok(value)
            }
        }
    }

    /// Parses an unquoted value up to the end of the line. Trailing whitespace is dropped unless it
    /// is escaped. Also returns whether a `#` follows whitespace.
    fn unquoted(&mut self, mut follows_space: bool) -> (String, bool) {
        let mut value = String::new();
        let mut trimmed_len = 0;
        let mut has_comment = false;
        while let Some(c) = self.next() {
            has_comment |= follows_space && c == '#';
            follows_space = c.is_whitespace();
            match c {
                '\n' => break,
                '\\' => match self.next() {
                    Some('\n') | None => (),
                    Some(c) => {
                        value.push(c);
                        trimmed_len = value.len();
                    }
                },
                c => {
                    value.push(c);
                    if !c.is_whitespace() {
                        trimmed_len = value.len();
                    }
                }
            }
        }
        value.truncate(trimmed_len);
        (value, has_comment)
    }

    fn quoted(&mut self, quote: char, line: usize) -> Result<String, ParseError> {
        let mut value = String::new();
        loop {
            match self.next_in_quotes() {
                None => return Err((line, format!("the quote {quote} opened here is not closed"))),
                Some(c) if c == quote => return Ok(value),
                Some('\\') if quote == '"' => match self.next_in_quotes() {
                    Some('\n') | None => (),
                    Some(c @ ('"' | '\\' | '`' | '$')) => value.push(c),
                    Some(c) => value.extend(['\\', c]),
                },
                Some(c) => value.push(c),
            }
        }
    }

    /// Checks that only whitespace follows a quoted value.
    fn expect_end_of_line(&mut self) -> Result<(), ParseError> {
        let line = self.line;
        while let Some(c) = self.next() {
            match c {
                '\n' => return Ok(()),
                c if c.is_whitespace() => (),
                '#' => {
                    return Err((
                        line,
                        "has a comment after the closing quote; put it on its own line".to_owned(),
                    ));
                }
                _ => {
                    return Err((
                        line,
                        "has text after the closing quote; quote the whole value".to_owned(),
                    ));
                }
            }
        }
        Ok(())
    }
}

fn check_name(name: &str) -> Result<(), String> {
    if name.strip_prefix("export").is_some_and(|rest| rest.starts_with(char::is_whitespace)) {
        return Err("the name must not be preceded by `export`; remove that word".to_owned());
    }
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if !is_valid {
        return Err(
            "the name before `=` may contain only letters, digits and `_`, and must not start with a digit"
                .to_owned(),
        );
    }
    if ["PORT", "NOTIFY_SOCKET"].contains(&name) || name.starts_with("DEPLOYINATOR_") {
        let hint = if name == "PORT" { ", and set the service's `port` instead" } else { "" };
        return Err(format!("{name} is set by Deployinator itself; remove the line{hint}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
