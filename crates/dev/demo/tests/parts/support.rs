//! Polling helpers with descriptive timeouts.

use std::{future::Future, time::Duration};

const DEADLINE: Duration = Duration::from_secs(30);

/// Polls until `check` returns a value. Panics with `description` on timeout.
pub(crate) async fn wait_for<T, F: Future<Output = Option<T>>>(
    description: &str,
    check: impl Fn() -> F,
) -> T {
    let poll = async {
        loop {
            if let Some(value) = check().await {
                return value;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    match tokio::time::timeout(DEADLINE, poll).await {
        Ok(value) => value,
        Err(_) => panic!("deadline has elapsed: waited {DEADLINE:?} for {description}"),
    }
}
