//! Archives behind redirects, as on GitHub Releases.

use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use tests::{AgentCommand, FileServer, TestFleet, pack_release, policy, run_cli};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};

/// Starts a server that redirects `/private/NAME` to `/public/NAME`, and `/public/NAME` to the file
/// in `files`. Returns the server's URL and its request log.
async fn redirector(files: &FileServer) -> Result<(String, Arc<Mutex<Vec<String>>>)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    let requests = Arc::new(Mutex::new(Vec::new()));
    let target = files.url();
    let request_log = requests.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = BufReader::new(stream);
            let mut request = String::new();
            while stream.read_line(&mut request).await.is_ok_and(|read| read > "\r\n".len()) {}
            let path = request.split(' ').nth(1).unwrap_or_default();
            let location = match path.strip_prefix("/private/") {
                Some(name) => format!("/public/{name}"),
                None => format!("{target}{}?sig=SECRET", path.replace("/public/", "/releases/")),
            };
            request_log.lock().unwrap().push(request);
            let answer =
                format!("HTTP/1.1 302 Found\r\nlocation: {location}\r\ncontent-length: 0\r\n\r\n");
            let _ = stream.write_all(answer.as_bytes()).await;
        }
    });
    Ok((url, requests))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn download_follows_allowed_redirects_and_resumes() -> Result<()> {
    let files = FileServer::start().await?;
    let (url, requests) = redirector(&files).await?;
    let mut fixture = TestFleet::headless(1, "")?;
    let headers = fixture.dir().join("headers");
    std::fs::write(&headers, "private-token: TOKEN\n")?;
    let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    daemon.replace(
        "[store]",
        &format!("[store]\nheaders = [{{ url = '{url}/private/', file = {headers:?} }}]"),
    )?;
    daemon.replace("[service.web]", &format!("[service.web]\nsources = ['{url}/']"))?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let (_, archive) = pack_release(&fixture, "release-1").await?;
    let address = files
        .put(&archive)?
        .replace(&format!("{}/releases", files.url()), &format!("{url}/private"));

    let (code, output) = run_cli(&fixture, &[0], &format!("push {address} --service web")).await?;
    ensure!(code == 5 && output.contains("outside service.web.sources"), "{code}: {output}");
    ensure!(files.request_count() == 0 && !output.contains("SECRET"), "{output}");

    daemon.replace("sources = [", &format!("sources = ['{}/releases', ", files.url()))?;
    fixture.fleet.stop(0).await?;
    fixture.fleet.start(0)?;
    fixture.fleet.wait_until_formed().await?;
    files.truncate_responses(2);
    let push = fixture.push(&address, policy()).await?;
    assert_eq!(push.release.as_ref().context("missing release")?.source, address);
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    assert_eq!((files.request_count(), files.range_responses()), (3, 2));
    let requests = requests.lock().unwrap();
    assert_eq!(
        requests.len(),
        8,
        "each of four fetches should start at the pushed address: {requests:?}"
    );
    for request in requests.iter() {
        assert_eq!(request.contains("TOKEN"), request.starts_with("GET /private/"), "{request}");
    }
    Ok(())
}
