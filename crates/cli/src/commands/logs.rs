//! `logs`: prints or follows the output of a service and its migrations.

use std::{
    collections::BTreeSet,
    io::IsTerminal as _,
    time::{Duration, UNIX_EPOCH},
};

use api::{
    Exit, Step,
    v1::{LogHost, LogStream, LogsRequest, logs_response::Item},
};
use model::ServiceName;

use super::{Context, shared::lookup};
use crate::{args::Logs, failure::Failure, render};

/// Lines per host without `--tail`.
const DEFAULT_TAIL: u32 = 100;
/// How long to keep following after `--until`, for hosts whose clocks are slightly behind.
const UNTIL_GRACE: Duration = Duration::from_secs(1);

pub(super) async fn run(context: &mut Context, args: Logs) -> Result<u8, Failure> {
    if let Some((since, until)) = args.since.zip(args.until).filter(|(since, until)| until < since) {
        let (since, until) = (render::timestamp(since), render::timestamp(until));
        let text = format!("--since ({since}) is later than --until ({until})");
        let next = "swap them; durations count back from now, as in --since 2h --until 1h";
        return Err(Failure::new(Exit::Usage, text, Some(next)));
    }
    let filters_by_time = args.since.or(args.until).is_some();
    // Scripts rely on the columns and the order of piped lines, so these change only on request.
    let is_terminal = std::io::stdout().is_terminal();
    if args.timestamps || (!args.no_timestamps && is_terminal) {
        context.printer.show_log_times();
    }
    let service = context.service(args.service_arg.name()).await?;
    let release = match args.release {
        Some(typed) => Some(resolve_release(context, &service, typed).await),
        None => None,
    };
    let stream = if args.migration { LogStream::Migrate } else { LogStream::Unspecified };
    let mut request = LogsRequest {
        service: service.to_string(),
        hosts: args.hosts.into_iter().map(Into::into).collect(),
        release,
        attempt: args.attempt,
        stream: stream.into(),
        tail_lines: args.tail.unwrap_or(DEFAULT_TAIL),
        follow: args.follow,
        after: Vec::new(),
        since_ms: args.since,
        until_ms: args.until,
        whole_range: args.since.is_some() && args.tail.is_none(),
        merge_by_time: is_terminal || args.timestamps || filters_by_time,
    };
    let mut session = Session {
        service,
        filters_by_time,
        found: false,
        unreachable: BTreeSet::new(),
        unfiltered: BTreeSet::new(),
    };
    let time_left = args.until.map_or(Some(Duration::MAX), |until| {
        (Duration::from_millis(until) + UNTIL_GRACE).checked_sub(UNIX_EPOCH.elapsed().unwrap_or_default())
    });
    if let Some(time_left) = time_left.filter(|_| args.follow) {
        let mut logs = context.client.logs(request);
        if let Ok(ended) = tokio::time::timeout(time_left, session.print(context, &mut logs, true)).await {
            return ended.map(|()| 0);
        }
        // Lines in the range may still be in flight, so a final request reads the rest from each host.
        request = logs.continuation();
        session.unreachable.clear();
    }
    let mut logs = context.client.logs(LogsRequest { follow: false, ..request });
    session.print(context, &mut logs, false).await?;
    if context.printer.is_closed() {
        return Ok(0);
    }
    if !session.unreachable.is_empty() {
        // The output is incomplete, and scripts must be able to detect that.
        return Ok(Exit::Unavailable.code());
    }
    if !session.found {
        context.printer.log_no_match(&session.service, args.since, args.until);
    }
    Ok(0)
}

/// The state of one `logs` command.
struct Session {
    service: ServiceName,
    filters_by_time: bool,
    /// Whether any line was printed.
    found: bool,
    unreachable: BTreeSet<String>,
    /// The hosts that sent lines to which the time filter could not apply.
    unfiltered: BTreeSet<String>,
}

impl Session {
    /// Prints a stream until it ends or the output is closed.
    async fn print(
        &mut self,
        context: &mut Context,
        logs: &mut api::Logs,
        follow: bool,
    ) -> Result<(), Failure> {
        let (printer, service) = (&mut context.printer, &self.service);
        let mut to_report = Vec::new();
        while !printer.is_closed()
            && let Some(step) = logs.next().await?
        {
            match step {
                Step::Item(Item::Lines(lines)) => {
                    self.found = true;
                    printer.log_lines(service, &lines);
                    if self.filters_by_time
                        && lines.lines.iter().any(|line| line.at_ms.is_none())
                        && self.unfiltered.insert(lines.host.clone())
                    {
                        to_report.push(lines.host);
                    }
                }
                Step::Item(Item::Gap(gap)) => printer.log_gap(service, &gap),
                Step::Item(Item::Host(host)) => {
                    printer.log_places(&host);
                    if update_reachability(&mut self.unreachable, &host) {
                        printer.log_host(service, &host, follow);
                    }
                }
                Step::Lost(attempt) => printer.log_lost(&attempt),
                Step::Waiting(waits) => printer.log_unavailable(&waits),
            }
            if follow {
                printer.log_unfiltered(service, &std::mem::take(&mut to_report));
            }
        }
        // Warn last, so that the warning does not scroll out of view.
        printer.log_unfiltered(service, &to_report);
        Ok(())
    }
}

/// Expands an abbreviated release to its id, or else to an id prefix. Agents accept prefixes, but not the shortened
/// store paths that `status` prints.
async fn resolve_release(context: &Context, service: &ServiceName, typed: String) -> String {
    let (now, history) = (context.try_status(service).await, context.client.history(service, 0).await);
    let Ok(history) = history else { return render::prefix(&typed).to_owned() };
    let known = lookup::releases(now.as_ref(), &history).map(|release| &release.id);
    lookup::release(known, &typed, "", "").unwrap_or_else(|_| render::prefix(&typed).to_owned())
}

/// Records whether the host is reachable, and returns whether that changed.
fn update_reachability(unreachable: &mut BTreeSet<String>, host: &LogHost) -> bool {
    if host.reached { unreachable.remove(&host.host) } else { unreachable.insert(host.host.clone()) }
}
