//! `--witness`: shows a fleet's only host that it can still be reached.

use std::{convert::Infallible, time::Duration};

use api::{Client, Exit, v1::WitnessRequest};
use model::ServiceName;

use crate::{commands::Context, failure::Failure};

const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Refuses `--witness` where it would have no effect, before anything is changed.
pub(crate) async fn check(context: &Context, service: &ServiceName, is_witness: bool) -> Result<(), Failure> {
    if !is_witness {
        return Ok(());
    }
    if !service.is_system() {
        let text = format!("--witness applies only to the system, and {service} is a service");
        return Err(Failure::new(Exit::Usage, text, Some("use --wait instead")));
    }
    // Finds an agent that answers, because a witness calls only the preferred one.
    context.client.status(Some(service)).await?;
    context.client.witness(WitnessRequest::default()).await?;
    Ok(())
}

/// Returns each nonce of the host over a new connection. Errors are expected while it switches, and the watch reports them.
pub(crate) async fn serve(client: Client) -> Infallible {
    loop {
        let nonce =
            client.witness(WitnessRequest { wait: true, nonce: String::new() }).await.unwrap_or_default();
        if !nonce.is_empty() {
            let _ = client.witness(WitnessRequest { wait: false, nonce }).await;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
