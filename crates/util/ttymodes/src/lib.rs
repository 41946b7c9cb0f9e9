//! Copies a terminal's modes to another machine. Modes go by their `termios` names, because their
//! bits differ between systems.
//!
//! Out of scope: speed, parity and other settings of a serial line, which a pseudo-terminal
//! ignores.

use std::collections::BTreeMap;

use rustix::termios::{InputModes, LocalModes, OutputModes, SpecialCodeIndex as Code, Termios};

/// Modes by name. A flag is 0 or 1. A control character is its byte, or 255 if it is disabled.
pub type Modes = BTreeMap<String, u32>;

const DISABLED: u8 = 255;
/// This system's `_POSIX_VDISABLE`.
const POSIX_VDISABLE: u8 = if cfg!(target_os = "linux") { 0 } else { 255 };

const CHARACTERS: [(&str, Code); 14] = [
    ("VINTR", Code::VINTR),
    ("VQUIT", Code::VQUIT),
    ("VERASE", Code::VERASE),
    ("VKILL", Code::VKILL),
    ("VEOF", Code::VEOF),
    ("VEOL", Code::VEOL),
    ("VEOL2", Code::VEOL2),
    ("VSTART", Code::VSTART),
    ("VSTOP", Code::VSTOP),
    ("VSUSP", Code::VSUSP),
    ("VREPRINT", Code::VREPRINT),
    ("VWERASE", Code::VWERASE),
    ("VLNEXT", Code::VLNEXT),
    ("VDISCARD", Code::VDISCARD),
];
const INPUT: [&str; 9] =
    ["ISTRIP", "INLCR", "IGNCR", "ICRNL", "IXON", "IXANY", "IXOFF", "IMAXBEL", "IUTF8"];
const OUTPUT: [&str; 5] = ["OPOST", "ONLCR", "OCRNL", "ONOCR", "ONLRET"];
const LOCAL: [&str; 11] = [
    "ISIG", "ICANON", "IEXTEN", "ECHO", "ECHOE", "ECHOK", "ECHONL", "ECHOCTL", "ECHOKE", "NOFLSH",
    "TOSTOP",
];

/// The modes of a terminal.
#[must_use]
pub fn read(terminal: &Termios) -> Modes {
    let mut modes = Modes::new();
    for (name, code) in CHARACTERS {
        let byte = terminal.special_codes[code];
        modes.insert(name.to_owned(), if byte == POSIX_VDISABLE { DISABLED } else { byte }.into());
    }
    macro_rules! read_flags {
        ($names:ident, $flags:ident, $field:ident) => {
            modes.extend($names.into_iter().filter_map(|name| {
                Some((
                    name.to_owned(),
                    u32::from(terminal.$field.contains($flags::from_name(name)?)),
                ))
            }));
        };
    }
    read_flags!(INPUT, InputModes, input_modes);
    read_flags!(OUTPUT, OutputModes, output_modes);
    read_flags!(LOCAL, LocalModes, local_modes);
    modes
}

/// Sets the given modes, and leaves the others unchanged. Ignores unknown names, which a newer
/// version may send.
pub fn apply(modes: &Modes, terminal: &mut Termios) {
    for (name, code) in CHARACTERS {
        if let Some(byte) = modes.get(name).and_then(|value| u8::try_from(*value).ok()) {
            terminal.special_codes[code] = if byte == DISABLED { POSIX_VDISABLE } else { byte };
        }
    }
    macro_rules! apply_flags {
        ($names:ident, $flags:ident, $field:ident) => {
            for (flag, value) in
                $names.into_iter().filter_map(|name| $flags::from_name(name).zip(modes.get(name)))
            {
                terminal.$field.set(flag, *value != 0);
            }
        };
    }
    apply_flags!(INPUT, InputModes, input_modes);
    apply_flags!(OUTPUT, OutputModes, output_modes);
    apply_flags!(LOCAL, LocalModes, local_modes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mode_is_copied_and_invalid_ones_are_ignored() {
        let pty = std::fs::File::options().read(true).write(true).open("/dev/ptmx").unwrap();
        let mut terminal = rustix::termios::tcgetattr(&pty).unwrap();
        let mut modes = read(&terminal);
        assert_eq!(modes.len(), CHARACTERS.len() + INPUT.len() + OUTPUT.len() + LOCAL.len());
        for (name, value) in &mut modes {
            *value = if name.starts_with('V') { 8 } else { 1 - *value };
        }
        modes.insert("VINTR".into(), DISABLED.into());
        apply(&modes, &mut terminal);
        apply(&[("VERASE".into(), 300), ("EXTPROC".into(), 1)].into(), &mut terminal);
        assert_eq!(read(&terminal), modes);
        assert_eq!(terminal.special_codes[Code::VINTR], POSIX_VDISABLE);
        assert!(!terminal.local_modes.contains(LocalModes::EXTPROC));
    }
}
