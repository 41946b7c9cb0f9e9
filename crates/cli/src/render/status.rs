//! The text output of `status`, also used as the live view of a watch.

mod summary;

use std::fmt::Write as _;

use api::{
    actions::Action,
    enum_label,
    v1::{
        Channel, Downtime, JobStatus, MigrationWord, PartState, Rollout, RolloutKind,
        ServiceStatus, StatusResponse,
    },
};
use model::{RolloutId, fleet::UNPROVEN_MIGRATION};

use super::{
    audience::FLEET_NAME,
    database, dates, gates, holds, hosts,
    ids::{short, shortened},
    migrations,
    paint::{Paint, wrap},
    stale, system,
    text::{self, date, join_truncated},
};

/// Maximum number of quarantined releases to list, newest first. Quarantines never expire, so they
/// accumulate.
const MAX_LISTED_QUARANTINES: usize = 3;
/// Maximum number of hosts to list per notice.
const MAX_LISTED_HOSTS: usize = 6;
const MAX_LISTED_DOMAINS: usize = 3;

/// The label of every line that names an action.
pub(super) const NEEDS_ACTION: &str = "needs action:";

/// Options for rendering a status.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RenderOptions {
    pub(crate) paint: Paint,
    /// The width to wrap at, or `None` in a pipe.
    pub(crate) width: Option<usize>,
    /// Show one line per host, even in a large fleet.
    pub(crate) all: bool,
    /// Include details and advice. The live view omits them to fit the screen.
    pub(crate) detailed: bool,
    /// Leave out what is normal, and cut long lists.
    pub(crate) summary: bool,
}

pub(crate) fn status(status: &StatusResponse, options: RenderOptions) -> String {
    let mut text = header(status, options) + &notices(status, options);
    if options.summary {
        let _ = write!(text, "\n{}", summary::services(status, options));
    } else {
        for service in status.with_system() {
            let _ = write!(text, "\n{}", service_section(service, options));
        }
    }
    if status.with_system().next().is_none() {
        text.push_str("no services\n");
    }
    text
}

pub(super) fn header(status: &StatusResponse, options: RenderOptions) -> String {
    let paint = options.paint;
    let fleet = FLEET_NAME.get().map(|name| format!("fleet {}  ", paint.strong(name)));
    let cluster = format!("cluster {}  ", paint.strong(&shortened(&status.cluster)));
    let mut text = if options.summary {
        format!("{}{}\n", fleet.unwrap_or(cluster), summary::verdict(status, options))
    } else {
        let leader = status.leader.as_deref().unwrap_or("no leader");
        let fleet = fleet.unwrap_or_default();
        format!("{fleet}{cluster}leader {leader}  revision {}\n", status.revision)
    };
    text.push_str(&stale::banner(status, paint));
    if let Some(freeze) = &status.freeze {
        let _ = writeln!(
            text,
            "{} {}; to end it: `deployinator thaw`",
            paint.bad("FROZEN"),
            gates::frozen_by(freeze)
        );
    }
    text
}

pub(super) fn notices(status: &StatusResponse, options: RenderOptions) -> String {
    let paint = options.paint;
    let mut text = String::new();
    // A summary says this once for all services.
    let unreachable =
        Action::for_unreachable(&status.unreachable_hosts()).filter(|_| options.summary);
    let oddities = status.oddities().into_iter().map(|oddity| oddity.to_string());
    for action in unreachable.map(|action| action.text).into_iter().chain(oddities) {
        let line = format!("{} {action}", paint.bad(NEEDS_ACTION));
        let _ = writeln!(text, "{}", wrap(&line, options.width, 4));
    }
    for (hosts, description) in [
        (&status.plaintext, "still using plaintext"),
        (&status.other_roles, "with roles that differ from the leader's"),
        (&status.wrong_clocks, "with a wrong clock"),
    ] {
        if !hosts.is_empty() {
            let limit = if options.summary { MAX_LISTED_HOSTS } else { hosts.len() };
            let _ =
                writeln!(text, "{} {description}: {}", hosts.len(), join_truncated(hosts, limit));
        }
    }

    let mut notices: Vec<_> = status.notices.iter().collect();
    notices.sort_by_key(|notice| (!notice.is_alarming(), !notice.needs_action()));
    let more = options.cut(&mut notices, |notice| notice.text.clone());
    for notice in notices {
        let line = format!(
            "{} {}: {}",
            if notice.needs_action() { paint.bad(NEEDS_ACTION) } else { paint.busy("notice:") },
            join_truncated(&notice.hosts, MAX_LISTED_HOSTS),
            shortened(&notice.text)
        );
        let _ = writeln!(text, "{}", wrap(&line, options.width, 4));
    }
    text + &more
}

