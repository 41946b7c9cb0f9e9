//! Runs whole commands on hosts in memory, with a scripted cluster.

use std::{
    cell::{Cell, RefCell},
    fs,
    future::poll_fn,
    net::SocketAddr,
    path::{Path, PathBuf},
    rc::Rc,
};

use api::{
    Client, Failure, Operation,
    fake::{FakeAgent, OperatorRequest, Script},
    v1,
};
use clap::Parser;
use model::{HostId, ServiceName, fleet::Operator};
use serde_json::json;
use tempfile::TempDir;

use super::machine::{CLUSTER, Machine, report};
use crate::{
    Change, Frontend, HostError, Meter, Report, Request, Scope, Session,
    backup::{Checksum, RECORD_FILE, STATE_FILE, Settings},
    commands::{export::export, recover, replace_ca, setup},
    local::{LocalState, saved_fleets::Fleets},
    options::{Destination, ReplaceCa, Setup, SshArgs},
    ssh::{Fault, Transport},
};

const LOCAL_FILES: [&str; 2] = ["setup.json", "record.json"];

/// The state of every service.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Deployment {
    None,
    Healthy,
    Stopped,
    Drained,
    Down,
    /// The hosts are in service, but Caddy does not reach them.
    Unreached,
}

pub(super) struct World {
    pub(super) deployment: Cell<Deployment>,
    pub(super) machines: RefCell<Vec<Machine>>,
    /// The changing requests that succeed before all connections are cut.
    pub(super) budget: Cell<usize>,
    /// The application that has every service, if it is not that of the current folder.
    pub(super) owner: Cell<Option<&'static str>>,
    /// The progress, warnings and notes of the last command.
    pub(super) output: RefCell<String>,
    pub(super) home: TempDir,
    pub(super) cluster: FakeAgent,
}

pub(super) struct Snapshot {
    pub(super) machines: Vec<Machine>,
    local: [Vec<u8>; 2],
}

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    setup: Setup,
}

#[derive(Parser)]
struct RecoverArguments {
    #[command(flatten)]
    options: recover::Options,
}

impl World {
    pub(super) async fn new(hosts: usize) -> Rc<Self> {
        let state = b"{}\n{}\n".to_vec();
        let about = v1::Backup { bytes: state.len() as u64, ..Default::default() };
        let script = Script {
            backup: Some((about, state)),
            recovery: Some(Ok(v1::ClusterRecoverResponse::default())),
            ..Script::default()
        };
        Rc::new(Self {
            machines: RefCell::new((1..=hosts).map(Machine::new).collect()),
            budget: Cell::new(usize::MAX),
            owner: Cell::new(None),
            output: RefCell::default(),
            deployment: Cell::new(Deployment::None),
            // The fleet's folder is synced at each write.
            home: tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap(),
            cluster: FakeAgent::start(script).await,
        })
    }

    pub(super) fn folder(&self) -> PathBuf {
        Fleets::at(self.home.path()).setup_folder("prod")
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        let local = LOCAL_FILES.map(|name| fs::read(self.folder().join(name)).unwrap());
        Snapshot { machines: self.machines.borrow().clone(), local }
    }

    pub(super) fn restore(&self, snapshot: &Snapshot) {
        self.machines.replace(snapshot.machines.clone());
        self.cluster.script().operator_requests.clear();
        for (name, content) in LOCAL_FILES.iter().zip(&snapshot.local) {
            fs::write(self.folder().join(name), content).unwrap();
        }
    }

    /// Runs `setup`, or the edit of another command. `~` is the home folder.
    pub(super) async fn command(self: &Rc<Self>, line: &str) -> Result<String, Failure> {
        // Several such futures would overflow a test's stack.
        Box::pin(self.run_command(line)).await
    }

