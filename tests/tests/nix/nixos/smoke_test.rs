//! The refusals and failures of the Terraform example's smoke test, with fakes of the programs that
//! it calls.

use std::{fs, process::Command};

use anyhow::Result;
use serde_json::{Value, json};

use super::{NixosFixture, ROOT};

/// A fake AWS CLI with three instances. Instance `i-3` has the example's tag only while the file
/// `tagged` exists.
const AWS: &str = r#"case $* in
*describe-instances*deployinator:example*) echo i-1; echo i-2; [ ! -e tagged ] || echo i-3 ;;
*describe-instances*) printf 'i-%s\n' 1 2 3 ;;
*get-console-output*) echo 'deployinator: failed: inventory: ec2:DescribeInstances is denied' ;;
*) echo "$*" >> changes ;;
esac"#;
const CLI: &str = r#"[ "$1" != status ] || exec cat status.json
echo "$*" >> changes
exec sleep 60"#;

fn status(services: &[&str], hosts: &[&str]) -> Value {
    let hosts: Vec<_> =
        hosts.iter().map(|host| json!({ "host": host, "availability": "in" })).collect();
    let services: Vec<_> = services
        .iter()
        .map(|name| json!({ "service": name, "holds": [], "hosts": hosts }))
        .collect();
    json!({ "leader": "i-1", "stale": null, "services": services })
}

#[test]
fn smoke_test_checks_the_fleet_and_its_deadline() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let file = |name: &str| fixture.nix.path(name);
    fixture.fake("aws", AWS)?;
    fixture.fake("curl", "echo shop 1.0.0")?;
    let path = fixture.fake("deployinator", CLI)?;
    let outputs = ["url", "cluster", "agents", "tls", "region"]
        .map(|name| (name.to_owned(), json!({ "value": "shop" })));
    fs::write(file("outputs.json"), Value::Object(outputs.into_iter().collect()).to_string())?;
    let assert_exit = |status: Value, options: &[&str], code: i32, expected: &str| -> Result<()> {
        fs::write(file("status.json"), status.to_string())?;
        let output = Command::new(format!("{ROOT}/terraform/examples/nixos/smoke-test.sh"))
            .args(["--outputs", "outputs.json", "--good", "good", "--bad", "bad"])
            .args(options)
            .env("PATH", &path)
            .current_dir(file(""))
            .output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        assert!(
            output.status.code() == Some(code) && text.contains(expected),
            "{}: {text}",
            output.status
        );
        Ok(())
    };
    let services = ["web", "worker"];
    let hosts = ["i-1", "i-2", "i-3"];

    assert_exit(status(&services, &hosts), &[], 64, "pass --yes")?;
    assert_exit(status(&services, &hosts), &["--yes"], 5, "i-3: no tag deployinator:example")?;
    fs::write(file("tagged"), "")?;
    assert_exit(
        status(&["api", "web", "worker"], &hosts),
        &["--yes"],
        5,
        "other hosts or services",
    )?;
    assert_exit(
        status(&services, &["i-1", "i-2", "i-9"]),
        &["--yes"],
        5,
        "other hosts or services",
    )?;
    let console =
        "i-3 is not in the fleet's status; its console says:\n    deployinator: failed: inventory";
    assert_exit(status(&services, &hosts[..2]), &["--yes"], 1, console)?;
    assert!(!file("changes").exists());

    assert_exit(
        status(&services, &hosts),
        &["--yes", "--deadline", "10"],
        75,
        "the deadline of 10 s has passed",
    )?;
    assert_eq!(
        fs::read_to_string(file("changes"))?.lines().count(),
        1,
        "the script continued after the first push"
    );
    Ok(())
}
