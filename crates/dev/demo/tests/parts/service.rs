//! Tests `demo-service` as a child process, the way a supervisor runs it.

use std::{
    net::SocketAddr,
    process::{Output, Stdio},
    time::Duration,
};

use demo::service::migrate;
use http_body_util::{BodyExt, Empty};
use hyper::{
    Request, Response,
    body::{Bytes, Incoming},
    client::conn::http1,
};
use hyper_util::rt::TokioIo;
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    net::TcpStream,
    process::{Child, Command},
};

use crate::support::wait_for;

fn command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_demo-service"));
    command
        .env_clear()
        .env("PORT", "0")
        .env("DEPLOYINATOR_RELEASE", "r7")
        .env("DEPLOYINATOR_HOST", "h3");
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

/// Starts the program, and reads the listen address from its output.
async fn serve(command: &mut Command) -> (Child, SocketAddr) {
    let mut child = command.spawn().unwrap();
    let mut line = String::new();
    let reading = BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).await;
    assert!(reading.unwrap() > 0, "the service exited before listening");
    let address = line.trim().strip_prefix("r7 listens on ").unwrap().parse().unwrap();
    (child, address)
}

/// Sends a GET over a new connection, and returns once the response headers arrive.
async fn start_get(address: SocketAddr, path: &str) -> Response<Incoming> {
    let stream = TcpStream::connect(address).await.unwrap();
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    sender
        .send_request(Request::get(path).header("host", "t").body(Empty::<Bytes>::new()).unwrap())
        .await
        .unwrap()
}

async fn text(response: Response<Incoming>) -> Result<String, hyper::Error> {
    Ok(String::from_utf8(response.into_body().collect().await?.to_bytes().to_vec()).unwrap())
}

async fn get(address: SocketAddr, path: &str) -> (u16, String) {
    let response = start_get(address, path).await;
    (response.status().as_u16(), text(response).await.unwrap())
}

fn terminate(child: &Child) {
    let pid = Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
}

async fn run_to_exit(command: &mut Command) -> Output {
    tokio::time::timeout(Duration::from_secs(30), command.output())
        .await
        .expect("process should exit")
        .unwrap()
}

#[tokio::test]
async fn responses_report_release_and_host() {
    let (_child, address) = serve(&mut command()).await;
    assert_eq!(get(address, "/").await, (200, "r7 on h3\n".to_owned()));
    assert_eq!(get(address, "/healthz").await.0, 200);
    assert_eq!(get(address, "/slow?ms=20").await, (200, "....r7 on h3\n".to_owned()));
    assert_eq!(get(address, "/slow?ms=-1").await.0, 400);
    assert_eq!(get(address, "/nowhere").await.0, 404);
}

#[tokio::test]
async fn sigterm_lets_in_flight_requests_finish() {
    let (mut child, address) = serve(&mut command()).await;
    let slow = start_get(address, "/slow?ms=1500").await;
    terminate(&child);
    wait_for("the listener to close", || async { TcpStream::connect(address).await.err() }).await;
    assert!(child.try_wait().unwrap().is_none(), "exited with a request in flight");
    assert_eq!(text(slow).await.unwrap(), "....r7 on h3\n");
    assert_eq!(child.wait().await.unwrap().code(), Some(0));
}

#[tokio::test]
async fn shutdown_aborts_requests_after_grace_period() {
    let (mut child, address) = serve(&mut command()).await;
    let slow = start_get(address, "/slow?ms=600000").await;
    terminate(&child);
    let ended = tokio::time::timeout(Duration::from_secs(30), child.wait())
        .await
        .expect("process should exit");
    assert_eq!(ended.unwrap().code(), Some(0));
    assert!(text(slow).await.is_err(), "an aborted response looked complete");
}

#[tokio::test]
async fn bad_flag_fails_health_checks_or_exits() {
    let (_child, address) = serve(command().args(["--bad", "health"])).await;
    assert_eq!(get(address, "/healthz").await.0, 503);
    assert_eq!(get(address, "/").await.0, 200);
    let (_child, address) = serve(command().env("DEMO_UNHEALTHY", "1")).await;
    assert_eq!(get(address, "/healthz").await.0, 503);
    let ended = run_to_exit(command().args(["--bad", "exit", "--start-ms", "10"])).await;
    assert_eq!(ended.status.code(), Some(1));
    assert_eq!(String::from_utf8_lossy(&ended.stderr), "demo-service: r7 was built to exit\n");
}

