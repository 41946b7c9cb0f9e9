//! What a fleet tells people after a year of pushes, failures, restarts, secrets and jobs.
//!
//! The model ages the fleet on a given clock, so the screens in `golden/` never vary. To accept a
//! change, run `GOLDEN=write cargo test --test old_fleet`, and read the difference.

#![cfg(test)]

mod viewer;
mod world;
mod year;

use std::{fmt::Write as _, fs, path::Path, sync::LazyLock};

use anyhow::{Context as _, Result, ensure};
use api::{
    fake::{Script, StreamStep},
    v1::watch_response::Item,
};
use model::{RolloutId, fleet::Fleet};

use crate::{
    viewer::{COLUMNS, Viewer, replay, script},
    world::{Fault, name},
    year::{LAST_PUSH, ann, commit, old_fleet, push},
};

/// A longer output is recorded with this many lines of its start, and of its end.
const EXCERPT_LINES: usize = 45;
/// A longer JSON array is recorded with this many of its first entries, and of its last.
const EXCERPT_ENTRIES: usize = 2;

static OLD_FLEET: LazyLock<Fleet> = LazyLock::new(|| old_fleet().fleet);

fn assert_golden(file: &str, actual: &str) -> Result<()> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/old_fleet/golden").join(file);
    if std::env::var_os("GOLDEN").is_some() {
        return Ok(fs::write(path, actual)?);
    }
    let expected = fs::read_to_string(path)?;
    let difference = expected.lines().zip(actual.lines()).find(|(old, new)| old != new);
    ensure!(
        expected == actual,
        "{file} has changed: {difference:#?}\nGOLDEN=write records it anew"
    );
    Ok(())
}

fn excerpt(text: &str, kept: usize) -> String {
    let mut lines: Vec<_> = text.lines().collect();
    let omitted = lines.len().saturating_sub(2 * kept);
    let mark = format!("[{omitted} lines]");
    if omitted > 0 {
        lines.splice(kept..kept + omitted, [mark.as_str()]);
    }
    lines.join("\n")
}

fn cut_arrays(value: &mut serde_json::Value) {
    if let Some(object) = value.as_object_mut() {
        object.values_mut().for_each(cut_arrays);
    } else if let Some(entries) = value.as_array_mut() {
        let omitted = entries.len().saturating_sub(2 * EXCERPT_ENTRIES);
        if omitted > 0 {
            let mark = format!("[{omitted} entries]").into();
            entries.splice(EXCERPT_ENTRIES..EXCERPT_ENTRIES + omitted, [mark]);
        }
        entries.iter_mut().for_each(cut_arrays);
    }
}

fn short_commit(number: u64) -> String {
    commit(number)[..7].to_owned()
}

fn rollout_of(number: u64) -> RolloutId {
    let mut history = OLD_FLEET.services[&name("web")].rollouts().values();
    history.find(|rollout| rollout.provenance.git_rev == commit(number)).unwrap().id
}

fn watching(id: RolloutId) -> Script {
    Script { watches: [replay(&OLD_FLEET, id)].into(), ..script(&OLD_FLEET) }
}

/// Runs each command against the old fleet, and returns what it has printed.
async fn session(commands: &[&str]) -> Result<String> {
    let viewer = Viewer::new()?;
    let mut text = String::new();
    for arguments in commands {
        let (code, screen) = viewer.screen(script(&OLD_FLEET), arguments).await?;
        writeln!(text, "$ {arguments}\n{}\n= {code}\n", excerpt(&screen, EXCERPT_LINES))?;
    }
    Ok(text)
}

#[track_caller]
fn assert_fits(screen: &str) {
    let wide = screen.lines().find(|line| line.chars().count() > COLUMNS.into());
    assert_eq!(wide, None);
}

#[tokio::test]
async fn status_shows_no_fixed_failure() -> Result<()> {
    let text = session(&["status", "status --check", "status --details"]).await?;
    ensure!(text.contains("no problems") && !text.contains("failed"), "{text}");
    ensure!(!text.contains("quarantined"), "{text}");
    assert_fits(&text);
    assert_golden("status.txt", &text)
}

#[tokio::test]
async fn history_shows_the_deployments_behind_the_restarts() -> Result<()> {
    let text = session(&["history", "history web --limit 3"]).await?;
    ensure!(text.contains(&short_commit(LAST_PUSH - 1)) && text.contains("2023-"), "{text}");
    assert_fits(&text);
    assert_golden("history.txt", &text)
}

