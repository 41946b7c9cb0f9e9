//! Certificates that expire, and the replacement of a CA.

use std::{fs, path::Path};

use anyhow::{Result, ensure};
use demo::trust;
use tests::{AgentCommand, TestFleet, expect_exit, poll_until, run_ok};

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
    let now = std::time::SystemTime::now();
    let day = std::time::Duration::from_secs(24 * 60 * 60);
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
    tests::wait_for_output(&fixture, "status", "h3: its certificate expired on").await?;
    // In the first call the agent's certificate has expired, and in the second the caller's.
    let hint = (5, "an admin renews all certificates: `deployinator");
    expect_exit(&fixture, &tls_environment(&fixture.dir().join("h1.tls")), 2, "status", hint)
        .await?;
    expect_exit(&fixture, &tls_environment(&fixture.dir().join("h3.tls")), 0, "status", hint)
        .await
        .map(drop)
}
