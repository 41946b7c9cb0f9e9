//! Reads facts that arrive only as sentences. Released agents send these, so their wording is fixed.
//!
//! No other module of a client may match a message's text.

use model::{definition::NewKey, fleet::JobWait};

use crate::{
    FailureKind, Stale,
    advice::{Advice, Command, Part},
    format::GUTTER,
    refusal::{NO_MAJORITY, NO_QUORUM},
    v1::{Channel, Health, Hold, Notice, RevertPlan, StatusResponse},
};

/// The start of each single step, and the option of `recover` that takes its hosts.
const RECOVERY_STEPS: [(&str, &str); 5] = [
    ("hosts remove", "--lost"),
    ("cluster recover --lost", "--lost"),
    ("cluster bootstrap --without", "--lost"),
    ("cluster choose --host", "--keep"),
    ("cluster choose --log", "--keep-log"),
];

/// Finds the commands in backquotes. A program's output stays text. The message must not be wrapped
/// yet, because a command's meaning can depend on its line.
#[must_use]
pub fn advice(message: &str) -> Advice {
    // The hint for an outdated voter names the log to discard, but `recover` takes the other.
    let host_after = |start: &str| message.split_once(start)?.1.split([' ', '`']).next();
    let logs = host_after(" cluster recover --lost ").zip(host_after("`--lost "));

    let mut parts = Vec::new();
    for line in message.split_inclusive('\n') {
        let (ours, output) = line.split_at(line.find(GUTTER).unwrap_or(line.len()));
        let mut pieces = ours.split('`');
        let mut before = pieces.next().unwrap_or_default();
        parts.push(Part::Text(before.into()));
        for piece in pieces {
            parts.push(Part::Text("`".into()));
            parts.push(match (piece.strip_prefix("deployinator "), logs) {
                (Some(step), Some((_, ahead))) if step.starts_with("cluster recover --lost ") => {
                    Part::Command(Command::RecoveryStep {
                        step: step.into(),
                        recover: format!("--keep {ahead}"),
                    })
                }
                (Some(arguments), _) => Part::Command(command(arguments, before)),
                (None, Some((voter, ahead))) if piece.strip_prefix("--lost ") == Some(ahead) => {
                    Part::OtherLog { discarded: ahead.into(), kept: voter.into() }
                }
                (None, _) => Part::Text(piece.into()),
            });
            before = piece;
        }
        parts.push(Part::Text(output.into()));
    }
    Advice(parts)
}

fn command(arguments: &str, text_before: &str) -> Command {
    // `--lost` is only for a dead host, but `hosts remove` also has other uses. Released agents
    // and `RemoveHost::when_gone` mark a dead one with this word.
    let may_be_alive =
        arguments.starts_with("hosts remove") && !text_before.contains("permanently");
    if let Some((step, rest)) = arguments.split_once(" --reason WHY").filter(|_| !may_be_alive) {
        for (start, option) in RECOVERY_STEPS {
            if let Some(hosts) = step.strip_prefix(start) {
                return Command::RecoveryStep {
                    step: arguments.into(),
                    recover: format!("{option}{hosts}{rest}"),
                };
            }
        }
    }

    match arguments.splitn(3, ' ').collect::<Vec<_>>()[..] {
        ["ca", "new", ..] | ["fleets" | "--fleet" | "--agent" | "--tls", ..] => {
            Command::Local(arguments.into())
        }
        ["rollback", ..] => rollback(arguments),
        ["history", service] => Command::History { service: service.into() },
        _ => Command::Other(without_aliases(arguments)),
    }
}

fn rollback(arguments: &str) -> Command {
    let mut words = arguments.split(' ').skip(1).peekable();
    let mut services = Vec::from_iter(words.next_if(|it| !it.starts_with("--")).map(str::to_owned));
    let mut options = String::new();
    while let Some(word) = words.next() {
        match word {
            "--service" => services.extend(words.next().map(str::to_owned)),
            _ => options.extend([" ", word]),
        }
    }
    Command::Rollback { arguments: arguments.into(), services, options }
}

/// Agents suggest the names that every command line has.
#[must_use]
pub fn without_aliases(command: &str) -> String {
    command.replace("quarantine release ", "quarantine lift ")
}

pub(crate) fn refusal_kind(reason: &str) -> FailureKind {
    let unknown =
        reason.split_once("no host declares service ").and_then(|it| it.1.split_once(';'));
    if let Some((name, _)) = unknown {
        FailureKind::UnknownService(name.into())
    } else if reason.contains("the job is still running") {
        FailureKind::JobRunning
    } else if reason.contains(&JobWait::NoHost.to_string()) {
        FailureKind::NoJobHost
    } else {
        FailureKind::Other
    }
}

