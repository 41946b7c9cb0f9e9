//! `logs`.

use std::collections::BTreeSet;

use api::{
    Exit, Step,
    v1::{LogHost, LogStream, LogsRequest, logs_response::Item},
};
use model::ServiceName;

use super::{Context, naming};
use crate::{args::Logs, failure::Failure, render};

pub(super) async fn logs(context: &mut Context, args: Logs) -> Result<u8, Failure> {
    let follow = args.follow;
    let service = context.service(args.which.name()).await?;
    let release = match args.release {
        Some(typed) => Some(whole(context, &service, typed).await),
        None => None,
    };
    let stream = if args.migration { LogStream::Migrate } else { LogStream::Unspecified };
    let request = LogsRequest {
        service: service.to_string(),
        hosts: args.hosts.into_iter().map(Into::into).collect(),
        release,
        attempt: args.attempt,
        stream: stream.into(),
        tail_lines: args.tail,
        follow,
        after: Vec::new(),
    };
    let mut logs = context.client.logs(request);
    let (mut away, mut found) = (BTreeSet::new(), false);
    while let Some(step) = logs.next().await? {
        match step {
            Step::Item(Item::Lines(lines)) => {
                found = true;
                context.printer.log_lines(&service, &lines);
            }
            Step::Item(Item::Gap(gap)) => context.printer.log_gap(&service, &gap),
            Step::Item(Item::Host(host)) => {
                context.printer.log_places(&host);
                if is_news(&mut away, &host) {
                    context.printer.log_host(&service, &host, follow);
                }
            }
            Step::Lost(attempt) => context.printer.log_lost(&attempt),
            Step::Waits(waits) => context.printer.log_waits(&waits),
        }
        if context.printer.is_unread() {
            return Ok(0);
        }
    }
    if !away.is_empty() {
        // What there is, is shown; a script must not take it for all.
        return Ok(Exit::Unavailable.code());
    }
    if !found {
        context.printer.log_nothing(&service);
    }
    Ok(0)
}

/// The id of the release that is meant, where it can be told. Agents take the beginning of one, and know nothing of what `status` makes of a
/// store path.
async fn whole(context: &Context, service: &ServiceName, typed: String) -> String {
    let (now, history) = (context.look(service).await, context.client.history(service, 0).await);
    let Ok(history) = history else { return render::prefix(&typed).to_owned() };
    let known = naming::releases(now.as_ref(), &history).map(|release| &release.id);
    naming::release(known, &typed, "", "").unwrap_or_else(|_| render::prefix(&typed).to_owned())
}

/// A host that is reached, and was, is no news; nor is one that still is not.
fn is_news(away: &mut BTreeSet<String>, host: &LogHost) -> bool {
    if host.reached { away.remove(&host.host) } else { away.insert(host.host.clone()) }
}
