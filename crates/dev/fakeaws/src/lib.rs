//! A stand-in for the parts of AWS that are used here, for tests and the demo: one state behind three doors.
//!
//! - **The APIs** as the SDKs speak them, over plain HTTP: EC2 (`DescribeInstances`), ELBv2 (load balancers, listeners,
//!   target groups and their targets), Auto Scaling (lifecycle hooks), S3 (`GetObject`, `HeadObject`, `PutObject`), STS
//!   (`GetCallerIdentity`), CloudWatch (`DescribeAlarms`), and the metadata service of instances (IMDSv2).
//! - **The data plane**: each listener of a load balancer forwards HTTP/1.1 to healthy targets, as an ALB does, with
//!   health checks of its own, and counts what becomes of every request. One of an NLB carries connections.
//! - **The control door**: makes instances, groups and load balancers, and makes things go wrong ([`Control`]; what it
//!   speaks over HTTP is listed in `control/mod.rs`).
//!
//! Promise: a target goes through the states that AWS documents, by the clock: `initial` until it passed a check, `draining`
//! for the whole deregistration delay that held when it was deregistered, then gone; keyed by id *and* port. No request is
//! sent twice, and no failure is hidden. Nothing is listened on or called but the addresses that it is told.
//!
//! Promise: STS believes signatures only, so that whoever verifies others by `GetCallerIdentity` can be tested with it.
//!
//! Absent on purpose: TLS, signatures elsewhere than in STS and S3 (who calls is told by the access key), connection reuse to
//! targets, and writes through the APIs other than registrations, objects and terminations.
//!
//! # How AWS differs
//!
//! - AWS verifies each signature. Here STS does, and S3 where the key was handed out here.
//! - Where more than one thing is wrong with a signature, AWS may name another one first.
//! - Keys of another account can ask STS who they are, and nothing else: there is nothing else in that account.
//! - S3 takes objects in chunks (`aws-chunked`). Here they are refused, as what is not implemented.
//! - Permissions of AWS have resources and conditions. Here a permission is the name of an action.
//! - There is one region, one VPC, and one subnet in each zone.
//! - An ALB keeps connections to targets, so a target that closes idle connections can cause errors there, and never
//!   here.
//! - Rules of a listener, stickiness, slow start and HTTP/2 are missing.
//! - Targets of a terminated instance drain from the moment of its end. No document of AWS says so.
//! - An Auto Scaling group launches no instance, registers no target, and waits for a hook for as long as heartbeats come.
//!
//! `cargo xtask conformance` compares the APIs with moto, an independent stand-in. Nothing was compared with AWS
//! itself. moto and ministack cannot take the place of this crate: with them a target is healthy at once and gone at
//! once, so a rolling release passes whatever it does.
//!
//! # From a test
//!
//! `tests/it/example.rs` makes an instance, a group and a load balancer, and shows what agents are given.
//!
//! As a process: `deployinator-fakeaws` prints `{"api": URL, "metadata": URL, "control": URL}` on one line.
//!
//! Credentials: an instance with a role gets them from its metadata, and a test gets those of users, and of whoever assumes a
//! role, from [`Control::make_key`]. All but STS take any other access key too (set `AWS_ACCESS_KEY_ID` and
//! `AWS_SECRET_ACCESS_KEY` to anything). A request that is not signed is refused, as is one that is
//! signed for another region than [`Settings::region`].
//!
//! Times: an instance is `pending` for 100 ms and cannot be registered before it is `running`; see [`Settings`].

mod api;
mod cloud;
mod control;
mod faults;
mod keys;
mod metadata;
mod plane;
mod query;
mod rates;
mod refusal;
mod server;
mod shared;
mod time;
mod wire;
mod xml;

pub use control::client::{Control, Failed};
pub use server::{Options, Server};
pub use wire::{
    AccessKey, Act, BalancerKind, BalancerView, CallCount, CheckBy, Counters, Credentials, Fault, FaultKind,
    GroupOptions, GroupView, InstanceView, LaunchHook, LifecycleState, ListenerView, NewBalancer,
    NewInstance, NewKey, NewListener, Rate, SCALING_TAG, Sample, ScalingOptions, Settings, TargetName,
    TargetType, TargetView, TerminationHook,
};
