//! Parses the output of an inventory program: one JSON object for each host.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use model::HostId;
use ports::{ListedHost, ListedState};
use serde::Deserialize;
use serde_json::Value;

use super::InventoryOptions;
use crate::process::printable;

const EXAMPLE: &str = r#"{"host": "h1", "address": "10.0.0.1"}"#;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    host: HostId,
    address: String,
    zone: Option<String>,
    launched: Option<Value>,
    state: Option<State>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum State {
    Present,
    Terminated,
}

/// Parses the host list, and returns terminated hosts first. One invalid line fails the whole
/// output, because the rest may be wrong too. The caller prefixes the error message with the
/// program's name.
pub(super) fn parse(output: &str, options: &InventoryOptions) -> Result<Vec<ListedHost>, String> {
    let mut present = BTreeMap::new();
    let mut terminated = BTreeMap::new();
    let mut addresses = BTreeMap::new();
    for (number, text) in (1..).zip(output.lines()).filter(|(_, text)| !text.trim().is_empty()) {
        let listed = parse_line(text, options).map_err(|problem| {
            format!("printed an invalid line {number}: {}", printable(&problem))
        })?;
        let host = listed.host.clone();
        let address = listed.address;
        if listed.state == ListedState::Terminated {
            terminated.insert(host, listed);
        } else if present.insert(host.clone(), listed).is_some() {
            return Err(format!("lists {host} twice"));
        } else if let Some(other) = addresses.insert(address, host.clone()) {
            return Err(format!("lists both {other} and {host} at {address}"));
        }
    }
    // A new machine may have taken over the name of a terminated one.
    terminated.retain(|host, _| !present.contains_key(host));
    let InventoryOptions { host, advertise, .. } = options;
    match present.get(host) {
        _ if terminated.contains_key(host) => {
            Err(format!("lists {host} as terminated, but runs on it"))
        }
        _ if present.is_empty() => Err("lists no running hosts".to_owned()),
        Some(own) if own.address != *advertise => {
            Err(format!("lists {host} at {}, but agent.advertise is {advertise}", own.address))
        }
        _ => Ok(terminated.into_values().chain(present.into_values()).collect()),
    }
}

fn parse_line(text: &str, options: &InventoryOptions) -> Result<ListedHost, String> {
    // serde would also accept an array of the fields.
    if !text.trim_start().starts_with('{') || text.trim() == "{" {
        let start: String = text.chars().take(80).collect();
        let advice = match text.trim_start().chars().next() {
            Some('[') => ". Print each host on its own line, as `jq -c '.[]'` does",
            Some('{') => ". Print each host on one line, as `jq -c` does",
            _ => "",
        };
        return Err(format!("{start:?} is not an object like {EXAMPLE}{advice}"));
    }
    let Line { host, address, zone, launched, state } = serde_json::from_str(text)
        .map_err(|error| error.to_string().replace(" at line 1 ", " at "))?;
    let with_port = address.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, options.port));
    let address = with_port
        .or_else(|_| address.parse())
        .map_err(|_| format!("the address {address:?} is neither IP nor IP:PORT"))?;
    if address.ip().is_unspecified() || address.port() == 0 {
        return Err(format!("other hosts cannot reach {address}"));
    }
    if options.loopback_only && !address.ip().is_loopback() {
        return Err(format!(
            "{address} is not loopback, which requires transport.tls or transport.insecure"
        ));
    }
    // Zones follow the rules for names, as in a static inventory.
    if let Some(Err(invalid)) = zone.as_deref().map(str::parse::<HostId>) {
        return Err(format!("the zone {:?} {}", invalid.value, invalid.problem));
    }
    let state = match state {
        None | Some(State::Present) => ListedState::Present,
        Some(State::Terminated) => ListedState::Terminated,
    };
    // Line order cannot replace `launched`, because sources such as DNS vary the order.
    let launched = launched.as_ref().map_or(Ok(0), whole_number)?;
    Ok(ListedHost { host, address, zone, group: None, launched, state })
}

/// Reads `launched`. Scripts often print a Unix time with a fraction, or in quotes.
fn whole_number(value: &Value) -> Result<u64, String> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    let number = whole.parse().ok().filter(|_| fraction.bytes().all(|byte| byte.is_ascii_digit()));
    number.ok_or_else(|| {
        format!("`launched` must be a number from 0 up, such as a Unix time, not {value}")
    })
}
