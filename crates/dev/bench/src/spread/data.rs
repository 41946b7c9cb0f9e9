//! Measures `data save` and `data restore`, compared with `tar` over SSH on loopback.

use std::{fs, net::TcpListener, path::Path, process::Stdio, time::Instant};

use anyhow::{Context, Result};
use demo::fleet::FleetOptions;
use tokio::{
    net::TcpStream,
    process::{Child, Command},
};

use super::{
    memory::peak_mb,
    payload,
    process::{output, wait_until},
};
use crate::{
    Run,
    fixture::Fixture,
    report::{Figure, Section},
    stats::median,
};

const SSHD: &str = "/usr/sbin/sshd";
const TIME: &str = "/usr/bin/time";
/// The highest acceptable ratio of our time to that of `tar`.
const TARGET: f64 = 1.5;
const FILE_BYTES: usize = 1_000_000;
const MANIFEST: &str = "version = 1\n[service.web]\ncommand = ['sleep', '100000']\npersistent = ['storage']\ndata = 'exclusive'\n";

/// The name, our script and the baseline's. Each ends with its files on the disk.
const CASES: [(&str, &str, &str); 2] = [
    (
        "save",
        "deployinator data save --to ours.tar --yes",
        r#"ssh -F ssh_config host "tar -C '$DATA' -cf - web/storage" > scratch/tar; sync scratch/tar"#,
    ),
    (
        "restore",
        "deployinator data restore --from ours.tar --yes",
        r#"ssh -F ssh_config host "cd '$PWD/scratch' && tar -xf - && sync -f ." < ours.tar"#,
    ),
];

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let mut section = run.section();
    if ![SSHD, TIME].iter().all(|program| Path::new(program).exists()) {
        section.notes.push(format!("Not measured: this part needs {SSHD} and {TIME}."));
        return Ok(section);
    }
    let size_mb = run.size(2, run.data_mb);
    let rounds = run.size(1, 3);
    let fixture = deploy(run, size_mb).await?;
    let _sshd = start_sshd(&fixture).await?;
    let agent = &fixture.fleet.agents[0];
    let before = peak_mb(agent)?;

    for (name, ours, baseline) in CASES {
        let mut times = Vec::new();
        for _ in 0..rounds {
            // A restore would keep the old files, and a save refuses an existing archive.
            let old = if name == "save" { "ours.tar" } else { r#""${DATA:?}"/web/storage/*"# };
            shell(&fixture, &format!("rm -rf {old}; mkdir scratch; sync -f .")).await?;
            let baseline = shell(&fixture, baseline).await?;
            shell(&fixture, "rm -r scratch; sync -f .").await?;
            times.push((shell(&fixture, ours).await?, baseline));
        }
        let ratio = median(times.iter().map(|(ours, baseline)| ours / baseline));
        let ours = median(times.iter().map(|it| it.0));
        let baseline = median(times.iter().map(|it| it.1));
        let label =
            format!("{name} of {size_mb} MB with stop and start, divided by `tar` over SSH");
        let value = format!("{ratio:.2} ({ours:.1} s and {baseline:.1} s)");
        let figure = Figure::new(label, value, rounds).number(ratio, "ratio");
        section.figures.push(figure.target(format!("≤ {TARGET}"), ratio <= TARGET));
    }

    let peaks = fs::read_to_string(fixture.dir().join("peaks_kib"))?;
    let cli = peaks.lines().filter_map(|it| it.parse().ok()).fold(0.0, f64::max) * 1024.0 / 1e6;
    for (subject, mb) in
        [("the agent before", before), ("the agent", peak_mb(agent)?), ("the CLI", cli)]
    {
        let figure = Figure::new(format!("peak memory of {subject}"), format!("{mb:.1} MB"), 1);
        section.figures.push(figure.number(mb, "MB"));
    }
    Ok(section)
}

/// Starts one host with TLS, whose service has `size_mb` files of random bytes.
async fn deploy(run: &Run, size_mb: usize) -> Result<Fixture> {
    let options = FleetOptions { hosts: 1, unprobed: true, ..FleetOptions::default() };
    let fixture = Fixture::start_with_tls(&run.dir, options).await?;
    wait_until("the fleet level is raised", async || {
        Ok(fixture.fleet.status().await?.fleet_level == model::fleet::SUPPORTED_LEVEL)
    })
    .await?;
    fs::create_dir(fixture.dir().join("release"))?;
    fs::write(fixture.dir().join("release/deployinator.toml"), MANIFEST)?;
    fs::write(fixture.dir().join("policy.toml"), "soak = '0s'")?;
    shell(&fixture, r#""$CLI" push ./release --policy policy.toml --wait"#).await?;

    let storage = fixture.fleet.agents[0].state.join("data/web/storage");
    for number in 0..size_mb {
        fs::rename(payload::random(&storage, FILE_BYTES)?, storage.join(number.to_string()))?;
    }
    Ok(fixture)
}

/// Starts a server that accepts only a new key, and writes `ssh_config` for it.
async fn start_sshd(fixture: &Fixture) -> Result<Child> {
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let dir = fixture.dir().display();
    let server = format!(
        "ListenAddress {address}\nHostKey \"{dir}/key\"\nAuthorizedKeysFile \"{dir}/key.pub\"\n\
         AuthenticationMethods publickey\nStrictModes no\nPidFile none\n"
    );
    fs::write(fixture.dir().join("sshd_config"), server)?;
    let client = format!(
        "HostName 127.0.0.1\nPort {}\nHostKeyAlias host\nUserKnownHostsFile known_hosts\n\
         IdentityFile key\nIdentitiesOnly yes\nBatchMode yes\n",
        address.port()
    );
    fs::write(fixture.dir().join("ssh_config"), client)?;
    shell(
        fixture,
        r#"ssh-keygen -q -t ed25519 -N '' -f key; echo "host $(cat key.pub)" > known_hosts"#,
    )
    .await?;
    if rustix::process::geteuid().is_root() {
        fs::create_dir_all("/run/sshd")?;
    }

    let mut command = Command::new(SSHD);
    command.args(["-D", "-f"]).arg(fixture.dir().join("sshd_config"));
    let sshd = command.stdin(Stdio::null()).kill_on_drop(true).spawn().context("start sshd")?;
    wait_until("sshd listens", async || Ok(TcpStream::connect(address).await.is_ok())).await?;
    Ok(sshd)
}

/// Runs a script in the fixture's directory, and returns its duration in seconds.
async fn shell(fixture: &Fixture, script: &str) -> Result<f64> {
    let cli = fixture.fleet.cli();
    let function = format!(r#"deployinator() {{ {TIME} -f %M -ao peaks_kib "$CLI" "$@"; }}"#);
    let mut command = Command::new("sh");
    command.args(["-ec", &format!("{function}\n{script}")]).current_dir(fixture.dir());
    command.envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.env("CLI", cli.get_program()).env("DATA", fixture.fleet.agents[0].state.join("data"));
    let began = Instant::now();
    output(&mut command).await?;
    Ok(began.elapsed().as_secs_f64())
}
