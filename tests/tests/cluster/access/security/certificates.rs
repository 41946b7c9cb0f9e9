//! Certificates that expire, and the replacement of a CA.

use std::{fs, path::Path};

use anyhow::{Result, ensure};
use demo::trust;
use tests::{OneDaemon, Stage, done, ends_with, within};

use super::started;
use crate::observability::notifications::receiver::Receiver;

fn using(folder: &Path) -> [(String, String); 1] {
    [("DEPLOYINATOR_TLS".into(), folder.display().to_string())]
}

/// The steps are those of docs/reference/certificates.md.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn expiries_are_announced_and_a_ca_is_replaced_without_locking_anyone_out() -> Result<()> {
    let mut stage = Stage::headless(2, "")?;
    let dir = stage.dir().to_owned();
    let ca = async |stage: &Stage, arguments: &str, ca: &str, into: &str| {
        done(stage, &[], &format!("ca {arguments} --ca {0}/{ca} --into {0}/{into}", dir.display())).await
    };
    let install = |from: &str, files: &[&str]| {
        let copy = |host, file| {
            fs::copy(dir.join(from).join(host).join(file), dir.join(format!("{host}.tls")).join(file))
        };
        ["h1", "h2"].iter().try_for_each(|host| files.iter().try_for_each(|file| copy(host, file).map(drop)))
    };
    for name in ["old", "new"] {
        done(&stage, &[], &format!("ca new demo --ca {}/{name}", dir.display())).await?;
    }
    let person = format!("person {}", trust::PERSON);
    ensure!(ca(&stage, "host h1 --days 3650", "old", "out").await?.contains("the CA expires earlier"));
    ca(&stage, "host h2 --days 29", "old", "out").await?;
    ca(&stage, &format!("{person} --days 29"), "old", "out").await?;
    install("out", &["ca.crt", "tls.crt", "tls.key"])?;
    let admin = using(&dir.join("out").join(trust::PERSON));
    stage.fleet.start_all()?;
    let comes_to = async |stage: &Stage, at, says: &str| {
        within(&format!("status says {says:?}"), async || {
            ends_with(stage, &admin, at, "status", (0, says)).await.ok()
        })
        .await
    };
    ensure!(
        comes_to(&stage, 0, "h2: its certificate expires on")
            .await?
            .contains("warning: your certificate expires")
    );
    ends_with(&stage, &admin, 1, "whoami", (0, "warning: the certificate of h2 expires")).await?;
    let checked = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[1].config).checks().await?;
    ensure!(checked.code == 0 && checked.said.contains("transport.tls expires"), "{checked:?}");

    let only_new = fs::read_to_string(dir.join("new/ca.crt"))?;
    let both = only_new.clone() + &fs::read_to_string(dir.join("old/ca.crt"))?;
    for step in 1..=3 {
        let bundle = if step < 3 { &both } else { &only_new };
        for folder in ["new", "h1.tls", "h2.tls", &format!("out/{}", trust::PERSON)] {
            fs::write(dir.join(folder).join("ca.crt"), bundle)?;
        }
        if step == 2 {
            ca(&stage, "host h1 h2", "new", "out").await?;
            install("out", &["tls.crt"])?;
        }
        // A restart reads the files at once, and the other host still has those of the step before.
        for number in 0..2 {
            stage.fleet.stop(number).await?;
            stage.fleet.start(number)?;
            comes_to(&stage, number, "").await?;
        }
        if step == 2 {
            ca(&stage, &person, "new", "out").await?;
        }
    }
    ensure!(!comes_to(&stage, 0, "").await?.contains("expires"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn status_names_a_host_whose_certificate_has_expired_and_a_ca_that_will() -> Result<()> {
    let receiver = Receiver::up(|_, _| Some(200))?;
    let stage = Stage::headless(3, &receiver.webhook("team"))?;
    let now = std::time::SystemTime::now();
    let day = std::time::Duration::from_secs(24 * 60 * 60);
    let key = rcgen::KeyPair::generate()?;
    let mut params = rcgen::CertificateParams::default();
    (params.is_ca, params.not_after) =
        (rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained), (now + 179 * day).into());
    let bundle = params.self_signed(&key)?.pem() + &fs::read_to_string(stage.dir().join("h1.tls/ca.crt"))?;
    for folder in ["h1.tls", "h2.tls", "h3.tls"] {
        fs::write(stage.dir().join(folder).join("ca.crt"), &bundle)?;
    }
    let mut stage = started(stage).await?;
    tests::says(&stage, "status", "h1, h2, h3: its CA expires on").await?;
    ensure!(receiver.gets("CA expires on").await?.text.contains("deployinator ca replace"));

    stage.fleet.stop(2).await?;
    let own = rcgen::KeyPair::generate()?;
    let mut expired = rcgen::CertificateParams::default();
    expired.subject_alt_names = vec![rcgen::SanType::URI("spiffe://demo/host/h3".try_into()?)];
    expired.not_after = (now - day).into();
    fs::write(
        stage.dir().join("h3.tls/tls.crt"),
        expired.signed_by(&own, &rcgen::Issuer::new(params, key))?.pem(),
    )?;
    fs::write(stage.dir().join("h3.tls/tls.key"), own.serialize_pem())?;
    stage.fleet.start(2)?;
    tests::says(&stage, "status", "h3: its certificate expired on").await?;
    // In the first call the agent's certificate has expired, and in the second the caller's.
    let hint = (5, "an admin renews all certificates: `deployinator");
    ends_with(&stage, &using(&stage.dir().join("h1.tls")), 2, "status", hint).await?;
    ends_with(&stage, &using(&stage.dir().join("h3.tls")), 0, "status", hint).await.map(drop)
}
