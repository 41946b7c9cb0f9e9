//! Searches the simulator's seeds for one that finds a planted bug.

use std::{
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};

use super::{Detection, Mutant, SWITCH};

/// The time limit for one search.
const TIMEOUT: Duration = Duration::from_secs(600);

/// A failing seed, and the promise that it violates.
struct Violation {
    seed: u64,
    promise: String,
}

pub(super) fn search(binary: &Path, mutant: &Mutant, seeds: u64) -> Result<Option<Detection>> {
    let Mutant {
        name,
        seed,
        basic,
        systems,
        gates,
        advice,
        fast,
        cron,
        probation,
        data,
        recoveries,
        ..
    } = mutant;
    let flags = [
        (basic, " --basic"),
        (systems, " --systems"),
        (gates, " --gates"),
        (advice, " --advice"),
        (fast, " --fast"),
        (cron, " --cron"),
        (data, " --data"),
        (probation, " --probation"),
        (recoveries, " --recoveries"),
    ];
    let sim_flags = &flags.map(|(is_set, flag)| if *is_set { flag } else { "" }).concat();
    let known = seed.map(|seed| run(binary, sim_flags, name, seed, 1)).transpose()?.flatten();
    let found =
        known.map_or_else(|| run(binary, sim_flags, name, 1, seeds), |broken| Ok(Some(broken)))?;
    let Some(Violation { seed, promise }) = found else { return Ok(None) };
    ensure!(
        promise != "panic",
        "{name} panics with seed {seed}: an invariant must catch it instead"
    );
    if let Some(Violation { promise, .. }) = run(binary, sim_flags, "", seed, 1)? {
        bail!(
            "with no bug enabled, seed {seed} breaks {promise}; `cargo xtask sim{sim_flags} --replay {seed}` shows it"
        );
    }
    Ok(Some(Detection {
        effort: format!("seed {seed}"),
        promise,
        seed: Some(seed),
        trace: String::new(),
    }))
}

fn run(
    binary: &Path,
    sim_flags: &str,
    name: &str,
    from: u64,
    seeds: u64,
) -> Result<Option<Violation>> {
    let mut command = Command::new(binary);
    command.args(["--brief", "--from", &from.to_string(), "--seeds", &seeds.to_string()]);
    command.args(sim_flags.split_whitespace());
    command.env(SWITCH, name).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("start {}", binary.display()))?;
    let began = Instant::now();
    while child.try_wait().with_context(|| format!("wait for {}", binary.display()))?.is_none() {
        if began.elapsed() > TIMEOUT {
            child.kill().with_context(|| format!("end {}", binary.display()))?;
            bail!("{name} timed out after {} s", TIMEOUT.as_secs());
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    let output = child.wait_with_output().with_context(|| format!("run {}", binary.display()))?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let violation = stdout.lines().find_map(parse_violation);
    ensure!(
        output.status.success() != violation.is_some(),
        "{} with {name} printed no valid result: {stdout}{}",
        binary.display(),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(violation)
}

/// Reads `sim: seed 7 breaks P5 after …`.
fn parse_violation(line: &str) -> Option<Violation> {
    let rest = line.strip_prefix("sim: seed ")?;
    let (seed, rest) = rest.split_once(" breaks ")?;
    let promise = rest.split_whitespace().next()?;
    Some(Violation { seed: seed.parse().ok()?, promise: promise.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_simulator_output() {
        let found = parse_violation("sim: seed 472 breaks P6 after 12 s: h1 starts it").unwrap();
        assert_eq!((found.seed, found.promise.as_str()), (472, "P6"));
        assert!(parse_violation("sim: 2000 seeds, no promise broken, 7 s").is_none());
    }
}
