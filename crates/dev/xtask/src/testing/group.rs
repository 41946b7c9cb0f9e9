//! Assigns a test to a step of `cargo verify`, by the reason in its `#[ignore]`.

/// The ignore reason of a stress test that must run alone.
pub(super) const NEEDS_ALL_CORES: &str = "stress test, needs all cores";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Group {
    /// Not ignored: `cargo test` runs it.
    Standard,
    /// Ignored for a reason that no other group matches. A test with a mistyped reason therefore
    /// still runs.
    Extended,
    Stress,
    LastRelease,
    OlderRelease,
    /// A process that other tests start.
    Helper,
}

impl Group {
    pub(super) fn of(ignore_reason: Option<&str>) -> Self {
        match ignore_reason {
            None => Self::Standard,
            Some("stress test" | NEEDS_ALL_CORES) => Self::Stress,
            Some("needs the last release") => Self::LastRelease,
            Some("needs an older release") => Self::OlderRelease,
            Some("helper process") => Self::Helper,
            Some(_) => Self::Extended,
        }
    }
}
