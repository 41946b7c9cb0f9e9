//! The responder's state: the admitted targets, which are persisted, and the counts of check
//! results.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use ports::{ProbeSpec, prober::ProbeFailure};
use serde::{Deserialize, Serialize};

use super::{
    checkers::{Checkers, Origin},
    protocol::{Failure, OUTAGE_TTL, Rejection, Report, Settings},
    rejections::Rejections,
    silent_sources::SilenceTracker,
};

const TARGETS_FILE: &str = "targets.json";
/// How long a probe failure reported by the agent stays valid, in addition to the probe's timeout.
/// After that, only the responder's own probe counts.
const FAILURE_GRACE: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Admission {
    /// A target keeps the probe that it was admitted with, because a new probe may work only with
    /// the next release.
    Admitted {
        probe: Option<ProbeSpec>,
    },
    Draining,
}

type Targets = BTreeMap<u16, Admission>;

/// Everything that a responder passes to its successor.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) settings: Settings,
    dir: PathBuf,
    listen: SocketAddr,
    started: Duration,
    targets: Targets,
    /// Whether `targets` has unsaved changes.
    is_unsaved: bool,
    checkers: Checkers,
    #[serde(default)]
    rejections: Rejections,
    #[serde(default)]
    silences: SilenceTracker,
    /// The agent's failed probes, by port, with their time.
    failures: BTreeMap<u16, (String, Duration)>,
    /// The ports whose entry in `failures` is a time-out.
    #[serde(default)]
    timeouts: BTreeSet<u16>,
    /// The ports whose probes had passed at their last check.
    #[serde(default)]
    passing: BTreeSet<u16>,
    /// When the agent last reported an outage, and whether another host served.
    #[serde(default)]
    outage: Option<(Duration, bool)>,
}

/// The monotonic clock, in a form that survives an `exec`.
fn now() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::Monotonic).try_into().unwrap_or_default()
}