#[tokio::test]
async fn events_have_dates() -> Result<()> {
    let text = session(&["events"]).await?;
    ensure!(text.contains("\n2024-04-03 (UTC)\n"), "{text}");
    assert_fits(&text);
    assert_golden("events.txt", &text)
}

#[tokio::test]
async fn migrations_and_quarantines_are_listed_by_time() -> Result<()> {
    let oldest = format!("migration show {}", short_commit(0));
    let text = session(&["migration show", &oldest, "quarantine list"]).await?;
    let first = format!("2023-03-01 14:00  web, worker  migration of {}", short_commit(0));
    ensure!(text.contains(&first), "{text}");
    assert_fits(&text);
    assert_golden("records.txt", &text)
}

#[tokio::test]
async fn watch_dates_an_old_rollout() -> Result<()> {
    let viewer = Viewer::new()?;
    let mut text = String::new();
    for number in [LAST_PUSH, 55] {
        let id = rollout_of(number);
        let arguments = format!("watch {id} --service web");
        let (code, screen) = viewer.screen(watching(id), &arguments).await?;
        writeln!(text, "$ {arguments}\n{screen}= {code}\n")?;
    }
    let replaced = format!("watch web --release {}", short_commit(LAST_PUSH - 1));
    text += &session(&[&replaced]).await?;

    ensure!(text.contains("2023-12-31 (UTC)") && text.contains("= 4\n"), "{text}");
    assert_fits(&text);
    assert_golden("watch.txt", &text)
}

#[tokio::test]
async fn json_has_the_times_and_commits() -> Result<()> {
    let viewer = Viewer::new()?;
    let id = rollout_of(LAST_PUSH);
    let watch = format!("watch {id} --service web");
    let mut text = String::new();
    for arguments in ["status", "history --limit 1", "migration show", "events", &watch] {
        let (code, output) =
            viewer.screen(watching(id), &format!("{arguments} --output json")).await?;
        let mut items: serde_json::Value = output
            .lines()
            .map(serde_json::from_str::<serde_json::Value>)
            .collect::<Result<_, _>>()?;
        cut_arrays(&mut items);
        writeln!(text, "$ {arguments}\n{items:#}\n= {code}\n")?;
    }
    assert_golden("json.txt", &text)
}

#[tokio::test]
async fn page_names_pushes_by_their_commits() -> Result<()> {
    let rollout = format!("services/web/{}", rollout_of(55));
    let paths = ["", "services/web", &rollout];
    let pages = Viewer::new()?.pages(script(&OLD_FLEET), &paths).await?;
    ensure!(!pages[0].contains("dir-") && pages[1].contains("Change 61"), "{pages:#?}");

    let mut text = String::new();
    for (path, page) in paths.iter().zip(pages) {
        writeln!(text, "$ /{path}\n{page}")?;
    }
    assert_golden("page.txt", &text)
}

/// A new failure is shown in both services until `web` has a good push, and a rollback's live view
/// names both commits.
#[tokio::test]
async fn new_failure_and_live_view_name_their_commits() -> Result<()> {
    let viewer = Viewer::new()?;
    let mut world = old_fleet();
    world.fault = Some(Fault::Migration);
    world.submit("web", ann(""), push(LAST_PUSH + 1, &[]));
    let (_, failed) = viewer.screen(script(&world.fleet), "status").await?;
    ensure!(failed.matches("quarantined").count() == 2, "{failed}");

    world.submit("web", ann(""), push(LAST_PUSH + 2, &[]));
    let (_, fixed) = viewer.screen(script(&world.fleet), "status").await?;
    ensure!(!fixed.contains("quarantined") && !fixed.contains("failed"), "{fixed}");

    world.begin("web", ann(""), model::fleet::Request::Revert(Default::default()));
    for _ in 0..2 {
        world.round();
    }
    let id = world.fleet.services[&name("web")].active_id().context("no rollback")?;
    let mut during = viewer::status(&world.fleet);
    during.services.retain(|service| service.service == "web");
    let mut script = script(&world.fleet);
    world.settle();
    let mut steps = vec![StreamStep::Send(Item::Picture(during))];
    steps.extend(replay(&world.fleet, id));
    script.watches.push_back(steps);
    let (_, screen) = viewer.screen(script, "watch web").await?;
    let frame = screen.split('\x1b').next().unwrap_or_default();
    let change = format!("{} → {}", short_commit(LAST_PUSH + 2), short_commit(LAST_PUSH));
    ensure!(frame.contains(&change) && !frame.contains("dir-"), "{frame}");

    assert_golden("news.txt", &format!("$ status\n{failed}\n$ watch web\n{frame}"))
}
