//! `status`, once or continuously.

use std::time::Duration;

use api::{Exit, v1::StatusResponse};
use model::ServiceName;

use super::{
    Context,
    shared::{argument::narrow, reader},
    status_exit_code,
};
use crate::{args::Status, failure::Failure, render::StatusFeed};

/// The poll interval grows by one second per this many host rows, to limit the load on the leader.
const ROWS_PER_SECOND: usize = 250;
const MAX_INTERVAL: Duration = Duration::from_secs(15);

pub(super) async fn run(context: &mut Context, args: Status) -> Result<u8, Failure> {
    let argument = args.service.named.clone();
    let service = args.service.name();
    // Even with `--follow`, the first query is not retried: the address or the name may be wrong.
    let status = context.client.status(service.as_ref()).await;
    let may_be_application = match &status {
        Ok(status) => status
            .services
            .iter()
            .any(|it| it.hosts.is_empty() || it.application_name() == Some(it.service.as_str())),
        Err(error) => error.exit() == Exit::Rejected,
    };
    let (status, service, application) =
        match context.application(argument.as_ref().filter(|_| may_be_application)).await {
            Some(status) => (status, None, argument),
            None => (status?, service, None),
        };

    if args.follow {
        return reader::until_closed(follow(
            context,
            service.as_ref(),
            application.as_ref(),
            status,
            args.all,
        ))
        .await;
    }
    context.printer.status(&status, args.all);
    let is_alarming =
        status.with_system().any(|service| service.capacity().condition.is_alarming())
            || status.notices.iter().any(api::v1::Notice::is_alarming);
    Ok(if args.check && is_alarming && !status.stale {
        Exit::Failed.code()
    } else {
        status_exit_code(&status)
    })
}

/// Follows the status by polling: health and holds change without an event, and agents of every
/// version support `Status`.
async fn follow(
    context: &mut Context,
    service: Option<&ServiceName>,
    application: Option<&ServiceName>,
    first: StatusResponse,
    all: bool,
) -> Result<u8, Failure> {
    let mut feed = StatusFeed::start(&mut context.printer, first, all);
    while !feed.is_closed() {
        tokio::time::sleep(interval(feed.last())).await;
        match context.client.without_retries().status(service).await {
            Ok(status) if let Some(name) = application => {
                feed.update(narrow(status, name.as_str()));
            }
            Ok(status) => feed.update(status),
            Err(error) if error.exit() == Exit::Unavailable => feed.unavailable(&error.to_string()),
            Err(refused) => return Err(refused.into()),
        }
    }
    Ok(Exit::Done.code())
}

fn interval(status: &StatusResponse) -> Duration {
    let rows: usize = status.with_system().map(|service| service.hosts.len()).sum();
    Duration::from_secs(1 + (rows / ROWS_PER_SECOND) as u64).min(MAX_INTERVAL)
}

#[cfg(test)]
mod tests {
    use api::v1::{HostStatus, ServiceStatus};

    use super::*;

    #[test]
    fn a_large_fleet_is_queried_less_often() {
        for (services, hosts, seconds) in [(0, 0, 1), (3, 50, 1), (1, 1000, 5), (5, 1000, 15)] {
            let service =
                ServiceStatus { hosts: vec![HostStatus::default(); hosts], ..Default::default() };
            let status = StatusResponse { services: vec![service; services], ..Default::default() };
            assert_eq!(interval(&status).as_secs(), seconds);
        }
    }
}
