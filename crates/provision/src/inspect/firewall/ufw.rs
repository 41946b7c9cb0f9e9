//! Reads the output of `ufw status verbose`.

use super::{Rule, network, tcp_ports};

/// Each action of an incoming rule, and whether it denies the connection.
const ACTIONS: [(&str, bool); 4] =
    [("ALLOW IN", false), ("LIMIT IN", false), ("DENY IN", true), ("REJECT IN", true)];

pub(super) fn parse(status: &str) -> Vec<Rule> {
    let default = status.contains("Default: allow (incoming)").then(Rule::default);
    status.lines().filter_map(rule).chain(default).collect()
}

/// Reads a line such as `10.0.0.1 80,443/tcp (WWW Full) on eth0  ALLOW IN  10.0.0.0/24  # comment`.
fn rule(line: &str) -> Option<Rule> {
    let line = line.split(" # ").next()?;
    let ((to, from), denies) =
        ACTIONS.iter().find_map(|(action, denies)| Some((line.split_once(action)?, *denies)))?;
    let (to, interface) =
        to.split_once(" on ").map_or((to, None), |(to, name)| (to, name.split_whitespace().next()));
    let mut rule = Rule { denies, interface: interface.map(str::to_owned), ..Rule::default() };
    for word in to.split(" (").next()?.split_whitespace() {
        match word.trim_end_matches("/tcp") {
            "Anywhere" => (),
            address if address.contains('.') || network(address).is_some() => {
                rule.to = Some(network(address)?);
            }
            _ => rule.ports = Some(tcp_ports(word)?),
        }
    }
    let source = match from.split_whitespace().next()?.trim_end_matches("/tcp") {
        "Anywhere" if line.contains("(v6)") => "::/0",
        "Anywhere" => "0.0.0.0/0",
        address => address,
    };
    rule.from = Some(network(source)?);
    Some(rule)
}
