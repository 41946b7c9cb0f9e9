//! Invalidates cached credentials that AWS rejects as expired or invalid.
//!
//! The SDK caches credentials until their stated expiry. If AWS rejects them earlier (the role was
//! replaced, or a clock is wrong), the SDK would keep using them for hours.

use std::sync::{Arc, PoisonError, RwLock};

use aws_config::identity::IdentityCache;
use aws_smithy_runtime_api::client::{
    identity::{
        IdentityFuture, ResolveCachedIdentity, SharedIdentityCache, SharedIdentityResolver,
    },
    runtime_components::RuntimeComponents,
};
use aws_smithy_types::config_bag::ConfigBag;

/// An SDK identity cache that can be cleared. Clones share it.
#[derive(Debug, Clone)]
pub(super) struct ResettableCache(Arc<RwLock<SharedIdentityCache>>);

impl ResettableCache {
    pub(super) fn new() -> Self {
        Self(Arc::new(RwLock::new(fresh())))
    }

    /// Makes the next call reload the credentials.
    pub(super) fn clear(&self) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = fresh();
    }
}

fn fresh() -> SharedIdentityCache {
    SharedIdentityCache::new(IdentityCache::lazy().build())
}

impl ResolveCachedIdentity for ResettableCache {
    fn resolve_cached_identity<'a>(
        &'a self,
        resolver: SharedIdentityResolver,
        components: &'a RuntimeComponents,
        config: &'a ConfigBag,
    ) -> IdentityFuture<'a> {
        let cache = self.0.read().unwrap_or_else(PoisonError::into_inner).clone();
        IdentityFuture::new(async move {
            cache.resolve_cached_identity(resolver, components, config).await
        })
    }
}
