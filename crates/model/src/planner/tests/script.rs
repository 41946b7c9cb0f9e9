//! Runs scenario files, which consist of commands, `----` and the expected output.

use std::{fmt::Write as _, time::Duration};

use super::{
    harness::{Harness, SILENT_AFTER},
    preview,
};
use crate::{
    HostId, Policy, Release, ServiceName, Timestamp,
    fleet::{
        Availability, Cause, Event, EventKind, Evidence, MigrationEnd, Mutation, Reply, Request,
        Verdict,
    },
    planner::{Hold, HoldReason},
    policy::{MigratePer, OnFailure},
};

/// Runs the scenario, and compares its output with `text`.
#[track_caller]
pub(super) fn check(name: &str, text: &str) {
    let actual = run(text);
    if actual == text {
        return;
    }
    if let Ok(dir) = std::env::var("SCENARIOS") {
        std::fs::write(format!("{dir}/{name}.txt"), &actual).expect("update the scenario file");
        return;
    }
    let differs =
        text.lines().zip(actual.lines()).position(|(expected, actual)| expected != actual);
    let line = differs.unwrap_or_else(|| text.lines().count().min(actual.lines().count()));
    panic!("scenario {name} differs at line {}; actual output:\n\n{actual}", line + 1);
}

/// Returns the scenario's text with the actual output filled in.
fn run(text: &str) -> String {
    let mut out = String::new();
    let mut script = Script::new();
    let mut in_expected_output = false;
    let mut result = String::new();
    for line in text.lines() {
        match line {
            "----" => {
                let _ = writeln!(out, "----\n{result}");
                in_expected_output = true;
                result = String::new();
            }
            "" => in_expected_output = false,
            _ if in_expected_output => (),
            comment if comment.starts_with('#') => {
                let _ = writeln!(out, "{line}");
            }
            command => {
                let _ = writeln!(out, "{command}");
                script.command(command, &mut result);
            }
        }
    }
    assert!(result.is_empty(), "the last command has no `----`");
    out.truncate(out.trim_end().len());
    out + "\n"
}

/// Runs the commands, and returns the resulting state.
pub(super) fn run_commands(commands: &str) -> Harness {
    let mut script = Script::new();
    let mut result = String::new();
    commands.lines().for_each(|line| script.command(line, &mut result));
    script.harness
}

struct Script {
    harness: Harness,
    service: ServiceName,
    services: Vec<ServiceName>,
    began: Timestamp,
    holds: Vec<Hold>,
    verbose: bool,
}

/// Parses a duration such as `5s` or `2m`.
fn duration(text: &str) -> Duration {
    let (number, unit) = text.split_at(text.len() - 1);
    let number: u64 = number.parse().unwrap_or_else(|_| panic!("invalid duration {text:?}"));
    match unit {
        "s" => Duration::from_secs(number),
        "m" => Duration::from_secs(60 * number),
        _ => panic!("invalid duration {text:?}"),
    }
}

/// Creates a release, with a migration if its name starts with `m`.
pub(super) fn release(name: &str) -> Release {
    Release {
        id: name.parse().unwrap(),
        source: format!("/store/{name}"),
        migrates: name.starts_with('m'),
        schema: None,
        definition: None,
        secrets: None,
    }
}

fn host(name: &str) -> HostId {
    name.parse().unwrap()
}

impl Script {
    fn new() -> Self {
        let service: ServiceName = "web".parse().unwrap();
        Self {
            harness: Harness::new(),
            services: vec![service.clone()],
            service,
            began: Timestamp(0),
            holds: Vec::new(),
            verbose: false,
        }
    }

    fn command(&mut self, line: &str, out: &mut String) {
        let args: Vec<&str> = line.split_whitespace().collect();
        match args[..] {
            ["fleet", ref options @ ..] => self.create_fleet(options),
            ["verbose"] => self.verbose = true,
            ["service", name] => self.service = name.parse().unwrap(),
            ["policy", ref options @ ..] => {
                let mut policy = self.harness.fleet.services[&self.service].policy.clone();
                for option in options {
                    set_option(&mut policy, option);
                }
                self.submit(Request::SetPolicy { policy }, out);
            }
            ["host", name, ref behaviour @ ..] => self.configure_host(&host(name), behaviour),
            ["join", name] => self.harness.join(&host(name), &self.services.clone(), 80),
            ["join", name, port] => {
                self.harness.join(&host(name), &self.services.clone(), port.parse().unwrap());
            }
            ["enrol", name, port] => {
                self.harness.enrol(&host(name), &self.services.clone(), port.parse().unwrap());
            }
            ["terminate", name] => {
                self.harness
                    .apply(Mutation::Depart { host: host(name), evidence: Evidence::Terminated });
                self.harness.actors.retain(|actor| actor.host != host(name));
            }
            ["leader"] => self.harness.change_leader(),
            ["advance", time] => self.advance(duration(time), false),
            ["run"] => self.advance(Duration::from_secs(3600), true),
            ["status"] => self.status(out),
            ["holds"] => self.all_holds(out),
            ["preview", name, ref options @ ..] => {
                let mut policy = self.harness.fleet.services[&self.service].policy.clone();
                options.iter().for_each(|option| set_option(&mut policy, option));
                self.harness.run_until_idle();
                let events = self.harness.events.len();
                out.push_str(&preview::render_push(
                    &self.harness,
                    &self.service,
                    &release(name),
                    Some(&policy),
                ));
                assert_eq!(self.harness.events.len(), events, "a preview records no events");
            }
            _ => self.submit(parse_request(&args), out),
        }
        self.render(out);
    }

