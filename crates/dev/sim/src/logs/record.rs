//! Collects logs from unit tests and simulator runs, and keeps a small subset that covers all
//! observed behaviours.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::Write,
    path::Path,
};

use anyhow::{Context, Result, ensure};
use flate2::{Compression, write::GzEncoder};
use model::fleet::{
    Command, Event, Fleet, Mutation, Refusal, Reply, RolloutPhase, SUPPORTED_LEVEL, Service,
};

use super::{AppliedEntry, Entry, Log, files, json, probes, variants};
use crate::{Scenario, system, world};

/// The replay's time grows with the square of a log's length.
const MAX_ENTRIES: usize = 400;

pub(super) fn record(scripts: &Path, seeds: u64, file: &Path) -> Result<()> {
    ensure!(
        !file.exists(),
        "{} exists; a released fleet level is recorded only once",
        file.display()
    );
    let mut logs = select(
        unit_test_logs(scripts)?
            .into_iter()
            .chain((1..=seeds).flat_map(simulator_logs))
            .map(with_probes),
    );
    // Select again in reverse order, because later logs also cover many behaviours of earlier logs.
    logs = select(logs.into_iter().rev());
    for log in &mut logs {
        let checksums: Vec<u32> = log.play(|applied| applied.checksum()).collect();
        log.entries
            .iter_mut()
            .zip(checksums)
            .for_each(|(entry, checksum)| entry.checksum = checksum);
    }
    let output = File::create(file).with_context(|| format!("create {}", file.display()))?;
    let mut encoder = GzEncoder::new(output, Compression::best());
    encoder.write_all(json(&logs).as_bytes())?;
    Ok(encoder.try_finish()?)
}

fn log(name: String, level: u32, commands: Vec<Command>) -> Log {
    // Cut the log where an upgrade test raises the fleet to a made-up level. A later release will
    // use that number.
    let is_real = |command: &Command| !matches!(command.mutation, Mutation::RaiseLevel { level } if SUPPORTED_LEVEL < level);
    let commands = commands.into_iter().take_while(is_real).take(MAX_ENTRIES);
    Log {
        name,
        level,
        entries: commands.map(|command| Entry { is_probe: false, command, checksum: 0 }).collect(),
    }
}

/// Reads the files that `model`'s tests write. A revision that does not increase starts a new log:
/// the test has created a new fleet, or continued from a copy of an earlier state.
fn unit_test_logs(folder: &Path) -> Result<Vec<Log>> {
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

fn simulator_logs(seed: u64) -> [Log; 10] {
    if seed.is_multiple_of(100) {
        eprintln!("sim: recording seed {seed}");
    }
    [
        ("", world::run(&Scenario::draw(seed), false)),
        (" --gates", world::run(&Scenario::draw(seed).with_gates(), false)),
        (" --advice", world::run(&Scenario::with_advice(seed), false)),
        (" --fast", world::run(&Scenario::draw(seed).with_fast_rollouts(), false)),
        (" --cron", world::run(&Scenario::draw(seed).with_jobs(), false)),
        (" --probation", world::run(&Scenario::draw_with_partners(seed).with_probation(), false)),
        (" --data", world::run(&Scenario::draw(seed).with_data(), false)),
        (" --recoveries", world::run(&Scenario::draw_small(seed).with_recoveries(), false)),
        (" --systems", system::run(seed, false, false)),
        (" --systems --gates", system::run(seed, true, false)),
    ]
    .map(|(options, result)| log(format!("seed {seed}{options}"), 0, result.log))
}

/// Adds probes wherever a service enters a new rollout state.
fn with_probes(log: Log) -> Log {
    let mut seen = BTreeSet::new();
    let probe_mutations = log.play(|AppliedEntry { after, .. }| {
        let services = after.services.iter().filter(|(name, service)| {
            seen.insert(((*name).clone(), rollout_state_key(after, service)))
        });
        services
            .flat_map(|(name, service)| probes::for_service(after, name, service))
            .collect::<Vec<_>>()
    });
    let probe_mutations: Vec<Vec<Mutation>> = probe_mutations.collect();
    let entries = log.entries.into_iter().zip(probe_mutations).flat_map(|(entry, mutations)| {
        let at = entry.command.at;
        let commands = mutations.into_iter().map(move |mutation| Command {
            proposer: "probe".into(),
            sequence: 1,
            at,
            mutation,
        });
        [entry].into_iter().chain(commands.map(|command| Entry {
            is_probe: true,
            command,
            checksum: 0,
        }))
    });
    Log { entries: entries.collect(), ..log }
}

/// Cuts each log after its last new behaviour, and drops the probes that show nothing new.
fn select(logs: impl Iterator<Item = Log>) -> Vec<Log> {
    let mut seen = BTreeSet::new();
    let trim = |mut log: Log| {
        let adds_behaviour = |applied: &AppliedEntry<'_>| {
            let count_before = seen.len();
            seen.extend(behaviours(applied));
            count_before < seen.len()
        };
        let is_new: Vec<bool> = log.play(adds_behaviour).collect();
        log.entries.truncate(is_new.iter().rposition(|is_new| *is_new)? + 1);
        let mut is_new = is_new.into_iter();
        log.entries.retain(|entry| is_new.next() == Some(true) || !entry.is_probe);
        Some(log)
    };
    logs.filter_map(trim).collect()
}

