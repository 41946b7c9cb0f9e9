//! Writes new addresses into a host's files, without I/O. The rest of each file stays as it is,
//! because the user may have edited it.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use model::HostId;
use toml::Value;

use crate::{
    inspect::facts::Host,
    record::files::{self, ConfigFiles, HOST_FILE},
};

/// The addresses that the agents are to have.
pub(super) type Targets = BTreeMap<HostId, SocketAddr>;

/// The host's files, with the targets in its inventory and its `[agent]` table. An entry is found
/// by its name, so that this also completes an interrupted run.
pub(super) fn with_addresses(host: &Host, targets: &Targets) -> ConfigFiles {
    let before = &host.facts.files;
    let own = targets.get(&host.name()).filter(|target| before.address() != Some(**target));
    let mut after = before.clone();
    for (name, text) in &mut after.0 {
        let file = before.only(name);
        let mut replacements = listed_replacements(&file, targets);
        replacements.extend(own.into_iter().flat_map(|own| agent_replacements(&file, own.ip())));

        let edited = replace_strings(text, &replacements);
        *text = match edited.split_once('\n').filter(|_| files::is_unedited(text)) {
            Some((_, body)) => files::with_checksum(body),
            None => edited,
        };
    }
    after
}

/// Makes the agent also listen at the address of SSH, unless the user has edited [`HOST_FILE`].
pub(super) fn listen_everywhere(host: &Host, after: &mut ConfigFiles) {
    let (Some(address), Some(listen)) = (after.address(), after.listen_address()) else { return };
    let wildcard = Some(listen.ip()).filter(IpAddr::is_unspecified);
    if after.0.get(HOST_FILE) != Some(&files::host(&host.name(), address, wildcard)) {
        return;
    }
    // On Linux, `[::]` accepts IPv4 too.
    let ips = [Some(address.ip()), wildcard, host.facts.ssh_address];
    let wildcard = match ips.iter().flatten().all(IpAddr::is_ipv4) {
        true => Ipv4Addr::UNSPECIFIED.into(),
        false => Ipv6Addr::UNSPECIFIED.into(),
    };
    after.0.insert(HOST_FILE.to_owned(), files::host(&host.name(), address, Some(wildcard)));
}

/// The keys of the user's settings whose values name `ip`.
pub(crate) fn keys_naming(files: &ConfigFiles, ip: IpAddr) -> Vec<String> {
    let ip = ip.to_string();
    let is_separator =
        |c: char| !(c.is_ascii_alphanumeric() || c == '.' || (c == ':' && ip.contains(':')));
    let keys = files.filter(|name| !files::is_derived(name)).keys().into_iter();
    let naming = keys.filter(|(_, value)| value.split(is_separator).any(|word| word == ip));
    naming.map(|(key, _)| key).collect()
}

fn listed_replacements(file: &ConfigFiles, targets: &Targets) -> BTreeMap<String, String> {
    let Some(Value::Array(entries)) = file.value(&["inventory", "hosts"]) else {
        return BTreeMap::new();
    };
    let replacement = |entry: &Value| {
        let target = targets.get(&entry.get("host")?.as_str()?.parse::<HostId>().ok()?)?;
        Some((entry.get("address")?.as_str()?.to_owned(), target.to_string()))
    };
    entries.iter().filter_map(replacement).collect()
}

fn agent_replacements(file: &ConfigFiles, ip: IpAddr) -> Vec<(String, String)> {
    let replacement = |key| {
        let text = file.value(&["agent", key])?.as_str()?.to_owned();
        let old = text.parse::<SocketAddr>().ok().filter(|old| !old.ip().is_unspecified())?;
        Some((text, SocketAddr::new(ip, old.port()).to_string()))
    };
    ["listen", "advertise"].into_iter().filter_map(replacement).collect()
}

/// Replaces whole quoted strings. One pass lets two hosts swap their addresses.
fn replace_strings(text: &str, replacements: &BTreeMap<String, String>) -> String {
    const QUOTES: [char; 2] = ['"', '\''];
    let pieces = text.split_inclusive(QUOTES).flat_map(|piece| {
        let content = piece.trim_end_matches(QUOTES);
        [replacements.get(content).map_or(content, String::as_str), &piece[content.len()..]]
    });
    pieces.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::facts::Facts;

    fn host(text: &str) -> Host {
        let files = ConfigFiles([(HOST_FILE.to_owned(), text.to_owned())].into());
        let facts = Facts { files, ..Facts::default() };
        Host { ssh: "h1".parse().unwrap(), requested_address: None, facts }
    }

    #[test]
    fn edited_file_keeps_all_but_the_addresses() {
        let file = |one: &str, two: &str| {
            format!(
                "# Ann's\nagent = {{ host = 'h1', listen = '0.0.0.0:7100', advertise = '{one}:7100' }}\n\
                 metrics.listen = '10.0.0.1:9100'\nservice.web.environment.DB = 'db://10.0.0.12'\n\
                 inventory.hosts = [{{ host = 'h1', address = \"{one}:7100\", zone = 'a' }},\n\
                 {{ host = 'h2', address = '{two}:7100' }}]\n"
            )
        };
        let targets = [("h1", "10.0.0.2:7100"), ("h2", "10.0.0.1:7100")]
            .map(|(name, address)| (name.parse().unwrap(), address.parse().unwrap()));
        let after = with_addresses(&host(&file("10.0.0.1", "10.0.0.2")), &targets.into());
        assert_eq!(after.0[HOST_FILE], file("10.0.0.2", "10.0.0.1"));

        let after = host(&file("10.0.0.3", "10.0.0.4")).facts.files;
        assert_eq!(keys_naming(&after, [10, 0, 0, 1].into()), ["metrics.listen"]);
    }

    #[test]
    fn wildcard_accepts_the_ip_version_of_ssh() {
        let mut host =
            host(&files::host(&"h1".parse().unwrap(), "10.0.0.1:7100".parse().unwrap(), None));
        for (ssh, expected) in [("203.0.113.1", "0.0.0.0:7100"), ("2001:db8::1", "[::]:7100")] {
            host.facts.ssh_address = ssh.parse().ok();
            let mut after = host.facts.files.clone();
            listen_everywhere(&host, &mut after);
            assert_eq!(after.listen_address(), expected.parse().ok());
            assert_eq!(after.address(), host.facts.files.address());
        }
    }
}
