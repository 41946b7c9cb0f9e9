//! The web page of `deployinator ui`, connected to a fake agent with scripted responses.

use std::time::UNIX_EPOCH;

use anyhow::Result;
use api::{
    fake::{FakeAgent, Script, StreamStep},
    v1::{self, HostPhase, PartState, event::Detail, events_response::Item},
};
use demo::{fleet::Programs, page::Page};
use serde_json::json;

use crate::browser::{Browser, ENTER};

const UPDATED_HOSTS: u64 = 600;
const HOSTS_PER_TURN: u64 = 100;
const TURN_MS: u64 = 60_000;

fn host_name(number: u64) -> String {
    format!("i-0a7f3c9e51b2d{number:04}")
}

fn release(id: &str) -> Option<v1::Release> {
    Some(v1::Release { id: id.into(), ..Default::default() })
}

fn service_status(service: &str, hosts: u64) -> v1::ServiceStatus {
    let completed = release("dir-86f0b2eb");
    let host = |number| v1::HostStatus {
        host: host_name(number),
        current: completed.clone(),
        availability: v1::Availability::In.into(),
        system: (service == api::SYSTEM).then(Default::default),
        ..Default::default()
    };
    v1::ServiceStatus {
        service: service.into(),
        hosts: (0..hosts).map(host).collect(),
        completed,
        ..Default::default()
    }
}

/// A rollout to 1,000 hosts, of which one is unreachable.
fn service_in_rollout(began_ms: u64) -> v1::ServiceStatus {
    let mut web = service_status("web", 1_000);
    let target = release("dir-d5a1045d");
    let mut parts = Vec::new();
    for (number, host) in (0..).zip(&mut web.hosts) {
        host.set_part(PartState::Pending);
        if number < UPDATED_HOSTS {
            host.set_part(PartState::Changed);
            host.current = target.clone();
        } else if number < UPDATED_HOSTS + HOSTS_PER_TURN {
            host.set_part(PartState::Changing);
            host.set_availability(v1::Availability::Out);
            host.change =
                Some(v1::Change { phase: HostPhase::Draining.into(), ..Default::default() });
            let text = format!("{} is draining", host.host);
            web.holds.push(v1::Hold {
                name: "changing".into(),
                text,
                host: Some(host_name(number)),
                ..Default::default()
            });
        }
        parts.push(v1::Part {
            host: host_name(number),
            wave: Some((number >= HOSTS_PER_TURN).into()),
            state: host.part,
        });
    }
    web.hosts[917].silent_ms = Some(42_000);
    let phase =
        Some(v1::RolloutPhase { word: v1::RolloutWord::Rolling.into(), ..Default::default() });
    let before = web.completed.clone();
    web.active = Some(v1::Rollout {
        id: 57,
        target,
        before,
        phase,
        parts,
        waves: 2,
        began_ms,
        ..Default::default()
    });
    web
}

/// The hosts' phase changes during the rollout. The rollout's first event is omitted, so the
/// timeline starts partway.
fn events(began_ms: u64) -> Vec<StreamStep<Item>> {
    let mut steps = Vec::new();
    for number in 0..UPDATED_HOSTS + HOSTS_PER_TURN {
        let start_ms = began_ms + number / HOSTS_PER_TURN * TURN_MS;
        let delay_ms = number * 7_919 % 15_000;
        steps.push((start_ms, number, HostPhase::Draining));
        let later = [
            (15_000, HostPhase::Probing),
            (25_000, HostPhase::Soaking),
            (45_000, HostPhase::Steady),
        ];
        if number < UPDATED_HOSTS {
            steps.extend(later.map(|(after_ms, to)| (start_ms + delay_ms + after_ms, number, to)));
        }
    }
    steps.sort();
    let events = (100..).zip(steps).map(|(revision, (at_ms, number, to))| v1::Event {
        cursor: Some(v1::Cursor { revision, index: 0 }),
        at_ms,
        service: Some("web".into()),
        rollout: Some(57),
        host: Some(host_name(number)),
        kind: "host_moved".into(),
        text: to.to_string(),
        detail: Some(Detail::HostMoved(v1::HostMoved { to: to.into(), ..Default::default() })),
        ..Default::default()
    });
    events.map(|event| StreamStep::Send(Item::Event(event))).collect()
}

