//! A stand-in's connection. Like an agent in a large fleet, it calls one member that is not the
//! leader, and backs off if that fails.

use std::{
    net::SocketAddr,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use anyhow::Result;
use api::v1::{
    FollowRequest, FollowResponse, ProposeRequest, SightRequest, agent_client::AgentClient,
};
use model::{
    HostId, Revision,
    fleet::{Command, Mutation, Reply},
    time::WallTime,
};
use tokio::time::sleep;
use tonic::{
    Status, Streaming,
    transport::{Channel, Endpoint},
};

const VERSION: u32 = 1;
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(super) struct Cluster {
    pub(super) id: String,
    pub(super) voters: Vec<SocketAddr>,
}

pub(super) struct Link {
    pub(super) host: HostId,
    number: usize,
    cluster: Cluster,
    sequence: AtomicU64,
    /// The index of the voter in use, and its client.
    member: Mutex<(usize, AgentClient<Channel>)>,
}

impl Link {
    pub(super) fn new(number: usize, cluster: Cluster) -> Result<Self> {
        let index = number % cluster.voters.len();
        Ok(Self {
            // As long as the name of an EC2 instance, which the size of the state depends on.
            host: format!("i-{number:017x}").parse()?,
            number,
            member: Mutex::new((index, connect(cluster.voters[index]))),
            cluster,
            sequence: AtomicU64::new(1),
        })
    }

    /// Moves to another voter. The hosts of one voter spread over all the others.
    pub(super) fn switch_member(&self) {
        let voters = &self.cluster.voters;
        let step = 1 + self.number / voters.len() % (voters.len() - 1);
        let mut member = self.member();
        let index = (member.0 + step) % voters.len();
        *member = (index, connect(voters[index]));
    }

    pub(super) async fn follow(&self) -> Result<Streaming<FollowResponse>, Status> {
        let request = FollowRequest {
            version: VERSION,
            cluster: self.cluster.id.clone(),
            host: self.host.to_string(),
            accepts_unchanged: true,
        };
        Ok(self.client().follow(request).await?.into_inner())
    }

    /// Returns whether the member has relayed the status report, which the leader does not.
    pub(super) async fn send_status(&self, sightings: Vec<u8>) -> Result<bool, Status> {
        let request = SightRequest {
            version: VERSION,
            cluster: self.cluster.id.clone(),
            host: self.host.to_string(),
            sightings,
            clock_ms: now().0,
            may_relay: true,
            ..SightRequest::default()
        };
        Ok(self.client().sight(request).await?.get_ref().leader.is_some())
    }

    /// Retries until the command is committed.
    pub(super) async fn propose(&self, mutation: Mutation) -> Result<(Revision, Reply)> {
        let command = Command {
            proposer: format!("{}/stand-in", self.host),
            sequence: self.sequence.fetch_add(1, Ordering::Relaxed),
            at: now(),
            mutation,
        };
        let request = ProposeRequest {
            version: VERSION,
            cluster: self.cluster.id.clone(),
            command: serde_json::to_vec(&command)?,
            warrant: None,
            may_relay: true,
        };

        loop {
            let mut answer = self.client().propose(request.clone()).await;
            if let Some(leader) = answer.as_ref().err().and_then(named_leader) {
                answer = connect(leader).propose(request.clone()).await;
            }
            if let Ok(response) = answer {
                let response = response.into_inner();
                return Ok((Revision(response.revision), serde_json::from_slice(&response.reply)?));
            }
            self.back_off().await;
        }
    }

    /// Pauses for 0.5 to 1.5 s.
    pub(super) async fn back_off(&self) {
        sleep(self.jitter(Duration::from_secs(1))).await;
    }

    /// Between a half of `mean` and one and a half, so that the hosts do not act in step.
    pub(super) fn jitter(&self, mean: Duration) -> Duration {
        mean.mul_f64(0.5 + (self.number * 37 % 101) as f64 / 100.0)
    }

    fn client(&self) -> AgentClient<Channel> {
        self.member().1.clone()
    }

    fn member(&self) -> MutexGuard<'_, (usize, AgentClient<Channel>)> {
        self.member.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn connect(address: SocketAddr) -> AgentClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("a valid URL");
    AgentClient::new(endpoint.timeout(CALL_TIMEOUT).connect_lazy())
}

fn named_leader(refusal: &Status) -> Option<SocketAddr> {
    refusal.metadata().get("deployinator-leader")?.to_str().ok()?.parse().ok()
}

fn now() -> WallTime {
    WallTime(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64)
}
