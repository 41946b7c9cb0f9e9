//! The balancer configuration that `deployinatord check` prints for `balancer.kind = "check"`.

use std::{fmt::Write as _, net::SocketAddr, time::Duration};

use config::{CheckBalancer, Service};
use model::{HostId, ServiceName};
use ports::ProbeSpec;

/// Snippets for HAProxy and Caddy, and the values for any other balancer. Each follows an empty
/// line and a comment.
pub(crate) fn snippets(
    host: &HostId,
    name: &ServiceName,
    service: &Service,
    check: &CheckBalancer,
) -> String {
    let sides = std::iter::once(service.address.port()).chain(service.beside);
    let ports =
        sides.flat_map(|first| (0..service.instances).map(move |instance| first + instance));
    let targets: Vec<_> = ports.map(|port| SocketAddr::new(service.address.ip(), port)).collect();
    // The check responder probes the service before it answers, so the balancer must wait longer
    // than the probe.
    let timeout = match &service.probe {
        Some(ProbeSpec::Http { timeout, .. }) => *timeout,
        _ => Duration::from_secs(2),
    } + Duration::from_secs(1);
    let port = check.listen.port();
    let interval = time(check.interval);
    let CheckBalancer { fall, rise, .. } = check;
    format!(
        "\n# HAProxy, service {name}: add the server lines of the other hosts\n{}\
         \n# Caddy 2.9 or later, service {name}: add the addresses of the other hosts\n{}\
         \n# Other balancers, service {name}: check HTTP path / on port {port} every {interval}; unhealthy after {fall}, \
         healthy after {rise}\n",
        haproxy(host, name, &targets, check, timeout),
        caddy(&targets, check, timeout),
    )
}

fn haproxy(
    host: &HostId,
    name: &ServiceName,
    targets: &[SocketAddr],
    check: &CheckBalancer,
    timeout: Duration,
) -> String {
    let CheckBalancer { listen, interval, fall, rise, .. } = check;
    // After a reload HAProxy tries every server until its first check, so a refused connection must
    // be retried elsewhere.
    let mut text = format!(
        "backend {name}
    option httpchk GET /
    http-check send-state
    timeout check {}
    retries {}
    option redispatch 1
",
        time(timeout),
        targets.len().max(3),
    );
    let port = listen.port();
    let interval = time(*interval);
    for target in targets {
        let address = other_address(check, *target)
            .map(|responder| format!(" addr {}", responder.ip()))
            .unwrap_or_default();
        let _ = writeln!(
            text,
            "    server {host}-{} {target} check{address} port {port} inter {interval} fall {fall} rise {rise}",
            target.port()
        );
    }
    text
}

fn caddy(targets: &[SocketAddr], check: &CheckBalancer, timeout: Duration) -> String {
    let CheckBalancer { listen, interval, fall, rise, .. } = check;
    let upstreams: Vec<_> = targets.iter().map(ToString::to_string).collect();
    let health_target = match other_address(check, targets[0]) {
        Some(responder) => format!("health_upstream {responder}"),
        None => format!("health_port {}", listen.port()),
    };
    // The `@small_body` lines make Caddy buffer small request bodies. If it streams a body, it can
    // cut off the response.
    format!(
        "reverse_proxy {} {{
    health_uri /
    {health_target}
    health_interval {}
    health_timeout {}
    health_fails {fall}
    health_passes {rise}
    health_headers {{
        Target {{http.reverse_proxy.active.target_upstream}}
    }}
    lb_try_duration 5s
}}
@small_body header_regexp Content-Length ^[0-9]{{1,5}}$
vars @small_body body {{http.request.body}}
",
        upstreams.join(" "),
        time(*interval),
        time(timeout),
    )
}

/// The responder's address, if it does not listen on the target's IP address.
fn other_address(check: &CheckBalancer, target: SocketAddr) -> Option<SocketAddr> {
    Some(check.listen).filter(|listen| !listen.ip().is_unspecified() && listen.ip() != target.ip())
}

/// Formats a duration with a single unit, as HAProxy requires.
fn time(duration: Duration) -> String {
    match duration.subsec_millis() {
        0 => format!("{}s", duration.as_secs()),
        _ => format!("{}ms", duration.as_millis()),
    }
}