/// Whether an older agent has refused a manifest for this key.
#[must_use]
pub fn refuses_key(message: &str, key: NewKey) -> bool {
    let separator = if key.name() == key.path { ' ' } else { '.' };
    message.contains("deployinator.toml")
        && message.contains(&format!("{separator}{}: unknown key", key.name()))
}

#[must_use]
pub fn counts_signatures(trouble: &str) -> bool {
    trouble.contains("too few signatures")
}

/// Whether a plain rollback does more than cancel a blocked rollout.
#[must_use]
pub fn also_rolls_back(plan: &RevertPlan) -> bool {
    plan.warnings.iter().any(|it| it.starts_with(RevertPlan::ALSO_ROLLS_BACK))
}

pub(crate) fn ends_with_an_admit(hold: &Hold) -> bool {
    hold.ends_when.contains("hosts admit")
}

/// A target's health in its balancer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BalancerState {
    /// There is no balancer, or it has not answered yet.
    Unknown,
    InService,
    Initial,
    Unhealthy,
    Absent,
    /// The target is draining or unused.
    Other,
}

impl Health {
    pub(crate) fn balancer_state(&self) -> BalancerState {
        match self.standing() {
            "" => BalancerState::Unknown,
            "in service" => BalancerState::InService,
            "initial" => BalancerState::Initial,
            "absent" => BalancerState::Absent,
            text if text.starts_with("unhealthy") => BalancerState::Unhealthy,
            _ => BalancerState::Other,
        }
    }
}

/// Rewords an event for people. JSON keeps the agent's text.
#[must_use]
pub fn in_plain_words(text: &str) -> String {
    if let Some(rest) = text.strip_prefix("slot of ") {
        return format!("upgrade lock of {rest}");
    }
    // That a host has its turn shows in its first step.
    text.trim_start_matches("granted → ").replace("failed while granted", "failed while preparing")
}

/// Whether a refusal with exit code 69 is due to a missing leader. Released agents say so only in
/// its text.
pub(crate) fn is_leaderless(reason: &str) -> bool {
    reason.contains(NO_QUORUM) || reason.contains(NO_MAJORITY)
}

pub(crate) fn lacks_majority(reason: &str) -> bool {
    reason.starts_with(NO_MAJORITY)
}

/// An old agent takes a release's id for a path, and begins its error with it.
#[must_use]
pub fn refuses_id(reason: &str, id: &str) -> bool {
    reason.starts_with(&format!("{id}: "))
}

/// The prefixes must not change: notices are passed on as plain text, also between versions.
impl Notice {
    /// The prefix of a host's notice about a full disk.
    pub const FULL_DISK: &str = "has a full disk";
    /// The prefix of a host's notice about persistent folders whose disk is no longer mounted.
    pub const MISSING_DISK: &str = "lacks a disk";
    /// The prefix of a notice about a quarantined or unrecorded release.
    pub const WRONG_RELEASE: &str = "serves a wrong release";
    /// The prefix of a notice about a reachable voter or learner whose log stays behind.
    pub const LAGGING: &str = "stays behind the cluster's log";
    /// The prefix of a notice about a host that is back after `recover --lost`.
    pub const RETURNED: &str = "was removed as lost, but is running";
    /// The prefix of a notice about a site whose front hosts forward to no running host.
    pub const NO_VISITORS: &str = "gets no visitors";
    /// The prefix of a notice about a host that has missed a change of roles or directives.
    pub const OLD_SETTINGS: &str = "has outdated roles or sites";
    /// The prefix of a notice about a data host whose disk is from before a migration.
    pub const UNMIGRATED: &str = "has data from before a migration";
    /// The prefix of a notice about a balancer that keeps answering with a permanent error.
    pub const REFUSED: &str = "is refused by the balancer";
    /// The prefix of a notice about a certificate that is about to expire, or has expired.
    pub const RENEWAL_DUE: &str = "needs a renewal now";
    /// The prefix of a notice about a front host with an expired certificate of a site.
    pub const SITE_EXPIRED: &str = "turns visitors away";
    /// The prefix of a notice about a front host that has never had a certificate for a domain.
    pub const NO_CERTIFICATE: &str = "has no certificate for";
    /// The prefix of a notice about a host that began a cluster after the loss of all other hosts.
    pub const EMPTY_CLUSTER: &str = "has started an empty cluster";
    /// The prefix of a notice about a host whose termination will lose data.
    pub const LAST_COPY: &str = "is being terminated, and has the last copy";
    /// The prefix of a notice about a host whose problems a new leader cannot know yet.
    pub const UNREPORTED: &str = "has not reported to the new leader yet";

