//! Forming a cluster, and changing its members.

mod forming;
mod handover;
mod membership;
mod quorum;
mod relay;
