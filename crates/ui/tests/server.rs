//! The server over real HTTP, in front of an agent with scripted answers.

use std::time::{Duration, Instant};

use api::{
    Client, Texts as _,
    fake::{FakeAgent, Script, StreamStep},
    v1,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{sleep, timeout},
};
use ui::Server;

struct Fixture {
    agent: FakeAgent,
    host: String,
    root: String,
}

impl Fixture {
    async fn send(&self, request: &str, host: &str, headers: &[&str]) -> String {
        let mut stream = TcpStream::connect(&self.host).await.unwrap();
        let headers = [headers, &["Connection: close"]].concat().join("\r\n");
        stream
            .write_all(
                format!("{request} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n\r\n").as_bytes(),
            )
            .await
            .unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    async fn get(&self, path: &str, headers: &[&str]) -> String {
        self.send(&format!("GET {}{path}", self.root), &self.host, headers).await
    }

    async fn wait_for(&self, path: &str, text: &str) -> String {
        loop {
            let page = self.get(path, &[]).await;
            if page.contains(text) {
                return page;
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}

fn status_code(response: &str) -> &str {
    response.split(' ').nth(1).unwrap()
}

/// The shell commands that the page offers with a copy button.
fn commands(page: &str) -> Vec<String> {
    let markup = page
        .split("<div class=\"command\">")
        .skip(1)
        .map(|rest| rest.split_once("<button").unwrap().0);
    markup.map(|it| it.split(['<', '>']).step_by(2).collect()).collect()
}

async fn with_service(service: v1::ServiceStatus, test: impl AsyncFnOnce(&Fixture)) {
    let services = vec![v1::ServiceStatus { service: "web".into(), ..service }];
    with_status(v1::StatusResponse { services, ..Default::default() }, test).await;
}

async fn with_status(status: v1::StatusResponse, test: impl AsyncFnOnce(&Fixture)) {
    let script = Script {
        status: Some(Ok(status.clone())),
        events: vec![Vec::new(); 200].into(),
        ..Script::default()
    };
    let agent = FakeAgent::start(script).await;
    let client = Client::new(vec![agent.address().clone()]);
    let server = Server::bind(0).await.unwrap();
    let url: http::Uri = server.url().parse().unwrap();
    let fixture =
        Fixture { agent, host: url.authority().unwrap().to_string(), root: url.path().into() };
    tokio::select! {
        never = server.serve(&client, status, vec!["--tls".into(), "/my keys".into()]) => match never {},
        result = timeout(Duration::from_secs(45), test(&fixture)) => result.expect("timed out waiting for the page"),
    }
}

async fn with_fixture(test: impl AsyncFnOnce(&Fixture)) {
    with_service(v1::ServiceStatus::default(), test).await;
}

#[tokio::test]
async fn requests_require_the_current_token() {
    with_fixture(async |fixture| {
        assert_eq!((status_code(&fixture.get("", &[]).await), fixture.root.len()), ("200", 34));
        let other: http::Uri = Server::bind(0).await.unwrap().url().parse().unwrap();
        for path in ["/", "//", "/page.css", "/services/web", &fixture.root[..32], other.path()] {
            let response = fixture.send(&format!("GET {path}"), &fixture.host, &[]).await;
            assert_eq!(status_code(&response), "403", "{path}");
            assert!(!response.contains(&fixture.root[1..33]));
        }
    })
    .await;
}

#[tokio::test]
async fn server_listens_only_on_loopback() {
    with_fixture(async |fixture| {
        // Binding the same port on another address would fail if the server listened on all
        // addresses.
        std::net::TcpListener::bind(fixture.host.replace("127.0.0.1", "127.0.0.2")).unwrap();
    })
    .await;
}

#[tokio::test]
async fn foreign_host_header_is_refused_despite_token() {
    with_fixture(async |fixture| {
        let request = format!("GET {}", fixture.root);
        let with_hostname = |name| fixture.host.replace("127.0.0.1", name);
        assert_eq!(
            status_code(&fixture.send(&request, &with_hostname("localhost"), &[]).await),
            "200"
        );
        for host in [
            with_hostname("other.example"),
            with_hostname("localhost.example"),
            "127.0.0.1:1".into(),
            "localhost".into(),
            String::new(),
        ] {
            let response = fixture.send(&request, &host, &[]).await;
            assert!(
                status_code(&response) == "403" && response.contains("ssh -L"),
                "{host}: {response}"
            );
        }
    })
    .await;
}

#[tokio::test]
async fn other_sites_may_only_navigate_to_the_page() {
    with_fixture(async |fixture| {
        let cross = "Sec-Fetch-Site: cross-site";
        let navigate = "Sec-Fetch-Mode: navigate";
        let same_origin = format!("Origin: http://{}", fixture.host);
        for (headers, expected) in [
            (&["Sec-Fetch-Site: same-origin"][..], "200"),
            (&[same_origin.as_str()], "200"),
            (&[cross, navigate, "Sec-Fetch-Dest: document"], "200"),
            (&[cross, navigate, "Sec-Fetch-Dest: iframe"], "403"),
            (&[cross], "403"),
            (&["Sec-Fetch-Site: same-site"], "403"),
            (&["Origin: http://other.example"], "403"),
            (&["Origin: null"], "403"),
        ] {
            assert_eq!(status_code(&fixture.get("", headers).await), expected, "{headers:?}");
        }
    })
    .await;
}

#[tokio::test]
async fn only_get_is_allowed() {
    with_fixture(async |fixture| {
        for method in ["POST", "PUT", "DELETE", "OPTIONS"] {
            assert_eq!(
                status_code(
                    &fixture.send(&format!("{method} {}", fixture.root), &fixture.host, &[]).await
                ),
                "405"
            );
        }
    })
    .await;
}

#[tokio::test]
async fn every_response_forbids_frames_referrers_and_foreign_content() {
    with_fixture(async |fixture| {
        for (path, expected) in [
            ("", "200"),
            ("page.js", "200"),
            ("services/x", "404"),
            ("services/web/r9", "404"),
            ("../Cargo.toml", "404"),
        ] {
            let response = fixture.get(path, &[]).await;
            assert_eq!(status_code(&response), expected, "{path}");
            for rule in [
                "default-src 'none'",
                "frame-ancestors 'none'",
                "no-referrer",
                "nosniff",
                "no-store",
            ] {
                assert!(response.contains(rule), "{path} lacks {rule}");
            }
        }
    })
    .await;
}

#[tokio::test]
async fn markup_is_escaped_in_every_field() {
    let release = Some(v1::Release::default());
    let mut service = v1::ServiceStatus {
        active: Some(v1::Rollout {
            target: release.clone(),
            by: Some(Default::default()),
            provenance: Some(Default::default()),
            failures: vec![Default::default()],
            ..Default::default()
        }),
        hosts: vec![v1::HostStatus { current: release, ..Default::default() }],
        holds: vec![Default::default()],
        quarantine: vec![Default::default()],
        channel: Some(Default::default()),
        ..Default::default()
    };
    service.edit_texts("", |_, text| *text = "\"><xmp>".into());
    with_service(service, async |fixture| {
        for path in ["", "services/web", "services/web/r0"] {
            let page = fixture.get(path, &[]).await;
            assert!(page.contains("&quot;&gt;&lt;xmp&gt;") && !page.contains("<xmp"), "{page}");
        }
    })
    .await;
}

#[tokio::test]
async fn only_remedies_become_commands_and_they_are_quoted() {
    let command = "deployinator migration resolve $(id) succeeded|failed|retry --reason WHY";
    let hold = v1::Hold {
        needs_person: Some(true),
        ends_when: format!("you restore `deployinator stop web`, or run: `{command}`"),
        remedies: vec![v1::Remedy { command: command.into(), ..Default::default() }],
        ..Default::default()
    };
    with_service(v1::ServiceStatus { holds: vec![hold], ..Default::default() }, async |fixture| {
        let expected = ["succeeded", "failed", "retry"].map(|verdict| {
            format!(
                "deployinator migration resolve '$(id)' {verdict} --reason WHY --tls '/my keys'"
            )
        });
        assert_eq!(commands(&fixture.get("", &[]).await), expected);
    })
    .await;
}

#[tokio::test]
async fn a_hold_of_an_older_agent_has_commands_too() {
    let ends_when = "you resume it: `deployinator resume web`".into();
    let holds = vec![v1::Hold { name: "paused".into(), ends_when, ..Default::default() }];
    with_service(v1::ServiceStatus { holds, ..Default::default() }, async |fixture| {
        assert_eq!(
            commands(&fixture.get("", &[]).await),
            ["deployinator resume web --tls '/my keys'"]
        );
    })
    .await;
}

#[tokio::test]
async fn system_change_hold_shows_its_command() {
    let ends_when = "it is back; see its slot: `deployinator locks list --service @system`".into();
    let holds = vec![v1::Hold { needs_person: Some(false), ends_when, ..Default::default() }];
    with_service(v1::ServiceStatus { holds, ..Default::default() }, async |fixture| {
        assert!(
            commands(&fixture.get("services/web", &[]).await)
                .iter()
                .any(|it| it.contains("@system"))
        );
    })
    .await;
}

#[tokio::test]
async fn abort_hint_lists_services_unless_irreversible() {
    for (irreversible, floor, is_offered) in [(false, 0, true), (true, 0, false), (false, 1, false)]
    {
        let active = Some(v1::Rollout {
            joint: vec!["web".into(), "worker".into()],
            downtime: Some(v1::Downtime { stopped: true, irreversible }),
            before: Some(v1::Release::default()),
            ..Default::default()
        });
        let database = Some(v1::Database { floor, ..Default::default() });
        with_service(
            v1::ServiceStatus { active, database, ..Default::default() },
            async |fixture| {
                let page = fixture.get("services/web", &[]).await;
                assert_eq!(page.contains("roll back web, worker"), is_offered);
                assert_eq!(page.contains("deployinator abort"), is_offered);
            },
        )
        .await;
    }
}

#[tokio::test]
async fn many_tabs_share_one_poll() {
    let started = Instant::now();
    with_fixture(async |fixture| {
        for _ in 0..100 {
            fixture.get("", &[]).await;
        }
        assert!(
            fixture.agent.script().events_requests.len() as u64 <= 1 + started.elapsed().as_secs()
        );
    })
    .await;
}

#[tokio::test]
async fn unreachable_fleet_is_not_shown_as_healthy() {
    let host = v1::HostStatus {
        availability: v1::Availability::In.into(),
        counted: true,
        current: Some(Default::default()),
        ..Default::default()
    };
    let deployed = v1::ServiceStatus {
        completed: Some(Default::default()),
        hosts: vec![host],
        ..Default::default()
    };
    with_service(deployed, async |fixture| {
        let status = fixture.agent.script().status.take();
        assert!(!fixture.wait_for("", "The fleet does not answer").await.contains("Healthy"));
        fixture.agent.script().status = status;
        fixture.wait_for("", "Healthy").await;
    })
    .await;
}

#[tokio::test]
async fn host_row_shows_restarts_and_memory() {
    let instances = vec![v1::Instance { pid: Some(7), restarts: 2, ended: None }];
    let health = v1::Health { instances, memory_bytes: Some(84 << 20), ..Default::default() };
    let hosts = vec![v1::HostStatus { health: Some(health), ..Default::default() }];
    with_service(v1::ServiceStatus { hosts, ..Default::default() }, async |fixture| {
        fixture.wait_for("services/web", "2 restarts · memory 84 MiB").await;
    })
    .await;
}

#[tokio::test]
async fn timeline_reports_pruned_events() {
    use v1::events_response::Item;
    with_service(
        v1::ServiceStatus { active: Some(Default::default()), ..Default::default() },
        async |fixture| {
            let began = v1::Event {
                cursor: Some(v1::Cursor { revision: 1, index: 0 }),
                service: Some("web".into()),
                rollout: Some(0),
                detail: Some(v1::event::Detail::RolloutBegan(Default::default())),
                ..Default::default()
            };
            fixture.agent.script().events.push_front(vec![StreamStep::Send(Item::Event(began))]);
            assert!(!fixture.wait_for("services/web", "id=\"phases\"").await.contains("are gone"));
            fixture
                .agent
                .script()
                .events
                .push_front(vec![StreamStep::Send(Item::Gap(Default::default()))]);
            fixture.wait_for("services/web", "are gone").await;
        },
    )
    .await;
}

#[tokio::test]
async fn a_service_without_a_release_is_not_healthy() {
    let hosts = vec![v1::HostStatus::default()];
    with_service(v1::ServiceStatus { hosts, ..Default::default() }, async |fixture| {
        let page = fixture.wait_for("", "web is not deployed yet").await;
        assert!(page.contains("<title>Not deployed") && !page.contains("Healthy"), "{page}");
        assert!(page.contains("No host is in service"), "{page}");
    })
    .await;
}

#[tokio::test]
async fn rollback_progress_counts_only_affected_hosts() {
    use v1::PartState::{Changed, Failed, Pending};

    let part = |host: &str, wave, state: v1::PartState| v1::Part {
        host: host.into(),
        wave,
        state: state.into(),
    };
    let parts = vec![part("h1", Some(0), Failed), part("h2", None, Pending)];
    let failed = v1::Rollout { id: 7, parts, ..Default::default() };
    let parts = vec![part("h1", None, Changed), part("h2", None, Changed)];
    let kind = v1::RolloutKind::RollbackOf.into();
    let active =
        Some(v1::Rollout { id: 9, kind, rollback_of: Some(7), parts, ..Default::default() });
    with_service(v1::ServiceStatus { active, ..Default::default() }, async |fixture| {
        fixture.agent.script().history.rollouts = vec![failed];
        for path in ["", "services/web"] {
            let page = fixture.wait_for(path, "1 of 1 host").await;
            assert!(page.contains("web is rolling back") && !page.contains("2 of 2"), "{page}");
        }
    })
    .await;
}

#[tokio::test]
async fn the_advice_names_all_failing_hosts() {
    let host = |(name, silent_ms): (&str, _)| v1::HostStatus {
        host: name.into(),
        current: Some(Default::default()),
        silent_ms,
        ..Default::default()
    };
    let hosts =
        [("h1", None), ("h2", None), ("h3", Some(9_000)), ("h4", Some(9_000))].map(host).into();
    with_service(v1::ServiceStatus { hosts, ..Default::default() }, async |fixture| {
        let page = fixture.wait_for("", "web is failing on h1, h2.").await;
        assert!(page.contains("h3, h4 are unreachable"), "{page}");
        assert_eq!(commands(&page)[1], "deployinator logs --service web --tls '/my keys'");
    })
    .await;
}

#[tokio::test]
async fn the_reason_of_a_push_has_its_own_column() {
    let by = Some(v1::Operator {
        name: "ann".into(),
        reason: "fix the cart".into(),
        ..Default::default()
    });
    let active = Some(v1::Rollout { by, ..Default::default() });
    with_service(v1::ServiceStatus { active, ..Default::default() }, async |fixture| {
        let page = fixture.wait_for("services/web", "<th>Reason</th>").await;
        assert!(page.contains(">fix the cart</td>") && page.contains(">ann</td>"), "{page}");
    })
    .await;
}

#[tokio::test]
async fn pages_show_the_live_commit() {
    let git_rev = Some(format!("{}-dirty", "1a2b".repeat(10)));
    let deployed =
        v1::ServiceStatus { completed: Some(Default::default()), git_rev, ..Default::default() };
    with_service(deployed, async |fixture| {
        for page in ["", "services/web"] {
            fixture.wait_for(page, "commit 1a2b1a2b1a2b with uncommitted changes").await;
        }
    })
    .await;
}

#[tokio::test]
async fn failed_job_shows_its_next_time_and_output_command() {
    let last = v1::JobResult {
        run: "h1.mail-1".into(),
        host: "h1".into(),
        outcome: v1::JobOutcome::TimedOut.into(),
        ..Default::default()
    };
    let job = v1::JobStatus {
        job: "mail".into(),
        schedule: "@daily".into(),
        next_ms: Some(86_400_000),
        last: Some(last),
        ..Default::default()
    };
    let hosts = vec![v1::HostStatus { host: "h1".into(), ..Default::default() }];
    with_service(
        v1::ServiceStatus { jobs: vec![job], hosts, ..Default::default() },
        async |fixture| {
            let page = fixture.wait_for("services/web", "timed out on h1").await;
            assert!(page.contains("due 1970-01-02 00:00:00 UTC"), "{page}");
            assert!(
                commands(&page).iter().any(|it| it.contains("runs logs h1.mail-1 --service web")),
                "{page}"
            );
        },
    )
    .await;
}

#[tokio::test]
async fn overview_shows_failed_and_stalled_jobs() {
    let last = v1::JobResult { outcome: v1::JobOutcome::Failed.into(), ..Default::default() };
    let jobs = vec![
        v1::JobStatus { job: "mail".into(), last: Some(last), ..Default::default() },
        v1::JobStatus { job: "sync".into(), stalled: true, ..Default::default() },
        v1::JobStatus { job: "new".into(), ..Default::default() },
    ];
    let completed = Some(v1::Release { id: "dir-1111".into(), ..Default::default() });
    let hosts =
        vec![v1::HostStatus { availability: v1::Availability::In.into(), ..Default::default() }];
    with_service(
        v1::ServiceStatus { jobs, completed, hosts, ..Default::default() },
        async |fixture| {
            let page = fixture.wait_for("", "Job mail failed").await;
            assert!(page.contains("Job sync cannot start"), "{page}");
            assert!(
                page.contains("<title>Problems in web") && !page.contains("eeds action"),
                "{page}"
            );

            let page = fixture.wait_for("services/web", "web: Job mail failed").await;
            assert!(page.contains("emblem warn"), "{page}");
        },
    )
    .await;
}

#[tokio::test]
async fn needs_action_appears_only_with_an_action() {
    let hosts =
        vec![v1::HostStatus { availability: v1::Availability::In.into(), ..Default::default() }];
    let healthy = v1::ServiceStatus {
        service: "web".into(),
        completed: Some(v1::Release { id: "dir-1111".into(), ..Default::default() }),
        hosts,
        ..Default::default()
    };
    let quarantine = vec![v1::Quarantine { rollout: Some(2), ..Default::default() }];
    let rolled_back = v1::ServiceStatus { quarantine, ..healthy.clone() };
    let mixed = v1::ServiceStatus { mixed: true, ..healthy.clone() };
    for (service, notice, title, action) in [
        (rolled_back, None, "The last push of web failed", None),
        (mixed, None, "web needs action", Some("push the release")),
        (
            healthy.clone(),
            Some("has a full disk: free it"),
            "The fleet needs action",
            Some("free it"),
        ),
        (healthy, Some("has yet to delete mail"), "All services are healthy", None),
    ] {
        let notice = notice.map(|text| v1::Notice { hosts: vec!["h1".into()], text: text.into() });
        let notices = notice.into_iter().collect();
        let status = v1::StatusResponse { services: vec![service], notices, ..Default::default() };
        with_status(status, async |fixture| {
            let page = fixture.wait_for("", &format!("{title}</h1>")).await;
            let card = page.split_once("Action needed").map(|(_, card)| card);
            assert_eq!(page.contains("<title>Needs action"), action.is_some(), "{page}");
            assert_eq!(card.is_some(), action.is_some(), "{page}");
            assert!(card.unwrap_or_default().contains(action.unwrap_or_default()), "{page}");
        })
        .await;
    }
}
