//! Tells a check responder while the fleet counts its host as out. Only then can a time-out fail a
//! balancer's check.

use std::sync::Arc;

use model::{ServiceName, fleet::Assignment};
use supervisor::responder::{OUTAGE_TTL, ResponderClient};
use tokio::sync::watch;

use crate::cluster::link::Link;

pub(super) async fn forward(
    service: &ServiceName,
    mut assignments: watch::Receiver<Arc<Assignment>>,
    link: &Link,
    responder: &ResponderClient,
) {
    while assignments.wait_for(|it| it.outages.contains_key(service)).await.is_ok() {
        let outage = assignments.borrow().outages.get(service).copied();
        if let Some(outage) = outage {
            // Without contact to the cluster, the other hosts may have failed unnoticed.
            let is_current = link.confirmed_members().is_some();
            responder.report_outage(outage.others_serve && is_current).await;
        }
        tokio::time::sleep(OUTAGE_TTL / 4).await;
    }
}
