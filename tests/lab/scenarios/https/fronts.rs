//! Two front hosts behind a TCP balancer: h1 with Debian's Caddy, and h2 with a recent one.

use std::{fs, process::Stdio, time::Duration};

use anyhow::{Context, Result, ensure};
use tests::{Visitors, poll_until};
use tokio::{
    net::TcpStream,
    process::{Child, Command},
};

use super::{SITE, install_recent_caddy};
use crate::{
    https::{ACME, DOMAIN, Internet, point_dns_to, point_dns_to_addresses, write_site_release},
    net::LAB_ADDRESS,
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

/// Caddy renews after two thirds of this.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(45);
const CADDYFILE: &str = "{\n\trenew_interval 2s\n\tlog default {\n\t\texclude http.handlers.reverse_proxy.health_checker.active\n\t}\n}\n";

#[tokio::test(flavor = "multi_thread")]
async fn site_outlives_one_of_two_front_hosts() -> Result<()> {
    run_scenario(3, async |user: &mut Workstation| {
        let internet = Internet::with_lifetime(user, 0, CERTIFICATE_LIFETIME).await?;
        point_dns_to_addresses(user, &[LAB_ADDRESS])?;
        install_recent_caddy(user, 1, CADDYFILE)?;
        let install = "dpkg --install repository/*.deb; cp Caddyfile /etc/caddy/; systemctl restart caddy";
        user.shell(0, &format!("cd '{}'; {install}", user.shared_dir().display()))?;

        // Without the balancer, the domain's ports are closed.
        let command = format!("h1 h2 h3 --service web --port 8080 --domain {DOMAIN},www.{DOMAIN} --redirect www.{DOMAIN} {ACME} --front h1,h2");
        assert_contains(&user.setup(&command, 1).await?, &["has no certificate on h1"])?;
        let attempts = count_in_log(user, 0, "lock acquired")?;
        assert_contains(&user.setup(&command, 1).await?, &["no new attempt", "cannot connect to port 80"])?;
        ensure!(count_in_log(user, 0, "lock acquired")? == attempts, "setup forced an attempt");

        let _balancer = start_balancer(user).await?;
        assert_contains(&user.setup(&command, 0).await?, &["through Caddy on h1", "through Caddy on h2"])?;
        for name in ["one", "two"] {
            write_site_release(user, name, None)?;
        }
        user.cli("push ./one --wait", 0).await?;
        ensure!(internet.get(&format!("http://www.{DOMAIN}/"))? == "one 200");
        assert_contains(&user.setup("--no-front h1 --dry-run", 0).await?, &["sends them only to h2"])?;

        user.hosts[0].power_off();
        let is_unreachable = async || user.cli("hosts list", 0).await.ok().filter(|text| text.contains("unreachable"));
        poll_until("h1 is unreachable", is_unreachable).await?;
        let old_serial = serial(user)?;
        let load = internet.start_load();
        user.cli("push ./two", 0).await?;
        let advice = poll_until("status has advice", async || exclude_command(&user.cli("status", 0).await.ok()?)).await?;
        user.cli(&format!("{advice} --yes"), 0).await?;
        user.cli("watch", 0).await?;
        ensure!(internet.get(SITE)? == "two 200");
        poll_until("h2 renews", async || serial(user).ok().filter(|serial| *serial != old_serial)).await?;
        load.assert_no_failures("a deploy and a renewal with a dead front host")?;
        internet.judge(user, Visitors::Served).await?;
        drop(load);

        // The balancer does not route to h3, so h2 must forward the ACME challenges for h3's
        // certificate.
        user.cli("hosts remove h1 --reason dead --yes", 0).await?;
        assert_contains(&user.setup("--front h3 --install", 0).await?, &["through Caddy on h3"])?;
        point_dns_to(user, &[2])?;
        user.setup("--no-front h2", 0).await?;
        user.shell(1, "test ! -e /etc/caddy/deployinator")?;
        internet.judge(user, Visitors::Served).await?;
        ensure!(internet.get(SITE)? == "two 200");
        Ok(())
    })
    .await
}

/// The arguments of the `hosts exclude` command in this output.
fn exclude_command(output: &str) -> Option<String> {
    let mut commands = output.split('`').filter_map(|part| part.strip_prefix("deployinator "));
    commands.find(|command| command.starts_with("hosts exclude h1")).map(str::to_owned)
}

fn count_in_log(user: &Workstation, host: usize, text: &str) -> Result<String> {
    user.shell(host, &format!("journalctl --unit caddy | grep -c '{text}'"))
}

/// The serial number of the certificate that h2 presents.
fn serial(user: &Workstation) -> Result<String> {
    let connect =
        format!("openssl s_client -connect 127.0.0.1:443 -servername {DOMAIN} < /dev/null");
    user.shell(1, &format!("{connect} | openssl x509 -noout -serial"))
}

/// Starts HAProxy in front of h1 and h2. Port 80 prefers h1, so h2 gets its ACME challenges only if
/// h1 forwards them.
async fn start_balancer(user: &Workstation) -> Result<Child> {
    let h1 = user.hosts[0].address;
    let h2 = user.hosts[1].address;
    let configuration = format!(
        "global
    maxconn 200
defaults
    mode tcp
    timeout connect 1s
    timeout client 60s
    timeout server 60s
    default-server check inter 500ms fall 2
listen http
    bind {LAB_ADDRESS}:80
    server h1 {h1}:80
    server h2 {h2}:80 backup
listen https
    bind {LAB_ADDRESS}:443
    server h1 {h1}:443
    server h2 {h2}:443
"
    );
    let file = user.home.join("haproxy.cfg");
    fs::write(&file, configuration)?;
    let mut command = Command::new("haproxy");
    command.args(["-db", "-q", "-f"]).arg(file).stdin(Stdio::null()).kill_on_drop(true);
    let balancer = command.spawn().context("start HAProxy")?;
    poll_until("HAProxy listens", async || TcpStream::connect((LAB_ADDRESS, 80)).await.ok())
        .await?;
    Ok(balancer)
}