/// Describes an entry's effects without names and numbers, so that similar entries compare equal.
fn behaviours(applied: &AppliedEntry<'_>) -> Vec<String> {
    let mutation = &applied.entry.command.mutation;
    let events = applied.events();
    let events: BTreeSet<_> =
        events.iter().map(|event| variants::variant_of(&event.kind)).collect();
    let results = match (mutation, applied.reply) {
        (Mutation::Plan { steps, .. }, Reply::Planned(results)) => {
            let steps = steps.iter().zip(results);
            steps
                .map(|(step, result)| {
                    json(&(variants::variant_of(step), result.as_ref().map_err(refusal_kind)))
                })
                .collect()
        }
        (_, Reply::Refused(refusal)) => {
            vec![json(&(variants::in_mutation(mutation), refusal_kind(refusal)))]
        }
        (_, reply) => {
            vec![json(&(variants::in_mutation(mutation), variants::variant_of(reply), events))]
        }
    };
    let context = match mutation {
        Mutation::Request { service, .. } | Mutation::Plan { service, .. }
            if applied.entry.is_probe =>
        {
            rollout_state_key(applied.before, &applied.before.services[service])
        }
        _ => String::new(),
    };
    results.into_iter().map(|result| result + &context).chain(release_behaviours(applied)).collect()
}

/// The refusal's variant. Most refusals are `Rejected`, so those are distinguished by their inner
/// variant.
fn refusal_kind(refusal: &Refusal) -> variants::Variant {
    match refusal {
        Refusal::Rejected(rejection) => variants::variant_of(rejection),
        other => variants::variant_of(other),
    }
}

/// Describes each rollout event together with whether the release has a definition or secrets, so
/// that each combination counts as a separate behaviour.
fn release_behaviours(applied: &AppliedEntry<'_>) -> Vec<String> {
    let describe = |event: &Event| {
        let rollout =
            applied.after.services.get(event.service.as_ref()?)?.rollouts().get(&event.rollout?)?;
        let target = rollout.target.as_ref()?;
        let features = [target.definition.is_some(), target.secrets.is_some()];
        Some(json(&(
            variants::variant_of(&event.kind),
            variants::variant_of(&rollout.kind),
            features,
        )))
    };
    applied.events().into_iter().filter_map(describe).collect()
}

/// The facts that decide whether the active rollout can be replaced.
fn rollout_state_key(fleet: &Fleet, service: &Service) -> String {
    let Some(active) = service.active() else { return String::new() };
    let flags = [
        active.paused.is_some(),
        active.joint.is_empty(),
        active.gating.started || active.waves > 0,
        active.downtime.stopped,
        service.migration_lock().is_some(),
        service.policy.is_gated() || fleet.freeze().is_some(),
    ];
    let phase = match &active.phase {
        RolloutPhase::Halted { during, .. } => variants::variant_of(during),
        phase => variants::variant_of(phase),
    };
    json(&(variants::variant_of(&active.kind), phase, flags))
}
