//! Periodic health checks of registered targets.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Empty;
use hyper::Request;
use localbalancer::http::send;
use tokio::net::TcpStream;

use crate::{
    cloud::{Check, CheckStep, Failure, RegistrationId},
    shared::Shared,
    wire::CheckProtocol,
};

/// Checks one target until its registration ends.
pub(crate) async fn check(shared: Arc<Shared>, group: String, registration_id: RegistrationId) {
    loop {
        let now = shared.now();
        let plan = shared.lock().cloud().next_check(&group, registration_id, now);
        let pause = match plan {
            CheckStep::End => return,
            CheckStep::Wait(time) => time,
            CheckStep::Idle(time) => {
                shared.record_check(&group, registration_id, None);
                time
            }
            CheckStep::Check(check) => {
                let result = tokio::time::timeout(check.timeout, probe(&check)).await;
                shared.record_check(
                    &group,
                    registration_id,
                    Some(result.unwrap_or(Err(Failure::Timeout))),
                );
                check.interval
            }
        };
        tokio::time::sleep(pause).await;
    }
}

async fn probe(check: &Check) -> Result<(), Failure> {
    match check.protocol {
        CheckProtocol::Tcp => {
            TcpStream::connect(check.address).await.map(drop).map_err(|_| Failure::Broken)
        }
        CheckProtocol::Http => {
            let request = Request::get(&check.path)
                .header("host", check.address.to_string())
                .header("user-agent", "ELB-HealthChecker/2.0")
                .header("connection", "close")
                .body(Empty::<Bytes>::new())
                .map_err(|_| Failure::Broken)?;
            let answer = send(check.address, request).await.map_err(|_| Failure::Broken)?;
            let code = answer.response.status().as_u16();
            let (lowest, highest) = check.healthy_codes;
            if (lowest..=highest).contains(&code) { Ok(()) } else { Err(Failure::Code(code)) }
        }
    }
}
