//! Confirmation of an override, at a prompt or with `--yes`.

use std::{
    fs::File,
    io::{BufRead as _, BufReader, IsTerminal as _, Write as _},
    sync::atomic::{AtomicBool, Ordering},
};

use api::{Exit, FailureKind};

use crate::{failure::Failure, render};

const STRICT_VARIABLE: &str = "DEPLOYINATOR_STRICT";
const TERMINAL: &str = "/dev/tty";

static HAS_YES: AtomicBool = AtomicBool::new(false);

/// An action that overrides a safety check.
pub(crate) struct Override {
    /// The action: "break the slot of h2 for web".
    pub(crate) action: String,
    /// The current state, as far as it is known.
    pub(crate) current_state: Vec<String>,
    /// The fact that the operator must check first.
    pub(crate) assumption: String,
    /// The effect, including the harm if that fact is untrue.
    pub(crate) risk: String,
}

impl Override {
    /// Prints the risk, and prompts unless `confirmed` is set.
    pub(crate) fn confirm(&self, confirmed: bool) -> Result<(), Failure> {
        let Self { action, current_state, assumption, risk } = self;
        let should_prompt = !confirmed && can_prompt();
        if !confirmed && !should_prompt {
            let text =
                format!("{action}: confirmation is required, and there is no terminal to ask on");
            let next = format!("make sure that {assumption}, then add --yes. Effect: {risk}");
            return Err(Failure::usage(text, &next));
        }
        let mut err = std::io::stderr().lock();
        // Write errors are ignored. The override is recorded in the event log regardless.
        let current_state = current_state.iter().map(|line| format!("  now: {line}"));
        let rest = [format!("  make sure that {assumption}"), format!("  effect: {risk}")];
        for line in [action.clone()].into_iter().chain(current_state).chain(rest) {
            let _ = writeln!(err, "{}", render::format_for_stderr(&model::output::sanitize(&line)));
        }
        if should_prompt { prompt(action) } else { Ok(()) }
    }
}

/// Whether stdin and stderr are terminals.
pub(crate) fn can_prompt() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Whether a user is at the terminal, although standard input may be a pipe.
pub(crate) fn has_terminal() -> bool {
    std::io::stderr().is_terminal() && File::open(TERMINAL).is_ok()
}

/// Whether to show an optional prompt, which older versions did not have and existing scripts do
/// not expect. Never in CI, where some runners have a terminal.
pub(crate) fn may_ask() -> bool {
    can_prompt() && !is_unattended()
}

/// Whether a risky step needs [`prompt`]. Otherwise it passes with a warning.
pub(crate) fn must_confirm() -> bool {
    may_ask() || is_strict()
}

/// Whether a script is refused where a person would be asked.
pub(crate) fn is_strict() -> bool {
    let value = std::env::var_os(STRICT_VARIABLE).unwrap_or_default();
    !["", "0", "false"].iter().any(|off| value == *off) && !HAS_YES.load(Ordering::Relaxed)
}

/// Records `--yes` for all prompts of this process.
pub(crate) fn set_yes(yes: bool) {
    HAS_YES.store(yes, Ordering::Relaxed);
}

/// Whether to behave as in a script, even on a terminal.
pub(crate) fn is_unattended() -> bool {
    HAS_YES.load(Ordering::Relaxed) || is_ci()
}

pub(crate) fn is_ci() -> bool {
    std::env::var_os("CI").is_some()
}

/// Prompts, and fails unless the user types "yes".
pub(crate) fn prompt(action: &str) -> Result<(), Failure> {
    if is_strict() && (is_ci() || !(can_prompt() || has_terminal())) {
        let text = format!("{action}: this needs a confirmation, because {STRICT_VARIABLE} is set");
        let next = "read the warning above; to go on anyway, add --yes";
        return Err(Failure { kind: FailureKind::Declined, ..Failure::rejected(text, next) });
    }
    if ask("type yes to continue") {
        return Ok(());
    }
    let text = format!("{action}: not confirmed; nothing was changed");
    Err(Failure { kind: FailureKind::Declined, ..Failure::new(Exit::Rejected, text, None) })
}

/// Returns whether the user types "yes".
pub(crate) fn ask(question: &str) -> bool {
    read_answer(question).eq_ignore_ascii_case("yes")
}

/// Returns the line that the user types. It is empty at the end of input.
pub(crate) fn read_answer(question: &str) -> String {
    let mut err = std::io::stderr().lock();
    let _ = write!(err, "{question}: ");
    let _ = err.flush();
    let mut answer = String::new();
    let read = match std::io::stdin().is_terminal() {
        true => std::io::stdin().lock().read_line(&mut answer),
        false => File::open(TERMINAL)
            .and_then(|terminal| BufReader::new(terminal).read_line(&mut answer)),
    };
    if !answer.ends_with('\n') {
        let _ = writeln!(err);
    }
    if read.is_ok() { answer.trim().to_owned() } else { String::new() }
}