impl State {
    pub(super) fn open(dir: &Path, listen: SocketAddr, settings: Settings) -> Self {
        let stored =
            fs::read(dir.join(TARGETS_FILE)).and_then(|text| Ok(serde_json::from_slice(&text)?));
        let dir = dir.to_owned();
        let started = now();
        let checkers = Checkers::default();
        let mut state = Self {
            settings,
            dir,
            listen,
            started,
            targets: Targets::new(),
            is_unsaved: false,
            checkers,
            rejections: Rejections::default(),
            silences: SilenceTracker::default(),
            failures: BTreeMap::new(),
            timeouts: BTreeSet::new(),
            passing: BTreeSet::new(),
            outage: None,
        };
        match stored {
            Ok(targets) => state.targets = targets,
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound {
                    eprintln!("cannot read {TARGETS_FILE}, so the agent's list is used: {error}");
                }
                let admitted = Admission::Admitted { probe: state.settings.probe.clone() };
                state.targets =
                    state.settings.serving.iter().map(|port| (*port, admitted.clone())).collect();
                state.is_unsaved = true;
            }
        }
        state
    }

    pub(super) fn admit(&mut self, port: u16) {
        let admitted = Admission::Admitted { probe: self.settings.probe.clone() };
        let before = self.targets.insert(port, admitted.clone());
        self.is_unsaved |= before != Some(admitted);
        if !matches!(before, Some(Admission::Admitted { .. })) {
            self.checkers.restart(port);
            self.failures.remove(&port);
        }
    }

    /// Starts draining a target. Persists the change first, so that a restarted responder cannot
    /// readmit the target.
    pub(super) fn drain(&mut self, port: u16) -> Result<(), Failure> {
        let mut targets = self.targets.clone();
        // Also drain ports that are no longer configured, because no later request will refer to
        // them.
        let leaving = targets.iter_mut().filter(|(target_port, _)| {
            **target_port == port || !self.settings.ports.contains(target_port)
        });
        leaving.for_each(|(_, admission)| *admission = Admission::Draining);
        if targets != self.targets {
            self.store(&targets).map_err(|error| Failure {
                permanent: matches!(
                    error.kind(),
                    io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem
                ),
                text: format!("write {}: {error}", self.dir.join(TARGETS_FILE).display()),
            })?;
            self.targets = targets;
        }
        Ok(())
    }

    pub(super) fn forget(&mut self, port: u16) {
        if self.targets.get(&port) == Some(&Admission::Draining) {
            self.targets.remove(&port);
            self.is_unsaved = true;
        }
    }

    pub(super) fn record_probe(&mut self, port: u16, failure: Option<String>) {
        let is_same_probe = self.targets.get(&port)
            == Some(&Admission::Admitted { probe: self.settings.probe.clone() });
        match failure.filter(|_| is_same_probe) {
            Some(failure) => self.failures.insert(port, (failure, now())),
            None => self.failures.remove(&port),
        };
        self.timeouts.remove(&port);
    }

    pub(super) fn record_timeout(&mut self, port: u16) {
        self.record_probe(port, Some("the probe times out".to_owned()));
        self.timeouts.insert(port);
    }

    pub(super) fn record_outage(&mut self, others_serve: bool) {
        self.outage = Some((now(), others_serve));
    }

    /// The admitted ports that a check covers, with their probes: the `named` port, or all ports if
    /// it is `None`.
    pub(super) fn admitted(&self, named: Option<u16>) -> BTreeMap<u16, Option<ProbeSpec>> {
        let with_probe = |(port, admission): (&u16, &Admission)| match admission {
            Admission::Admitted { probe } if named.is_none_or(|named| named == *port) => {
                Some((*port, probe.clone()))
            }
            _ => None,
        };
        let mut admitted: BTreeMap<_, _> = self.targets.iter().filter_map(with_probe).collect();
        // Once a configured port is admitted, ignore the others: a reboot may have moved the
        // service without a drain.
        if admitted.keys().any(|port| self.settings.ports.contains(port)) {
            admitted.retain(|port, _| self.settings.ports.contains(port));
        }
        admitted
    }

    /// Computes and records a check's result. `probed` holds the responder's own probe results.
    /// Admissions may have changed while those probes ran.
    pub(super) fn answer(
        &mut self,
        checker: (Origin, Option<bool>),
        probed: &BTreeMap<u16, Result<(), ProbeFailure>>,
    ) -> bool {
        let now = now();
        let ports = self.admitted(checker.0.port);
        let mut failure = ports.is_empty().then(|| "it is not admitted".to_owned());
        for port in ports.into_keys() {
            let Some(found) = self.failure_of(port, probed.get(&port), now) else {
                self.passing.insert(port);
                continue;
            };
            self.passing.remove(&port);
            if !matches!(found, ProbeFailure::TimedOut(_)) || self.may_remove_slow(&checker.0, now)
            {
                failure.get_or_insert(found.to_string());
            }
        }

        let passes = failure.is_none();
        self.rejections.clear_no_request(checker.0.source);
        self.checkers.record(&self.settings, checker, failure, now);
        passes
    }

    /// Combines the responder's own probe of a port with the agent's.
    fn failure_of(
        &self,
        port: u16,
        own: Option<&Result<(), ProbeFailure>>,
        now: Duration,
    ) -> Option<ProbeFailure> {
        let lifetime =
            self.settings.probe.as_ref().map_or(Duration::ZERO, ProbeSpec::timeout) + FAILURE_GRACE;
        let reported =
            self.failures.get(&port).filter(|(_, at)| now.saturating_sub(*at) < lifetime);
        match (own, reported) {
            (None, _) => Some(ProbeFailure::NotRun("it has not been probed yet".to_owned())),
            (_, Some((why, _))) if !self.timeouts.contains(&port) => {
                Some(ProbeFailure::Failed(why.clone()))
            }
            (Some(Err(failure)), _) => Some(failure.clone()),
            (Some(Ok(())), _) => reported.map(|(why, _)| ProbeFailure::TimedOut(why.clone())),
        }
    }

    /// Whether a time-out fails this check. The fleet must have recorded the host as out, which
    /// takes several failed probes, and another host or instance must be there to take the requests.
    fn may_remove_slow(&self, check: &Origin, now: Duration) -> bool {
        let Some((reported_at, others_serve)) = self.outage else { return false };
        let instance_serves = check.port.is_some()
            && self.admitted(None).keys().any(|port| self.passing.contains(port));
        now.saturating_sub(reported_at) < OUTAGE_TTL && (others_serve || instance_serves)
    }

    pub(super) fn record_rejection(&mut self, rejection: Rejection) {
        self.rejections.record(&self.settings, rejection, now());
    }

    pub(super) fn report(&mut self) -> Report {
        let settings = &self.settings;
        let now = now();
        let progress = |(port, admission): (&u16, &Admission)| {
            (*port, self.checkers.progress(settings, *port, *admission != Admission::Draining, now))
        };
        let warm_up = settings.interval * settings.rise + settings.silence_limit(settings.interval);
        Report {
            pid: std::process::id(),
            listen: self.listen,
            is_new: now.saturating_sub(self.started) < warm_up,
            targets: self.targets.iter().map(progress).collect(),
            coverage: self.checkers.coverage(settings, now),
            rejections: self.rejections.recent(now),
            silences: self.silences.update(settings, &self.checkers.balancers(settings, now), now),
        }
    }

    /// Persists the admissions. A failed write is retried later, so that a full disk cannot block a
    /// healthy service.
    pub(super) fn save(&mut self) {
        self.is_unsaved = self.is_unsaved && self.store(&self.targets).is_err();
    }

    fn store(&self, targets: &Targets) -> io::Result<()> {
        atomicfile::replace(&self.dir.join(TARGETS_FILE), &serde_json::to_vec(targets)?, 0o600)
    }
}
