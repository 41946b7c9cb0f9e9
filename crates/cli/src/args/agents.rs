//! Parses agent addresses from `--agent` and the environment.

use std::{fmt, str::FromStr};

use api::{Address, DEFAULT_PORT, InvalidAddress};
use model::ClusterId;

/// Environment variable with the default agents.
const AGENTS_VARIABLE: &str = "DEPLOYINATOR_AGENTS";
/// The default agent for root.
pub(crate) const DEFAULT_SOCKET: &str = "/var/lib/deployinator/agent.sock";
/// The default agent for other users.
pub(crate) const DEFAULT_AGENT: &str = "127.0.0.1:7100";

/// One value of `--agent`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Agents {
    At(Address),
    Ec2Cluster(Ec2Cluster),
}

/// The EC2 instances of a cluster: `ec2:CLUSTER[:PORT]`, or `ec2-public:…` for their public
/// addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ec2Cluster {
    pub(crate) cluster: ClusterId,
    pub(crate) is_public: bool,
    pub(crate) port: u16,
}

impl Ec2Cluster {
    fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once(':')?;
        let is_public = match scheme {
            "ec2" => false,
            "ec2-public" => true,
            _ => return None,
        };
        let (cluster, port) = match rest.split_once(':') {
            Some((cluster, port)) => (cluster, port.parse().ok()?),
            None => (rest, DEFAULT_PORT),
        };
        Some(Self { cluster: cluster.parse().ok()?, is_public, port })
    }
}

impl FromStr for Agents {
    type Err = InvalidAddress;

    /// Tries to parse an address first, because a host may be named `ec2`.
    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        text.parse()
            .map(Self::At)
            .or_else(|error| Ec2Cluster::parse(text).map(Self::Ec2Cluster).ok_or(error))
    }
}

impl fmt::Display for Agents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::At(address) => address.fmt(f),
            Self::Ec2Cluster(Ec2Cluster { cluster, is_public, port }) => {
                write!(f, "{}:{cluster}", if *is_public { "ec2-public" } else { "ec2" })?;
                if *port == DEFAULT_PORT { Ok(()) } else { write!(f, ":{port}") }
            }
        }
    }
}

/// Parses a list of agents, skipping empty entries.
pub(crate) fn parse_agents<'a, T: FromStr<Err = InvalidAddress>>(
    origin: &str,
    agents: impl IntoIterator<Item = &'a str>,
) -> Result<Vec<T>, String> {
    let agents = agents.into_iter().map(str::trim).filter(|agent| !agent.is_empty());
    agents.map(|agent| agent.parse().map_err(|error| format!("read {origin}: {error}"))).collect()
}

/// Parses the values of `--agent`.
pub(crate) fn agents_from_option<T: FromStr<Err = InvalidAddress>>(
    values: &[String],
) -> Result<Vec<T>, String> {
    let agents = parse_agents("--agent", values.iter().map(String::as_str))?;
    // An unset shell variable must not silently select the default fleet.
    if agents.is_empty() && !values.is_empty() {
        Err("--agent is empty: give an address, or omit the option".into())
    } else {
        Ok(agents)
    }
}

/// Parses the value of `DEPLOYINATOR_AGENTS`.
pub(crate) fn agents_from_env(environment: Option<String>) -> Result<Vec<Agents>, String> {
    parse_agents(AGENTS_VARIABLE, environment.unwrap_or_default().split([',', ' ', '\n']))
}

/// The value of `DEPLOYINATOR_AGENTS`.
pub(crate) fn agents_env_var() -> Option<String> {
    std::env::var(AGENTS_VARIABLE).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ec2_tag_is_distinct_from_host_named_ec2() {
        for text in ["ec2:shop", "ec2-public:shop", "ec2:shop:9"] {
            let parsed: Agents = text.parse().unwrap();
            assert!(matches!(parsed, Agents::Ec2Cluster(_)), "{text}");
            assert_eq!(parsed.to_string(), text);
        }
        assert!(matches!("ec2:9".parse(), Ok(Agents::At(_))));
        for text in ["ec2:", "ec2:shop:port", "ec3:shop"] {
            assert!(text.parse::<Agents>().is_err(), "{text}");
        }
    }

    #[test]
    fn agent_list_ignores_empty_entries() {
        let to_strings =
            |agents: Vec<Agents>| agents.iter().map(ToString::to_string).collect::<Vec<_>>();
        let listed =
            |listed: Option<&str>| agents_from_env(listed.map(str::to_owned)).map(to_strings);
        for none in [None, Some(""), Some(" "), Some(",")] {
            assert_eq!(listed(none).unwrap(), Vec::<String>::new(), "{none:?}");
        }
        assert_eq!(listed(Some("h1, h2:9,")).unwrap(), ["h1:7100", "h2:9"]);
        assert!(
            listed(Some("h1,h2:port"))
                .unwrap_err()
                .starts_with("read DEPLOYINATOR_AGENTS: address")
        );
        let input = |input: &[&str]| {
            let input: Vec<String> = input.iter().map(|agent| (*agent).to_owned()).collect();
            agents_from_option::<Agents>(&input).map(|agents| agents.len())
        };
        assert_eq!((input(&[]), input(&["h3", ""])), (Ok(0), Ok(1)));
        assert_eq!(
            input(&[""]),
            Err("--agent is empty: give an address, or omit the option".into()),
            "an empty option must not select a default"
        );
    }
}
