//! Collects logs from unit tests and simulator runs, and keeps the few that show all the behaviour seen.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::Write,
    path::Path,
};

use anyhow::{Context, Result, ensure};
use flate2::{Compression, write::GzEncoder};
use model::fleet::{Act, Command, Event, Fleet, Refusal, Reply, RolloutPhase, SUPPORTED_LEVEL, Service};

use super::{Applied, Entry, Log, files, json, probes, variants};
use crate::{Scenario, system, world};

/// The replay's time grows with the square of a log's length.
const MAX_ENTRIES: usize = 400;

pub(super) fn record(scripts: &Path, seeds: u64, file: &Path) -> Result<()> {
    ensure!(!file.exists(), "{} exists; a released fleet level is recorded only once", file.display());
    let mut logs =
        select(scripted(scripts)?.into_iter().chain((1..=seeds).flat_map(simulated)).map(with_probes));
    // Later logs repeat much of what earlier ones were kept for.
    logs = select(logs.into_iter().rev());
    for log in &mut logs {
        let checksums: Vec<u32> = log.play(|applied| applied.checksum()).collect();
        log.entries.iter_mut().zip(checksums).for_each(|(entry, checksum)| entry.checksum = checksum);
    }
    let output = File::create(file).with_context(|| format!("create {}", file.display()))?;
    let mut encoder = GzEncoder::new(output, Compression::best());
    encoder.write_all(json(&logs).as_bytes())?;
    Ok(encoder.try_finish()?)
}

fn log(name: String, level: u32, commands: Vec<Command>) -> Log {
    // Tests of upgrades go on to a made-up next level, whose number a later release will use.
    let is_real =
        |command: &Command| !matches!(command.act, Act::RaiseLevel { level } if SUPPORTED_LEVEL < level);
    let commands = commands.into_iter().take_while(is_real).take(MAX_ENTRIES);
    Log {
        name,
        level,
        entries: commands.map(|command| Entry { is_probe: false, command, checksum: 0 }).collect(),
    }
}

/// Reads the files that `model`'s tests write. A revision that does not increase starts a new fleet, or a copy.
fn scripted(folder: &Path) -> Result<Vec<Log>> {
    let mut logs = Vec::new();
    for file in files(folder)? {
        let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let mut commands = Vec::new();
        for line in fs::read_to_string(&file)?.lines() {
            let (revision, command): (usize, Command) =
                serde_json::from_str(line).with_context(|| format!("read {}", file.display()))?;
            if revision <= commands.len() {
                logs.push(log(name.clone(), SUPPORTED_LEVEL, commands.clone()));
                commands.truncate(revision - 1);
            }
            commands.push(command);
        }
        logs.push(log(name, SUPPORTED_LEVEL, commands));
    }
    Ok(logs)
}

fn simulated(seed: u64) -> [Log; 5] {
    if seed.is_multiple_of(100) {
        eprintln!("sim: recording seed {seed}");
    }
    [
        ("", world::run(&Scenario::draw(seed), false)),
        (" --gates", world::run(&Scenario::draw(seed).with_gates(), false)),
        (" --advice", world::run(&Scenario::with_advice(seed), false)),
        (" --systems", system::run(seed, false, false)),
        (" --systems --gates", system::run(seed, true, false)),
    ]
    .map(|(options, result)| log(format!("seed {seed}{options}"), 0, result.log))
}

/// Adds probes wherever a service enters a new situation.
fn with_probes(log: Log) -> Log {
    let mut seen = BTreeSet::new();
    let due = log.play(|Applied { after, .. }| {
        let services = after
            .services
            .iter()
            .filter(|(name, service)| seen.insert(((*name).clone(), situation(after, service))));
        services.flat_map(|(name, service)| probes::of(after, name, service)).collect::<Vec<_>>()
    });
    let due: Vec<Vec<Act>> = due.collect();
    let entries = log.entries.into_iter().zip(due).flat_map(|(entry, acts)| {
        let at = entry.command.at;
        let commands =
            acts.into_iter().map(move |act| Command { proposer: "probe".into(), sequence: 1, at, act });
        [entry].into_iter().chain(commands.map(|command| Entry { is_probe: true, command, checksum: 0 }))
    });
    Log { entries: entries.collect(), ..log }
}

/// Cuts each log after its last new behaviour, and drops the probes that show nothing new.
fn select(logs: impl Iterator<Item = Log>) -> Vec<Log> {
    let mut seen = BTreeSet::new();
    let trim = |mut log: Log| {
        let shows_more = |applied: &Applied<'_>| {
            let known = seen.len();
            seen.extend(behaviours(applied));
            known < seen.len()
        };
        let is_new: Vec<bool> = log.play(shows_more).collect();
        log.entries.truncate(is_new.iter().rposition(|is_new| *is_new)? + 1);
        let mut is_new = is_new.into_iter();
        log.entries.retain(|entry| is_new.next() == Some(true) || !entry.is_probe);
        Some(log)
    };
    logs.filter_map(trim).collect()
}

/// Describes an entry's effects without names and numbers, so that similar entries compare equal.
fn behaviours(applied: &Applied<'_>) -> Vec<String> {
    let act = &applied.entry.command.act;
    let events = applied.events();
    let events: BTreeSet<_> = events.iter().map(|event| variants::of(&event.kind)).collect();
    let results = match (act, applied.reply) {
        (Act::Plan { steps, .. }, Reply::Planned(results)) => {
            let steps = steps.iter().zip(results);
            steps
                .map(|(step, result)| json(&(variants::of(step), result.as_ref().map_err(refusal_kind))))
                .collect()
        }
        (_, Reply::Refused(refusal)) => vec![json(&(variants::sent(act), refusal_kind(refusal)))],
        (_, reply) => vec![json(&(variants::sent(act), variants::of(reply), events))],
    };
    let context = match act {
        Act::Ask { service, .. } | Act::Plan { service, .. } if applied.entry.is_probe => {
            situation(applied.before, &applied.before.services[service])
        }
        _ => String::new(),
    };
    results.into_iter().map(|result| result + &context).chain(release_behaviours(applied)).collect()
}

/// Most refusals are rejections, which would otherwise all count as one.
fn refusal_kind(refusal: &Refusal) -> variants::Variant {
    match refusal {
        Refusal::Rejected(rejection) => variants::of(rejection),
        other => variants::of(other),
    }
}

/// Makes each event of a rollout count again if its release has a definition or secrets.
fn release_behaviours(applied: &Applied<'_>) -> Vec<String> {
    let describe = |event: &Event| {
        let rollout = applied.after.services.get(event.service.as_ref()?)?.rollouts.get(&event.rollout?)?;
        let target = rollout.target.as_ref()?;
        let features = [target.definition.is_some(), target.secrets.is_some()];
        Some(json(&(variants::of(&event.kind), variants::of(&rollout.kind), features)))
    };
    applied.events().into_iter().filter_map(describe).collect()
}

/// The facts that decide whether the active rollout can be replaced.
fn situation(fleet: &Fleet, service: &Service) -> String {
    let Some(active) = service.active() else { return String::new() };
    let flags = [
        active.paused.is_some(),
        active.joint.is_empty(),
        active.gating.started || active.waves > 0,
        active.downtime.stopped,
        service.migration_lock.is_some(),
        service.policy.is_gated() || fleet.freeze.is_some(),
    ];
    let phase = match &active.phase {
        RolloutPhase::Halted { during, .. } => variants::of(during),
        phase => variants::of(phase),
    };
    json(&(variants::of(&active.kind), phase, flags))
}
