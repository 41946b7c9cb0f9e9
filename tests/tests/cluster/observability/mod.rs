//! Status, logs, metrics and notifications.

mod commits;
mod condition;
mod diagnosis;
mod domains;
mod logs;
mod metrics;
pub(crate) mod notifications;
mod results;
mod site_certificates;