/// Renders the live view of a watch.
pub(crate) fn live_view(status: &StatusResponse, paint: Paint, width: Option<usize>) -> String {
    let stale = stale::banner_without_advice(status, paint);
    let options = RenderOptions { paint, width, all: false, detailed: false, summary: false };
    status.with_system().fold(stale, |text, service| text + &service_section(service, options))
}

pub(super) fn service_section(service: &ServiceStatus, options: RenderOptions) -> String {
    headline(service, options.paint) + &body(service, options)
}

fn body(service: &ServiceStatus, options: RenderOptions) -> String {
    let mut text = String::new();
    if options.detailed {
        details(service, options, &mut text);
    }
    hosts::lines(service, options, &mut text);
    holds::lines(&service.holds, options, &mut text);
    if options.detailed {
        advice(service, options, &mut text);
    }
    text
}

pub(super) fn advice(service: &ServiceStatus, options: RenderOptions, text: &mut String) {
    let actions = if options.summary { service.own_actions() } else { service.actions() };
    // The host's own line has the cause.
    for action in actions {
        let line = format!("  {} {}", options.paint.bad(NEEDS_ACTION), action.text);
        let _ = writeln!(text, "{}", wrap(&line, options.width, 4));
    }
}

pub(super) fn headline(service: &ServiceStatus, paint: Paint) -> String {
    format!("{}  {}\n", paint.strong(&service.service), describe_state(service, paint))
}

fn describe_state(service: &ServiceStatus, paint: Paint) -> String {
    let (no_release, not_deployed) = if service.is_system() {
        (system::ORIGINAL, "no system release yet")
    } else {
        ("no release", "not deployed yet")
    };
    let completed = service
        .completed
        .as_ref()
        .map_or_else(|| no_release.to_owned(), |release| short(&release.id));
    let alarm = system::capacity_warning(service).map(|alarm| paint.bad(&alarm));
    let Some(active) = &service.active else {
        return match (alarm, &service.completed) {
            (Some(alarm), Some(_)) => format!("{alarm}, on {completed}"),
            (Some(alarm), None) => format!("{alarm}, {not_deployed}"),
            (None, Some(_))
                if !service.capacity().serves()
                    && service.hosts.iter().any(api::v1::HostStatus::is_transferring) =>
            {
                format!("{}, on {completed}", paint.busy("STOPPED for a data transfer"))
            }
            (None, Some(_)) => format!("running {completed}"),
            (None, None) => not_deployed.to_owned(),
        };
    };
    let alarm = alarm.map(|alarm| alarm + "  ").unwrap_or_default();
    let (done, total) = progress(active);
    let phase = paint.busy(&active.state());
    let paused = if active.paused.is_some() { paint.bad(" paused") } else { String::new() };
    let next =
        service.next.as_ref().map(|next| format!("  next {} {}", RolloutId(next.id), next.state()));
    let description = describe_rollout(active, &completed, no_release);
    let next = next.unwrap_or_default();
    format!(
        "{alarm}{} {description}  {phase}{paused}  {done} of {total} hosts{next}",
        RolloutId(active.id)
    )
}

/// Describes a rollout's kind, and its source and target releases.
fn describe_rollout(rollout: &Rollout, completed: &str, no_release: &str) -> String {
    let target =
        rollout.target.as_ref().map_or_else(|| no_release.to_owned(), |release| short(&release.id));
    match rollout.kind() {
        RolloutKind::Rollback => format!("{completed} → {target} (rollback)"),
        RolloutKind::RollbackOf => {
            let aborted = if rollout.aborted { " (aborted)" } else { "" };
            format!("rollback of {}{aborted} to {target}", rollout.watched_id())
        }
        RolloutKind::Restart => match rollout.reboot {
            Some(reboot) if reboot.if_needed => "reboot where needed".to_owned(),
            Some(_) => "reboot".to_owned(),
            None if rollout.changes_secrets => format!("new secrets for {target}"),
            None => format!("restart of {target}"),
        },
        RolloutKind::Unspecified if rollout.kind != 0 => {
            format!("{completed} → {target} ({})", enum_label::<RolloutKind>(rollout.kind))
        }
        RolloutKind::Push | RolloutKind::Unspecified => format!("{completed} → {target}"),
    }
}

