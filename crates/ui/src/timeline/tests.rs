use api::v1::{HostMoved, RolloutPhase};

use super::*;

fn phase(state: RolloutWord) -> RolloutPhase {
    RolloutPhase { word: state.into(), ..Default::default() }
}

fn event(&(at_ms, kind): &(u64, &str)) -> Event {
    let moved =
        |to: HostPhase| Detail::HostMoved(HostMoved { to: to.into(), ..Default::default() });
    let detail = match kind {
        "began" => Detail::RolloutBegan(Default::default()),
        "staging" => Detail::RolloutMoved(phase(RolloutWord::Staging)),
        "wave" => Detail::WaveStarted(Default::default()),
        "paused" => Detail::Paused(Default::default()),
        "resumed" => Detail::Resumed(Default::default()),
        "staged" => Detail::Staged(String::new()),
        "draining" => moved(HostPhase::Draining),
        "soaking" => moved(HostPhase::Soaking),
        _ => Detail::HostSettled(Default::default()),
    };
    Event {
        at_ms,
        rollout: Some(0),
        host: Some("h1".into()),
        detail: Some(detail),
        ..Default::default()
    }
}

/// Builds the timeline of `events` as of 1000 ms. Asserts h1's spans, each as (start, length), and
/// the total length.
#[track_caller]
fn assert_spans(state: RolloutWord, events: &[(u64, &str)], spans: &[(u64, u64)], length_ms: u64) {
    let events: Vec<_> = events.iter().map(event).collect();
    let rollout = Rollout { phase: Some(phase(state)), ..Default::default() };
    let timeline = Timeline::new(&rollout, &events.iter().collect::<Vec<_>>(), 1000, false);
    let actual: Vec<_> =
        timeline.hosts["h1"].spans.iter().map(|it| (it.start_ms, it.length_ms)).collect();
    assert_eq!((&actual[..], timeline.length_ms), (spans, length_ms));
}

#[test]
fn a_step_lasts_until_the_next_one_or_until_now() {
    let events = [(100, "began"), (110, "staged"), (150, "draining"), (170, "soaking")];
    assert_spans(RolloutWord::Rolling, &events, &[(0, 10), (50, 20), (70, 830)], 900);
}

#[test]
fn a_halted_timeline_does_not_grow() {
    assert_spans(
        RolloutWord::Halted,
        &[(100, "began"), (150, "draining"), (170, "settled")],
        &[(50, 20)],
        70,
    );
}

#[test]
fn a_clock_that_is_behind_does_not_reorder_steps() {
    let events = [(100, "began"), (150, "draining"), (20, "soaking"), (170, "settled")];
    assert_spans(RolloutWord::Halted, &events, &[(50, 0), (50, 20)], 70);
}

#[test]
fn time_in_the_queue_does_not_count_as_staging() {
    assert_spans(
        RolloutWord::Rolling,
        &[(100, "began"), (500, "staging"), (510, "staged")],
        &[(400, 10)],
        900,
    );
}

#[test]
fn step_without_start_event_is_omitted() {
    assert_spans(
        RolloutWord::Halted,
        &[(100, "staged"), (150, "soaking"), (170, "settled")],
        &[(50, 20)],
        70,
    );
}

#[test]
fn a_long_wait_is_left_out_but_a_long_step_is_not() {
    const HOUR: u64 = 3_600_000;
    let events = [(0, "began"), (HOUR, "staged"), (9 * HOUR, "draining"), (10 * HOUR, "settled")];
    assert_spans(RolloutWord::Halted, &events, &[(0, HOUR), (HOUR, HOUR)], 2 * HOUR);
}

/// The activity and length of each span of the rollout as a whole, as of 60 s. All times are in
/// seconds.
fn phases(state: RolloutWord, is_held: bool, events: &[(u64, &str)]) -> Vec<(Activity, u64)> {
    let events: Vec<_> = events.iter().map(|&(at, kind)| event(&(at * 1000, kind))).collect();
    let rollout = Rollout { phase: Some(phase(state)), ..Default::default() };
    let timeline = Timeline::new(&rollout, &events.iter().collect::<Vec<_>>(), 60_000, is_held);
    timeline.overall.spans.iter().map(|it| (it.activity, it.length_ms / 1000)).collect()
}

#[test]
fn gaps_between_steps_are_shown_as_waiting() {
    use Activity::{Paused, Waiting};

    let [staging, rolling] = [RolloutWord::Staging, RolloutWord::Rolling].map(Activity::Rollout);
    let events = [
        (0, "began"),
        (2, "staged"),
        (10, "wave"),
        (10, "draining"),
        (15, "settled"),
        (20, "paused"),
        (30, "resumed"),
        (30, "draining"),
        (34, "settled"),
    ];
    assert_eq!(
        phases(RolloutWord::Rolling, true, &events),
        [
            (staging, 2),
            (Waiting, 8),
            (rolling, 5),
            (Waiting, 5),
            (Paused, 10),
            (rolling, 4),
            (Waiting, 26)
        ]
    );
}

#[test]
fn unfinished_download_is_shown_as_staging() {
    let events = [(0, "began"), (2, "staged")];
    let staging = Activity::Rollout(RolloutWord::Staging);
    assert_eq!(phases(RolloutWord::Staging, false, &events), [(staging, 60)]);
    assert_eq!(
        phases(RolloutWord::Staging, true, &events),
        [(staging, 2), (Activity::Waiting, 58)]
    );
}
