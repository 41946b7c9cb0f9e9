//! The agent-to-agent API.

pub(crate) mod followers;
pub(crate) mod leader_queries;
pub(crate) mod raft;
pub(crate) mod reachability;
pub(crate) mod redirects;
pub(crate) mod relay;
pub(crate) mod service;
pub(crate) mod transfer;
