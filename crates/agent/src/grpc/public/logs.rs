//! Streams of what programs wrote: of this host for another agent, of all hosts for a caller.
//!
//! Any agent puts them together. Which hosts there are it knows from its replica, or from the leader's status.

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

use super::{answers::known, dispatch::Dispatcher, refusals, routing::Streamed, staleness::stale};
use crate::grpc::backend::Backend;
use crate::{
    context::Membership,
    services::logs::{AllPlaces, Channel, Gone, Host, Own, Sender, Turns},
};

/// Time between two looks for hosts that have joined or left.
const HOSTS: Duration = Duration::from_secs(1);

type Answers = Streamed<v1::LogsResponse>;

/// What programs wrote on this host.
pub(crate) fn this_host(backend: &Backend, request: Option<v1::LogsRequest>) -> Result<Answers, Status> {
    let request = request.unwrap_or_default();
    let service = request.check()?;
    let context = backend.handle.context();
    let place = context.stream_limits.reader()?;
    let own = Own::of(context, &service);
    let (to, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        own.send(request, to).await;
        drop(place);
    });
    Ok(answers(receiver))
}

/// What programs wrote on all hosts.
pub(crate) async fn all_hosts(door: &Dispatcher, mut request: LogsRequest) -> Result<Answers, Status> {
    let membership = door.membership()?;
    let service = request.check()?;
    let place = door.context().stream_limits.caller()?;
    let hosts = hosts_of(door, &membership, &service, &request.hosts).await?;
    for host in request.hosts.iter().filter_map(|named| named.parse().ok()) {
        if !hosts.contains_key(&host) {
            return Err(refusal::refused(&Refusal::UnknownHost { host }));
        }
    }
    let (to, receiver) = mpsc::channel(1);
    let places = AllPlaces::new(&std::mem::take(&mut request.after));
    let caller = Caller {
        door: door.clone(),
        membership,
        service,
        request,
        to,
        places,
        asked: BTreeMap::new(),
        running: JoinSet::new(),
        turns: Turns::default(),
    };
    tokio::spawn(async move {
        // The reader has gone, or has all.
        let _ = caller.run(hosts).await;
        drop(place);
    });
    Ok(answers(receiver))
}

fn answers(receiver: mpsc::Receiver<Result<Item, Status>>) -> Answers {
    let message = |item| v1::LogsResponse { item: Some(item) };
    Box::pin(ReceiverStream::new(receiver).map(move |item| item.map(message)))
}

/// The hosts that are asked, and where their agents listen.
async fn hosts_of(
    door: &Dispatcher,
    membership: &Membership,
    service: &ServiceName,
    named: &[String],
) -> Result<BTreeMap<HostId, SocketAddr>, Status> {
    let mut hosts = BTreeMap::new();
    if membership.link.is_member() {
        let fleet = membership.link.node().state().borrow().clone();
        known(&fleet, service)?;
        for (host, _) in fleet.declaring(service) {
            hosts.extend(fleet.hosts.get(host).map(|record| (host.clone(), record.address)));
        }
    } else {
        let status = door.own_status(service.to_string()).await?;
        let Some(service) = status.services.into_iter().next() else {
            return Err(refusals::no_quorum("no member answers", &stale(membership).await));
        };
        let read = |host: v1::HostStatus| Some((host.host.parse().ok()?, host.address.parse().ok()?));
        hosts.extend(service.hosts.into_iter().filter_map(read));
    }
    hosts.retain(|host, _| named.is_empty() || named.iter().any(|named| named == host.as_str()));
    Ok(hosts)
}

/// A host that is asked.
struct Asked {
    address: SocketAddr,
    running: AbortHandle,
}

struct Caller {
    door: Dispatcher,
    membership: Arc<Membership>,
    service: ServiceName,
    request: LogsRequest,
    to: Sender,
    /// Also of hosts that have left: they may return.
    places: AllPlaces,
    asked: BTreeMap<HostId, Asked>,
    running: JoinSet<Result<(), Gone>>,
    turns: Turns,
}

impl Caller {
    async fn run(mut self, hosts: BTreeMap<HostId, SocketAddr>) -> Result<(), Gone> {
        self.ask(hosts).await?;
        if !self.request.follow {
            while let Some(ended) = self.running.join_next().await {
                ended.unwrap_or(Err(Gone))?;
            }
            return Ok(());
        }
        loop {
            tokio::select! {
                () = self.to.closed() => return Err(Gone),
                () = tokio::time::sleep(HOSTS) => (),
            }
            // Without an answer the hosts are those that they were.
            if let Ok(hosts) =
                hosts_of(&self.door, &self.membership, &self.service, &self.request.hosts).await
            {
                self.ask(hosts).await?;
            }
        }
    }

    /// Asks these hosts, and no others any more.
    async fn ask(&mut self, hosts: BTreeMap<HostId, SocketAddr>) -> Result<(), Gone> {
        let left: Vec<HostId> =
            self.asked.keys().filter(|host| !hosts.contains_key(*host)).cloned().collect();
        for host in left {
            if let Some(asked) = self.asked.remove(&host) {
                asked.running.abort();
            }
            let reason = format!("it no longer declares {}", self.service);
            let left = Item::Host(LogHost { host: host.into(), reason, ..LogHost::default() });
            self.to.send(Ok(left)).await.map_err(|_| Gone)?;
        }
        for (host, address) in hosts {
            if let Some(known) = self.asked.get(&host) {
                if known.address == address {
                    continue;
                }
                known.running.abort();
            }
            let asked = Host {
                host: host.clone(),
                channel: self.channel(&host, address),
                // Whom else the caller names is nothing to this host.
                request: LogsRequest { hosts: Vec::new(), ..self.request.clone() },
                places: self.places.of(&host),
                turns: self.turns.clone(),
            };
            let to = self.to.clone();
            let running = self.running.spawn(async move { asked.run(&to).await });
            self.asked.insert(host, Asked { address, running });
        }
        Ok(())
    }

    fn channel(&self, host: &HostId, address: SocketAddr) -> Channel {
        let context = self.door.context();
        if host == self.membership.link.host() {
            return Channel::Own(Own::of(context, &self.service));
        }
        let (connections, cluster) = (context.connections.clone(), self.membership.link.cluster().clone());
        Channel::Other { connections, address, cluster }
    }
}
