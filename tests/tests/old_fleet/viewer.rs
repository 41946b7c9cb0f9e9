//! Shows a fleet of the model through the agent's status code and the real command line.

use std::{
    fs::{self, File},
    io::Read as _,
    path::PathBuf,
    process::Stdio,
    sync::Arc,
};

use anyhow::{Context as _, Result};
use api::{
    fake::{FakeAgent, Script, StreamStep},
    v1::{self, events_response, watch_response},
};
use demo::programs::Programs;
use model::{
    RolloutId,
    fleet::{Event, Fleet, Rollout},
};
use nix::pty::{Winsize, openpty};
use tempfile::TempDir;
use tests::WAIT_TIMEOUT;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    process::Command,
    time::timeout,
};

use crate::world::name;

pub(crate) const COLUMNS: u16 = 80;
/// More than the page makes during a test.
const POLLS: usize = 1000;

pub(crate) fn status(fleet: &Fleet) -> v1::StatusResponse {
    v1::StatusResponse {
        cluster: "c1-88dd8c7e-786f-4d77-a20c-e09a4f66a8b4".into(),
        leader: Some("h1".into()),
        answered_by: "h1".into(),
        revision: fleet.revision.0,
        fleet_level: fleet.level,
        services: agent::service_statuses(fleet),
        ..v1::StatusResponse::default()
    }
}

/// An agent's answers about this fleet, except for `watch`.
pub(crate) fn script(fleet: &Fleet) -> Script {
    let mut script = Script { status: Some(Ok(status(fleet))), ..Script::default() };
    for (name, service) in &fleet.services {
        let rollouts = service.rollouts().values().rev().map(|it| Rollout::clone(it).into());
        script.rollouts.insert(name.to_string(), rollouts.collect());
    }

    let mut events = Vec::new();
    for event in &fleet.events {
        let wire = v1::Event::from(&**event);
        if fleet.first_recent_event() == Some(event) {
            events.push(events_response::Item::Gap(v1::Gap { resumes_at: wire.cursor }));
        }
        events.push(events_response::Item::Event(wire));
    }
    script.events.push_back(events.into_iter().map(StreamStep::Send).collect());
    script.events.extend(vec![Vec::new(); POLLS]);
    script
}

/// The stream for the watch of a rollout of `web` that has ended.
pub(crate) fn replay(fleet: &Fleet, id: RolloutId) -> Vec<StreamStep<watch_response::Item>> {
    use watch_response::Item;

    let web = name("web");
    let services = fleet.services[&web].rollouts()[&id].services();
    let mut status = status(fleet);
    status.services.retain(|service| services.contains(&name(&service.service)));
    let is_sent = |event: &&Arc<Event>| {
        event.revision.0 >= id.0 && event.service.as_ref().is_some_and(|it| services.contains(it))
    };

    let mut items = Vec::from_iter((services.len() > 1).then(|| Item::Picture(status.clone())));
    for event in fleet.events.iter().filter(is_sent) {
        let wire = v1::Event::from(&**event);
        if fleet.first_recent_event() == Some(event) {
            items.push(Item::Gap(v1::Gap { resumes_at: wire.cursor }));
        }
        items.push(Item::Event(wire));
    }
    items.push(Item::Picture(status));
    items.extend(agent::rollout_result(fleet, &web, id).map(Item::Ended));
    items.into_iter().map(StreamStep::Send).collect()
}

pub(crate) struct Viewer {
    cli: PathBuf,
    /// The folder in which commands run.
    project: TempDir,
}

impl Viewer {
    pub(crate) fn new() -> Result<Self> {
        let project = tempfile::tempdir()?;
        let manifest = "version = 1\nname = \"shop\"\n[service.web]\n[service.worker]\n";
        fs::write(project.path().join("deployinator.toml"), manifest)?;
        Ok(Self { cli: Programs::find()?.cli, project })
    }

    fn command(&self, agent: &FakeAgent, arguments: &str) -> Command {
        let mut command = Command::new(&self.cli);
        command.args(arguments.split(' ')).current_dir(&self.project).env_clear();
        command.env("DEPLOYINATOR_AGENTS", agent.address().to_string()).env("NO_COLOR", "1");
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// The exit code and the output of a command on a terminal.
    pub(crate) async fn screen(&self, script: Script, arguments: &str) -> Result<(i32, String)> {
        let agent = FakeAgent::start(script).await;
        let size = Winsize { ws_row: 50, ws_col: COLUMNS, ws_xpixel: 0, ws_ypixel: 0 };
        let terminal = openpty(&size, None)?;
        for end in [&terminal.master, &terminal.slave] {
            // Otherwise the commands of other tests would inherit it, and keep it open.
            rustix::io::fcntl_setfd(end, rustix::io::FdFlags::CLOEXEC)?;
        }
        let mut child = self
            .command(&agent, arguments)
            .stdout(terminal.slave.try_clone()?)
            .stderr(terminal.slave)
            .spawn()?;
        let reader = tokio::task::spawn_blocking(move || {
            let mut output = Vec::new();
            // A terminal reports its end as an error.
            let _ = File::from(terminal.master).read_to_end(&mut output);
            String::from_utf8_lossy(&output).replace('\r', "")
        });
        let exit = timeout(WAIT_TIMEOUT, child.wait()).await??;
        Ok((exit.code().context("the command was killed")?, reader.await?))
    }

    /// The text of each page, once the first poll has ended.
    pub(crate) async fn pages(&self, script: Script, paths: &[&str]) -> Result<Vec<String>> {
        let agent = FakeAgent::start(script).await;
        let mut server = self.command(&agent, "ui --no-open").stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(server.stdout.take().context("no output")?).lines();
        let line = timeout(WAIT_TIMEOUT, lines.next_line()).await??.context("no address")?;
        let url = line.split_once("http://").context("no address")?.1;
        let (host, root) = url.split_once('/').context("no token")?;

        let get = async |path: &str| -> Result<String> {
            let mut stream = TcpStream::connect(host).await?;
            let request =
                format!("GET /{root}{path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).await?;
            let mut response = String::new();
            stream.read_to_string(&mut response).await?;
            Ok(text_of(&response).replace(&agent.address().to_string(), "AGENT"))
        };
        tests::poll_until("the page has read the history", async || {
            let page = get("services/web").await.ok()?;
            (page.contains("History") && !page.contains("may be incomplete")).then_some(())
        })
        .await?;

        let mut pages = Vec::new();
        for path in paths {
            pages.push(get(path).await?);
        }
        Ok(pages)
    }
}

/// The text of a page's main part, with a line for each heading, row and entry.
fn text_of(response: &str) -> String {
    const LINE_ENDS: [&str; 7] = ["/header", "/tr", "/li", "/dd", "/h1", "/section", "/button"];

    let main = response.split_once("<main").map_or("", |(_, rest)| rest);
    let main = main.split_once("</main>").map_or(main, |(main, _)| main);
    let mut text = String::new();
    for (tag, content) in main.split('<').filter_map(|part| part.split_once('>')) {
        text.push(if LINE_ENDS.contains(&tag) { '\n' } else { ' ' });
        text.push_str(content);
    }
    let lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    lines.filter(|line| !line.is_empty()).map(|line| line + "\n").collect()
}
