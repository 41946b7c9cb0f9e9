//! Streams the output of services: this host's to another agent, or all hosts' to a client.
//!
//! Any agent can merge the streams. It gets the list of hosts from its replica, or from the
//! leader's status.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use api::{
    refusal,
    v1::{self, LogHost, LogsRequest, logs_response::Item},
};
use model::{HostId, ServiceName, fleet::Refusal};
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinSet},
};
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tonic::Status;

use super::{dispatch::Dispatcher, refusals, routing::Streamed, staleness::stale};
use crate::{
    grpc::backend::Backend,
    membership::handle::Membership,
    services::logs::{Channel, Cursors, Disconnected, HostRelay, Inlets, LocalLogs},
    status::find_service,
};

/// How often to check for hosts that have joined or left.
const HOST_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

type LogStream = Streamed<v1::LogsResponse>;

/// Streams this host's output.
pub(crate) fn this_host(
    backend: &Backend,
    request: Option<v1::LogsRequest>,
) -> Result<LogStream, Status> {
    let request = request.unwrap_or_default();
    let service = request.check()?;
    let context = backend.handle.context();
    let permit = context.stream_limits.log_reader()?;
    let local_logs = LocalLogs::of(context, &service);
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        local_logs.send(request, sender).await;
        drop(permit);
    });
    Ok(into_stream(receiver))
}

/// Streams the merged output of all hosts.
pub(crate) async fn all_hosts(
    dispatcher: &Dispatcher,
    mut request: LogsRequest,
) -> Result<LogStream, Status> {
    let membership = dispatcher.membership()?;
    let service = request.check()?;
    crate::status::system::check_is_service(service.as_str())?;
    let permit = dispatcher.context().stream_limits.log_caller()?;
    let hosts = hosts_of(dispatcher, &membership, &service, &request.hosts).await?;
    for host in request.hosts.iter().filter_map(|requested| requested.parse().ok()) {
        if !hosts.contains_key(&host) {
            return Err(refusal::refused(&Refusal::UnknownHost { host }));
        }
    }
    let (sender, receiver) = mpsc::channel(1);
    let cursors = Cursors::new(&std::mem::take(&mut request.after));
    let (inlets, merge) = Inlets::new(hosts.keys(), request.merge_by_time);
    let relays = Relays {
        dispatcher: dispatcher.clone(),
        membership,
        service,
        request,
        inlets,
        cursors,
        readers: BTreeMap::new(),
        running: JoinSet::new(),
    };
    tokio::spawn(async move {
        // Ends when the client disconnects or has received everything.
        let _ = tokio::try_join!(relays.run(hosts), merge.run(&sender));
        drop(permit);
    });
    Ok(into_stream(receiver))
}

fn into_stream(receiver: mpsc::Receiver<Result<Item, Status>>) -> LogStream {
    let message = |item| v1::LogsResponse { item: Some(item) };
    Box::pin(ReceiverStream::new(receiver).map(move |item| item.map(message)))
}

/// The hosts to read from, with their agents' addresses.
async fn hosts_of(
    dispatcher: &Dispatcher,
    membership: &Membership,
    service: &ServiceName,
    requested: &[String],
) -> Result<BTreeMap<HostId, SocketAddr>, Status> {
    let mut hosts = BTreeMap::new();
    if membership.link.is_member() {
        let fleet = membership.link.node().state().borrow().clone();
        find_service(&fleet, service)?;
        for (host, _) in fleet.hosts_declaring(service) {
            hosts.extend(fleet.hosts.get(host).map(|record| (host.clone(), record.address)));
        }
    } else {
        let status = dispatcher.own_status(Some(service.to_string())).await?;
        let Some(service) = status.services.into_iter().next() else {
            return Err(refusals::no_quorum("no member answers", &stale(membership).await));
        };
        let parse =
            |host: v1::HostStatus| Some((host.host.parse().ok()?, host.address.parse().ok()?));
        hosts.extend(service.hosts.into_iter().filter_map(parse));
    }
    hosts.retain(|host, _| {
        requested.is_empty() || requested.iter().any(|requested| requested == host.as_str())
    });
    Ok(hosts)
}

/// The task that reads one host's output.
struct HostReader {
    address: SocketAddr,
    running: AbortHandle,
}

/// The tasks that read the hosts for one caller. Dropping it ends them.
struct Relays {
    dispatcher: Dispatcher,
    membership: Arc<Membership>,
    service: ServiceName,
    request: LogsRequest,
    inlets: Inlets,
    /// Includes the positions of hosts that have left, because they may return.
    cursors: Cursors,
    readers: BTreeMap<HostId, HostReader>,
    running: JoinSet<Result<(), Disconnected>>,
}

impl Relays {
    async fn run(mut self, hosts: BTreeMap<HostId, SocketAddr>) -> Result<(), Disconnected> {
        self.read_from(hosts).await?;
        if !self.request.follow {
            while let Some(result) = self.running.join_next().await {
                result.unwrap_or(Err(Disconnected))?;
            }
            return Ok(());
        }
        loop {
            tokio::time::sleep(HOST_REFRESH_INTERVAL).await;
            // On an error, keep the current set of hosts.
            if let Ok(hosts) =
                hosts_of(&self.dispatcher, &self.membership, &self.service, &self.request.hosts)
                    .await
            {
                self.read_from(hosts).await?;
            }
        }
    }

    /// Starts reading from these hosts, and stops reading from all others.
    async fn read_from(&mut self, hosts: BTreeMap<HostId, SocketAddr>) -> Result<(), Disconnected> {
        let departed: Vec<HostId> =
            self.readers.keys().filter(|host| !hosts.contains_key(*host)).cloned().collect();
        for host in departed {
            if let Some(reader) = self.readers.remove(&host) {
                reader.running.abort();
            }
            let reason = format!("it no longer declares {}", self.service);
            let notice =
                Item::Host(LogHost { host: host.to_string(), reason, ..LogHost::default() });
            self.inlets.for_host(&host).send(notice).await?;
        }
        for (host, address) in hosts {
            if let Some(known) = self.readers.get(&host) {
                if known.address == address {
                    continue;
                }
                known.running.abort();
            }
            let reader = HostRelay {
                host: host.clone(),
                channel: self.channel(&host, address),
                // The host filter is irrelevant to a single host.
                request: LogsRequest { hosts: Vec::new(), ..self.request.clone() },
                cursor: self.cursors.of(&host),
            };
            let sender = self.inlets.for_host(&host);
            let running = self.running.spawn(async move { reader.run(&sender).await });
            self.readers.insert(host, HostReader { address, running });
        }
        Ok(())
    }

    fn channel(&self, host: &HostId, address: SocketAddr) -> Channel {
        let context = self.dispatcher.context();
        if host == self.membership.link.host() {
            return Channel::LocalLogs(LocalLogs::of(context, &self.service));
        }
        let connections = context.connections.clone();
        let cluster = self.membership.link.cluster().clone();
        Channel::Remote { connections, address, cluster }
    }
}
