//! The part of a proxy's configuration that lists the hosts and says how to check them.

use anyhow::{Context, Result, ensure};
use demo::fleet::SERVICE_PORT;
use tests::{AgentCommand, TestFleet};

use crate::{proxy::Kind, site::INTERVAL_MS};

/// Merges the snippets that `deployinatord check` prints on each host, as a user would.
pub(crate) async fn from_snippets(kind: Kind, fixture: &TestFleet) -> Result<String> {
    let mut snippets = Vec::new();
    for agent in &fixture.fleet.agents {
        let checked = AgentCommand::new(fixture.agent_program(), &agent.config).check().await?;
        ensure!(checked.code == 0, "{}", checked.output);
        snippets.push(
            snippet(kind, &checked.output)
                .with_context(|| format!("no snippet in:\n{}", checked.output))?,
        );
    }
    let mut merged = snippets.remove(0);
    for line in snippets.iter().flatten() {
        if line.starts_with("server ") {
            merged.push(line.clone());
        } else if let Some(addresses) = line.strip_prefix("reverse_proxy ") {
            merged[0] = merged[0].replace('{', addresses);
        }
    }
    Ok(merged.join("\n"))
}

/// Extracts a proxy's snippet from the output of `deployinatord check`: the lines below the comment
/// that names it.
fn snippet(kind: Kind, output: &str) -> Option<Vec<String>> {
    let heading = format!("# {kind:?}").to_lowercase();
    let lines =
        output.lines().map(str::trim).skip_while(|line| !line.to_lowercase().starts_with(&heading));
    let lines = lines.skip(1).take_while(|line| !line.is_empty() && !line.starts_with('#'));
    Some(lines.map(str::to_owned).collect::<Vec<_>>()).filter(|lines| !lines.is_empty())
}

/// The usual set-up without a `balancer`: checks on the service's own port, and retries of failed
/// connections.
pub(crate) fn with_service_port_checks(kind: Kind, fixture: &TestFleet) -> String {
    let options = match kind {
        Kind::Haproxy => format!(
            "option redispatch 1\noption httpchk GET /healthz\ntimeout check 3s\ndefault-server check inter {INTERVAL_MS}ms"
        ),
        Kind::Caddy => {
            format!("health_uri /healthz\nhealth_interval {INTERVAL_MS}ms\nlb_try_duration 5s")
        }
        Kind::Nginx => String::new(),
    };
    listing(kind, fixture, &options)
}

/// Lists the hosts' addresses, without any health checks.
pub(crate) fn without_checks(kind: Kind, fixture: &TestFleet) -> String {
    listing(kind, fixture, "")
}

fn listing(kind: Kind, fixture: &TestFleet, options: &str) -> String {
    let servers = fixture.fleet.agents.iter().map(|agent| {
        let address = format!("{}:{SERVICE_PORT}", agent.address.ip());
        match kind {
            Kind::Haproxy => format!("server {} {address}\n", agent.host),
            Kind::Caddy => format!("{address} "),
            Kind::Nginx => format!("server {address} max_fails=0;\n"),
        }
    });
    let servers: String = servers.collect();
    match kind {
        Kind::Haproxy => format!("backend web\n{options}\n{servers}"),
        Kind::Caddy => format!("reverse_proxy {servers}{{\n{options}\n}}"),
        Kind::Nginx => servers,
    }
}