pub(super) fn progress(rollout: &Rollout) -> (usize, usize) {
    let counted = rollout.parts.iter().filter(|part| part.state() != PartState::Dropped);
    (counted.clone().filter(|part| part.state() == PartState::Changed).count(), counted.count())
}

fn channel_line(channel: &Channel, options: RenderOptions) -> String {
    let Channel { url, release, refused, trouble, .. } = channel;
    if let Some(why) = trouble {
        return options.paint.bad(&format!("channel {url} cannot be read: {why}"));
    }
    match (refused, release) {
        (Some(why), _) => options.paint.bad(&format!("channel {url}: not pushed: {why}")),
        (None, Some(release)) => format!("channel {url}: {release}"),
        (None, None) => format!("channel {url}: no release yet"),
    }
}

fn stopped_line(service: &ServiceStatus, by: &api::v1::Operator) -> String {
    let hint = service
        .awaits_start()
        .then(|| format!("; to start it: `deployinator start {}`", service.service));
    let has_backups =
        service.database.as_ref().is_some_and(|database| !database.backups.is_empty());
    let caveat = if has_backups && hint.is_some() {
        ", but first record any restore of its database"
    } else {
        ""
    };
    format!("stopped by {}{}{caveat}", text::by(by), hint.unwrap_or_default())
}

fn slots_line(service: &ServiceStatus) -> String {
    let slots = service.slots.clone().unwrap_or_default();
    let holders = match slots.holders.is_empty() {
        true => "free".to_owned(),
        false => format!("held by {}", slots.holders.join(", ")),
    };
    format!("rollout slots: {} ({holders})", slots.limit)
}

fn downtime_line(downtime: Downtime) -> &'static str {
    match (downtime.stopped, downtime.irreversible) {
        (false, _) => "downtime: all hosts stop before the migration",
        (true, false) => "downtime: hosts were stopped for the migration",
        (true, true) => {
            "downtime: hosts were stopped for the migration; there is no automatic rollback"
        }
    }
}

/// A long list is cut to the jobs that matter most, so that it does not bury the other lines.
fn job_list(service: &ServiceStatus, options: RenderOptions) -> Vec<String> {
    const SHOWN: usize = 10;

    let mut jobs: Vec<_> = service.jobs.iter().collect();
    if options.summary {
        jobs.retain(|job| job.has_problem() || job.blocked_by.is_some());
    }
    let mut summary = None;
    if jobs.len() > SHOWN && !options.all {
        jobs.sort_by_key(|job| (!job.has_problem(), job.lock.is_none(), job.notes().count() == 0));
        let hidden = jobs.split_off(SHOWN);
        let problems = hidden.iter().filter(|job| job.has_problem()).count();
        summary = Some(format!(
            "jobs: {} more, {problems} with a problem; --all lists them",
            hidden.len()
        ));
    }
    jobs.into_iter().flat_map(|job| job_lines(service, job, options.paint)).chain(summary).collect()
}

fn job_lines(service: &ServiceStatus, job: &JobStatus, paint: Paint) -> Vec<String> {
    let last = match &job.last {
        Some(last) if last.is_failure() => paint.bad(&format!("last run {last}")),
        Some(last) => format!("last run {last}"),
        None => "no result yet".to_owned(),
    };
    let hint = job.last.as_ref().and_then(|last| last.output_hint(service));
    let facts = [job.timing(), last].into_iter().chain(hint).chain(job.notes());
    // Each line names its job, because `status --follow` prints only the lines that change.
    facts.map(|fact| format!("job {}: {fact}", job.job)).collect()
}

fn detail_line(line: &str, options: RenderOptions) -> String {
    format!("{}\n", wrap(&format!("  {}", shortened(line)), options.width, 6))
}

