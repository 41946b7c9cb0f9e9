//! How long Caddy keeps a request waiting while no host serves.

use std::{fmt, str::FromStr};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hold {
    seconds: u64,
}

impl Hold {
    /// Also the minimum: Caddy needs this time to try another host.
    pub(crate) const DEFAULT: Self = Self { seconds: 3 };
}

impl FromStr for Hold {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let duration = humantime::parse_duration(text).unwrap_or_default();
        let seconds = duration.as_secs();
        if !(Self::DEFAULT.seconds..=600).contains(&seconds) || duration.subsec_nanos() > 0 {
            return Err("a hold must be whole seconds from 3s to 10m, such as 60s");
        }
        Ok(Self { seconds })
    }
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}s", self.seconds)
    }
}
