//! Periodic health checks of registered targets.

use std::{net::SocketAddr, sync::Arc};

use bytes::Bytes;
use http_body_util::Empty;
use hyper::{Request, StatusCode};

use crate::{group::Epoch, http, shared::Shared};

/// Checks one target until it is deregistered.
pub(crate) async fn check(shared: Arc<Shared>, group: String, epoch: Epoch, address: SocketAddr) {
    while let Some(options) = shared.check_options(&group, epoch) {
        let outcome = match tokio::time::timeout(
            options.health_timeout,
            probe(address, &options.health_path),
        )
        .await
        {
            Ok(outcome) => outcome,
            Err(_) => Err(format!("no answer within {} ms", options.health_timeout.as_millis())),
        };
        shared.record_check(&group, epoch, outcome);
        tokio::time::sleep(options.health_interval).await;
    }
}

async fn probe(address: SocketAddr, path: &str) -> Result<(), String> {
    let request = Request::get(path)
        .header("host", address.to_string())
        .header("user-agent", "localbalancer-health")
        .body(Empty::<Bytes>::new())
        .map_err(|error| error.to_string())?;
    match http::send(address, request).await {
        Ok(answer) if answer.response.status() == StatusCode::OK => Ok(()),
        Ok(answer) => Err(format!("answered {}", answer.response.status().as_u16())),
        Err(error) => Err(ports::fault::Chain(&error).to_string()),
    }
}
