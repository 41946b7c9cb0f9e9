//! Reads values from a prompt, a pipe or a file.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal as _, Write as _},
    path::Path,
};

use api::Exit;
use model::secrets;
use rustix::termios::{self, LocalModes, OptionalActions, SpecialCodeIndex, Termios};

use super::dotenv;
use crate::{
    commands::shared::{confirm, input},
    failure::Failure,
    render,
};

const CTRL_C: u8 = 3;
const CTRL_D: u8 = 4;
const CTRL_U: u8 = 21;

fn value_in_arguments() -> Failure {
    let text =
        "a value cannot be an argument, because shell histories and process lists show those";
    let next = "give only the name, and type the value at the prompt or pipe it in. Name a service with --service";
    Failure::usage(text, next)
}

/// Refuses a value in the arguments, without repeating it.
pub(super) fn check_arguments(name: &str, rest: &[String]) -> Result<(), Failure> {
    if name.contains('=') || !rest.is_empty() {
        return Err(value_in_arguments());
    }
    secrets::check_name(name).map_err(|problem| Failure::usage(problem, "choose another name"))
}

/// One value. The final line break of piped input is not a part of it.
pub(super) fn value(name: &str) -> Result<BTreeMap<String, String>, Failure> {
    let failed =
        |why: &str, next| Failure::rejected(format!("read the value of {name}: {why}"), next);
    let text = match io::stdin().is_terminal() {
        true => prompt(name)?,
        false => input::exact_text(Path::new("-"))
            .map_err(|why| failed(&why, "encode a binary value, for example with base64"))?,
    };
    let value = text.strip_suffix("\r\n").or_else(|| text.strip_suffix('\n')).unwrap_or(&text);
    if value.is_empty() {
        // Empty input usually means that an earlier command in the pipeline has failed.
        return Err(failed(
            "it is empty",
            "nothing was changed. To set an empty value, import the line NAME=",
        ));
    }
    Ok([(name.to_owned(), value.to_owned())].into())
}

/// The values of a `.env` file.
pub(super) fn file(path: &Path) -> Result<BTreeMap<String, String>, Failure> {
    if !path.exists() && path.to_string_lossy().contains('=') {
        return Err(value_in_arguments());
    }
    let source = if input::is_stdin(path) {
        "standard input".to_owned()
    } else {
        path.display().to_string()
    };
    if input::is_stdin(path) && io::stdin().is_terminal() {
        let next =
            "name a file, or pipe one in. To type one value: `deployinator secrets set NAME`";
        return Err(Failure::usage("secrets import: there is no input", next));
    }
    let failed = |why: String| {
        Failure::rejected(
            format!("import {source}: {why}"),
            "nothing was changed; correct the input",
        )
    };
    let parsed = dotenv::parse(&input::exact_text(path).map_err(failed)?).map_err(failed)?;
    if parsed.values.is_empty() {
        return Err(failed("it has no NAME=VALUE line".into()));
    }
    parsed.warnings.iter().for_each(|warning| render::warn(&format!("{source}: {warning}")));
    let has_user = confirm::must_confirm()
        || (input::is_stdin(path) && confirm::has_terminal() && !confirm::is_unattended());
    if parsed.is_ambiguous && has_user {
        confirm::prompt("secrets import")?;
    }
    Ok(parsed.values)
}

/// Restores the terminal when dropped.
struct TerminalGuard(Termios);

impl Drop for TerminalGuard {
    fn drop(&mut self) {
        // Flushing keeps the rest of a paste from reaching the shell.
        let _ = termios::tcsetattr(io::stdin(), OptionalActions::Flush, &self.0);
        render::to_stderr("");
    }
}

/// Reads a line without echo. The terminal's own line editing would cut a long value short.
fn prompt(name: &str) -> Result<String, Failure> {
    let failed = |exit, why: &str| {
        Failure::new(
            exit,
            format!("read the value of {name}: {why}"),
            Some("nothing was changed; you can also pipe the value in"),
        )
    };
    let terminal_error = |error: rustix::io::Errno| failed(Exit::Rejected, &error.to_string());
    let guard = TerminalGuard(termios::tcgetattr(io::stdin()).map_err(terminal_error)?);
    let mut raw = guard.0.clone();
    raw.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG);
    (raw.special_codes[SpecialCodeIndex::VMIN], raw.special_codes[SpecialCodeIndex::VTIME]) =
        (1, 0);
    termios::tcsetattr(io::stdin(), OptionalActions::Flush, &raw).map_err(terminal_error)?;
    let _ = write!(io::stderr(), "value of {name} (hidden): ");
    let read = || {
        let mut byte = [0];
        rustix::io::read(io::stdin(), &mut byte)
            .map(|count| (count == 1).then_some(byte[0]))
            .map_err(terminal_error)
    };
    let mut line = Vec::new();
    loop {
        match read()? {
            None | Some(CTRL_C | CTRL_D) => return Err(failed(Exit::Interrupted, "interrupted")),
            Some(b'\n' | b'\r') => break,
            Some(CTRL_U) => line.clear(),
            Some(8 | 127) => while line.pop().is_some_and(|byte: u8| byte & 0xc0 == 0x80) {},
            Some(byte) => line.push(byte),
        }
    }
    // Further lines of a paste arrive within 0.1 s.
    (raw.special_codes[SpecialCodeIndex::VMIN], raw.special_codes[SpecialCodeIndex::VTIME]) =
        (0, 1);
    termios::tcsetattr(io::stdin(), OptionalActions::Now, &raw).map_err(terminal_error)?;
    if std::iter::from_fn(|| read().ok().flatten())
        .filter(|byte| !byte.is_ascii_whitespace())
        .count()
        > 0
    {
        return Err(failed(Exit::Rejected, "the prompt takes only one line"));
    }
    String::from_utf8(line).map_err(|_| failed(Exit::Rejected, "it is not UTF-8"))
}
