//! Sets up equivalent accounts in fakeaws and moto, and sends requests to them.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process::Stdio,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use fakeaws::{
    AccessKey, GroupOptions, InstanceAction, NewBalancer, NewInstance, NewKey, NewListener,
    Options, Server, Settings, TargetType,
};
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response};
use localbalancer::{Tasks, http::send};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    net::TcpListener,
    process::{Child, Command},
};

use crate::{
    Names,
    facts::{Facts, RawResponse},
    steps::{Call, RequestSpec},
};

/// Timeout for state changes, moto's startup and responses.
const DEADLINE: Duration = Duration::from_secs(60);
const REGION: &str = "eu-central-1";

/// An account in fakeaws or moto.
pub(crate) struct Account {
    backend: Backend,
    api: String,
    metadata: String,
    key: AccessKey,
    names: Names,
}

enum Backend {
    Fakeaws {
        server: Server,
        _services: [Tasks; 2],
    },
    /// Killed when it is dropped.
    Moto {
        _process: Child,
    },
}

impl Account {
    /// Starts fakeaws and sets up the account.
    pub(crate) async fn fakeaws() -> Result<Self> {
        let settings = Settings {
            pending: Duration::ZERO,
            stopping: Duration::ZERO,
            registration: Duration::from_secs(1),
            ..Settings::default()
        };
        let server = Server::start(Options { settings, ..Options::default() }).await?;
        let control = server.control();
        let first_ip = Ipv4Addr::new(127, 0, 0, 2);
        let second_ip = Ipv4Addr::new(127, 0, 0, 3);
        let (first, port) = start_service(SocketAddr::from((first_ip, 0))).await?;
        let (second, _) = start_service(SocketAddr::from((second_ip, port))).await?;
        let mut names = Names::from([("port".to_owned(), port.to_string())]);
        for (name, ip) in [("one", first_ip), ("two", second_ip)] {
            let new = NewInstance { private_ipv4: Some(ip), ..tagged("prod") };
            names.insert(name.to_owned(), control.launch(&new).await?.id);
        }
        for _ in 0..10 {
            control.launch(&tagged("pages")).await?;
        }
        let balancer = control
            .make_balancer(&NewBalancer { name: "front".to_owned(), ..NewBalancer::default() })
            .await?;
        names.insert("balancer".to_owned(), balancer.arn);
        let options = GroupOptions {
            deregistration_delay: Duration::from_secs(1),
            unhealthy_threshold: 2,
            ..GroupOptions::default()
        };
        let ips =
            GroupOptions { target_type: TargetType::Ip, health_port: Some(1), ..options.clone() };
        // `$group` has instance targets, `$ips` has IP targets, and `$loose` is attached to no load
        // balancer.
        for (name, options) in [("group", options.clone()), ("ips", ips), ("loose", options)] {
            let group_name = if name == "group" { "web" } else { name };
            names.insert(name.to_owned(), control.put_group(group_name, &options).await?.arn);
        }
        for group in ["web", "ips"] {
            let address = ([127, 0, 0, 1], 0).into();
            let listener =
                control.listen("front", &NewListener { address, group: group.to_owned() }).await?;
            names.entry("listener".to_owned()).or_insert(listener.arn);
        }
        control.put_object("bucket", "key", b"/nix/store/one".to_vec()).await?;
        let metadata =
            control.open_metadata(&names["one"], ([127, 0, 0, 1], 0).into()).await?.to_string();
        let key = control.make_key(&NewKey::user("conformance")).await?;
        let api = server.api_url().trim_start_matches("http://").to_owned();
        Ok(Self {
            backend: Backend::Fakeaws { server, _services: [first, second] },
            api,
            metadata,
            key,
            names,
        })
    }