#[tokio::test]
async fn sigterm_during_startup_exits_immediately() {
    let mut child = command().args(["--start-ms", "600000"]).spawn().unwrap();
    let status = format!("/proc/{}/status", child.id().unwrap());
    wait_for("the SIGTERM handler", || async {
        let status = std::fs::read_to_string(&status).unwrap();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:\t")).unwrap();
        (u64::from_str_radix(caught, 16).unwrap() & (1 << 14) != 0).then_some(())
    })
    .await;
    terminate(&child);
    let ended = tokio::time::timeout(Duration::from_secs(30), child.wait())
        .await
        .expect("process should exit");
    assert_eq!(ended.unwrap().code(), Some(0));
}

#[tokio::test]
async fn migration_run_is_recorded_even_on_failure() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("runs");
    let migrate = |fail: &'static [&'static str]| {
        let mut command = command();
        command.args(["migrate", "--count-file"]).arg(&file).args(fail);
        command
    };
    assert_eq!(run_to_exit(&mut migrate(&[])).await.status.code(), Some(0));
    let failed = run_to_exit(&mut migrate(&["--fail"])).await;
    assert_eq!(failed.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&failed.stderr).contains("migration of r7"), "{failed:?}");
    assert_eq!(
        run_to_exit(migrate(&[]).env("DEMO_MIGRATE_FAIL", "1")).await.status.code(),
        Some(1)
    );
    assert_eq!(migrate::runs(&file).unwrap(), 3);
}

#[tokio::test]
async fn close_flag_closes_port_without_exiting() {
    let (mut child, address) = serve(command().args(["--close-ms", "10"])).await;
    wait_for("the port to close", || async { TcpStream::connect(address).await.err().map(drop) })
        .await;
    assert_eq!(child.try_wait().unwrap(), None);
}

#[tokio::test]
async fn ignore_term_flag_survives_sigterm() {
    let (mut child, address) = serve(command().arg("--ignore-term")).await;
    terminate(&child);
    for _ in 0..10 {
        assert_eq!(get(address, "/").await.0, 200);
    }
    assert_eq!(child.try_wait().unwrap(), None);
}

/// On drop, kills every process that has this marker in its environment.
struct ProcessGuard(String);

impl ProcessGuard {
    fn pids(&self) -> Vec<i32> {
        let has_marker = |pid: &i32| {
            let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            environment.split(|&byte| byte == 0).any(|pair| pair == self.0.as_bytes())
        };
        let all = std::fs::read_dir("/proc").unwrap().flatten();
        all.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
            .filter(has_marker)
            .collect()
    }
}

impl Drop for ProcessGuard {
    fn drop(&mut self) {
        for pid in self.pids() {
            let _ = kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL);
        }
    }
}

#[tokio::test]
async fn fork_flag_daemonizes_with_grandchildren() {
    let host = format!("fork-{}", std::process::id());
    let guard = ProcessGuard(format!("DEPLOYINATOR_HOST={host}"));
    let mut command = command();
    command.env("DEPLOYINATOR_HOST", &host).env("PATH", std::env::var_os("PATH").unwrap());
    let mut child = command.args(["--fork", "--grandchildren", "2"]).spawn().unwrap();
    let status = tokio::time::timeout(Duration::from_secs(30), child.wait())
        .await
        .expect("process should exit")
        .unwrap();
    assert_eq!(status.code(), Some(0));
    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).await.unwrap();
    let address = line.trim().strip_prefix("r7 listens on ").unwrap().parse().unwrap();
    assert_eq!(get(address, "/").await, (200, format!("r7 on {host}\n")));

    // A process shows an empty environment while it is in `exec`.
    wait_for("the service and two descendants", || async {
        (guard.pids().len() == 3).then_some(())
    })
    .await;
}

#[tokio::test]
async fn service_floods_stdout_and_reports_readiness() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let socket = tokio::net::UnixDatagram::bind(&path).unwrap();
    let mut command = command();
    command.args(["--spew-bytes", "100000", "--ready-ms", "10"]).env("NOTIFY_SOCKET", &path);
    let mut child = command.spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let reading = tokio::spawn(async move {
        let mut written = 0;
        while written < 100_000 {
            written += lines.next_line().await.unwrap().expect("expected more output").len() + 1;
        }
        lines
    });
    for wanted in ["STATUS=warming up", "READY=1\nSTATUS="] {
        let mut bytes = [0; 100];
        let received = tokio::time::timeout(Duration::from_secs(30), socket.recv(&mut bytes)).await;
        assert_eq!(
            std::str::from_utf8(&bytes[..received.expect("missing notification").unwrap()])
                .unwrap(),
            wanted
        );
    }
    let read = tokio::time::timeout(Duration::from_secs(30), reading).await;
    drop(read.expect("output is incomplete").unwrap());
}
