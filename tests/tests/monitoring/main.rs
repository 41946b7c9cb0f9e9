//! Metrics and alerts in a real Prometheus, and the web page in Chromium.
//! `cargo verify --only monitoring` installs both, and runs these tests.

mod browser;
mod page;
mod prometheus;
