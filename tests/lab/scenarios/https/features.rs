//! A site's optional features and its reloads, with Debian's Caddy and with a current one.

use std::fs;

use anyhow::{Result, ensure};
use tests::{Visitors, poll_until};

use super::{SITE, install_recent_caddy};
use crate::{
    https::{ACME, DOMAIN, Internet, ROOT_CERTIFICATE, write_site_release},
    net,
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

/// `/text/TYPE` streams one line and stays open. Other paths answer with the client's address.
const SERVE: &str = r#"#!/usr/bin/python3
import http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.do_GET()
    def do_GET(self):
        body = f"<{self.headers['X-Forwarded-For']} {self.headers['CF-Connecting-IP']}>{' ' * 2000}\n".encode()
        streams = self.path.startswith("/text/")
        self.send_response(500 if self.path.startswith("/fail") else 200)
        self.send_header("Content-Type", self.path[1:] if streams else "text/html")
        self.send_header("X-Token", "SECRET")
        if not streams:
            self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)
        if streams:
            self.rfile.read(1)
http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"#;
const FORGED_HEADERS: &str = "-H X-Forwarded-For:192.0.2.1,192.0.2.2 -H CF-Connecting-IP:192.0.2.2";
const LOGS: &str = "/var/log/caddy/deployinator-web";
const COUNT_RELOADS: &str = "journalctl --sync; journalctl -u caddy | grep -c '\"uri\":\"/load\"'";

