//! Renders a service's hosts, one per line. In a large fleet, hosts in the same state share a line.

use std::fmt::Write as _;

use api::{
    enum_label,
    v1::{
        Availability, Change, HostFailure, HostPhase, HostStatus, Operator, PartState, Rollout,
        RolloutWord, ServiceStatus, Staging,
    },
};
use model::termination::Initiator;

use super::{
    health,
    ids::{short, shortened},
    paint::{Paint, columns, has_command, pad, wrap},
    status::RenderOptions,
    system,
    text::{failed, join_truncated, seconds},
};

/// The phases shown in a host's progress indicator.
const STEPS: [HostPhase; 6] = [
    HostPhase::Draining,
    HostPhase::Stopping,
    HostPhase::Starting,
    HostPhase::Probing,
    HostPhase::Joining,
    HostPhase::Soaking,
];

/// Hosts are grouped if a service has more than this many.
const GROUP_ABOVE: usize = 12;
const MIN_GROUP_SIZE: usize = 3;
/// Maximum number of hosts to list per group.
const MAX_LISTED_HOSTS: usize = 4;

/// The output line of a host or a group of hosts.
struct Line<'a> {
    hosts: Vec<&'a HostStatus>,
    name: String,
    text: String,
}

pub(super) fn lines(service: &ServiceStatus, options: RenderOptions, text: &mut String) {
    let mut lines = grouped_lines(service, options);
    let more = options.cut(&mut lines, |line| {
        let host = line.hosts[0];
        let failure = host.last_failure.as_ref().map_or("", |it| &it.reason);
        format!("{} {failure}", host_line(host, service, Paint { colored: false }))
    });
    let width = lines.iter().map(|line| columns(&line.name)).max().unwrap_or(0);
    for line in &lines {
        let rendered = shortened(&format!("  {}  {}", pad(&line.name, width), line.text));
        // A watch truncates each host to one line instead of wrapping it.
        let _ = writeln!(
            text,
            "{}",
            wrap(
                rendered.trim_end(),
                options.width.filter(|_| options.detailed || has_command(&rendered)),
                width + 13
            )
        );
        if !options.detailed {
            continue;
        }
        let all = options.all || (!options.summary && service.hosts.len() <= GROUP_ABOVE);
        let health = match line.hosts[..] {
            [host] => health::line(host, all, options.paint),
            _ => None,
        };
        let memory = highest_memory(&line.hosts, options.paint).filter(|_| !options.summary);
        if let Some(health) = health.or(memory) {
            let _ = writeln!(text, "{}", wrap(&format!("    {health}"), options.width, 6));
        }
        let [host] = line.hosts[..] else { continue };
        if let Some(failure) = &host.last_failure {
            let _ = writeln!(
                text,
                "{}",
                wrap(&describe_failure(service, failure, options.paint), options.width, 6)
            );
        }
    }
    text.push_str(&more);
}

/// Whether other lines say all there is to say about this host.
fn is_ordinary(host: &HostStatus, service: &ServiceStatus) -> bool {
    let is_idle_and_silent =
        host.change.is_none() && host.is_included() && host.silent_ms.is_some();
    if is_idle_and_silent && service.unreachable_hosts().contains(&host.host.as_str()) {
        return true;
    }

    let is_rolling = service.active.as_ref().is_some_and(|it| it.waves > 0 || service.is_system());
    let has_news = !host.trouble.is_empty()
        || host.stage_trouble.is_some()
        || host.staging.is_some()
        || host.silent_ms.is_some()
        || host.last_failure.is_some()
        || host.parked.is_some()
        || host.excluded.is_some();
    if has_news || is_rolling || service.mixed {
        return false;
    }
    if host.change.is_some() {
        return service.stopped.is_some() && is_parked(host);
    }
    if let Some(system) = &host.system {
        return !system.damaged && !system.drifted && host.waits_for.is_empty();
    }

    match (&host.current, &service.completed) {
        _ if host.stands_by => true,
        (Some(current), Some(completed)) => {
            current.id == completed.id
                && host.availability() == Availability::In
                && host.health.as_ref().is_none_or(health::is_healthy)
        }
        (current, completed) => current.is_none() && completed.is_none(),
    }
}

fn highest_memory(hosts: &[&HostStatus], paint: Paint) -> Option<String> {
    let highest = hosts.iter().max_by_key(|host| host.health.as_ref()?.memory_bytes)?;
    let memory = highest.memory()?;
    Some(paint.faint(&match hosts {
        [_] => format!("memory {memory}"),
        _ => format!("memory up to {memory}, on {}", highest.host),
    }))
}

