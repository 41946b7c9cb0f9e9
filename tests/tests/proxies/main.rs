//! Rollouts under load behind real HAProxy, Caddy and nginx.
//! `cargo verify --only proxies` installs them and runs these tests.
//!
//! The service exits immediately on SIGTERM, and the clients never retry, so any incomplete drain
//! fails a request.

/// Declares the test `SCENARIO::SETUP` for each named constructor of [`site::Setup`].
macro_rules! for_setups {
    ($scenario:ident: $($setup:ident),+) => {
        mod $scenario {
            $(
                #[tokio::test(flavor = "multi_thread")]
                async fn $setup() -> anyhow::Result<()> {
                    super::$scenario(crate::site::Setup::$setup()).await
                }
            )+
        }
    };
}

mod check_protocols;
mod dead_fronts;
mod disturbances;
mod example;
mod misconfigured;
mod nginx_target;
mod proxy;
#[path = "../cluster/observability/notifications/receiver.rs"]
#[allow(dead_code, reason = "the cluster tests use the rest")]
mod receiver;
mod rollouts;
mod site;
mod traffic;
mod upstreams;
