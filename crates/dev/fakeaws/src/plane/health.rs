//! Periodic health checks of registered targets.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Empty;
use hyper::Request;
use localbalancer::http::send;
use tokio::net::TcpStream;

use crate::{
    cloud::{Check, Failure, Plan, RegistrationId},
    shared::Shared,
    wire::CheckBy,
};

/// Checks one target until its registration ends.
pub(crate) async fn check(shared: Arc<Shared>, group: String, registration_id: RegistrationId) {
    loop {
        let now = shared.now();
        let plan = shared.lock().cloud().plan(&group, registration_id, now);
        let pause = match plan {
            Plan::End => return,
            Plan::Wait(time) => time,
            Plan::Idle(time) => {
                shared.checked(&group, registration_id, None);
                time
            }
            Plan::Check(check) => {
                let result = tokio::time::timeout(check.timeout, probe(&check)).await;
                shared.checked(&group, registration_id, Some(result.unwrap_or(Err(Failure::Timeout))));
                check.interval
            }
        };
        tokio::time::sleep(pause).await;
    }
}

async fn probe(check: &Check) -> Result<(), Failure> {
    match check.by {
        CheckBy::Tcp => TcpStream::connect(check.address).await.map(drop).map_err(|_| Failure::Broken),
        CheckBy::Http => {
            let request = Request::get(&check.path)
                .header("host", check.address.to_string())
                .header("user-agent", "ELB-HealthChecker/2.0")
                .header("connection", "close")
                .body(Empty::<Bytes>::new())
                .map_err(|_| Failure::Broken)?;
            let answer = send(check.address, request).await.map_err(|_| Failure::Broken)?;
            let code = answer.response.status().as_u16();
            let (lowest, highest) = check.healthy;
            if (lowest..=highest).contains(&code) { Ok(()) } else { Err(Failure::Code(code)) }
        }
    }
}
