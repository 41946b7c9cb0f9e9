//! Authenticates the user and the agents through AWS STS.

use std::time::SystemTime;

use aws::{
    Session,
    proof::{self, Caller, Principal, Proof, Sts},
};
use model::{ClusterId, HostId, key::KeyId};
use ports::fault::Chain;
use tls::Binding;
use tokio::sync::OnceCell;

/// Proves the user's AWS identity, and verifies those of the fleet's instances.
pub(crate) struct Account {
    cluster: ClusterId,
    hosts: TrustedHosts,
    session: OnceCell<(Session, Sts)>,
    own_identity: OnceCell<Caller>,
}

/// The EC2 instances that are trusted as hosts of the fleet.
enum TrustedHosts {
    /// Instances with this role. The check needs no AWS credentials.
    WithRole(config::Principal),
    /// Instances in the user's own account, optionally restricted to a role name.
    InOwnAccount(Option<String>),
}

impl Account {
    /// `role` is the name or ARN of the hosts' IAM role.
    pub(crate) fn new(cluster: &str, role: Option<&str>) -> Result<Self, String> {
        let hosts = match role {
            Some(arn) if arn.starts_with("arn:") => {
                TrustedHosts::WithRole(arn.parse().map_err(|why| format!("{arn} {why}"))?)
            }
            name => TrustedHosts::InOwnAccount(name.map(str::to_owned)),
        };
        let cluster = cluster.parse::<ClusterId>().map_err(|error| error.to_string())?;
        Ok(Self { cluster, hosts, session: OnceCell::new(), own_identity: OnceCell::new() })
    }

    pub(super) async fn prove(&self, binding: Binding) -> Result<String, String> {
        serde_json::to_string(&self.sign(&self.cluster_binding(binding)).await?)
            .map_err(|error| error.to_string())
    }

    /// Verifies an agent's proof, and returns its instance id.
    pub(super) async fn verify(&self, proof: &str, binding: Binding) -> Result<HostId, String> {
        let proof: Proof =
            serde_json::from_str(proof).map_err(|error| format!("its proof: {error}"))?;
        let caller = self.session().await.1.verify(&proof, &self.cluster_binding(binding)).await;
        let caller = caller.map_err(|error| Chain(&error).to_string())?;
        let (name, instance) = match &caller.principal {
            Principal::Role { name, session, .. } if aws::is_instance_id(session) => {
                (name, session)
            }
            other => return Err(format!("it is {other}, not an EC2 instance")),
        };
        let has_trusted_role = match &self.hosts {
            TrustedHosts::WithRole(role) => {
                role.matches(&caller.partition, &caller.account, true, name)
            }
            TrustedHosts::InOwnAccount(role) => {
                self.check_same_account(&caller).await?;
                role.as_ref().is_none_or(|role| role == name)
            }
        };
        if !has_trusted_role {
            return Err(format!(
                "it has the role {name} of account {}, but --tls names another role",
                caller.account
            ));
        }
        instance.parse::<HostId>().map_err(|error| error.to_string())
    }

    fn cluster_binding(&self, Binding { nonce, key }: Binding) -> proof::Binding {
        proof::Binding { cluster: self.cluster.clone(), nonce, key: key.0 }
    }

    async fn session(&self) -> &(Session, Sts) {
        let open = async || {
            let session = Session::open(None).await;
            let sts = session.sts();
            (session, sts)
        };
        self.session.get_or_init(open).await
    }

    async fn sign(&self, binding: &proof::Binding) -> Result<Proof, String> {
        let (session, sts) = self.session().await;
        let credentials =
            session.own_credentials().await.map_err(|fault| Chain(&fault).to_string())?;
        let region = session.region().ok_or("no region for STS: set AWS_REGION")?;
        let proof = sts.prove(credentials, region, SystemTime::now(), binding);
        proof.map_err(|fault| Chain(&fault).to_string())
    }

    async fn check_same_account(&self, caller: &Caller) -> Result<(), String> {
        let own_identity = async || {
            let binding =
                self.cluster_binding(Binding { nonce: rand::random(), key: KeyId(rand::random()) });
            let proof = self.sign(&binding).await?;
            let (_, sts) = self.session().await;
            sts.verify(&proof, &binding).await.map_err(|error| Chain(&error).to_string())
        };
        let own_identity = self.own_identity.get_or_try_init(own_identity).await;
        let own_identity =
            own_identity.map_err(|why| format!("cannot get your AWS identity: {why}"))?;
        if (&caller.partition, &caller.account) != (&own_identity.partition, &own_identity.account)
        {
            return Err(format!(
                "it is in account {}, but you are in {}: name its role with `--tls aws:CLUSTER/ARN`",
                caller.account, own_identity.account
            ));
        }
        Ok(())
    }
}
