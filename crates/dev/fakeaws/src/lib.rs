//! A fake of the AWS services that Deployinator uses, for tests and the demo. Three interfaces
//! share one state:
//!
//! - **The AWS APIs**, over plain HTTP: EC2 (`DescribeInstances`), ELBv2 (load balancers,
//!   listeners, target groups and their targets), Auto Scaling (lifecycle hooks), S3 (`GetObject`,
//!   `HeadObject`, `PutObject`), STS (`GetCallerIdentity`), CloudWatch (`DescribeAlarms`),
//!   Parameter Store, Secrets Manager, and the instance metadata service (IMDSv2).
//! - **The data plane**: an ALB listener forwards HTTP/1.1 to targets that pass their health
//!   checks, and counts the outcome of every request. An NLB listener forwards connections.
//! - **The control API** creates instances, groups and load balancers, and injects faults. See
//!   [`Control`], and `control/mod.rs` for the routes.
//!
//! Guarantees:
//!
//! - Targets are keyed by id *and* port, and go through the documented states in real time:
//!   `initial` until a check passes, `draining` for the whole delay that was configured at
//!   deregistration, then removed.
//! - No request is sent twice, and no failure is hidden.
//! - The server listens on and connects to configured addresses only.
//! - STS always verifies signatures, so authentication by `GetCallerIdentity` can be tested against
//!   it.
//!
//! Out of scope: TLS, signatures outside STS and S3 (the access key identifies the caller),
//! connection reuse to targets, and API writes other than registrations, objects, lifecycle actions
//! and terminations.
//!
//! # How AWS differs
//!
//! - AWS verifies every signature. Here STS does, and S3 does for keys that this server issued.
//! - If a signature has several errors, AWS may report a different one first.
//! - Keys of other accounts can only call STS, because those accounts have no resources.
//! - S3 accepts `aws-chunked` uploads. Here they fail with `NotImplemented`.
//! - AWS permissions have resources and conditions. Here a permission is an action name.
//! - There is one region, one VPC, and one subnet in each zone.
//! - An ALB keeps connections to targets, so a target that closes idle connections can cause errors
//!   there, and never here.
//! - Rules of a listener, stickiness, slow start and HTTP/2 are missing.
//! - Targets drain as soon as their instance is terminated. AWS does not document this.
//! - An Auto Scaling group launches no instances and registers no targets. Heartbeats extend a hook
//!   indefinitely.
//!
//! `cargo xtask conformance` compares the APIs with moto, an independent mock. Nothing was compared
//! with real AWS. moto and ministack cannot replace this crate: their targets become healthy and
//! drain instantly, so even a broken rollout would pass.
//!
//! # Usage
//!
//! `tests/it/example.rs` creates an instance, a group and a load balancer, and shows how to
//! configure agents.
//!
//! As a process: `deployinator-fakeaws` prints `{"api": URL, "metadata": URL, "control": URL}` on
//! one line.
//!
//! Credentials: an instance with a role gets them from its metadata. Tests get user and session
//! keys from [`Control::make_key`]. All services except STS also accept arbitrary values of
//! `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. Unsigned requests are rejected, except by S3.
//! So are requests signed for a region other than [`Settings::region`].
//!
//! Times: an instance is `pending` for 100 ms and cannot be registered before it is `running`; see
//! [`Settings`].

mod api;
mod api_error;
mod cloud;
mod control;
mod faults;
mod keys;
mod metadata;
mod plane;
mod query;
mod rates;
mod server;
mod shared;
mod time;
mod wire;
mod xml;

pub use control::client::{Control, ControlError};
pub use server::{Options, Server};
pub use wire::{
    AccessKey, BalancerKind, BalancerView, CallCount, CheckProtocol, Counters, Credentials, Fault,
    FaultKind, GroupOptions, GroupView, InstanceAction, InstanceView, LaunchHook, LifecycleState,
    ListenerView, NewBalancer, NewInstance, NewKey, NewListener, Rate, SCALING_TAG, Sample,
    ScalingOptions, Settings, TargetName, TargetType, TargetView, TerminationHook,
};