    fn create_fleet(&mut self, options: &[&str]) {
        let mut policy = Policy::default();
        let mut hosts = 3;
        let mut running = None;
        for option in options {
            match option.split_once('=').unwrap() {
                ("hosts", number) => hosts = number.parse().unwrap(),
                ("running", name) => running = Some(name),
                ("services", names) => {
                    self.services = names.split(',').map(|name| name.parse().unwrap()).collect();
                    self.service = self.services[0].clone();
                }
                _ => set_option(&mut policy, option),
            }
        }
        for number in 1..=hosts {
            self.harness.join(&host(&format!("h{number}")), &self.services.clone(), 80);
        }
        for service in self.services.clone() {
            self.harness.submit(&service, Request::SetPolicy { policy: policy.clone() });
            if let Some(name) = running {
                self.harness.submit(&service, push(name));
                self.advance(Duration::from_secs(3600), true);
            }
        }
        self.harness.events.clear();
        self.holds.clear();
        self.began = self.harness.now;
    }

    fn configure_host(&mut self, host: &HostId, behaviour: &[&str]) {
        for word in behaviour {
            let (key, value) = word.split_once('=').unwrap_or((word, ""));
            match key {
                "silent" => drop(self.harness.silent.insert(host.clone())),
                "back" => drop(self.harness.silent.remove(host)),
                _ => {
                    for actor in self.harness.actors_of(host) {
                        let behaviour = &mut actor.behaviour;
                        match key {
                            "stage" if value == "never" => behaviour.stage = None,
                            "stage" => behaviour.stage = Some(duration(value)),
                            "migrate" if value == "never" => behaviour.migrate = None,
                            "migrate" => behaviour.migration_end = migration_end(value),
                            "drain" => behaviour.drain = duration(value),
                            "fails" => drop(behaviour.fails.insert(value.parse().unwrap())),
                            "stuck" => behaviour.stuck = true,
                            "unstuck" => behaviour.stuck = false,
                            "balks" => behaviour.drain_failures = value.parse().unwrap(),
                            "dies" => actor.go_down(Cause::Release),
                            "sick" => actor.go_down(Cause::Infrastructure),
                            "well" => actor.recover(),
                            _ => panic!("unknown host behaviour {word:?}"),
                        }
                    }
                }
            }
        }
    }

    fn submit(&mut self, request: Request, out: &mut String) {
        match self.harness.submit(&self.service.clone(), request) {
            Reply::Refused(refusal) => {
                let _ = writeln!(out, "refused: {refusal}");
            }
            Reply::Joined(rollout) => {
                let _ = writeln!(out, "joined {rollout}");
            }
            _ => (),
        }
    }

    /// Advances time. With `to_end`, stops early once no rollout is active.
    fn advance(&mut self, time: Duration, to_end: bool) {
        let until = self.harness.now + time;
        loop {
            self.harness.run_until_idle();
            self.log_new_holds();
            let idle =
                self.harness.fleet.services.values().all(|service| service.active_id().is_none());
            if (to_end && idle) || until <= self.harness.now {
                return;
            }
            self.harness.step(until);
            self.log_new_holds();
        }
    }

    /// Logs each hold when it first appears.
    fn log_new_holds(&mut self) {
        let present: Vec<Hold> = self.harness.holds.iter().map(|(hold, _)| hold.clone()).collect();
        for hold in &present {
            let same = |other: &&Hold| {
                let key =
                    |hold: &Hold| (hold.service.clone(), hold.why.name(), hold.why.host().cloned());
                key(other) == key(hold)
            };
            if !self.holds.iter().any(|other| same(&other))
                && (self.verbose || is_notable(&hold.why))
            {
                let event = Event {
                    revision: self.harness.fleet.revision,
                    index: 0,
                    at: Default::default(),
                    service: Some(hold.service.clone()),
                    rollout: None,
                    host: None,
                    kind: EventKind::OperatorAction {
                        action: format!("hold: {}", hold.why),
                        by: Default::default(),
                    },
                };
                self.harness.events.push((self.harness.now, event));
            }
        }
        self.holds = present;
    }

    fn render(&mut self, out: &mut String) {
        for (at, event) in std::mem::take(&mut self.harness.events) {
            let quiet = match event.kind {
                EventKind::HostPhaseChanged { .. } | EventKind::Staged { .. } => !self.verbose,
                EventKind::Rebuilt { .. } | EventKind::LevelRaised { .. } => true,
                _ => false,
            };
            if quiet {
                continue;
            }
            let time = at.since(self.began).as_secs_f64();
            let service = event.service.filter(|_| self.services.len() > 1);
            let service = service.map_or(String::new(), |service| format!("{service} "));
            let subject = match (event.host, event.rollout) {
                (Some(host), _) => format!("{host} "),
                (None, Some(rollout)) => format!("{rollout} "),
                (None, None) => String::new(),
            };
            let _ = writeln!(out, "{time:>5}s  {service}{subject}{}", event.kind);
        }
    }