#[tokio::test(flavor = "multi_thread")]
async fn site_features_work_with_debians_caddy() -> Result<()> {
    run_scenario(1, async |user: &mut Workstation| {
        let internet = Internet::start(user, 0).await?;
        assert_features_work(user).await?;
        assert_caddy_restarts(user).await?;
        internet.judge(user, Visitors::Served).await?;
        fs::write(user.home.join("scale.toml"), "service.web.instances = 2")?;
        for command in
            ["setup --compress", "hosts configure scale.toml", "remove web --reason test"]
        {
            assert_contains(
                &user.cli_over_ssh(&format!("{command} --dry-run"), 0).await?,
                &["invalid frame"],
            )?;
        }
        let second = user
            .setup("h1 --service blog --port 9000 --domain blog.example.com --dry-run", 0)
            .await?;
        assert_contains(&second, &["invalid frame", "unlike web", "--acme-directory https://"])
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn site_features_work_with_a_current_caddy() -> Result<()> {
    run_scenario(1, async |user: &mut Workstation| {
        let _internet = Internet::start(user, 0).await?;
        // `INVOCATION_ID` is set only inside Caddy's systemd unit, so `setup` can validate this
        // Caddyfile only with the environment of the running Caddy.
        let user_caddyfile = "http://blog.example.com {\n\tredir {$INVOCATION_ID}\n}\n";
        install_recent_caddy(user, 0, user_caddyfile)?;
        assert_features_work(user).await?;
        ensure!(!user.setup("--access-log", 0).await?.contains("invalid frame"));

        let needs_our_file =
            "http://other.example.com {\nimport /etc/caddy/deployinator/web.directives\n}";
        user.setup("--directives good.caddy", 0).await?;
        user.shell(
            0,
            &format!("cd /etc/caddy; cp Caddyfile saved; echo '{needs_our_file}' >> Caddyfile"),
        )?;
        assert_contains(
            &user.cli_over_ssh("hosts uninstall --all --yes", 1).await?,
            &["Caddy rejects", "old Caddy configuration"],
        )?;
        user.shell(0, &format!("test -d {LOGS} && mv /etc/caddy/saved /etc/caddy/Caddyfile"))?;
        user.cli_over_ssh("hosts uninstall --all --yes", 0).await?;
        user.shell(0, &format!("test ! -e {LOGS} && test ! -e /etc/caddy/deployinator")).map(drop)
    })
    .await
}

/// The headers and the body, as far as they have arrived.
fn curl(user: &Workstation, arguments: &str) -> Result<String> {
    let root = user.home.join(ROOT_CERTIFICATE);
    let command = format!(
        "curl -siN -m 20 --compressed --noproxy '*' --cacert '{}' {arguments} || true",
        root.display()
    );
    net::run(&["sh", "-c", &command])
}

async fn assert_features_work(user: &Workstation) -> Result<()> {
    fs::write(
        user.home.join("good.caddy"),
        "# Old line ends\rheader X-Own kept\rerror /private 403\rrequest_body {\rmax_size 1KB\r}\r",
    )?;
    let site =
        format!("h1 --service web --port 8080 --domain {DOMAIN},www.{DOMAIN} {ACME} --install");
    user.setup(
        &format!(
            "{site} --redirect www.{DOMAIN} --trusted-proxy cloudflare --directives good.caddy"
        ),
        0,
    )
    .await?;
    write_site_release(user, "one", None)?;
    fs::write(user.home.join("one/bin/serve"), SERVE)?;
    user.cli("push ./one --wait", 0).await?;

    assert_contains(
        &curl(user, &format!("https://www.{DOMAIN}/a?b"))?,
        &[" 308", &format!("location: {SITE}a?b")],
    )?;
    assert_contains(&curl(user, &format!("{SITE}private"))?, &[" 403"])?;
    assert_contains(&curl(user, &format!("-d {} {SITE}", "a".repeat(5000)))?, &[" 413"])?;
    let forged = || curl(user, &format!("{FORGED_HEADERS} {SITE}"));
    assert_contains(
        &forged()?,
        &[&format!("<{} None>", net::LAB_ADDRESS), "content-encoding", "x-own: kept"],
    )?;
    for kind in ["event-stream", "html"] {
        let first_line = async || {
            curl(user, &format!("-m 2 {SITE}text/{kind}")).ok().filter(|it| it.contains("None>"))
        };
        poll_until("an open stream delivers its first line", first_line).await?;
    }
    assert_log_has_no_credentials(user).await?;
    assert_bad_directives_refused(user, &site).await?;
    assert_lost_features_are_named(user).await?;

    user.setup(&format!("--trusted-proxy {}", net::LAB_ADDRESS), 0).await?;
    assert_contains(&forged()?, &["<192.0.2.2 192.0.2.2>", "x-own: kept"])?;

    user.setup("--disable redirect,compress,access-log,trusted-proxy,directives,hold", 0).await?;
    let plain = curl(user, &format!("{FORGED_HEADERS} https://www.{DOMAIN}/"))?;
    assert_contains(&plain, &[&format!("<{} ", net::LAB_ADDRESS)])?;
    ensure!(!plain.contains("x-own") && !plain.contains("content-encoding"), "{plain}");
    user.shell(0, &format!("test ! -e {LOGS}"))?;
    assert_contains(&user.cli_over_ssh("hosts requests", 5).await?, &["--service web --access-log"])
}

async fn assert_log_has_no_credentials(user: &Workstation) -> Result<()> {
    curl(user, &format!("-H X-Key:SECRET {SITE}fail-first {SITE}fail?token=SECRET {SITE}fine"))?;
    let output = user.cli_over_ssh("hosts requests -n 1", 0).await?;
    assert_contains(&output, &[&format!("h1 500 GET {DOMAIN}/fail ")])?;
    ensure!(!output.contains("/fine") && !output.contains("/fail-first"), "{output}");

    curl(user, &format!("-H Host:{} {SITE}fail{}", DOMAIN.to_uppercase(), "a".repeat(5000)))?;
    let output = user.cli_over_ssh("hosts requests -n 1", 0).await?;
    ensure!(output.contains("aaa…") && output.len() < 1000, "{output}");

    ensure!(!user.shell(0, &format!("cat {LOGS}/*"))?.contains("SECRET"));
    ensure!(user.shell(0, &format!("runuser -u web -- cat {LOGS}/access.log")).is_err());
    Ok(())
}

async fn assert_bad_directives_refused(user: &Workstation, site: &str) -> Result<()> {
    let reloads = user.shell(0, COUNT_RELOADS)?;
    fs::write(user.home.join("bad.caddy"), "heder X-Own lost\n")?;
    assert_contains(
        &user.setup("--directives bad.caddy", 1).await?,
        &["web.directives:1", "heder", "--directives FILE"],
    )?;
    fs::write(user.home.join("bad.caddy"), "}\nhttp://other.example.com {\n")?;
    assert_contains(&user.setup("--directives bad.caddy", 1).await?, &["lose its proxy"])?;
    ensure!(!user.setup(site, 0).await?.contains("invalid frame"));
    ensure!(user.shell(0, COUNT_RELOADS)? == reloads, "Caddy was reloaded");

    // The host does not have this address. Validation cannot detect that, so the reload fails.
    fs::write(user.home.join("bad.caddy"), "bind 192.0.2.1\n")?;
    assert_contains(
        &user.setup("--directives bad.caddy", 1).await?,
        &["Caddy rejects", "192.0.2.1"],
    )?;
    ensure!(user.shell(0, "systemctl is-active caddy")? == "active\n");
    assert_contains(&curl(user, SITE)?, &["x-own: kept"])
}

async fn assert_lost_features_are_named(user: &Workstation) -> Result<()> {
    // Only Caddy 2.6 lets a second log replace the first.
    let is_old = user.shell(0, "caddy version")?.starts_with("2.6");
    let log = if is_old { "log {\noutput discard\n}" } else { "log_skip" };
    fs::write(user.home.join("bad.caddy"), format!("{log}\nhandle {{\nrespond closed\n}}\n"))?;
    let output = user.setup("--directives bad.caddy", 0).await?;
    assert_contains(&output, &["answer all requests", "skip its access log"])?;
    ensure!(!output.contains("an access log"), "{output}");
    assert_contains(&user.cli_over_ssh("hosts requests", 69).await?, &["skip its access log"])?;

    let output = user.setup("--directives good.caddy", 0).await?;
    ensure!(output.contains("an access log") && !output.contains("the directives of"), "{output}");
    Ok(())
}

async fn assert_caddy_restarts(user: &Workstation) -> Result<()> {
    let remove_restart =
        "sed -i /^Restart/d /etc/systemd/system/caddy.service.d/*; systemctl daemon-reload";
    user.shell(0, remove_restart)?;
    let reloads = user.shell(0, COUNT_RELOADS)?;
    user.setup("h1", 0).await?;
    ensure!(user.shell(0, COUNT_RELOADS)? == reloads, "Caddy was reloaded");
    user.shell(0, "kill -KILL $(systemctl show -p MainPID --value caddy)")?;
    poll_until("the site is back", async || curl(user, SITE).ok().filter(|it| it.contains("None>")))
        .await
        .map(drop)
}
