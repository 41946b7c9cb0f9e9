//! Measures the overhead of a one-slot rollout. The baseline comes from the service's and the
//! balancer's own records, never from an agent's.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use demo::timeline::{Mark, Moment};
use fakeaws::Sample;

use crate::fleet::{Lab, WEB};

/// Where the time of a rollout went.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimeBreakdown {
    /// Time in which a target was draining or registering.
    balancer: Duration,
    /// The service's stops and starts.
    service: Duration,
    /// The soaks that the policy asks for.
    soak: Duration,
}

impl TimeBreakdown {
    /// Measures the rollout that began at `pushed_at`. The balancer's counters must have been reset
    /// before it.
    pub(crate) async fn measure(lab: &Lab, pushed_at: SystemTime, soak: Duration) -> Result<Self> {
        let samples = lab.cloud.samples(WEB).await.context("read the samples")?;
        let marks = Mark::read(&lab.timeline()).context("read the service's timeline")?;
        let hosts = u32::try_from(lab.hosts.len()).context("too many hosts")?;
        Ok(Self {
            balancer: balancer_time(&samples),
            service: restart_time(&marks, pushed_at),
            soak: soak * hosts,
        })
    }

    /// Formats the measurements of a rollout that lasted for `elapsed`.
    pub(crate) fn summary(&self, name: &str, elapsed: Duration) -> String {
        let Self { balancer, service, soak } = *self;
        let baseline = balancer + service + soak;
        let [elapsed, baseline, balancer, service, soak] =
            [elapsed, baseline, balancer, service, soak].map(|time| time.as_secs_f64());
        format!(
            "figures: {name}: overhead {:.3}: {elapsed:.2} s, of which the balancer took {balancer:.2} s, the service {service:.2} s, and the \
             soak {soak:.2} s",
            elapsed / baseline
        )
    }
}

/// How long some target drained or was on its way into service.
fn balancer_time(samples: &[Sample]) -> Duration {
    let spans = samples.windows(2).filter_map(|pair| match pair {
        [from, to] if from.draining + from.initial > 0 => Some(to.at_ms.saturating_sub(from.at_ms)),
        _ => None,
    });
    Duration::from_millis(spans.sum())
}

/// The total time from SIGTERM to exit, and from process start to listening.
fn restart_time(marks: &[Mark], since: SystemTime) -> Duration {
    let since_then = || marks.iter().filter(|mark| since <= mark.at);
    let time_until = |from: &Mark, moment| {
        let ended = since_then()
            .find(|mark| mark.host == from.host && mark.moment == moment && from.at <= mark.at)?;
        ended.at.duration_since(from.at).ok()
    };
    since_then()
        .filter_map(|mark| match mark.moment {
            Moment::Signalled => time_until(mark, Moment::Stopped),
            Moment::Started => time_until(mark, Moment::Listening),
            _ => None,
        })
        .sum()
}
