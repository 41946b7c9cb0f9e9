//! Reference of the `cluster`, `transport`, `people`, `access` and `inventory` keys.

use super::{Key, REQUIRED, code, key, quoted, time};
use crate::settings::{AddressKind, DEFAULTS};

pub(super) fn fleet() -> Vec<Key> {
    let mut keys = vec![
        key("cluster.name", "name", REQUIRED, "Cluster name. Must be the same on every host."),
        key(
            "cluster.bootstrap_expect",
            "1 to 10000",
            code(DEFAULTS.bootstrap_expect),
            "Minimum number of hosts to [form a new cluster](guide/manual-install.md#form-the-cluster). Set it to more than half of \
             the fleet.",
        ),
        key(
            "cluster.relay_above",
            "1 to 10000",
            code(DEFAULTS.relay_above),
            "Fleet size above which hosts report to the leader [through the voters](reference/cluster.md#large-fleets).",
        ),
        key(
            "transport.tls",
            "path, `\"aws\"`, or a list of both",
            "none",
            "Enables [TLS](reference/access.md#tls-without-setup). Either a folder with `ca.crt`, `tls.crt` and `tls.key`, which are reloaded \
             when they change, or `\"aws\"` to authenticate by instance identity. List both while you switch from one \
             to the other.",
        ),
        key(
            "transport.ca",
            "path",
            "none",
            "With `\"aws\"`: a CA for personal certificates that [work during an AWS \
             outage](reference/access.md#when-aws-is-down).",
        ),
        key(
            "transport.insecure",
            "boolean",
            code(DEFAULTS.insecure),
            "Allow plaintext outside loopback: between agents, and for `http://` channels and \
             `store.headers`. Without this or `transport.tls`, `agent.listen`, `agent.advertise` and inventory \
             addresses must be loopback. With `transport.tls`, agents use plaintext only with hosts that have [not \
             switched to TLS yet](reference/access.md#from-plaintext-to-tls).",
        ),
    ];
    keys.push(key(
        "people.NAME.role",
        "`\"viewer\"`, `\"deployer\"`, `\"operator\"` or `\"admin\"`",
        REQUIRED,
        "[Role](guide/access.md#roles) of the person or CI job with this name. Other callers get \
             `access.unlisted`.",
    ));
    keys.push(key(
        "people.NAME.aws",
        "ARN",
        "none",
        "With `transport.tls = \"aws\"`: the IAM role or user that maps to this name. For an IAM Identity Center \
             permission set, end it with `_*`.",
    ));
    keys.extend([
        key("people.NAME.services", "list of names", "all", "Services that the role applies to. For other services and for the cluster itself, the role is `viewer`."),
        key("people.NAME.oidc.issuer", "URL", "none", "Issuer of the [CI tokens](reference/ci.md#without-a-stored-key) that map to this name."),
        key("people.NAME.oidc.claims.CLAIM", "string", "none", "Required value of a claim. One claim must be an id, such as `repository_id`. If a token matches several \
             names, the one with the most claims wins."),
        key("people.NAME.lifetime", "1s to 12h", quoted("12h"), "With `aws` or `oidc`: how long a key is valid after each authentication. The command line then \
             authenticates again if it can."),
        key("access.unlisted", "`\"viewer\"` or `\"none\"`", quoted("viewer"), "Role of callers who are not in `people` but have a certificate of the fleet, or any identity in the \
             hosts' AWS account. A viewer can read logs."),
        key("access.local_accounts", "`\"all\"` or `\"root\"`", quoted("all"), "Without TLS, on loopback: which local accounts may call the agent, as admins. `root` includes the \
             agent's own user."),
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
            "`\"static\"`, `\"ec2\"` or `\"program\"`",
            REQUIRED,
            "Source of the host list: `inventory.hosts`, EC2 instances selected by tags, or the output of `inventory.command`.",
        ),
        key(
            "inventory.hosts",
            "list of tables",
            "required for `\"static\"`",
            "All hosts, oldest first, including this one. Names and addresses must be unique.",
        ),
        key("inventory.hosts[].host", "name", REQUIRED, "Host name."),
        key("inventory.hosts[].address", "`IP:PORT`", REQUIRED, "The host's advertised address."),
        key("inventory.hosts[].zone", "name", "none", "The host's failure domain."),
        key(
            "inventory.tags.TAG",
            "string, or list of strings",
            "required for `\"ec2\"`",
            "Tag that selects the fleet's instances. An instance must have every listed tag, with one of its values.",
        ),
        key(
            "inventory.address",
            "`\"private_ipv4\"`, `\"public_ipv4\"` or `\"ipv6\"`",
            quoted(address),
            "For `\"ec2\"`: which address of an instance to connect to.",
        ),
        key(
            "inventory.port",
            "1 to 65535",
            "the port of `agent.listen`",
            "For `\"ec2\"`, and for a program's addresses without a port: the agents' port. Must be the same on every host.",
        ),
        key(
            "inventory.region",
            "region",
            "the instance's",
            "For `\"ec2\"`: region to query. Defaults to `AWS_REGION`, then the profile's region, then the \
             instance's.",
        ),
        key(
            "inventory.poll",
            "5s to 10m",
            time(DEFAULTS.poll),
            "How often to query EC2 or run the program. The agent polls EC2 faster for a while after a change.",
        ),
        key(
            "inventory.command",
            "list of strings",
            "required for `\"program\"`",
            "The program that lists the hosts, and its arguments. It runs as the agent's user, without a shell.",
        ),
        key(
            "inventory.timeout",
            "100ms to 1m",
            time(DEFAULTS.program_timeout),
            "For `\"program\"`: time limit of one run.",
        ),
    ]
}
