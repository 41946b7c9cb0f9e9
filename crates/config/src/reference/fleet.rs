//! The keys that say who is in the fleet.

use super::{Key, REQUIRED, code, key, quoted, time};
use crate::settings::{AddressKind, DEFAULTS};

pub(super) fn fleet() -> Vec<Key> {
    let mut keys = vec![
        key("cluster.name", "name", REQUIRED, "The cluster's name, the same on every host."),
        key(
            "cluster.bootstrap_expect",
            "number, from 1",
            code(DEFAULTS.bootstrap_expect),
            "Fewest hosts that a new cluster forms from. Set it to more than half of the fleet, or two clusters can form.",
        ),
        key(
            "cluster.relay_above",
            "number, from 1",
            code(DEFAULTS.relay_above),
            "With more hosts than this, they reach the leader [through the voters](guide/cluster.md#large-fleets).",
        ),
        key(
            "transport.tls",
            "path, `\"aws\"`, or a list of both",
            "none",
            "A folder with `ca.crt`, `tls.crt` and `tls.key`: this host's certificate, and whose others are trusted. The files are \
             read again when they change. With `\"aws\"` hosts need none: instances prove to each other who they are. \
             In both cases agents speak [TLS](guide/tls.md) only. The list is for a fleet that goes from one to the other.",
        ),
        key(
            "transport.ca",
            "path",
            "none",
            "With `\"aws\"`: a CA whose certificates for people [work without AWS](guide/tls.md#when-aws-is-down).",
        ),
        key(
            "transport.insecure",
            "true or false",
            code(DEFAULTS.insecure),
            "Accept plaintext on addresses other than loopback. Without this and without `transport.tls`, `agent.listen`, \
             `agent.advertise` and the inventory's addresses must be loopback; the balancers' must be without this. \
             Beside `transport.tls`: speak plaintext with hosts that have no TLS yet, [while a fleet goes over](guide/tls.md#from-plaintext-to-tls).",
        ),
    ];
    keys.push(key(
        "people.NAME.role",
        "`\"viewer\"`, `\"deployer\"`, `\"operator\"` or `\"admin\"`",
        REQUIRED,
        "What somebody may do whose certificate has this name. Other callers get `access.unlisted`. \
         See [roles](guide/access.md#roles).",
    ));
    keys.push(key(
        "people.NAME.aws",
        "ARN",
        "none",
        "The role or user of AWS whom this name stands for, where `transport.tls` is `\"aws\"`. A permission set of IAM Identity \
         Center ends with `_*`.",
    ));
    keys.extend([
        key("people.NAME.services", "list of names", "all", "The services that the role is for. For the others, and for the cluster itself, the role is `viewer`."),
        key("people.NAME.oidc.issuer", "URL", "none", "The issuer of the [CI tokens](guide/ci.md) that stand for this name."),
        key("people.NAME.oidc.claims.CLAIM", "text", "none", "What such a token must say. One claim must be an id, such as `repository_id`. If a token fits several names, the one with the most claims counts."),
        key("people.NAME.lifetime", "1s to 12h", quoted("12h"), "With `aws` or `oidc`: how long a key counts after each proof. The command line then proves it again, if it still can."),
        key("access.unlisted", "`\"viewer\"` or `\"none\"`", quoted("viewer"), "The role of a caller who is not in `people` but has a certificate of the fleet, or any identity of the hosts' AWS account. A viewer can read logs."),
        key("access.local_accounts", "`\"all\"` or `\"root\"`", quoted("all"), "Without TLS, on loopback: the accounts of this machine that may call the agent, as admins. `root` includes the agent's own user."),
    ]);
    keys.extend(inventory());
    keys
}

fn inventory() -> Vec<Key> {
    let address = match DEFAULTS.address {
        AddressKind::PrivateIpv4 => "private_ipv4",
        AddressKind::PublicIpv4 => "public_ipv4",
        AddressKind::Ipv6 => "ipv6",
    };
    vec![
        key(
            "inventory.kind",
            "`\"static\"` or `\"ec2\"`",
            REQUIRED,
            "Who should be in the fleet: a list, or the instances of EC2 that have certain tags.",
        ),
        key(
            "inventory.hosts",
            "list of tables",
            "required for `\"static\"`",
            "The hosts, oldest first. Each id and address once; this host among them.",
        ),
        key("inventory.hosts[].host", "name", REQUIRED, "The host's id."),
        key("inventory.hosts[].address", "`IP:PORT`", REQUIRED, "What it advertises."),
        key("inventory.hosts[].zone", "name", "none", "Its failure domain."),
        key(
            "inventory.tags.TAG",
            "text, or list of texts",
            "required for `\"ec2\"`",
            "A tag that an instance has, with one of these values, to be a host of the fleet. It has all that are named here.",
        ),
        key(
            "inventory.address",
            "`\"private_ipv4\"`, `\"public_ipv4\"` or `\"ipv6\"`",
            quoted(address),
            "For `\"ec2\"`: where the agent of an instance is reached.",
        ),
        key(
            "inventory.port",
            "1 to 65535",
            "the port of `agent.listen`",
            "For `\"ec2\"`: where the agents listen, the same on every host.",
        ),
        key(
            "inventory.region",
            "region",
            "the instance's",
            "For `\"ec2\"`: the region that is asked. Without it, `AWS_REGION`, the profile's, or the instance's own.",
        ),
        key(
            "inventory.poll",
            "5s to 10m",
            time(DEFAULTS.poll),
            "For `\"ec2\"`: time between two questions while nothing changes. After a change it is shorter for a while.",
        ),
    ]
}