/// Groups idle hosts in the same state, so that they do not push the changing hosts off the screen.
fn grouped_lines(service: &ServiceStatus, options: RenderOptions) -> Vec<Line<'_>> {
    let mut lines: Vec<Line<'_>> = Vec::new();
    let should_group = !options.all && service.hosts.len() > GROUP_ABOVE;
    let is_quiet = |host: &HostStatus| {
        let is_plain =
            host.last_failure.is_none() && health::line(host, false, options.paint).is_none();
        host.change.is_none() && (is_plain || !options.detailed)
    };
    for host in service.hosts.iter().filter(|it| !options.summary || !is_ordinary(it, service)) {
        let text = host_line(host, service, options.paint);
        let alike = lines.iter_mut().find(|line| {
            should_group && line.text == text && is_quiet(host) && is_quiet(line.hosts[0])
        });
        match alike {
            Some(line) => line.hosts.push(host),
            None => lines.push(Line { hosts: vec![host], name: host.host.clone(), text }),
        }
    }
    let mut rendered = Vec::new();
    for mut line in lines {
        if line.hosts.len() < MIN_GROUP_SIZE {
            let text = line.text;
            let single_line = |host| Line {
                hosts: vec![host],
                name: host.host.clone(),
                text: format!("{text}{}", staging_progress(&[host], options.paint)),
            };
            rendered.extend(line.hosts.into_iter().map(single_line));
            continue;
        }
        line.name = format!("{} hosts", line.hosts.len());
        let names: Vec<&str> = line.hosts.iter().map(|host| host.host.as_str()).collect();
        let names = options.paint.faint(&join_truncated(&names, MAX_LISTED_HOSTS));
        line.text =
            format!("{}{}  {names}", line.text, staging_progress(&line.hosts, options.paint));
        rendered.push(line);
    }
    rendered
}

/// A host's line, without its name.
pub(super) fn host_line(host: &HostStatus, service: &ServiceStatus, paint: Paint) -> String {
    let no_release = if service.is_system() { system::ORIGINAL } else { "-" };
    let release =
        host.current.as_ref().map_or_else(|| no_release.to_owned(), |release| short(&release.id));
    let mut parts = vec![pad(&availability(host, paint), 7), pad(&release, 12)];
    parts.extend(activity(host, service.active.as_ref(), paint));
    let other = host.health.as_ref().and_then(|health| health.other.as_ref());
    parts.extend(other.map(|other| {
        paint.faint(&format!("also runs {} ({})", short(&other.release), other.step))
    }));
    parts.extend(
        host.silent_ms.map(|silent| paint.bad(&format!("unreachable for {}", seconds(silent)))),
    );
    // The count of signatures is printed once, below the hosts.
    let is_unsigned = service
        .holds
        .iter()
        .any(|hold| hold.name == "unsigned" && hold.host.as_ref() == Some(&host.host));
    let counts_signatures = |text: &str| is_unsigned && api::sentences::counts_signatures(text);
    if let Some(trouble) = &host.stage_trouble {
        let why = if counts_signatures(trouble) { "unsigned" } else { trouble };
        parts.push(paint.bad(&format!("not staged: {why}")));
    }
    let repeats_silence = host.silent_ms.is_some() && host.trouble == "silent";
    if !host.trouble.is_empty() && !counts_signatures(&host.trouble) && !repeats_silence {
        parts.push(paint.bad(&host.trouble));
    } else if !host.waits_for.is_empty() && !is_parked(host) {
        parts.push(paint.faint(&format!("waiting for {}", host.waits_for)));
    }
    parts.join("  ").trim_end().to_owned()
}

pub(super) fn availability(host: &HostStatus, paint: Paint) -> String {
    if let Some(state) = system::state(host, paint) {
        return state;
    }
    if host.stands_by && host.availability() != Availability::In {
        return paint.faint("standby");
    }
    if host.is_recovering() {
        return paint.busy("recovering");
    }
    if host.is_crash_looping() {
        return paint.bad("crash loop");
    }
    let label = enum_label::<Availability>(host.availability);
    if host.availability() == Availability::In { paint.good(&label) } else { paint.bad(&label) }
}

/// The hosts' combined progress, such as "staging 12 of 40 paths, 80.0 of 200.0 MB". Omits unknown
/// totals.
fn staging_progress(hosts: &[&HostStatus], paint: Paint) -> String {
    let staging: Vec<&Staging> = hosts.iter().filter_map(|host| host.staging.as_ref()).collect();
    if staging.is_empty() {
        return String::new();
    }
    let sum =
        |field: fn(&Staging) -> u64| staging.iter().map(|staging| field(staging)).sum::<u64>();
    let paths_done = sum(|it| it.paths_done);
    let paths = sum(|it| it.paths);
    let bytes_done = sum(|it| it.bytes_done);
    let bytes = sum(|it| it.bytes);
    let paths = (paths != 0).then(|| format!("{paths_done} of {paths} paths"));
    let bytes = (bytes != 0).then(|| {
        let megabytes = |bytes: u64| bytes as f64 / 1e6;
        format!("{:.1} of {:.1} MB", megabytes(bytes_done), megabytes(bytes))
    });
    let rendered: Vec<String> = paths.into_iter().chain(bytes).collect();
    format!("  {}", paint.busy(format!("staging {}", rendered.join(", ")).trim_end()))
}

