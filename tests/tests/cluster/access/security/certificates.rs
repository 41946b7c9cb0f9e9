//! Certificates that expire, and the replacement of a CA.

use std::{
    fs,
    ops::Range,
    path::Path,
    time::{Duration, SystemTime},
};

use anyhow::{Result, ensure};
use demo::trust;
use tests::{AgentCommand, TestFleet, expect_exit, poll_until, run_cli, run_ok};

use super::start_fleet;
use crate::observability::notifications::receiver::Receiver;

fn tls_environment(folder: &Path) -> [(String, String); 1] {
    [("DEPLOYINATOR_TLS".into(), folder.display().to_string())]
}

/// The steps are those of docs/guide/access.md.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn expiry_warns_and_ca_replacement_keeps_access() -> Result<()> {
    let mut fixture = TestFleet::headless(2, "")?;
    let dir = fixture.dir().to_owned();
    let ca = async |fixture: &TestFleet, arguments: &str, ca: &str, into: &str| {
        run_ok(
            fixture,
            &[],
            &format!("ca {arguments} --ca {0}/{ca} --into {0}/{into}", dir.display()),
        )
        .await
    };
    let install = |from: &str, files: &[&str]| {
        let copy = |host, file| {
            fs::copy(
                dir.join(from).join(host).join(file),
                dir.join(format!("{host}.tls")).join(file),
            )
        };
        ["h1", "h2"]
            .iter()
            .try_for_each(|host| files.iter().try_for_each(|file| copy(host, file).map(drop)))
    };
    for name in ["old", "new"] {
        run_ok(&fixture, &[], &format!("ca new demo --ca {}/{name}", dir.display())).await?;
    }
    let person = format!("person {}", trust::PERSON);
    ensure!(
        ca(&fixture, "host h1 --days 3650", "old", "out").await?.contains("the CA expires earlier")
    );
    ca(&fixture, "host h2 --days 29", "old", "out").await?;
    ca(&fixture, &format!("{person} --days 29"), "old", "out").await?;
    install("out", &["ca.crt", "tls.crt", "tls.key"])?;
    let admin = tls_environment(&dir.join("out").join(trust::PERSON));
    fixture.fleet.start_all()?;
    let wait_for_status = async |fixture: &TestFleet, at, expected: &str| {
        poll_until(&format!("status says {expected:?}"), async || {
            expect_exit(fixture, &admin, at, "status", (0, expected)).await.ok()
        })
        .await
    };
    ensure!(
        wait_for_status(&fixture, 0, "h2: its certificate expires on")
            .await?
            .contains("warning: your certificate expires")
    );
    expect_exit(&fixture, &admin, 1, "whoami", (0, "warning: the certificate of h2 expires"))
        .await?;
    let checked =
        AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[1].config).check().await?;
    ensure!(checked.code == 0 && checked.output.contains("transport.tls expires"), "{checked:?}");

    let only_new = fs::read_to_string(dir.join("new/ca.crt"))?;
    let both = only_new.clone() + &fs::read_to_string(dir.join("old/ca.crt"))?;
    for step in 1..=3 {
        let bundle = if step < 3 { &both } else { &only_new };
        for folder in ["new", "h1.tls", "h2.tls", &format!("out/{}", trust::PERSON)] {
            fs::write(dir.join(folder).join("ca.crt"), bundle)?;
        }
        if step == 2 {
            ca(&fixture, "host h1 h2", "new", "out").await?;
            install("out", &["tls.crt"])?;
        }
        // A restart reloads the files immediately, while the other host still uses those of the
        // previous step.
        for number in 0..2 {
            fixture.fleet.stop(number).await?;
            fixture.fleet.start(number)?;
            wait_for_status(&fixture, number, "").await?;
        }
        if step == 2 {
            ca(&fixture, &person, "new", "out").await?;
        }
    }
    ensure!(!wait_for_status(&fixture, 0, "").await?.contains("expires"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn status_reports_expired_host_and_expiring_ca() -> Result<()> {
    let receiver = Receiver::spawn(|_, _| Some(200))?;
    let fixture = TestFleet::headless(3, &receiver.webhook_config("team"))?;
    let now = SystemTime::now();
    let day = Duration::from_secs(24 * 60 * 60);
    let key = rcgen::KeyPair::generate()?;
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.not_after = (now + 179 * day).into();
    let bundle =
        params.self_signed(&key)?.pem() + &fs::read_to_string(fixture.dir().join("h1.tls/ca.crt"))?;
    for folder in ["h1.tls", "h2.tls", "h3.tls"] {
        fs::write(fixture.dir().join(folder).join("ca.crt"), &bundle)?;
    }
    let mut fixture = start_fleet(fixture).await?;
    tests::wait_for_output(&fixture, "status", "h1, h2, h3: its CA expires on").await?;
    ensure!(
        receiver.wait_for_message("CA expires on").await?.text.contains("deployinator ca replace")
    );

    fixture.fleet.stop(2).await?;
    let host_key = rcgen::KeyPair::generate()?;
    let mut expired = rcgen::CertificateParams::default();
    expired.subject_alt_names = vec![rcgen::SanType::URI("spiffe://demo/host/h3".try_into()?)];
    expired.not_after = (now - day).into();
    fs::write(
        fixture.dir().join("h3.tls/tls.crt"),
        expired.signed_by(&host_key, &rcgen::Issuer::new(params, key))?.pem(),
    )?;
    fs::write(fixture.dir().join("h3.tls/tls.key"), host_key.serialize_pem())?;
    fixture.fleet.start(2)?;
    tests::wait_for_output(
        &fixture,
        "status",
        "h3: needs a renewal now, because its certificate expired",
    )
    .await?;
    // In the first call the agent's certificate has expired, and in the second the caller's.
    let hint = (5, "an admin renews all certificates: `deployinator");
    expect_exit(&fixture, &tls_environment(&fixture.dir().join("h1.tls")), 2, "status", hint)
        .await?;
    expect_exit(&fixture, &tls_environment(&fixture.dir().join("h3.tls")), 0, "status", hint)
        .await
        .map(drop)
}

const HOUR: Duration = Duration::from_secs(60 * 60);

/// A second CA that all hosts trust, and that issues certificates with any dates.
struct ExtraCa(rcgen::Issuer<'static, rcgen::KeyPair>);

impl ExtraCa {
    fn install(fixture: &TestFleet, expiry: SystemTime) -> Result<Self> {
        let key = rcgen::KeyPair::generate()?;
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_after = expiry.into();
        let pem = params.self_signed(&key)?.pem();
        for agent in &fixture.fleet.agents {
            let file = fixture.dir().join(format!("{}.tls/ca.crt", agent.host));
            fs::write(&file, pem.clone() + &fs::read_to_string(&file)?)?;
        }
        Ok(Self(rcgen::Issuer::new(params, key)))
    }

    /// Keeps the host's key.
    fn issue(&self, fixture: &TestFleet, host: &str, validity: Range<SystemTime>) -> Result<()> {
        let folder = fixture.dir().join(format!("{host}.tls"));
        let key = rcgen::KeyPair::from_pem(&fs::read_to_string(folder.join("tls.key"))?)?;
        let mut params = rcgen::CertificateParams::default();
        let name = format!("spiffe://demo/host/{host}").try_into()?;
        params.subject_alt_names = vec![rcgen::SanType::URI(name)];
        params.not_before = validity.start.into();
        params.not_after = validity.end.into();
        Ok(fs::write(folder.join("tls.crt"), params.signed_by(&key, &self.0)?.pem())?)
    }
}

/// Waits until a command has this result for root on a host, who needs no certificate.
async fn wait_as_root(
    fixture: &TestFleet,
    number: usize,
    command: &str,
    expected: (i32, &str),
) -> Result<String> {
    let socket = fixture.fleet.agents[number].state.join("agent.sock");
    let command = format!("{command} --agent {}", socket.display());
    let run = async || expect_exit(fixture, &[], number, &command, expected).await;
    match poll_until(&command, async || run().await.ok()).await {
        Ok(output) => Ok(output),
        Err(_) => run().await,
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn check_fails_in_the_last_tenth_of_a_certificates_life() -> Result<()> {
    let fixture = TestFleet::headless(2, "")?;
    let now = SystemTime::now();
    let ca = ExtraCa::install(&fixture, now + 10_000 * HOUR)?;
    let mut fixture = start_fleet(fixture).await?;
    let leader = fixture.leader().await?;
    let host = fixture.fleet.agents[fixture.other_than(&[leader])?].host.clone();
    let check = async |expected| wait_as_root(&fixture, leader, "status --check", expected).await;

    ca.issue(&fixture, &host, now - 95 * HOUR..now + 5 * HOUR)?;
    check((1, "needs a renewal now, because its certificate expires")).await?;
    ca.issue(&fixture, &host, now - 5 * HOUR..now + 5 * HOUR)?;
    check((0, "its certificate expires")).await?;

    ExtraCa::install(&fixture, now + 6 * 24 * HOUR)?;
    check((1, "h1, h2: needs a renewal now, because its CA expires")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn check_still_fails_right_after_an_election() -> Result<()> {
    let fixture = TestFleet::headless(3, "")?;
    let now = SystemTime::now();
    let ca = ExtraCa::install(&fixture, now + 10_000 * HOUR)?;
    let mut fixture = start_fleet(fixture).await?;
    let leader = fixture.leader().await?;
    let first = fixture.other_than(&[leader])?;
    let others = [first, fixture.other_than(&[leader, first])?];
    let hosts = others.map(|number| fixture.fleet.agents[number].host.clone());
    for host in &hosts {
        ca.issue(&fixture, host, now - 95 * HOUR..now + 5 * HOUR)?;
    }
    let notice = format!("{}: needs a renewal now", hosts.join(", "));
    wait_as_root(&fixture, leader, "status --check", (1, &notice)).await?;

    fixture.fleet.stop(leader).await?;
    let socket = fixture.fleet.agents[first].state.join("agent.sock");
    let check = format!("status --check --agent {}", socket.display());
    let answer = async || run_cli(&fixture, &[], &check).await.ok().filter(|(code, _)| *code != 69);
    let (code, output) = poll_until("a new leader answers", answer).await?;
    ensure!(code == 1 && output.contains(&notice), "{code}: {output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn root_is_told_that_an_expiry_has_taken_the_majority() -> Result<()> {
    let fixture = TestFleet::headless(3, "")?;
    let now = SystemTime::now();
    let ca = ExtraCa::install(&fixture, now + 10_000 * HOUR)?;
    let mut fixture = start_fleet(fixture).await?;
    for (number, host) in [(1, "h2"), (2, "h3")] {
        fixture.fleet.stop(number).await?;
        ca.issue(&fixture, host, now - 2 * HOUR..now - HOUR)?;
        fixture.fleet.start(number)?;
    }

    // The certificate of h1 is valid, so it learns the cause only from the other hosts.
    let cause = (69, "a certificate has expired on h2, h3");
    let socket = fixture.fleet.agents[2].state.join("agent.sock");
    let drain = format!("hosts drain h3 --reason test --agent {}", socket.display());
    for output in [
        wait_as_root(&fixture, 0, "status", cause).await?,
        wait_as_root(&fixture, 2, "status", cause).await?,
        expect_exit(&fixture, &[], 2, &drain, cause).await?,
    ] {
        ensure!(output.contains("ca renew") && !output.contains("--lost"), "{output}");
    }

    for host in ["h2", "h3"] {
        ca.issue(&fixture, host, now - HOUR..now + 1000 * HOUR)?;
    }
    wait_as_root(&fixture, 2, "status --check", (0, "")).await.map(drop)
}
