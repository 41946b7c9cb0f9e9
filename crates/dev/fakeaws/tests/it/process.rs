//! Tests the `deployinator-fakeaws` executable.

use std::process::Stdio;

use fakeaws::{Control, NewInstance};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
};

#[tokio::test]
async fn process_prints_endpoints_and_exits_on_sigterm() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_deployinator-fakeaws"));
    command.args([
        "--region",
        "us-east-1",
        "--settings",
        r#"{"account":"999999999999","pending_ms":0}"#,
    ]);
    let mut child =
        command.stdout(Stdio::piped()).kill_on_drop(true).spawn().expect("start fakeaws");
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let line = lines.next_line().await.unwrap().expect("missing line with the endpoints");
    let endpoints: serde_json::Value = serde_json::from_str(&line).unwrap();
    for name in ["api", "metadata", "control"] {
        assert!(endpoints[name].as_str().unwrap().starts_with("http://127.0.0.1:"), "{line}");
    }
    let control = Control::new(endpoints["control"].as_str().unwrap());
    let instance = control.launch(&NewInstance::default()).await.unwrap();
    assert_eq!((instance.zone.as_str(), instance.state.as_str()), ("us-east-1a", "running"));
    let pid = rustix::process::Pid::from_raw(child.id().unwrap().cast_signed()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
    assert!(child.wait().await.unwrap().success());
}

#[tokio::test]
async fn invalid_settings_fail_with_an_error_message() {
    let output = Command::new(env!("CARGO_BIN_EXE_deployinator-fakeaws"))
        .args(["--settings", r#"{"regions":"x"}"#])
        .output()
        .await
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && stderr.contains("read --settings: unknown field `regions`"),
        "{stderr}"
    );
}
