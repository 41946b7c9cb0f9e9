//! The async runtime for openraft. Unit tests seed the election jitter, so that simulations are
//! reproducible.

/// Tokio, with system randomness.
#[cfg(not(test))]
pub(crate) type Runtime = openraft::impls::TokioRuntime;

/// Tokio, with a seeded RNG.
#[cfg(test)]
pub(crate) type Runtime = crate::simulated::Seeded;