fn is_parked(host: &HostStatus) -> bool {
    host.phase() == Some(HostPhase::Parked)
}

/// Describes the host's current activity, or the reason why it is idle.
fn activity(host: &HostStatus, active: Option<&Rollout>, paint: Paint) -> Option<String> {
    let target = active.and_then(|active| active.target.as_ref()).map(|target| &*target.id);
    let is_reboot = active.is_some_and(|active| active.reboot.is_some());
    if let Some(by) =
        host.excluded.as_ref().filter(|by| Initiator::from_name(&by.attribution()).is_some())
    {
        return Some(paint.busy(&attributed("taken out of service", by)));
    }
    if let Some(by) = &host.excluded {
        let undo_hint = format!("to undo: `deployinator hosts include {}`", host.host);
        return Some(format!("{}; {undo_hint}", paint.busy(&attributed("excluded", by))));
    }
    let current = host.current.as_ref().map(|release| &*release.id);
    let text = match &host.change {
        Some(change) if change.phase() == HostPhase::Parked && host.parked.is_none() => {
            format!("{} {}", paint.busy("stopped"), since(change))
        }
        Some(change) if change.phase() == HostPhase::Parked && host.is_transferring() => {
            format!("{} {}", paint.busy("stopped for a data transfer"), since(change))
        }
        Some(change) if change.phase() == HostPhase::Parked => {
            let by = host.parked.clone().unwrap_or_default();
            let undo_hint = format!("to undo: `deployinator hosts admit {}`", host.host);
            format!("{}, {}; {undo_hint}", paint.busy(&attributed("drained", &by)), since(change))
        }
        Some(change) if change.for_system => paint.busy(&system::step(host)),
        Some(change) => describe_change(change, host.system.is_some(), is_reboot, paint),
        None if host.system.as_ref().is_some_and(|it| it.unnamed) => {
            paint.faint("not in the index, left unchanged")
        }
        None if host.parked.is_some() => {
            let by = host.parked.clone().unwrap_or_default();
            paint.busy(&attributed("drain requested", &by))
        }
        None if host.part() == PartState::Failed => paint.bad("failed"),
        None if is_reboot && host.part() == PartState::Changed => paint.good("done"),
        None if (is_reboot || target.is_some()) && host.part() == PartState::Pending => {
            paint.faint("waiting for its turn")
        }
        None if target.is_some() && target == current => paint.good("done"),
        None => return None,
    };
    Some(text)
}

fn attributed(action: &str, by: &Operator) -> String {
    format!("{action} by {}", super::text::by(by))
}

fn since(change: &Change) -> String {
    if change.since_ms == 0 {
        "just now".to_owned()
    } else {
        format!("for {}", seconds(change.since_ms))
    }
}

fn describe_change(change: &Change, is_system: bool, is_reboot: bool, paint: Paint) -> String {
    let to = match &change.to {
        _ if is_reboot => "reboot".to_owned(),
        Some(release) => short(&release.id),
        None if is_system => system::ORIGINAL.to_owned(),
        None => "no release".to_owned(),
    };
    let steps = if is_system {
        &system::STEPS[..]
    } else if change.beside {
        &STEPS[2..]
    } else {
        &STEPS[..]
    };
    let at = steps.iter().position(|step| *step == change.phase());
    let mark = |at: usize, step: usize| match step.cmp(&at) {
        std::cmp::Ordering::Less => '●',
        std::cmp::Ordering::Equal => '◐',
        std::cmp::Ordering::Greater => '○',
    };
    let marks = at
        .map(|at| format!(" {}", (0..steps.len()).map(|step| mark(at, step)).collect::<String>()));
    let phase = system::phase(change.phase, is_system);
    let phase = match change.phase() {
        HostPhase::Reverting | HostPhase::Stuck | HostPhase::Aborting => paint.bad(&phase),
        _ => paint.busy(&phase),
    };
    let since =
        if change.since_ms == 0 { String::new() } else { format!(" {}", seconds(change.since_ms)) };
    format!("→ {to}{} {phase}{since}", marks.unwrap_or_default())
}

/// Includes the output tail if the rollout is halted or targets the failed release. Otherwise
/// returns one line.
fn describe_failure(service: &ServiceStatus, failure: &HostFailure, paint: Paint) -> String {
    let active = service.active.as_ref();
    let target = active.and_then(|active| active.target.as_ref()).map(|target| &target.id);
    let halted = active.is_some_and(|active| active.phase_kind() == RolloutWord::Halted);
    if halted || (failure.release.is_some() && failure.release.as_ref() == target) {
        return format!("  {}", failed(failure, service.is_system(), paint));
    }
    let release = failure.release.as_deref().map_or_else(|| "a release".to_owned(), short);
    let phase = system::phase(failure.phase, service.is_system());
    let reason = &failure.reason;
    paint.faint(&format!("    {release} failed here earlier, while {phase}: {reason}"))
}

#[cfg(test)]
mod tests;
