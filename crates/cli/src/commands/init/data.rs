//! Chooses the manifest's `data` key.

use std::io::{self, Write as _};

use super::{frameworks::Framework, project::Project};
use crate::commands::shared::confirm;

pub(super) const CHOICES: [(&str, &str); 3] = [
    ("exclusive", "one process at a time; safe for any application"),
    ("one-host", "several processes on one host, as with SQLite or uploads"),
    ("per-host", "separate folders on each host, as for a cache"),
];

/// Asks what the persistent folders allow. There is no default, because the safe values would
/// make a fleet of several hosts refuse the first push.
pub(super) fn ask(project: &Project) -> Option<&'static str> {
    let _ =
        writeln!(io::stderr(), "What does the data in {} allow?", project.persistent.join(", "));
    for (value, meaning) in CHOICES {
        let _ = writeln!(io::stderr(), "  {value:11}{meaning}");
    }

    let usual = match project.framework {
        Some(Framework::Rails | Framework::Laravel) => "one-host",
        _ => "exclusive",
    };
    loop {
        let answer =
            confirm::read_answer(&format!("type one (usually {usual}), or Enter to decide later"));
        let choice = CHOICES.iter().find(|(value, _)| answer.eq_ignore_ascii_case(value));
        if choice.is_some() || answer.is_empty() {
            return choice.map(|(value, _)| *value);
        }
    }
}
