//! An exclusive service behind Caddy: held requests, and a host that stands by.

use std::{
    fs,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use tests::Visitors;
use tokio::{process::Command, time::sleep};

use super::{SITE, install_recent_caddy, manifest};
use crate::{
    https::{ACME, DOMAIN, Internet, ROOT_CERTIFICATE, write_site_release},
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

/// Takes longer to start than the default hold, and dies at once on SIGTERM. It logs each path, and
/// answers with the size of the body. `/cut` gets no answer, and `/log` returns the log.
const SERVE: &str = r#"#!/usr/bin/python3
import http.server, os, time
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        with open("uploads/log", "a") as log:
            log.write(self.path + "\n")
        size = len(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        more = "Transfer-Encoding" in self.headers
        while more:
            more = int(self.rfile.readline(), 16)
            size += len(self.rfile.read(more + 2)) - 2
        if self.path == "/cut":
            return self.connection.shutdown(2)
        # Caddy can cut off a response that arrives just as it finishes streaming the request.
        time.sleep(0.2)
        body = open("uploads/log", "rb").read() if self.path == "/log" else b"%d" % size
        self.send_response(200)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)
    do_POST = do_GET
    def log_message(self, *_): pass
time.sleep(5)
http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"#;
const LARGE_BYTES: usize = 5_000_000;
/// A service with data, and without a site.
const DATABASE: &str = r#"
mkdir db
cat > db/deployinator.toml <<'END'
version = 1
[service.db]
command = ["sleep", "9999"]
persistent = ["data"]
data = "exclusive"
END
deployinator setup h1 --service db
deployinator policy set soak=100ms --service db --yes
deployinator push ./db --wait
"#;

#[tokio::test(flavor = "multi_thread")]
async fn debians_caddy_holds_requests() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        let internet = Internet::start(user, 0).await?;
        assert_requests_are_held(user, &internet).await?;

        let spare = user.home.join(".config/deployinator/setup/prod/record.json");
        fs::write(&spare, "{")?;
        user.shell(1, "echo '{' > /var/lib/deployinator/record.json")?;
        assert_contains(
            &user.cli_over_ssh("setup", 0).await?,
            &["prod/record.json is damaged", "h2: its record.json is damaged", "a hold of 60s"],
        )?;
        ensure!(fs::read_to_string(spare.with_extension("damaged.json"))? == "{");

        fs::write(user.home.join("drain.toml"), "service.web.balancer.drain = '5s'")?;
        user.cli_over_ssh("hosts configure drain.toml", 0).await?;
        user.cli_over_ssh("hosts upgrade", 0).await?;
        user.hosts[1].power_off();
        internet.judge(user, Visitors::Served).await?;
        user.cli_over_ssh("hosts configure drain.toml --host h1", 0).await?;
        assert_contains(&user.setup("--export", 0).await?, &["h2 does not answer", "[host.h2]"])?;
        fs::write(user.home.join("drain.toml"), "service.web.balancer.port = 7000")?;
        let refusal = user.cli_over_ssh("hosts configure drain.toml --host h1", 69).await?;
        assert_contains(&refusal, &["no host was changed"])
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn current_caddy_holds_requests() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        let internet = Internet::start(user, 1).await?;
        install_recent_caddy(user, 1, "http://blog.example.com {\n}\n")?;
        user.setup("h1 --service web --port 8080", 0).await?;
        user.setup("h2 --only --service idle", 0).await?;
        assert_requests_are_held(user, &internet).await?;

        user.run_script(DATABASE, 0).await?;
        user.hosts[0].power_off();
        let output = user.cli_over_ssh("recover --lost h1 --yes", 1).await?;
        let parts = ["visitors are refused", "data restore web", "no host has the data of db"];
        assert_contains(&output, &parts)
    })
    .await
}

/// Deploys on h1, adds h2 as a standby host, and pushes under load.
async fn assert_requests_are_held(user: &Workstation, internet: &Internet) -> Result<()> {
    let site = format!("h1 --service web --port 8080 --domain {DOMAIN} {ACME} --install");
    user.setup(&site, 0).await?;
    for name in ["one", "two"] {
        write_site_release(user, name, Some(&(manifest(8080) + "data = 'exclusive'\n")))?;
        fs::write(user.home.join(name).join("bin/serve"), SERVE)?;
    }
    fs::write(user.home.join("large"), vec![b'x'; LARGE_BYTES])?;
    let started = Instant::now();
    assert_contains(&internet.post(SITE)?, &[" 503"])?;
    ensure!(started.elapsed() >= Duration::from_secs(3), "the POST was not held by default");

    assert_contains(&user.cli("push ./one --wait", 0).await?, &["setup --service web --hold 60s"])?;
    user.setup("--service web --hold 60s", 0).await?;
    assert_contains(
        &user.setup("h2 --service web", 0).await?,
        &["h2 stands by", "data move web --to h2"],
    )?;
    internet.judge(user, Visitors::Served).await?;

    let is_done = AtomicBool::new(false);
    let push = async {
        let output = user.cli("push ./two --wait", 0).await;
        is_done.store(true, Ordering::Relaxed);
        output
    };
    let client = |path, options, size| send_until(&is_done, user, path, options, size);
    let (output, ..) = tokio::try_join!(
        push,
        client("get", "", 0),
        client("empty", "-X POST", 0),
        client("small", "--data a=1", 3),
        client("large", "--data-binary @large", LARGE_BYTES),
        client(
            "chunked",
            "--http1.1 -H Transfer-Encoding:chunked --data-binary @large",
            LARGE_BYTES
        ),
    )?;
    ensure!(!output.contains("--hold"), "{output}");

    for options in ["", "-X POST", "--data a=1"] {
        // This request would leave a connection for Caddy to reuse.
        curl(user, "", "").await?;
        assert_contains(&curl(user, "cut", options).await?, &[" 503"])?;
    }
    ensure!(arrivals(user, "cut").await? == 3, "a request was repeated");
    Ok(())
}

/// Checks that each request arrives once, with its whole body, and that one of them was held.
async fn send_until(
    is_done: &AtomicBool,
    user: &Workstation,
    path: &str,
    options: &str,
    size: usize,
) -> Result<()> {
    let mut sent = 0;
    let mut longest = Duration::ZERO;
    while !is_done.load(Ordering::Relaxed) {
        let started = Instant::now();
        let response = curl(user, path, options).await?;
        ensure!(response == format!("{size} 200"), "{path}: {response}");
        longest = longest.max(started.elapsed());
        sent += 1;
        sleep(Duration::from_millis(50)).await;
    }

    println!("figures: {path}: {sent} requests, the longest took {longest:.1?}");
    ensure!(longest > Duration::from_secs(4), "{path}: no request was held");
    ensure!(arrivals(user, path).await? == sent, "{path}: a request was repeated");
    Ok(())
}

async fn arrivals(user: &Workstation, path: &str) -> Result<usize> {
    Ok(curl(user, "log", "").await?.matches(&format!("/{path}\n")).count())
}

/// Returns the body, a space and the status.
async fn curl(user: &Workstation, path: &str, options: &str) -> Result<String> {
    let output = Command::new("curl")
        .args(["-s", "--noproxy", "*", "-m", "90", "-w", " %{http_code}"])
        .args(["--cacert", ROOT_CERTIFICATE, &format!("{SITE}{path}")])
        .args(options.split_whitespace())
        .current_dir(&user.home)
        .kill_on_drop(true)
        .output()
        .await?;
    Ok(String::from_utf8(output.stdout)?)
}