    async fn run_command(self: &Rc<Self>, line: &str) -> Result<String, Failure> {
        self.publish();
        self.output.take();
        let ssh = SshArgs::default();
        let local = LocalState::open(Fleets::at(self.home.path()), None, true)?;
        fs::create_dir_all(&local.folder).unwrap();
        let mut session =
            Session::new(Box::new(self.clone()), local, &ssh, Vec::new(), "ann".into())?;
        session.ssh = Box::new(self.clone());

        let line = line.replace('~', self.home.path().to_str().unwrap());
        let words: Vec<&str> = line.split(' ').collect();
        if words[0] == "recover" {
            let options = RecoverArguments::parse_from(words).options;
            let mut recovery = Box::pin(recover(&mut session, options));
            // The cluster carries out a removal before the command gets the response.
            let with_cluster = poll_fn(|context| {
                self.publish();
                recovery.as_mut().poll(context)
            });
            return with_cluster.await;
        }

        let session = &mut session.with_cluster().await?;
        let (hosts, scope) = match words[..] {
            ["export"] => return export(session).await,
            // The caller has written the cluster's state into that folder.
            ["backup", folder] => {
                let Settings { mut index, record, .. } =
                    Settings::read(session, "night".to_owned()).await?;
                let folder = Path::new(folder);
                fs::write(folder.join(RECORD_FILE), record).unwrap();
                for name in [RECORD_FILE, STATE_FILE] {
                    let checksum = Checksum::of(&folder.join(name), |_| ()).unwrap();
                    index.files.insert(name.to_owned(), checksum);
                }
                index.write(folder).unwrap();
                return Ok(String::new());
            }
            ["replace-ca"] => {
                let plan = replace_ca::prepare(session, &ReplaceCa::default(), false)?;
                // It calls no agent, but waits for their reloads.
                tokio::time::pause();
                let result = Box::pin(replace_ca::install(session, &plan)).await;
                tokio::time::resume();
                return result.map(|()| String::new());
            }
            ["setup", ..] => {
                let args = Arguments::parse_from(words).setup;
                return Ok(Box::pin(setup::run(session, &args)).await?.details.concat());
            }
            ["uninstall", host] => {
                (Vec::new(), Scope::Fleet { leaving: vec![host.parse().unwrap()] })
            }
            [verb, _, ref hosts @ ..] => {
                let names: Vec<_> = hosts.iter().map(|it| it.parse().unwrap()).collect();
                let scope = if verb == "remove" {
                    Scope::Fleet { leaving: Vec::new() }
                } else {
                    Scope::Hosts
                };
                (session.select(&names)?, scope)
            }
            _ => panic!("unknown command: {line}"),
        };
        let change = Change::prepare(session, &ssh, (&hosts, scope), |record, hosts| {
            match words[0] {
                "configure" => record.set_file(hosts, "mine.toml", Some(words[1])),
                "remove-file" => {
                    self.warn(&record.remove_copies(hosts, words[1], (None, None)).concat());
                    record.set_file(hosts, words[1], None);
                }
                "add-person" => record.set_file(hosts, "25-person-eve.toml", Some(words[1])),
                "remove-person" => record.remove_person(hosts, &words[1].parse().unwrap()),
                "remove" => {
                    record.remove_from(hosts, &[words[1].parse().unwrap()]);
                    record.remove_service(&words[1].parse().unwrap(), false);
                }
                _ => (),
            }
            Ok(())
        });
        Ok(Box::pin(change).await?.apply(session).await?.concat())
    }

    fn is_removed(&self, host: &str) -> bool {
        self.cluster.script().operator_requests.iter().any(|request| {
            matches!(request, OperatorRequest::Operation(Operation::RemoveHost(it)) if it.host == host)
        })
    }

    /// The JSON of `cluster show`.
    fn show_cluster(&self) -> String {
        let cluster = self.cluster.script().cluster.clone().unwrap().unwrap();
        let member = |it: &v1::FleetHost| json!({ "host": it.host, "address": it.address, "quiet_ms": it.quiet_ms });
        let hosts: Vec<_> = cluster.hosts.iter().map(member).collect();
        let view = json!({
            "cluster": CLUSTER,
            "revision": 1,
            "stale": null,
            "hosts": hosts,
            "voters": hosts,
            "silent": cluster.silent,
        });
        view.to_string()
    }

    fn release(&self) -> Option<v1::Release> {
        (self.deployment.get() != Deployment::None).then(v1::Release::default)
    }

    fn service_status(&self, service: String) -> v1::ServiceStatus {
        let stopped = (self.deployment.get() == Deployment::Stopped).then(Default::default);
        v1::ServiceStatus { service, completed: self.release(), stopped, ..Default::default() }
    }

    fn host_status(&self, host: String) -> v1::HostStatus {
        let mut status = v1::HostStatus { host, current: self.release(), ..Default::default() };
        match self.deployment.get() {
            Deployment::None => (),
            Deployment::Healthy | Deployment::Unreached => {
                status.set_availability(v1::Availability::In);
            }
            Deployment::Drained => status.parked = Some(v1::Operator::default()),
            Deployment::Stopped | Deployment::Down => {
                status.set_availability(v1::Availability::Out);
            }
        }
        status
    }

    /// Whether Caddy has the address of a host of `web` that admits its checks.
    fn is_served_by(&self, front: &Machine) -> bool {
        let is_reached = |backend: &Machine| {
            let source = format!("\"{}/32\"", front.address());
            let site = backend.agent.as_ref().and_then(|files| files.0.get("45-https-web.toml"));
            site.is_some_and(|text| text.contains(&source))
                && front.caddy["web.caddy"].contains(&format!(" {}:8080", backend.address()))
        };
        self.deployment.get() == Deployment::Healthy
            && self.machines.borrow().iter().any(is_reached)
    }