    fn all_holds(&mut self, out: &mut String) {
        self.harness.run_until_idle();
        for (hold, ends_in) in &self.harness.holds {
            let time = ends_in.map_or(String::new(), |left| format!(", in {left:?}"));
            let _ = writeln!(out, "{}; ends when {}{time}", hold.why, hold.ends_when());
        }
    }

    fn status(&mut self, out: &mut String) {
        for name in &self.services {
            let service = &self.harness.fleet.services[name];
            let last = service.rollouts().values().rev().take(2).collect::<Vec<_>>();
            for rollout in last.into_iter().rev() {
                let code = match (rollout.outcome(), &rollout.phase) {
                    (Some(outcome), _) => format!(", exit code {}", outcome.exit_code()),
                    (None, crate::fleet::RolloutPhase::Halted { .. }) => {
                        format!(", exit code {}", crate::fleet::EXIT_HALTED)
                    }
                    _ => String::new(),
                };
                let target =
                    rollout.target.as_ref().map_or("nothing", |release| release.id.as_str());
                let _ = writeln!(out, "rollout to {target}: {}{code}", rollout.phase);
            }
            for (host, host_service) in self.harness.fleet.hosts_declaring(name) {
                let release = host_service.current_id().map_or("nothing", crate::ReleaseId::as_str);
                let change = host_service
                    .change
                    .as_ref()
                    .map_or(String::new(), |change| format!(", {}", change.phase));
                let state =
                    if host_service.availability == Availability::In { "in" } else { "not in" };
                let _ = writeln!(out, "{host}: {release}, {state} service{change}");
            }
        }
    }
}

/// Whether to log a hold. Routine holds that occur at every step are omitted.
fn is_notable(why: &HoldReason) -> bool {
    !matches!(
        why,
        HoldReason::Changing { .. }
            | HoldReason::Staging { error: None, .. }
            | HoldReason::NoFreeSlot { .. }
            | HoldReason::Migrating { .. }
    )
}

fn migration_end(word: &str) -> MigrationEnd {
    match word {
        "succeeds" => MigrationEnd::Succeeded,
        "fails" => MigrationEnd::Failed { reason: "exit code 3".into() },
        "unknown" => MigrationEnd::Unknown { reason: "the host was rebooted".into() },
        "not_started" => MigrationEnd::NotStarted { reason: "the release is gone".into() },
        _ => panic!("unknown migration result {word:?}"),
    }
}

fn set_option(policy: &mut Policy, option: &str) {
    let (key, value) = option.split_once('=').unwrap();
    let number = || value.parse().unwrap();
    match key {
        "max_unavailable" => policy.max_unavailable = number(),
        "canary" => policy.canary = number(),
        "wave" => policy.wave = Some(number()),
        "rollback_parallel" => policy.rollback_parallel = number(),
        "tolerance" => policy.failure_tolerance = value.parse().unwrap(),
        "soak" => policy.soak = duration(value),
        "wave_soak" => policy.wave_soak = duration(value),
        "stage" => policy.deadlines.stage = duration(value),
        "on_failure" if value == "pause" => policy.on_failure = OnFailure::Pause,
        "migrate" if value == "host" => policy.migrate = MigratePer::Host,
        _ => panic!("no such option: {option:?}"),
    }
}

fn parse_request(args: &[&str]) -> Request {
    match *args {
        ["push", name] => push(name),
        ["rollback"] => Request::Rollback,
        ["restart"] => Request::Restart,
        ["pause"] => Request::Pause,
        ["resume"] => Request::Resume,
        ["abort"] => Request::Abort { leave: false },
        ["abort", "leave"] => Request::Abort { leave: true },
        ["resolve", name, verdict] => {
            let verdict = match verdict {
                "succeeded" => Verdict::Succeeded,
                "failed" => Verdict::Failed,
                _ => Verdict::Retry,
            };
            Request::ResolveMigration { release: name.parse().unwrap(), verdict }
        }
        ["release", name] => Request::ReleaseQuarantine { release: name.parse().unwrap() },
        ["break", name] => Request::BreakSlot { host: host(name) },
        ["exclude", name] => Request::Exclude { host: host(name) },
        ["include", name] => Request::Include { host: host(name) },
        ["drain", name] => Request::Drain { host: host(name) },
        ["admit", name] => Request::Admit { host: host(name) },
        _ => panic!("no such command: {args:?}"),
    }
}

#[test]
fn silence_timeout_matches_the_scenarios() {
    assert_eq!(SILENT_AFTER, Duration::from_secs(10), "the scenarios assume 10 s");
}

fn push(name: &str) -> Request {
    Request::Push {
        release: release(name),
        policy: None,
        provenance: Default::default(),
        options: Default::default(),
    }
}
