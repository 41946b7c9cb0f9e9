//! The external systems that an HTTPS site needs: DNS, an ACME server (pebble), a package
//! repository with Caddy, and clients.

use std::{
    env, fs,
    net::Ipv4Addr,
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tests::{Visitors, judge_as_visitor, poll_until};

use crate::{net, workstation::Workstation};

pub(crate) const DOMAIN: &str = "shop.example.com";
/// A domain that points to no host.
pub(crate) const MISDIRECTED_DOMAIN: &str = "misdirected.example.com";
pub(crate) const ACME: &str = "--acme-directory https://10.77.0.1:14000/dir --acme-root pebble.crt";
/// The file in the user's home directory with the root certificate of pebble's CA.
pub(crate) const ROOT_CERTIFICATE: &str = "root.crt";

const POST: &[&str] = &["--data", "a=1"];
const THINK_TIME: Duration = Duration::from_millis(50);
/// A script that prints the time of each reload of Caddy, in seconds since the Unix epoch.
const RELOAD_TIMES: &str = r#"journalctl --sync; journalctl --all --unit caddy |
    sed -n 's/.*"ts":\([0-9.]*\),.*"msg":"load complete".*/\1/p'"#;
/// How far a request may be from the logged end of a reload, and still belong to it.
const RELOAD_MARGIN: Duration = Duration::from_millis(500);
/// A script that indexes the packages in the current directory, and makes it the host's only apt
/// source.
const REPOSITORY: &str = r#"
for file in *.deb; do
    dpkg-deb --field "$file"
    printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' "$file" "$(wc -c < "$file")" "$(sha256sum < "$file" | cut -d' ' -f1)"
done > Packages
rm -rf /etc/apt/sources.list.d/* /var/lib/apt/lists/* /usr/sbin/policy-rc.d
echo "deb [trusted=yes] file:$PWD ./" > /etc/apt/sources.list
"#;
/// An HTTP server that responds with its release's name. `/slow` takes a second, and `/cut` closes
/// the connection without a response. SIGTERM aborts requests in flight, so only a drain protects
/// them.
const SERVE: &str = r#"#!/usr/bin/python3
import http.server, os, time
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        time.sleep(self.path == "/slow")
        if self.path == "/cut":
            return print("cut off", flush=True) or self.connection.shutdown(2)
        body = open("name", "rb").read()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    do_POST = do_GET
    def log_message(self, *_): pass
http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"#;

pub(crate) struct Internet {
    pebble: Child,
    /// The root of the certificates that pebble issues.
    root: PathBuf,
}

impl Internet {
    /// Points [`DOMAIN`] at the host with the index `front`, and lets all hosts install Caddy and
    /// runc.
    pub(crate) async fn start(user: &Workstation, front: usize) -> Result<Self> {
        Self::with_lifetime(user, front, Duration::from_secs(90 * 86_400)).await
    }

    /// Like [`Self::start`], with certificates that are valid for `lifetime`.
    pub(crate) async fn with_lifetime(
        user: &Workstation,
        front: usize,
        lifetime: Duration,
    ) -> Result<Self> {
        let path = |name: &str| user.home.join(name).display().to_string();
        point_dns_to(user, &[front])?;
        net::run(&["mount", "--bind", &path("hosts"), "/etc/hosts"])?;

        let repository = user.shared_dir().join("repository");
        let packages = env::var("LAB_PACKAGES")
            .context("LAB_PACKAGES is not set: run this with `cargo lab`")?;
        net::run(&["cp", "-r", &packages, &repository.display().to_string()])?;
        for host in 0..user.hosts.len() {
            // A Debian 13 host has its own packages.
            user.shell(
                host,
                &format!("cd /packages 2> /dev/null || cd '{}'{REPOSITORY}", repository.display()),
            )?;
        }

        let certificate = path("pebble.crt");
        let key = path("pebble.key");
        let options = format!(
            "req -x509 -newkey rsa:2048 -nodes -subj /CN=pebble -addext subjectAltName=IP:{}",
            net::LAB_ADDRESS
        );
        net::run(
            &[
                &["openssl"],
                &options.split(' ').collect::<Vec<_>>()[..],
                &["-out", &certificate, "-keyout", &key],
            ]
            .concat(),
        )?;
        let config = json!({ "pebble": {
            "listenAddress": format!("{}:14000", net::LAB_ADDRESS), "managementListenAddress": format!("{}:15000", net::LAB_ADDRESS),
            "certificate": certificate, "privateKey": key, "httpPort": 80, "tlsPort": 443,
            "certificateValidityPeriod": lifetime.as_secs(),
        }});
        fs::write(path("pebble.json"), config.to_string())?;
        let mut pebble = Command::new("pebble");
        pebble.args(["-config", &path("pebble.json")]).env_clear().stdout(Stdio::null());
        pebble
            .env("PATH", "/usr/bin")
            .env("PEBBLE_VA_NOSLEEP", "1")
            .env("PEBBLE_WFE_NONCEREJECT", "0");
        // Each renewal must pass a challenge.
        pebble.env("PEBBLE_AUTHZREUSE", "0");
        let internet = Self {
            pebble: pebble.spawn().context("start pebble")?,
            root: user.home.join(ROOT_CERTIFICATE),
        };
        let url = format!("https://{}:15000/roots/0", net::LAB_ADDRESS);
        let fetch = async || {
            net::run(&["curl", "-fsS", "--noproxy", "*", "--cacert", &certificate, &url]).ok()
        };
        fs::write(&internet.root, poll_until("pebble answers", fetch).await?)?;
        Ok(internet)
    }

    /// Requests a page with a verified certificate. Returns the body, a space and the status.
    pub(crate) fn get(&self, url: &str) -> Result<String> {
        request(&self.root.display().to_string(), url, &[])
    }

    pub(crate) fn post(&self, url: &str) -> Result<String> {
        request(&self.root.display().to_string(), url, POST)
    }

    /// Runs [`judge_as_visitor`] with the site at [`DOMAIN`].
    pub(crate) async fn judge(&self, user: &Workstation, expected: Visitors) -> Result<()> {
        let visit = async || {
            let root = self.root.display().to_string();
            let get = move || request(&root, &format!("https://{DOMAIN}/"), &[]);
            let response = tokio::task::spawn_blocking(get).await??;
            ensure!(response.ends_with(" 200"), "{response}");
            Ok(())
        };
        let cli =
            async |arguments: &str| user.run_unchecked(user.cli_program(), "ann", arguments).await;
        judge_as_visitor(expected, &user.last_command, visit, cli).await
    }

    /// Starts two clients with short requests, and two with slow ones. One of each sends POSTs.
    pub(crate) fn start_load(&self) -> SiteLoad {
        let results = Arc::new(Mutex::new(Vec::new()));
        let stop = Arc::new(AtomicBool::new(false));
        let spawn_client = |(path, options): (&str, &'static [&str])| {
            let results = results.clone();
            let stop = stop.clone();
            let root = self.root.display().to_string();
            let url = format!("https://{DOMAIN}{path}");
            thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    let began = SystemTime::now();
                    let result = request(&root, &url, options).map_err(|error| error.to_string());
                    let visit = Visit { began, ended: SystemTime::now(), result };
                    results.lock().expect("lock poisoned").push(visit);
                    thread::sleep(THINK_TIME);
                }
            })
        };
        SiteLoad {
            threads: [("/", &[][..]), ("/", POST), ("/slow", &[]), ("/slow", POST)]
                .map(spawn_client)
                .into(),
            results,
            stop,
        }
    }
}

impl Drop for Internet {
    fn drop(&mut self) {
        let _ = self.pebble.kill();
        let _ = self.pebble.wait();
    }
}

/// Sets the DNS records of [`DOMAIN`] to the hosts with these indexes.
pub(crate) fn point_dns_to(user: &Workstation, hosts: &[usize]) -> Result<()> {
    point_dns_to_addresses(
        user,
        &hosts.iter().map(|host| user.hosts[*host].address).collect::<Vec<_>>(),
    )
}

pub(crate) fn point_dns_to_addresses(user: &Workstation, addresses: &[Ipv4Addr]) -> Result<()> {
    let mut records = format!("127.0.0.1 localhost\n{} {MISDIRECTED_DOMAIN}\n", net::LAB_ADDRESS);
    records.extend(
        addresses
            .iter()
            .map(|address| format!("{address} {DOMAIN} www.{DOMAIN} blog.example.com\n")),
    );
    fs::write(user.home.join("hosts"), records).context("write the DNS records")
}

fn request(root: &str, url: &str, options: &[&str]) -> Result<String> {
    let curl = [
        "curl",
        "-sSL",
        "--noproxy",
        "*",
        "-m",
        "20",
        "--cacert",
        root,
        "-w",
        " %{http_code}",
        url,
    ];
    net::run(&[&curl, options].concat())
}

/// One request of a [`SiteLoad`].
struct Visit {
    began: SystemTime,
    ended: SystemTime,
    result: Result<String, String>,
}

pub(crate) struct SiteLoad {
    threads: Vec<JoinHandle<()>>,
    results: Arc<Mutex<Vec<Visit>>>,
    stop: Arc<AtomicBool>,
}

impl SiteLoad {
    /// Asserts that all requests since the last call succeeded.
    pub(crate) fn assert_no_failures(&self, step: &str) -> Result<()> {
        self.assert_failures(step, 0, &[])
    }

    /// Like [`Self::assert_no_failures`], for a step that reloads Caddy. Each reload may fail one
    /// request per client. It may drop the connection. It also cancels the old configuration's
    /// health checks, so a request on an open connection may find no host, and get 503.
    pub(crate) fn assert_only_reloads_failed(
        &self,
        user: &Workstation,
        step: &str,
        reloads: usize,
    ) -> Result<()> {
        let mut reload_times = Vec::new();
        // A host that is off has no log.
        for log in (0..user.hosts.len()).filter_map(|host| user.shell(host, RELOAD_TIMES).ok()) {
            for line in log.lines() {
                reload_times.push(UNIX_EPOCH + Duration::from_secs_f64(line.parse()?));
            }
        }
        self.assert_failures(step, reloads, &reload_times)
    }

    fn assert_failures(&self, step: &str, reloads: usize, times: &[SystemTime]) -> Result<()> {
        let results = std::mem::take(&mut *self.results.lock().expect("lock poisoned"));
        let mut errors = Vec::new();
        let mut dropped = Vec::new();
        let mut are_explained = true;
        for Visit { began, ended, result } in &results {
            match result {
                Ok(response) if response.ends_with(" 200") => (),
                Ok(response) => {
                    let span = *began - RELOAD_MARGIN..*ended + RELOAD_MARGIN;
                    are_explained &=
                        response.ends_with(" 503") && times.iter().any(|time| span.contains(time));
                    errors.push(response);
                }
                Err(error) => dropped.push(error),
            }
        }
        println!(
            "figures: {step}: {} requests, {} errors, {} dropped",
            results.len(),
            errors.len(),
            dropped.len()
        );
        ensure!(!results.is_empty(), "{step}: no request was made");
        ensure!(
            are_explained && errors.len() + dropped.len() <= reloads * self.threads.len(),
            "{step}: {errors:?} {dropped:?}"
        );
        Ok(())
    }
}

impl Drop for SiteLoad {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

/// Writes a release that answers with `name` to the folder of that name.
pub(crate) fn write_site_release(
    user: &Workstation,
    name: &str,
    manifest: Option<&str>,
) -> Result<()> {
    let folder = user.home.join(name);
    fs::create_dir_all(folder.join("bin"))?;
    fs::write(folder.join("name"), name)?;
    fs::write(folder.join("bin/serve"), SERVE)?;
    fs::set_permissions(folder.join("bin/serve"), fs::Permissions::from_mode(0o755))?;
    manifest
        .into_iter()
        .try_for_each(|text| fs::write(folder.join("deployinator.toml"), text))
        .context("write a manifest")
}

/// Lists the files, accounts and processes that Deployinator, its services or Caddy left on a host.
pub(crate) fn leftovers(user: &Workstation, host: usize) -> Result<String> {
    // `/etc/deployinator` and `/var/lib/deployinator` are mount points in the lab, so they remain
    // as empty folders.
    let script = "find /etc/deployinator /var/lib/deployinator /usr/local -mindepth 1 ! -path /usr/local/bin; \
                  find /etc /run /var/lib /var/log -maxdepth 5 \\( -path /run/host -o -path /var/lib/apt \\) -prune -o \\( -name '*deployinator*' -o -name caddy \\) \
                  ! -path /etc/deployinator ! -path /var/lib/deployinator -print; \
                  getent passwd web || true; grep -hxE 'deployinator.*|caddy|serve|python3' /proc/[0-9]*/comm || true";
    user.shell(host, script)
}