    /// Makes the cluster report what the agents have loaded.
    pub(super) fn publish(&self) {
        let mut cluster = v1::ClusterShowResponse::default();
        let mut status = v1::StatusResponse { fleet_level: 3, ..Default::default() };
        for machine in self.machines.borrow().iter() {
            let Some(files) = &machine.agent else { continue };
            let host = format!("h{}", machine.number);
            if self.is_removed(&host) {
                continue;
            }
            cluster.silent.extend((machine.is_off || !machine.is_running()).then(|| host.clone()));
            for service in files.services() {
                let known = status.services.iter().position(|it| it.service == service);
                let index = known.unwrap_or_else(|| {
                    status.services.push(self.service_status(service));
                    status.services.len() - 1
                });
                status.services[index].hosts.push(self.host_status(host.clone()));
            }
            let address = files.address().unwrap().to_string();
            cluster.hosts.push(v1::FleetHost {
                host,
                address,
                quiet_ms: Some(0),
                ..Default::default()
            });
        }
        let mut script = self.cluster.script();
        let is_restore = |request: &_| matches!(request, OperatorRequest::Recover(_));
        if script.operator_requests.iter().any(is_restore) {
            cluster.cluster = "restored".to_owned();
        }
        // Without any agent, nothing answers.
        script.cluster = (!cluster.hosts.is_empty()).then_some(Ok(cluster));
        script.status = Some(Ok(status));
    }
}

/// Returns the steps of the plan.
async fn recover(session: &mut Session, mut options: recover::Options) -> Result<String, Failure> {
    // The cluster is ready at once, or never.
    options.timeout = std::time::Duration::ZERO;
    options.open_folder(|_| ())?;
    let plan = recover::prepare(session, &options, false).await?;
    session.progress(&crate::join(&plan.steps));
    plan.notes.iter().for_each(|note| session.progress(note));
    session.progress(&format!("down: [{}]", crate::join(&plan.stay_down)));
    if options.ssh.dry_run {
        return Ok(crate::join(&plan.steps));
    }
    if !plan.steps.is_empty() {
        let operator = Operator::new("bob", "it is gone");
        Box::pin(recover::apply(session, &plan, &options, &operator)).await?;
    }
    recover::await_sites(session, &plan, &options).await?.check("", &[])?;
    Ok(crate::join(&plan.steps))
}

impl Transport for Rc<World> {
    fn hostname(&self, _: &Destination) -> Option<String> {
        None
    }

    fn uses_proxy(&self, _: &Destination) -> bool {
        false
    }

    fn run(
        &self,
        host: &Destination,
        action: &str,
        requests: &[Request<'_>],
        _: Meter,
    ) -> Result<Report, HostError> {
        let error =
            |fault| HostError { fault, host: host.clone(), text: format!("{host}: {action}") };
        let index = host.name.as_str()[1..].parse::<usize>().unwrap() - 1;
        let mut output = String::new();
        for request in requests {
            let before = self.machines.borrow()[index].clone();
            if before.is_off || self.budget.get() == 0 {
                return Err(error(Fault::Unreachable));
            }
            if matches!(request, Request::ShowCluster { .. }) && before.is_running() {
                output += &report("cluster", &self.show_cluster());
            }
            if matches!(request, Request::AwaitService { .. }) && !self.is_served_by(&before) {
                output += &report("maintenance", "");
            }
            output +=
                &self.machines.borrow_mut()[index].run(request).ok_or(error(Fault::Request))?;

            let after = &self.machines.borrow()[index];
            self.budget.set(self.budget.get() - usize::from(*after != before));
            if after.agent != before.agent {
                self.publish();
            }
        }
        Ok(Report(output))
    }
}

#[ports::async_trait(?Send)]
impl Frontend for Rc<World> {
    fn progress(&self, text: &str) {
        self.output.borrow_mut().extend([text, "\n"]);
    }

    fn warn(&self, text: &str) {
        self.progress(text);
    }

    fn meter(&self, _: &'static str) -> Meter {
        Box::new(|_, _| ())
    }

    fn confirm(&self, action: &str) -> Result<(), Failure> {
        self.progress(&format!("question: {action}"));
        Ok(())
    }

    fn is_interactive(&self) -> bool {
        false
    }

    fn policy_text(&self, _: &v1::Policy) -> String {
        String::new()
    }

    fn other_owner(&self, _: &v1::StatusResponse, _: &ServiceName) -> Option<(String, String)> {
        Some((self.owner.get()?.to_owned(), "blog".to_owned()))
    }

    async fn client(&self, _: &[String], _: &str) -> Result<Client, Failure> {
        Ok(Client::new(vec![self.cluster.address().clone()]))
    }

    async fn pin(&self, client: &Client, _: &HostId, _: SocketAddr) -> Client {
        // The scripted cluster lists no secrets, and a retry would wait for them.
        client.without_retries()
    }
}
