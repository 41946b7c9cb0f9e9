//! Suggests `recover` in a fleet from `setup`. Agents suggest its single steps, because they cannot
//! know whether the reader has SSH, or a command line with `recover`.

use std::sync::atomic::{AtomicBool, Ordering};

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// The start of each step, and the option of `recover` that takes its hosts.
const STEPS: [(&str, &str); 5] = [
    ("hosts remove", "--lost"),
    ("cluster recover --lost", "--lost"),
    ("cluster bootstrap --without", "--lost"),
    ("cluster choose --host", "--keep"),
    ("cluster choose --log", "--keep-log"),
];

pub(crate) fn suggest_recover() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

pub(super) fn is_enabled() -> bool {
    IS_ENABLED.load(Ordering::Relaxed)
}

/// Rewrites the suggested commands in a `line` of `message`.
pub(super) fn rewrite(line: &str, message: &str) -> String {
    let mut parts: Vec<String> = Vec::new();
    for part in line.split('`') {
        // `--lost` is only for a dead host, but `hosts remove` also has other uses.
        let is_gone = parts.last().is_some_and(|text| text.contains("permanently"));
        let may_be_alive = part.starts_with("deployinator hosts remove") && !is_gone;
        let new = replacement(part, message).filter(|_| !may_be_alive);
        parts.push(new.unwrap_or_else(|| part.to_owned()));
    }
    parts.join("`")
}

fn replacement(command: &str, message: &str) -> Option<String> {
    // The hint for an outdated voter names the log to discard, but `recover` takes the other.
    let host_after = |start: &str| message.split_once(start)?.1.split([' ', '`']).next();
    if let Some(voter) = host_after(" cluster recover --lost ")
        && let Some(ahead) = host_after("`--lost ")
    {
        if command.starts_with("--lost ") {
            return Some(format!("--keep {voter}"));
        }
        if command.starts_with("deployinator cluster recover --lost ") {
            return Some(format!("deployinator recover --keep {ahead}"));
        }
    }

    let (step, rest) = command.strip_prefix("deployinator ")?.split_once(" --reason WHY")?;
    STEPS.iter().find_map(|(start, option)| {
        Some(format!("deployinator recover {option}{}{rest}", step.strip_prefix(start)?))
    })
}

#[cfg(test)]
mod tests {
    use super::rewrite;

    #[test]
    fn hints_name_recover() {
        let outdated = api::Stale::outdated_voter("h1", "h2").hint();
        let no_quorum = api::refusal::no_quorum_hint(&["h1".into(), "h2".into()]);
        for (hint, expected) in [
            (&*outdated, "the log of h2: `deployinator recover --keep h2`"),
            (&*outdated, "distrust h2, use `--keep h1`"),
            (&*no_quorum, "`deployinator recover --lost h1 h2 --dry-run`"),
            ("let it rejoin: `deployinator hosts remove h2 --reason WHY`", "hosts remove h2"),
            (
                "permanently gone: `deployinator hosts remove h2 --reason WHY`",
                "`deployinator recover --lost h2`",
            ),
            ("`deployinator cluster choose --log --reason WHY`", "recover --keep-log`"),
            ("`deployinator hosts exclude h2 --reason WHY`", "hosts exclude h2 --reason WHY`"),
        ] {
            let text = rewrite(hint, hint);
            assert!(text.contains(expected), "{text}");
        }
    }
}