async fn open(path: &str) -> Result<(FakeAgent, Page, Browser)> {
    let began_ms = api::millis(UNIX_EPOCH.elapsed()?) - UPDATED_HOSTS / HOSTS_PER_TURN * TURN_MS;
    let mut stopped =
        v1::ServiceStatus { stopped: Some(Default::default()), ..service_status("reports", 1) };
    stopped.hosts[0].set_availability(v1::Availability::Out);
    stopped.hosts[0].change =
        Some(v1::Change { phase: HostPhase::Parked.into(), ..Default::default() });
    let services = vec![service_in_rollout(began_ms), service_status("api", 12), stopped];
    let status = v1::StatusResponse {
        cluster: "c1-88dd8c7e".into(),
        services,
        system: Some(service_status(api::SYSTEM, 1_000)),
        ..Default::default()
    };
    let events = [events(began_ms)].into_iter().chain(vec![Vec::new(); 500]).collect();
    let agent =
        FakeAgent::start(Script { status: Some(Ok(status)), events, ..Script::default() }).await;
    let mut cli = std::process::Command::new(Programs::find()?.cli);
    cli.env_clear();
    let page = Page::start(cli, &["--no-open", "--agent", &agent.address().to_string()]).await?;
    let browser = Browser::open(&format!("{}{path}", page.url)).await?;
    Ok((agent, page, browser))
}

#[tokio::test(flavor = "multi_thread")]
async fn thousand_hosts_fit_on_a_few_screens() -> Result<()> {
    let (_agent, page, browser) = open("").await?;
    browser.wait_for_text("#services .card:first-child", "600 of 1000 hosts").await?;
    browser.assert_renders("large-overview").await?;
    browser.eval("$('[id=\"service-@system\"] a').click()").await?;
    browser.wait_for_text("h1", "@system is healthy").await?;
    browser.visit(&format!("{}services/web", page.url)).await?;
    browser.wait_for_text("#hosts tbody tr:first-child", &host_name(917)).await?;
    browser.wait_for_text("#timeline", "starts partway").await?;
    browser.assert_renders("large-service").await?;
    browser
        .wait_until("$$('#hosts tbody tr').length == 4 && $('html').scrollHeight < 3000")
        .await?;
    browser.eval("$('#hosts .more a').click()").await?;
    browser.wait_until("$$('#hosts tbody tr').length == 1000").await
}

#[tokio::test(flavor = "multi_thread")]
async fn update_keeps_scroll_focus_selection_and_open_details() -> Result<()> {
    let (agent, _page, browser) = open("services/web").await?;
    browser.wait_for_text("#timeline", "starts partway").await?;
    browser
        .eval("(window.row = $('#hosts tbody tr:last-child')).querySelector('summary').focus()")
        .await?;
    browser.press(&[ENTER]).await?;
    browser
        .eval("getSelection().selectAllChildren($('[open] .names span')), $('[open] .names').scrollTop = 50")
        .await?;
    let state = "[row.contains(document.activeElement), `${getSelection()}`, $('[open] .names').scrollTop, 500 < scrollY]";
    let expected = json!([true, host_name(0), 50, true]);
    assert_eq!(browser.eval(state).await?, expected);

    if let Some(Ok(status)) = &mut agent.script().status {
        status.services[0].hosts[300].silent_ms = Some(9_000);
    }
    browser.wait_for_text("#hosts", "599 hosts").await?;
    assert_eq!(browser.eval(state).await?, expected);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn row_that_moves_keeps_the_focus() -> Result<()> {
    let (agent, _page, browser) = open("").await?;
    browser.eval("$('#service-api a').focus()").await?;
    if let Some(Ok(status)) = &mut agent.script().status {
        status.services[1].hosts.clear();
    }
    browser
        .wait_until("$$('tbody th').map(it => it.innerText).join() == 'api,web,reports,@system'")
        .await?;
    assert_eq!(browser.eval("document.activeElement.innerText").await?, "api");
    Ok(())
}