/// The lines about the active rollout that all services of its push share.
fn push_lines(service: &ServiceStatus, options: RenderOptions) -> String {
    let Some(active) = &service.active else { return String::new() };
    let paint = options.paint;
    let by = active.by.as_ref().map(text::by).unwrap_or_default();
    let by = if by.is_empty() { by } else { format!(", by {by}") };
    let mut lines = vec![paint.faint(&format!("since {} UTC{by}", date(active.began_ms)))];
    lines.extend(active.provenance.iter().map(|it| paint.faint(&format!("from {it}"))));
    if !active.joint.is_empty() {
        lines.push(format!("joint push, in this order: {}", active.joint.join(", ")));
    }
    lines.extend(active.downtime.map(|it| paint.busy(downtime_line(it))));
    lines.iter().map(|line| detail_line(line, options)).collect()
}

pub(super) fn details(service: &ServiceStatus, options: RenderOptions, text: &mut String) {
    let paint = options.paint;
    text.push_str(&push_lines(service, options));
    let mut line = |line: &str| text.push_str(&detail_line(line, options));
    if !service.domains.is_empty() && !options.summary {
        let limit = if options.all { service.domains.len() } else { MAX_LISTED_DOMAINS };
        line(&format!("domains: {}", join_truncated(&service.domains, limit)));
    }
    if let (Some(release), Some(commit)) = (&service.completed, service.commit()) {
        // While hosts may run different releases, name the release that the commit belongs to.
        if service.active.is_some() || service.mixed {
            line(&format!("commit of {}: {commit}", release.id));
        } else if !options.summary {
            line(&format!("commit: {commit}"));
        }
    }
    match &service.probation {
        Some(probation) if probation.has_failed() => line(&paint.bad(&probation.summary())),
        Some(probation) if !options.summary => line(&probation.summary()),
        _ => (),
    }
    if let Some(by) = service.stopped.as_ref().filter(|_| !service.hosts.is_empty()) {
        line(&stopped_line(service, by));
    }
    if !options.summary {
        line(&slots_line(service));
    }
    if !options.summary || service.active.is_some() {
        gates::lines(service, paint).iter().for_each(|gate| line(gate));
    }
    let facts =
        if options.summary { database::pending_contracts } else { database::database_lines };
    service.database.iter().flat_map(facts).for_each(|fact| line(&fact));
    job_list(service, options).iter().for_each(|fact| line(fact));
    // Hide failures that predate the last successful push.
    let (old, mut quarantine): (Vec<_>, Vec<_>) =
        service.quarantine.iter().partition(|entry| service.is_outdated(entry));
    for migration in &service.migrations {
        match migration.state_kind() {
            MigrationWord::Failed if old.iter().any(|entry| entry.release == migration.release) => {
            }
            // Omit migrations whose result was lost with the Raft log. There can be dozens, and a
            // hold names any that blocks a rollout.
            MigrationWord::Unknown
                if migration.state.as_ref().is_some_and(|it| it.reason == UNPROVEN_MIGRATION) => {}
            MigrationWord::Succeeded | MigrationWord::NotNeeded | MigrationWord::Never => (),
            MigrationWord::Failed | MigrationWord::Unknown => {
                line(&paint.bad(&migrations::migration_line(migration)));
            }
            MigrationWord::Running | MigrationWord::Unspecified => {
                line(&paint.busy(&migrations::migration_line(migration)));
            }
        }
    }
    quarantine.sort_by_key(|entry| std::cmp::Reverse((entry.at_ms, entry.rollout)));
    for entry in quarantine.iter().take(MAX_LISTED_QUARANTINES) {
        let rollout = entry.rollout.map(|id| RolloutId(id).to_string());
        let day = entry.at_ms.map(dates::day).filter(|day| *day != dates::day(dates::now_ms()));
        let origin = rollout.into_iter().chain(day).collect::<Vec<_>>().join(", ");
        let origin = if origin.is_empty() { origin } else { format!(" ({origin})") };
        line(&format!("{} {}: {}{origin}", paint.bad("quarantined"), entry.release, entry.reason));
    }
    let more =
        service.quarantine.len().saturating_sub(quarantine.len().min(MAX_LISTED_QUARANTINES));
    if more > 0 && !quarantine.is_empty() {
        line(&format!(
            "and {more} more: `deployinator quarantine list --service {}`",
            service.service
        ));
    }
    if let Some(channel) = &service.channel
        && (!options.summary || channel.trouble.is_some() || channel.refused.is_some())
    {
        line(&channel_line(channel, options));
    }
    // Without a rollout, an action says this.
    if service.mixed && service.active.is_some() {
        line(&paint.busy("hosts run different releases"));
    }
}