    /// Starts moto and sets up the account.
    pub(crate) async fn moto(python: &Path) -> Result<Self> {
        let (process, api) = start_moto(python).await?;
        let names = Names::from([("port".to_owned(), "8080".to_owned())]);
        // moto accepts any key.
        let key =
            AccessKey { id: "AKIDCONFORMANCE".to_owned(), secret: "none".to_owned(), token: None };
        let mut account = Self {
            backend: Backend::Moto { _process: process },
            metadata: api.clone(),
            api,
            key,
            names,
        };
        for name in ["one", "two"] {
            let id = account.run_instance("prod").await?;
            account.names.insert(name.to_owned(), id);
        }
        for _ in 0..10 {
            account.run_instance("pages").await?;
        }
        let subnets = account.query_texts("ec2", "Action=DescribeSubnets", "subnetId").await?;
        let vpc = account.query_texts("ec2", "Action=DescribeVpcs", "vpcId").await?.remove(0);
        let subnets: String =
            (1..).zip(subnets).map(|(n, subnet)| format!("&Subnets.member.{n}={subnet}")).collect();
        account
            .create_resource(
                "balancer",
                &format!("Action=CreateLoadBalancer&Name=front{subnets}"),
                "LoadBalancerArn",
            )
            .await?;
        for (name, kind) in [("group", "instance"), ("ips", "ip"), ("loose", "instance")] {
            let group_name = if name == "group" { "web" } else { name };
            let form = format!(
                "Action=CreateTargetGroup&Name={group_name}&Protocol=HTTP&Port=80&VpcId={vpc}&TargetType={kind}\
                 &HealthCheckPath=/healthz&Matcher.HttpCode=200"
            );
            account.create_resource(name, &form, "TargetGroupArn").await?;
        }
        let group = &account.names["group"];
        let delay = format!(
            "Action=ModifyTargetGroupAttributes&TargetGroupArn={group}&Attributes.member.1.Value=1\
             &Attributes.member.1.Key=deregistration_delay.timeout_seconds"
        );
        account.query_texts("elb", &delay, "Key").await?;
        for (group, port) in [("ips", 81), ("group", 80)] {
            let balancer = &account.names["balancer"];
            let group = &account.names[group];
            let form = format!(
                "Action=CreateListener&LoadBalancerArn={balancer}&Protocol=HTTP&Port={port}\
                 &DefaultActions.member.1.Type=forward&DefaultActions.member.1.TargetGroupArn={group}"
            );
            account.create_resource("listener", &form, "ListenerArn").await?;
        }
        for path in ["/bucket", "/bucket/key"] {
            let body = if path == "/bucket" {
                format!(
                    "<CreateBucketConfiguration><LocationConstraint>{REGION}</LocationConstraint></CreateBucketConfiguration>"
                )
            } else {
                "/nix/store/one".to_owned()
            };
            let raw = request(&account.api, "PUT", path, Some((&account.key, "s3")), body).await?;
            ensure!(raw.status == 200, "PUT {path}: {}", raw.body);
        }
        Ok(account)
    }

    /// Launches a single instance, because moto paginates by reservation.
    async fn run_instance(&self, cluster: &str) -> Result<String> {
        let form = format!(
            "Action=RunInstances&ImageId=ami-12c6146b&MinCount=1&MaxCount=1\
             &TagSpecification.1.ResourceType=instance&TagSpecification.1.Tag.1.Key=cluster\
             &TagSpecification.1.Tag.1.Value={cluster}"
        );
        self.query_texts("ec2", &form, "instanceId")
            .await?
            .pop()
            .context("no instance was launched")
    }

    async fn create_resource(&mut self, name: &str, form: &str, element: &str) -> Result<()> {
        let arn = self.query_texts("elb", form, element).await?.into_iter().next();
        self.names.insert(name.to_owned(), arn.with_context(|| format!("no {element} of {name}"))?);
        Ok(())
    }

    async fn query_texts(&self, service: &str, form: &str, element: &str) -> Result<Vec<String>> {
        let raw = self.query(service, form, true).await?;
        ensure!(raw.status == 200, "{form}: {}", raw.body);
        Ok(raw.texts(element).into_iter().map(str::to_owned).collect())
    }

    /// Applies an action through the backend's own API. For example, `stop one` stops the instance
    /// named `one`.
    pub(crate) async fn apply_action(&self, action: &str) -> Result<()> {
        let (verb, name) = action.split_once(' ').context("expected a verb and a name")?;
        let id = self.names.get(name).with_context(|| format!("unknown name {name}"))?;
        if verb == "register" {
            return self.register(id).await;
        }
        let (control_action, api_action) = match verb {
            "stop" => (InstanceAction::Stop, "StopInstances"),
            "start" => (InstanceAction::Start, "StartInstances"),
            "terminate" => (InstanceAction::Terminate, "TerminateInstances"),
            _ => bail!("unknown action {action}"),
        };
        match &self.backend {
            Backend::Fakeaws { server, .. } => server.control().act(id, control_action).await?,
            Backend::Moto { .. } => {
                self.query_texts(
                    "ec2",
                    &format!("Action={api_action}&InstanceId.1={id}"),
                    "instanceId",
                )
                .await?;
            }
        }
        Ok(())
    }