    /// Whether this notice makes `status --check` fail.
    #[must_use]
    pub fn is_alarming(&self) -> bool {
        let prefixes = [
            Self::FULL_DISK,
            Self::MISSING_DISK,
            Self::WRONG_RELEASE,
            Self::LAGGING,
            Self::RETURNED,
            Self::NO_VISITORS,
            Self::OLD_SETTINGS,
            Self::UNMIGRATED,
            Self::REFUSED,
            Self::RENEWAL_DUE,
            Self::SITE_EXPIRED,
            Self::NO_CERTIFICATE,
            Self::EMPTY_CLUSTER,
            Self::LAST_COPY,
            Self::UNREPORTED,
        ];
        prefixes.iter().any(|prefix| self.text.starts_with(prefix))
    }

    /// Whether this notice names an action. Each alarming one does.
    #[must_use]
    pub fn needs_action(&self) -> bool {
        let signs = ["`deployinator", " sends no health checks to ", "upgrade all agents"];
        self.is_alarming() || signs.iter().any(|sign| self.text.contains(sign))
    }
}

impl StatusResponse {
    /// The hosts that have a notice with this prefix.
    pub fn hosts_with_notice<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a String> {
        let notices = self.notices.iter().filter(move |it| it.text.starts_with(prefix));
        notices.flat_map(|notice| &notice.hosts)
    }
}

impl Stale {
    /// Starts the reason, which ends with the name of the host that is ahead. Clients of other
    /// versions rely on both.
    const OUTDATED: &str = "the only voter has stopped leading";

    /// Starts the reason if a majority responds. Clients of other versions rely on it.
    const ELECTION: &str = "no leader is known; an election may be in progress";

    /// Start the reason after an expiry. Clients of other versions rely on them.
    pub const CERTIFICATE_EXPIRED: &str = "no leader answers, because a certificate has expired";
    pub const CA_EXPIRED: &str = "no leader answers, because the CA has expired";

    /// The way out, if an expiry is the reason.
    #[must_use]
    pub fn renewal_hint(&self) -> Option<&'static str> {
        if self.reason.starts_with(Self::CA_EXPIRED) {
            return Some(crate::REPLACE_CA_HINT);
        }
        self.reason.starts_with(Self::CERTIFICATE_EXPIRED).then_some(crate::RENEW_HOST_HINT)
    }

    /// There is no leader, and these of the cluster's `voters` do not respond.
    #[must_use]
    pub fn without_leader(missing: Vec<String>, voters: usize) -> Self {
        let names = missing.join(", ");
        let reason = match missing.len() {
            0 => Self::ELECTION.to_owned(),
            count if 2 * count < voters => format!("{}; no answer from {names}", Self::ELECTION),
            _ => format!("no leader answers; no answer from {names}"),
        };
        Self { reason, missing }
    }

    /// Whether enough voters respond to elect a leader.
    #[must_use]
    pub fn is_election(&self) -> bool {
        self.reason.starts_with(Self::ELECTION)
    }

    /// The only voter lacks entries that the host `ahead` reports.
    #[must_use]
    pub fn outdated_voter(voter: &str, ahead: &str) -> Self {
        let reason =
            format!("{}: the log of {voter} lacks changes reported by {ahead}", Self::OUTDATED);
        Self { reason, missing: vec![voter.to_owned()] }
    }

    /// The host that is ahead of an [outdated voter](Self::outdated_voter).
    #[must_use]
    pub fn host_ahead(&self) -> Option<&str> {
        self.reason.strip_prefix(Self::OUTDATED)?.rsplit(' ').next()
    }
}

impl Channel {
    /// The text in `refused` that marks a running download. It must not change, because the Raft
    /// log stores only the text.
    pub const FETCHING: &str = "is being fetched and will be pushed afterwards";
    /// The text in `refused` that marks a failed lookup, which will be retried. It must not change
    /// either.
    pub const LOOKUP_FAILED: &str = "cannot be looked up now";
    /// The text in `refused` that marks a rollback in progress. It must not change either.
    const ROLLING_BACK: &str = "is a rollback, which this request may not interrupt";

    /// Whether the fleet has refused the release for a conflict that may need an operator, such as
    /// a due contract. The leader retries such a release without limit.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.release.is_some()
            && self.refused.as_ref().is_some_and(|why| !why.contains(Self::ROLLING_BACK))
    }

    /// Whether `refused` is only a delay. Unlike the field `delayed`, this also works with agents
    /// before 0.4.0.
    #[must_use]
    pub fn is_delayed(&self) -> bool {
        self.delayed.unwrap_or_else(|| {
            [Self::FETCHING, Self::LOOKUP_FAILED].iter().any(|text| self.refused().contains(text))
        })
    }
}
