//! Finds a fleet's agents by their EC2 tag.

use std::net::SocketAddr;

use api::Address;

use crate::{
    args::{Agents, Ec2Cluster},
    failure::Failure,
    render,
};

/// The tag that Terraform gives each host. Its value is the cluster's name.
const TAG: &str = "deployinator:cluster";
/// The maximum number of addresses to use. Any agent works, so a few are enough.
const MAX_AGENTS: usize = 8;

/// Replaces each tag with the addresses of its instances. While EC2 is down, the other addresses
/// still work.
pub(super) async fn resolve(agents: Vec<Agents>) -> Result<Vec<Address>, Failure> {
    let mut addresses = Vec::new();
    let mut failure = None;
    for agent in agents {
        match agent {
            Agents::At(address) => addresses.push(address),
            Agents::Ec2Cluster(target) => match find(&target).await {
                Ok(found) => addresses.extend(found),
                Err(error) => failure = Some(error),
            },
        }
    }
    match failure {
        Some(failure) if addresses.is_empty() => return Err(failure),
        Some(failure) => render::warn(&failure.text),
        None => (),
    }
    Ok(addresses)
}

async fn find(target: &Ec2Cluster) -> Result<Vec<Address>, Failure> {
    let (region, found) = instances(target).await?;
    if found.is_empty() {
        let kind = if target.is_public { "public" } else { "private" };
        let text = format!(
            "no running instance in {region} has the tag {TAG}={} and a {kind} address",
            target.cluster
        );
        let next = match target.is_public {
            true => {
                "check the cluster's name, AWS_REGION and AWS_PROFILE; for private addresses, use `ec2:CLUSTER`"
            }
            false => "check the cluster's name, AWS_REGION and AWS_PROFILE",
        };
        return Err(Failure::unavailable(text, next));
    }
    Ok(found
        .iter()
        .take(MAX_AGENTS)
        .filter_map(|address| address.to_string().parse().ok())
        .collect())
}

/// The region, and the agents of the tagged instances. The oldest come first, because the newest
/// may be booting.
#[cfg(feature = "aws")]
async fn instances(target: &Ec2Cluster) -> Result<(String, Vec<SocketAddr>), Failure> {
    use aws::AddressKind::{PrivateIpv4, PublicIpv4};
    use ports::{Inventory as _, fault::Chain};

    let session = aws::Session::open(None).await;
    let Some(region) = session.region() else {
        let text = format!("find the instances of {}: the AWS region is unknown", target.cluster);
        return Err(Failure::usage(text, "set AWS_REGION"));
    };
    // This error says how to sign in.
    let credentials = session.own_credentials().await;
    credentials
        .map_err(|fault| Failure::new(api::Exit::Unavailable, Chain(&fault).to_string(), None))?;
    let inventory = session.inventory(aws::Fleet {
        tags: [(TAG.to_owned(), vec![target.cluster.to_string()])].into(),
        address: if target.is_public { PublicIpv4 } else { PrivateIpv4 },
        port: target.port,
        poll: std::time::Duration::from_secs(60),
    });
    let mut listed = inventory.list().await.map_err(|fault| {
        let next = match fault.kind {
            ports::fault::FaultKind::Permanent => {
                "check AWS_REGION, and that your AWS identity has ec2:DescribeInstances; or name an agent's address with --agent"
            }
            _ => "try again, or name an agent's address with --agent",
        };
        Failure::unavailable(Chain(&fault).to_string(), next)
    })?;
    listed.sort_by_key(|instance| instance.launched);
    Ok((region.to_owned(), ports::inventory::present(&listed).collect()))
}

#[cfg(not(feature = "aws"))]
async fn instances(tagged: &Ec2Cluster) -> Result<(String, Vec<SocketAddr>), Failure> {
    let text = format!("find the instances of {}: this build has no AWS support", tagged.cluster);
    Err(Failure::usage(text, "install it with `--features aws`"))
}
