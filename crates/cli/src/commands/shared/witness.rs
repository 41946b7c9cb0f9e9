//! `--witness`: confirms that a fleet's only host is still reachable during a system change.

use std::{convert::Infallible, time::Duration};

use api::{Client, v1::WitnessRequest};
use model::ServiceName;

use crate::{commands::Context, failure::Failure};

const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Refuses `--witness` where it would have no effect, and warns if it is missing.
pub(crate) async fn check(
    context: &Context,
    service: &ServiceName,
    is_witness: bool,
) -> Result<(), Failure> {
    if !is_witness {
        if service.is_system() && is_needed(context, service).await {
            crate::render::warn(
                "the fleet's only host cannot change its system without a witness: use --witness, or set system.witnesses = 0",
            );
        }
        return Ok(());
    }
    if !service.is_system() {
        let text = format!("--witness applies only to the system, and {service} is a service");
        return Err(Failure::usage(text, "use --wait instead"));
    }
    // This call makes a responding agent the client's preferred one. The witness calls only that
    // agent.
    context.client.status(Some(service)).await?;
    context.client.witness(WitnessRequest::default()).await?;
    Ok(())
}

/// Warns if a witness is needed. Used by commands that start or unblock a rollout but have no
/// `--witness`.
pub(crate) async fn remind(context: &Context, service: &ServiceName) {
    if service.is_system() && is_needed(context, service).await {
        crate::render::warn(
            "the fleet's only host needs a witness: run `deployinator system watch --witness` now",
        );
    }
}

async fn is_needed(context: &Context, system: &ServiceName) -> bool {
    context.try_status(system).await.is_some_and(|it| it.hosts.len() == 1)
        && context.client.witness(WitnessRequest::default()).await.is_ok()
}

/// Echoes each nonce to the host over a new connection. Errors are expected during the switch; the
/// watch reports them.
pub(crate) async fn serve(client: Client) -> Infallible {
    loop {
        let nonce = client
            .witness(WitnessRequest { wait: true, nonce: String::new() })
            .await
            .unwrap_or_default();
        if !nonce.is_empty() {
            let _ = client.witness(WitnessRequest { wait: false, nonce }).await;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
