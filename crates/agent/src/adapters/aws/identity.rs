//! Who somebody is, by what AWS says of him: an instance of this fleet, or a person.
//!
//! An instance is let in if STS says that it has this host's role and is named after an instance, and EC2 lists that instance in the fleet, at the
//! address that the connection comes from. The first is not enough: who may assume the role can name a session after any instance.
//! Any process on the instance can get at its credentials, so the agent that listens there must also have the same key.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use aws::{
    Session,
    proof::{self, Caller, Principal, Proof, Sts},
};
use config::Settings;
use model::{
    HostId,
    key::{KeyId, Owner},
};
use ports::{Inventory, ListedState, fault::Chain};
use tls::Binding;
use tokio::{
    sync::{Mutex, Semaphore},
    time::timeout,
};

use crate::trust::keys::CloudIdentity;

/// Most questions to STS at a time: strangers can have it asked.
const AT_ONCE: usize = 16;
/// Time between two looks at who this host is itself.
const AGAIN: Duration = Duration::from_secs(60);
/// Longest wait for a host's agent to show its key.
const BACK: Duration = Duration::from_secs(5);

/// Knows instances and people by AWS.
pub(crate) struct AwsIdentity {
    session: Session,
    sts: Sts,
    settings: Arc<Settings>,
    inventory: Arc<dyn Inventory>,
    /// Who this host is itself.
    own: Mutex<Option<(Instant, Caller)>>,
    room: Semaphore,
}

impl AwsIdentity {
    pub(super) fn new(session: Session, settings: Arc<Settings>, inventory: Arc<dyn Inventory>) -> Self {
        let (sts, own, room) = (session.sts(), Mutex::default(), Semaphore::new(AT_ONCE));
        Self { session, sts, settings, inventory, own, room }
    }
}

#[ports::async_trait]
impl CloudIdentity for AwsIdentity {
    async fn prove(&self, binding: Binding) -> Result<String, String> {
        serde_json::to_string(&self.sign(&self.bound(binding)).await?).map_err(|error| error.to_string())
    }

    async fn verify(&self, proof: &str, binding: Binding, at: IpAddr) -> Result<Owner, String> {
        let proof: Proof = serde_json::from_str(proof).map_err(|error| format!("its proof: {error}"))?;
        let room = self.room.acquire().await.map_err(|error| error.to_string())?;
        let caller = self.sts.verify(&proof, &self.bound(binding)).await;
        let caller = caller.map_err(|error| Chain(&error).to_string())?;
        let own = self.own(&caller).await?;
        drop(room);
        let (is_role, name, session) = match caller.principal.clone() {
            // The hosts' role is never a person. Other instances may be: a bastion, or a machine of CI.
            Principal::Role { id, session, .. } if own.has_role(&id) || is_made_again(&own, &caller) => {
                let host = session.parse::<HostId>().map_err(|error| error.to_string())?;
                caller.must_be(&host, &own).map_err(|stranger| stranger.to_string())?;
                check_listens(&host, self.listed(&host, at).await?, binding.key).await?;
                return Ok(Owner::Host { host, address: at });
            }
            Principal::Role { name, session, .. } => (true, name, session),
            Principal::User { name, .. } => (false, name, String::new()),
        };
        let Caller { partition, account, .. } = caller;
        let is_local = (&partition, &account) == (&own.partition, &own.account);
        Ok(Owner::Aws { partition, account, is_role, name, session, is_local })
    }
}

impl AwsIdentity {
    fn bound(&self, Binding { nonce, key }: Binding) -> proof::Binding {
        proof::Binding { cluster: self.settings.cluster.name.clone(), nonce, key: key.0 }
    }

    async fn sign(&self, binding: &proof::Binding) -> Result<Proof, String> {
        let credentials = self.session.instance_credentials().await;
        let credentials = credentials.map_err(|fault| Chain(&fault).to_string())?;
        let region = self.session.region().ok_or("no region is known to ask STS in")?;
        let proof = self.sts.prove(credentials, region, SystemTime::now(), binding);
        proof.map_err(|fault| Chain(&fault).to_string())
    }

    /// Who this host is, by a proof of its own. A role that was deleted and made again has another id, and this host perhaps has it by now: so it
    /// is looked again when somebody comes with the same name and another id.
    async fn own(&self, caller: &Caller) -> Result<Caller, String> {
        let mut own = self.own.lock().await;
        if let Some((at, known)) = &*own
            && (!is_made_again(known, caller) || at.elapsed() < AGAIN)
        {
            return Ok(known.clone());
        }
        let binding = self.bound(Binding { nonce: rand::random(), key: KeyId(rand::random()) });
        let found = async {
            let proof = self.sign(&binding).await?;
            self.sts.verify(&proof, &binding).await.map_err(|error| Chain(&error).to_string())
        };
        let found =
            found.await.map_err(|why| format!("this host cannot find out who it is itself: {why}"))?;
        *own = Some((Instant::now(), found.clone()));
        Ok(found)
    }

    /// What AWS does not list yet is asked about again: whoever is refused comes back.
    async fn listed(&self, host: &HostId, at: IpAddr) -> Result<SocketAddr, String> {
        let listed = self.inventory.list().await.map_err(|fault| Chain(&fault).to_string())?;
        match listed.iter().find(|listed| listed.host == *host) {
            None => Err(format!("EC2 does not list {host} in this fleet yet")),
            Some(found) if found.state == ListedState::Terminated => Err(format!("{host} is terminated")),
            Some(found) if found.address.ip().to_canonical() != at => {
                Err(format!("{host} is at {}, and this comes from {at}", found.address.ip()))
            }
            Some(found) => Ok(found.address),
        }
    }
}

async fn check_listens(host: &HostId, listens: SocketAddr, key: KeyId) -> Result<(), String> {
    match timeout(BACK, tls::key_at(listens)).await {
        Ok(Ok(shown)) if shown == Some(key) => Ok(()),
        Ok(Ok(_)) => Err(format!("the agent of {host} at {listens} has another key")),
        Ok(Err(error)) => Err(format!("ask the agent of {host} back at {listens}: {error}")),
        Err(_) => Err(format!("the agent of {host} does not answer at {listens}")),
    }
}

fn is_made_again(own: &Caller, other: &Caller) -> bool {
    match (&own.principal, &other.principal) {
        (Principal::Role { name, id, .. }, Principal::Role { name: theirs, id: other_id, .. }) => {
            own.account == other.account && name == theirs && id != other_id
        }
        _ => false,
    }
}
