//! `logs`: prints or follows the output of services and their migrations.

mod session;

use std::{
    io::IsTerminal as _,
    time::{Duration, UNIX_EPOCH},
};

use api::{
    Exit,
    v1::{LogStream, LogsRequest, ServiceStatus},
};
use model::ServiceName;
use regex_lite::{Regex, RegexBuilder};

use self::session::Session;
use super::{
    Context,
    shared::{lookup, reader},
};
use crate::{args::Logs, failure::Failure, render};

/// Lines per host without `--tail`.
const DEFAULT_TAIL: u32 = 100;
/// How long to keep following after `--until`, for hosts whose clocks are slightly behind.
const UNTIL_GRACE: Duration = Duration::from_secs(1);

pub(super) async fn run(context: &mut Context, args: Logs) -> Result<u8, Failure> {
    reader::until_closed(print(context, args)).await
}

async fn print(context: &mut Context, args: Logs) -> Result<u8, Failure> {
    if let Some((since, until)) = args.since.zip(args.until).filter(|(since, until)| until < since)
    {
        let since = render::timestamp(since);
        let until = render::timestamp(until);
        let text = format!("--since ({since}) is later than --until ({until})");
        let next = "swap them; durations count back from now, as in --since 2h --until 1h";
        return Err(Failure::usage(text, next));
    }
    let pattern =
        args.grep.as_deref().map(|text| parse_pattern(text, args.ignore_case)).transpose()?;
    let filters_by_time = args.since.or(args.until).is_some();
    // Scripts rely on the columns and the order of piped lines, so these change only on request.
    let is_terminal = std::io::stdout().is_terminal();
    if args.timestamps || (!args.no_timestamps && is_terminal) {
        context.printer.show_log_times();
    }
    let merge_by_time = is_terminal || args.timestamps || filters_by_time;
    let has_host = |service: &ServiceStatus| {
        args.hosts.is_empty() || args.hosts.iter().any(|host| service.host(host.as_str()).is_some())
    };
    let named = context.expand(&args.named, has_host).await;
    let services = context.services_where([&named[..], &args.service].concat(), has_host).await?;
    context.printer.align_log_services(&services);
    let mut requests = Vec::new();
    for service in &services {
        requests.push((service.clone(), request(context, service, &args, merge_by_time).await?));
    }
    let mut session = Session::new(context, requests, pattern, filters_by_time);
    let time_left = args.until.map_or(Some(Duration::MAX), |until| {
        (Duration::from_millis(until) + UNTIL_GRACE)
            .checked_sub(UNIX_EPOCH.elapsed().unwrap_or_default())
    });
    if let Some(time_left) = time_left.filter(|_| args.follow)
        && let Ok(ended) = tokio::time::timeout(time_left, session.follow(merge_by_time)).await
    {
        return ended.map(|()| 0);
    }
    // After following, lines in the range may still be in flight, so this reads the rest from each
    // host.
    let summary = session.finish(merge_by_time).await?;
    if context.printer.is_closed() {
        return Ok(0);
    }
    if !summary.is_complete {
        // Scripts must be able to detect that lines are missing.
        return Ok(Exit::Unavailable.code());
    }
    if !summary.found {
        context.printer.log_no_match(&services, args.since, args.until);
    }
    Ok(0)
}

fn parse_pattern(text: &str, ignore_case: bool) -> Result<Regex, Failure> {
    RegexBuilder::new(text).case_insensitive(ignore_case).build().map_err(|error| {
        let next =
            r"to match one of ( ) [ ] { } . * + ? | ^ $ \ literally, put a backslash before it";
        Failure::usage(format!("--grep is not a valid regular expression: {error}"), next)
    })
}

async fn request(
    context: &Context,
    service: &ServiceName,
    args: &Logs,
    merge_by_time: bool,
) -> Result<LogsRequest, Failure> {
    let release = match &args.release {
        Some(input) => Some(resolve_release(context, service, input).await?),
        None => None,
    };
    let stream = if args.migration { LogStream::Migrate } else { LogStream::Unspecified };
    // With `--since`, `whole_range` already selects all lines in the range, and `tail_lines` limits
    // only the lines that have no timestamp.
    let searches_all = args.grep.is_some() && !args.follow && args.since.is_none();
    Ok(LogsRequest {
        service: service.to_string(),
        hosts: args.hosts.iter().map(ToString::to_string).collect(),
        release,
        attempt: args.attempt,
        stream: stream.into(),
        tail_lines: args.tail.unwrap_or(if searches_all { u32::MAX } else { DEFAULT_TAIL }),
        follow: false,
        after: Vec::new(),
        since_ms: args.since,
        until_ms: args.until,
        whole_range: args.since.is_some() && args.tail.is_none(),
        merge_by_time,
    })
}

/// Expands a commit or an abbreviated release to its id, or else to an id prefix. Agents accept
/// prefixes, but not the shortened store paths that `status` prints.
async fn resolve_release(
    context: &Context,
    service: &ServiceName,
    input: &str,
) -> Result<String, Failure> {
    let status = context.try_status(service).await;
    let history = context.client.history(service, 0).await;
    let found = history
        .as_ref()
        .ok()
        .and_then(|history| lookup::known_releases(status.as_ref(), history, input, "", "").ok());
    match found {
        Some(found) => Ok(lookup::only(&found, input, "read the logs")?.id.clone()),
        None => Ok(render::prefix(input).to_owned()),
    }
}
