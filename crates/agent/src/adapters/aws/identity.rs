//! Authenticates fleet instances and people through AWS.
//!
//! An instance is admitted only if all of these hold:
//!
//! - STS confirms that the caller has this host's role, with a session named after an instance.
//! - EC2 lists that instance in the fleet, at the connection's source address. STS alone is not
//!   enough: anyone who can assume the role can name a session after any instance.
//! - The agent that listens on that instance has the same key, because any process there can read
//!   the instance's credentials.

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

use crate::adapters::CloudIdentity;

/// Limits concurrent STS calls, because unauthenticated callers can trigger them.
const MAX_STS_CALLS: usize = 16;
/// Minimum time between lookups of this host's own identity.
const OWN_IDENTITY_REFRESH: Duration = Duration::from_secs(60);
/// Time for a host's agent to present its key when this agent connects back to it.
const CONNECT_BACK_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct AwsIdentity {
    session: Session,
    sts: Sts,
    settings: Arc<Settings>,
    inventory: Arc<dyn Inventory>,
    /// This host's own identity, and when it was looked up.
    own: Mutex<Option<(Instant, Caller)>>,
    sts_permits: Semaphore,
}

impl AwsIdentity {
    pub(super) fn new(
        session: Session,
        settings: Arc<Settings>,
        inventory: Arc<dyn Inventory>,
    ) -> Self {
        let sts = session.sts();
        let own = Mutex::default();
        let sts_permits = Semaphore::new(MAX_STS_CALLS);
        Self { session, sts, settings, inventory, own, sts_permits }
    }
}

#[ports::async_trait]
impl CloudIdentity for AwsIdentity {
    async fn prove(&self, binding: Binding) -> Result<String, String> {
        serde_json::to_string(&self.sign(&self.proof_binding(binding)).await?)
            .map_err(|error| error.to_string())
    }

    async fn check(&self) -> Result<String, String> {
        let own = self.ask_sts().await.map_err(|why| {
            format!(
                "sts:GetCallerIdentity: {why}; the instance needs a role, a route to STS, and the right time"
            )
        })?;
        Ok(format!("STS knows this host as {} in account {}", own.principal, own.account))
    }

    async fn verify(
        &self,
        proof: &str,
        binding: Binding,
        peer_ip: IpAddr,
    ) -> Result<Owner, String> {
        let proof: Proof = serde_json::from_str(proof)
            .map_err(|error| format!("its proof is malformed: {error}"))?;
        let permit = self.sts_permits.acquire().await.map_err(|error| error.to_string())?;
        let caller = self.sts.verify(&proof, &self.proof_binding(binding)).await;
        let caller = caller.map_err(|error| Chain(&error).to_string())?;
        let own = self.own_identity(&caller).await?;
        drop(permit);
        let (is_role, name, session) = match caller.principal.clone() {
            // A caller with the hosts' role never counts as a person. An instance with another role
            // can, such as a bastion or a CI runner.
            Principal::Role { id, session, .. }
                if own.has_role(&id) || is_recreated_role(&own, &caller) =>
            {
                let host = session.parse::<HostId>().map_err(|error| error.to_string())?;
                caller.check_instance(&host, &own).map_err(|mismatch| mismatch.to_string())?;
                check_agent_key(&host, self.listed_address(&host, peer_ip).await?, binding.key)
                    .await?;
                return Ok(Owner::Host { host, address: peer_ip });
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
    fn proof_binding(&self, Binding { nonce, key }: Binding) -> proof::Binding {
        proof::Binding { cluster: self.settings.cluster.name.clone(), nonce, key: key.0 }
    }

    async fn sign(&self, binding: &proof::Binding) -> Result<Proof, String> {
        let credentials = self.session.instance_credentials().await;
        let credentials = credentials.map_err(|fault| Chain(&fault).to_string())?;
        let region = self.session.region().ok_or("the AWS region for STS is unknown")?;
        let proof = self.sts.prove(credentials, region, SystemTime::now(), binding);
        proof.map_err(|fault| Chain(&fault).to_string())
    }

    /// This host's own identity, which it learns by sending its own proof to STS. The result is
    /// cached. It is looked up again if `caller` has the same role name but a different role
    /// id: the role may have been deleted and recreated, in which case this host may have the
    /// new id too.
    async fn own_identity(&self, caller: &Caller) -> Result<Caller, String> {
        let mut own = self.own.lock().await;
        if let Some((fetched_at, cached)) = &*own
            && (!is_recreated_role(cached, caller) || fetched_at.elapsed() < OWN_IDENTITY_REFRESH)
        {
            return Ok(cached.clone());
        }
        let identity = self.ask_sts().await;
        let identity = identity
            .map_err(|why| format!("this host cannot determine its own AWS identity: {why}"))?;
        *own = Some((Instant::now(), identity.clone()));
        Ok(identity)
    }

    async fn ask_sts(&self) -> Result<Caller, String> {
        let binding =
            self.proof_binding(Binding { nonce: rand::random(), key: KeyId(rand::random()) });
        let proof = self.sign(&binding).await?;
        self.sts.verify(&proof, &binding).await.map_err(|error| Chain(&error).to_string())
    }

    /// The agent address that EC2 lists for `host`. An instance that is not listed yet is refused,
    /// and will retry.
    async fn listed_address(&self, host: &HostId, peer_ip: IpAddr) -> Result<SocketAddr, String> {
        let listed = self.inventory.list().await.map_err(|fault| Chain(&fault).to_string())?;
        match listed.iter().find(|listed| listed.host == *host) {
            None => Err(format!("EC2 does not list {host} in this fleet yet")),
            Some(entry) if entry.state == ListedState::Terminated => {
                Err(format!("{host} is terminated"))
            }
            Some(entry) if entry.address.ip().to_canonical() != peer_ip => Err(format!(
                "{host} is at {}, but the connection comes from {peer_ip}",
                entry.address.ip()
            )),
            Some(entry) => Ok(entry.address),
        }
    }
}

async fn check_agent_key(host: &HostId, address: SocketAddr, key: KeyId) -> Result<(), String> {
    match timeout(CONNECT_BACK_TIMEOUT, tls::key_at(address)).await {
        Ok(Ok(presented)) if presented == Some(key) => Ok(()),
        Ok(Ok(_)) => Err(format!("the agent of {host} at {address} has another key")),
        Ok(Err(error)) => Err(format!("connect back to the agent of {host} at {address}: {error}")),
        Err(_) => Err(format!("the agent of {host} does not answer at {address}")),
    }
}

fn is_recreated_role(own: &Caller, other: &Caller) -> bool {
    match (&own.principal, &other.principal) {
        (
            Principal::Role { name, id, .. },
            Principal::Role { name: other_name, id: other_id, .. },
        ) => own.account == other.account && name == other_name && id != other_id,
        _ => false,
    }
}
