//! Parses agent addresses from `--agent` and the environment.

use api::Address;

/// Environment variable with the default agents.
const AGENTS_VARIABLE: &str = "DEPLOYINATOR_AGENTS";
/// The default agent for root.
pub(crate) const DEFAULT_SOCKET: &str = "/var/lib/deployinator/agent.sock";
/// The default agent for other users.
pub(crate) const DEFAULT_AGENT: &str = "127.0.0.1:7100";

/// Parses a list of agents, skipping empty entries.
pub(crate) fn parse_agents<'a>(
    from: &str,
    agents: impl IntoIterator<Item = &'a str>,
) -> Result<Vec<Address>, String> {
    let agents = agents.into_iter().map(str::trim).filter(|agent| !agent.is_empty());
    agents.map(|agent| agent.parse().map_err(|error| format!("read {from}: {error}"))).collect()
}

/// Parses the values of `--agent`.
pub(crate) fn agents_from_option(typed: &[String]) -> Result<Vec<Address>, String> {
    let agents = parse_agents("--agent", typed.iter().map(String::as_str))?;
    // An unset shell variable must not silently select the default fleet.
    if agents.is_empty() && !typed.is_empty() {
        Err("--agent is empty: give an address, or omit the option".into())
    } else {
        Ok(agents)
    }
}

/// Parses the value of `DEPLOYINATOR_AGENTS`.
pub(crate) fn agents_from_env(environment: Option<String>) -> Result<Vec<Address>, String> {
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
    fn an_empty_list_of_agents_is_none_and_a_comma_too_many_does_no_harm() {
        let to_strings = |agents: Vec<Address>| agents.iter().map(ToString::to_string).collect::<Vec<_>>();
        let listed = |listed: Option<&str>| agents_from_env(listed.map(str::to_owned)).map(to_strings);
        for none in [None, Some(""), Some(" "), Some(",")] {
            assert_eq!(listed(none).unwrap(), Vec::<String>::new(), "{none:?}");
        }
        assert_eq!(listed(Some("h1, h2:9,")).unwrap(), ["h1:7100", "h2:9"]);
        assert!(listed(Some("h1,h2:port")).unwrap_err().starts_with("read DEPLOYINATOR_AGENTS: address"));
        let typed = |typed: &[&str]| {
            let typed: Vec<String> = typed.iter().map(|agent| (*agent).to_owned()).collect();
            agents_from_option(&typed).map(|agents| agents.len())
        };
        assert_eq!((typed(&[]), typed(&["h3", ""])), (Ok(0), Ok(1)));
        assert_eq!(
            typed(&[""]),
            Err("--agent is empty: give an address, or omit the option".into()),
            "it is not taken to mean another one"
        );
    }
}
