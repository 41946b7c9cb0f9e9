//! Searches the simulator's seeds for one that finds a planted bug.

use std::{
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};

use super::{Caught, Mutant, SWITCH};

/// Longest time that one may take.
const LONGEST: Duration = Duration::from_secs(600);

/// A failing seed, and the promise that it violates.
struct Broken {
    seed: u64,
    promise: String,
}

pub(super) fn search(binary: &Path, mutant: &Mutant, seeds: u64) -> Result<Option<Caught>> {
    let Mutant { name, seed, basic, systems, gates, advice, fast, cron, .. } = mutant;
    let flags = [
        (basic, " --basic"),
        (systems, " --systems"),
        (gates, " --gates"),
        (advice, " --advice"),
        (fast, " --fast"),
        (cron, " --cron"),
    ];
    let world = &flags.map(|(is_set, flag)| if *is_set { flag } else { "" }).concat();
    let known = seed.map(|seed| run(binary, world, name, seed, 1)).transpose()?.flatten();
    let found = known.map_or_else(|| run(binary, world, name, 1, seeds), |broken| Ok(Some(broken)))?;
    let Some(Broken { seed, promise }) = found else { return Ok(None) };
    ensure!(promise != "panic", "{name} panics by seed {seed}: a bug that is not silent proves nothing");
    if let Some(Broken { promise, .. }) = run(binary, world, "", seed, 1)? {
        bail!(
            "with no bug on, seed {seed} breaks {promise}; `cargo xtask sim{world} --replay {seed}` shows it"
        );
    }
    Ok(Some(Caught { after: format!("seed {seed}"), promise, seed: Some(seed), story: String::new() }))
}

fn run(binary: &Path, world: &str, name: &str, from: u64, seeds: u64) -> Result<Option<Broken>> {
    let mut command = Command::new(binary);
    command.args(["--brief", "--from", &from.to_string(), "--seeds", &seeds.to_string()]);
    command.args(world.split_whitespace());
    command.env(SWITCH, name).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("start {}", binary.display()))?;
    let began = Instant::now();
    while child.try_wait().with_context(|| format!("wait for {}", binary.display()))?.is_none() {
        if began.elapsed() > LONGEST {
            child.kill().with_context(|| format!("end {}", binary.display()))?;
            bail!("{name} goes in circles: no answer within {} s", LONGEST.as_secs());
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    let output = child.wait_with_output().with_context(|| format!("run {}", binary.display()))?;
    let said = String::from_utf8_lossy(&output.stdout);
    let caught = said.lines().find_map(caught);
    ensure!(
        output.status.success() != caught.is_some(),
        "{} with {name} says neither that all is well nor what broke: {said}{}",
        binary.display(),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(caught)
}

/// Reads `sim: seed 7 breaks P5 after …`.
fn caught(line: &str) -> Option<Broken> {
    let rest = line.strip_prefix("sim: seed ")?;
    let (seed, rest) = rest.split_once(" breaks ")?;
    let promise = rest.split_whitespace().next()?;
    Some(Broken { seed: seed.parse().ok()?, promise: promise.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_simulator_says_is_read() {
        let found = caught("sim: seed 472 breaks P6 after 12 s: h1 starts it").unwrap();
        assert_eq!((found.seed, found.promise.as_str()), (472, "P6"));
        assert!(caught("sim: 2000 seeds, no promise broken, 7 s").is_none());
    }
}