    /// Registers a target, and waits until it is healthy.
    async fn register(&self, id: &str) -> Result<()> {
        let group = &self.names["group"];
        let port = &self.names["port"];
        let target = format!(
            "&TargetGroupArn={group}&Targets.member.1.Id={id}&Targets.member.1.Port={port}"
        );
        self.query_texts("elb", &format!("Action=RegisterTargets{target}"), "State").await?;
        let began = Instant::now();
        loop {
            let states = self
                .query_texts("elb", &format!("Action=DescribeTargetHealth{target}"), "State")
                .await?;
            if states == ["healthy"] {
                return Ok(());
            }
            ensure!(
                began.elapsed() < DEADLINE,
                "{id} is not healthy after {DEADLINE:?}: {states:?}"
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Makes a call, and extracts the parts of its response that are compared.
    pub(crate) async fn fetch_facts(&mut self, call: &Call) -> Result<Facts> {
        let began = Instant::now();
        loop {
            let raw = self.call_once(call).await?;
            let states = raw.texts("State");
            let has_state = call.until_state.as_deref().is_none_or(|until| states == [until]);
            if !has_state && matches!(self.backend, Backend::Fakeaws { .. }) {
                ensure!(
                    began.elapsed() < DEADLINE,
                    "not {:?} after {DEADLINE:?}: {}",
                    call.until_state,
                    raw.body
                );
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
            let facts = Facts::extract(&raw, call, &self.names);
            if let Some(captured) =
                call.capture.as_ref().and_then(|element| raw.texts(element).first().copied())
            {
                self.names.insert("kept".to_owned(), captured.to_owned());
            }
            return Ok(facts);
        }
    }

    async fn call_once(&self, call: &Call) -> Result<RawResponse> {
        match &call.spec {
            RequestSpec::Form(form) => {
                let form = self.names.iter().fold(form.clone(), |form, (name, value)| {
                    form.replace(&format!("${name}"), value)
                });
                self.query(&call.service, &form, call.is_signed).await
            }
            RequestSpec::Request { method, path } => {
                let authority = if call.service == "imds" { &self.metadata } else { &self.api };
                let signer = call.is_signed.then_some((&self.key, call.service.as_str()));
                request(authority, method, path, signer, String::new()).await
            }
        }
    }

    async fn query(&self, service: &str, form: &str, is_signed: bool) -> Result<RawResponse> {
        let (version, scope) = match service {
            "ec2" => ("2016-11-15", "ec2"),
            "elb" => ("2015-12-01", "elasticloadbalancing"),
            "sts" => ("2011-06-15", "sts"),
            _ => bail!("{service} does not use the Query protocol"),
        };
        let body = format!("Version={version}&{form}");
        request(&self.api, "POST", "/", is_signed.then_some((&self.key, scope)), body).await
    }
}

fn tagged(cluster: &str) -> NewInstance {
    NewInstance {
        tags: [("cluster".to_owned(), cluster.to_owned())].into(),
        ..NewInstance::default()
    }
}

/// Starts a healthy service, and returns its port.
async fn start_service(address: SocketAddr) -> Result<(Tasks, u16)> {
    let listener =
        TcpListener::bind(address).await.with_context(|| format!("listen on {address}"))?;
    let port = listener.local_addr()?.port();
    let tasks = Tasks::default();
    tasks.listen(listener, |_, _| async {
        Ok::<_, std::convert::Infallible>(Response::new(Full::new(Bytes::from_static(b"ok"))))
    });
    Ok((tasks, port))
}

/// Starts moto on a free loopback port, and returns its address.
async fn start_moto(python: &Path) -> Result<(Child, String)> {
    let mut command = Command::new(python);
    command.args(["-u", "-m", "moto.server", "-H", "127.0.0.1", "-p", "0"]);
    // Keep the user's proxy, credentials and region away from moto.
    command.env_clear().env("PATH", "/usr/bin:/bin").env("AWS_EC2_METADATA_DISABLED", "true");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child =
        command.spawn().with_context(|| format!("start moto with {}", python.display()))?;
    let mut lines = BufReader::new(child.stderr.take().context("missing moto's stderr")?).lines();
    let mut output = Vec::new();
    let startup = tokio::time::timeout(DEADLINE, async {
        while let Some(line) = lines.next_line().await? {
            if let Some((_, url)) = line.split_once("Running on http://") {
                return Ok(url.trim().to_owned());
            }
            output.push(line);
        }
        bail!("moto exited: {}", output.join("\n"))
    });
    let url =
        startup.await.with_context(|| format!("moto did not start within {DEADLINE:?}"))??;
    // moto keeps logging, and would block on a full pipe.
    tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
    Ok((child, url))
}

/// Sends one request over a new connection, signed if `signer` is given.
async fn request(
    authority: &str,
    method: &str,
    path: &str,
    signer: Option<(&AccessKey, &str)>,
    body: String,
) -> Result<RawResponse> {
    let mut request = Request::builder().method(method).uri(path).header("host", authority);
    if method == "POST" {
        request =
            request.header("content-type", "application/x-www-form-urlencoded; charset=utf-8");
    }
    if signer.is_some_and(|(_, service)| service == "s3") {
        request = request.header("x-amz-content-sha256", "UNSIGNED-PAYLOAD");
    }
    let mut request = request.body(Bytes::from(body))?;
    if let Some((key, service)) = signer {
        key.sign(&mut request, REGION, service, SystemTime::now())?;
    }
    let request = request.map(Full::new);
    let exchange = async {
        let answer = send(authority, request).await?;
        let (head, body) = answer.response.into_parts();
        let body = body.collect().await?.to_bytes();
        anyhow::Ok(RawResponse {
            status: head.status.as_u16(),
            body: String::from_utf8_lossy(&body).into_owned(),
        })
    };
    tokio::time::timeout(DEADLINE, exchange)
        .await
        .with_context(|| format!("no answer to {method} {path}"))?
}
