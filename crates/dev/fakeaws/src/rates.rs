//! Rate limits with token buckets, as on AWS.

use crate::{cloud::Uptime, faults::matches, wire::Rate};

/// The active rate limits. A call needs a token from every matching bucket.
#[derive(Debug, Default)]
pub(crate) struct Rates(Vec<Bucket>);

#[derive(Debug)]
struct Bucket {
    rate: Rate,
    /// In millionths of a token, so that nothing is lost by rounding.
    level: u64,
    refilled_at: Uptime,
}

const TOKEN: u64 = 1_000_000;

impl Rates {
    /// Replaces the limits, starting with full buckets.
    pub(crate) fn set(&mut self, rates: Vec<Rate>, now: Uptime) {
        let bucket =
            |rate: Rate| Bucket { level: u64::from(rate.burst) * TOKEN, rate, refilled_at: now };
        self.0 = rates.into_iter().map(bucket).collect();
    }

    /// Whether the call is within all limits. A throttled call consumes no tokens.
    pub(crate) fn admit(&mut self, action: &str, now: Uptime) -> bool {
        let applies = |rate: &Rate| rate.actions.iter().any(|pattern| matches(pattern, action));
        let mut buckets: Vec<&mut Bucket> =
            self.0.iter_mut().filter(|bucket| applies(&bucket.rate)).collect();
        buckets.iter_mut().for_each(|bucket| bucket.fill(now));
        let is_within = buckets.iter().all(|bucket| bucket.level >= TOKEN);
        if is_within {
            buckets.iter_mut().for_each(|bucket| bucket.level -= TOKEN);
        }
        is_within
    }
}

impl Bucket {
    fn fill(&mut self, now: Uptime) {
        let elapsed = now.saturating_sub(self.refilled_at);
        let gained = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        let gained = gained.saturating_mul(self.rate.per_second.into());
        let capacity = u64::from(self.rate.burst) * TOKEN;
        self.level = capacity.min(self.level.saturating_add(gained));
        self.refilled_at = now.max(self.refilled_at);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn bucket_allows_a_burst_then_the_refill_rate() {
        let mut rates = Rates::default();
        rates
            .set(vec![Rate::new(&["elb:*"], 3, 2), Rate::new(&["elb:slow"], 1, 1)], Duration::ZERO);
        let mut admitted = |action: &str, ms| rates.admit(action, Duration::from_millis(ms));
        assert!(admitted("ec2:any", 0));
        assert!(admitted("elb:slow", 0) && !admitted("elb:slow", 0), "its own bucket is empty");
        assert!(admitted("elb:a", 0) && admitted("elb:a", 0) && !admitted("elb:a", 0));
        assert!(!admitted("elb:a", 499) && admitted("elb:a", 500) && !admitted("elb:a", 500));
        assert!(
            admitted("elb:a", 60_000) && admitted("elb:a", 60_000) && admitted("elb:a", 60_000)
        );
        assert!(!admitted("elb:a", 60_000), "tokens should be capped at the burst size");
    }

    #[test]
    fn parameter_reads_are_limited_to_40_per_second() {
        let mut rates = Rates::default();
        rates.set(Rate::aws_defaults(), Duration::ZERO);
        for second in 0..3 {
            let admitted =
                (0..100).filter(|_| rates.admit("ssm:GetParameter", Duration::from_secs(second)));
            assert_eq!(admitted.count(), 40);
        }
    }

    #[test]
    fn register_and_deregister_share_a_bucket() {
        let mut rates = Rates::default();
        rates.set(Rate::aws_defaults(), Duration::ZERO);
        let mut admitted = |action: &str, times: usize| {
            let action = format!("elasticloadbalancing:{action}");
            (0..times).filter(|_| rates.admit(&action, Duration::ZERO)).count()
        };
        assert_eq!((admitted("RegisterTargets", 15), admitted("DeregisterTargets", 15)), (15, 5));
        assert_eq!(admitted("DescribeTargetHealth", 300), 200, "reads have a separate bucket");
    }
}
