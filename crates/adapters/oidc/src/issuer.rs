//! One issuer: discovery, and the cache of its keys.

use std::time::{Duration, SystemTime};

use tokio::{sync::watch, time::timeout};

use crate::{
    error::{Error, excerpt},
    fetch::{self, Url},
    json::Object,
    keys::{self, Key, Keys},
};

/// How long keys are cached before a refresh. A revoked key is still accepted for this long.
const CACHE_TTL: Duration = Duration::from_secs(10 * 60);
/// How long keys are used while the issuer is down.
const MAX_STALE_AGE: Duration = Duration::from_secs(24 * 3600);
/// Rate-limits fetches, because any unauthenticated caller can send a token with an unknown key.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(10);
/// How long a call waits for a fetch if it has a cached key to fall back on.
const REFRESH_WAIT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Issuer {
    url: String,
    cache: watch::Sender<Cache>,
}

#[derive(Debug, Default)]
struct Cache {
    keys: Keys,
    fetched: Option<SystemTime>,
    last_attempt: Option<SystemTime>,
    /// The result of the latest fetch; `None` while a fetch is running.
    outcome: Option<Result<(), String>>,
}

impl Cache {
    fn key(&self, id: &str, max_age: Duration, now: SystemTime) -> Option<Key> {
        self.keys.get(id).filter(|_| is_within(self.fetched, max_age, now)).cloned()
    }
}

impl Issuer {
    pub(crate) fn new(url: String) -> Self {
        Self { url, cache: watch::Sender::default() }
    }

    pub(crate) async fn key(&self, id: &str, now: SystemTime) -> Result<Key, Error> {
        if let Some(key) = self.cache.borrow().key(id, CACHE_TTL, now) {
            return Ok(key);
        }
        self.refresh(now);
        let wait = if self.cache.borrow().key(id, MAX_STALE_AGE, now).is_some() {
            REFRESH_WAIT
        } else {
            fetch::TIMEOUT
        };
        let _ =
            timeout(wait, self.cache.subscribe().wait_for(|cache| cache.outcome.is_some())).await;
        let cache = self.cache.borrow();
        let unavailable =
            |cause: &str| Error::Unavailable { issuer: self.url.clone(), cause: cause.to_owned() };
        cache.key(id, MAX_STALE_AGE, now).ok_or_else(|| match &cache.outcome {
            Some(Ok(())) => Error::UnknownKey(excerpt(id)),
            Some(Err(cause)) => unavailable(cause),
            None => unavailable(fetch::TIMEOUT_MESSAGE),
        })
    }

    /// Fetches in a separate task, so that a client's disconnect cannot cancel the rate-limited
    /// attempt.
    fn refresh(&self, now: SystemTime) {
        let is_due = self.cache.send_if_modified(|cache| {
            let is_due = !is_within(cache.last_attempt, MIN_FETCH_INTERVAL, now);
            if is_due {
                (cache.last_attempt, cache.outcome) = (Some(now), None);
            }
            is_due
        });
        if !is_due {
            return;
        }
        let issuer = self.url.clone();
        let cache = self.cache.clone();
        tokio::spawn(async move {
            let result = fetch::with_timeout(discover(&issuer)).await;
            if let Err(cause) = &result {
                tracing::warn!(issuer, cause, "fetch the keys of an OIDC issuer");
            }
            cache.send_modify(|cache| {
                cache.outcome =
                    Some(result.map(|keys| (cache.keys, cache.fetched) = (keys, Some(now))));
            });
        });
    }
}

/// Compares the absolute difference, so that setting the clock back neither extends the cache nor
/// blocks fetches.
fn is_within(then: Option<SystemTime>, span: Duration, now: SystemTime) -> bool {
    then.is_some_and(|then| {
        now.duration_since(then).unwrap_or_else(|ahead| ahead.duration()) < span
    })
}

async fn discover(issuer: &str) -> Result<Keys, String> {
    let discovery =
        Url::parse(&format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/')))?;
    let document =
        Object::parse(&discovery.get(None).await?).ok_or("its discovery document is malformed")?;
    let declared_issuer = document.text("issuer").unwrap_or_default();
    if declared_issuer != issuer {
        return Err(format!("its discovery document is for {:?}", excerpt(declared_issuer)));
    }
    let jwks =
        Url::parse(document.text("jwks_uri").ok_or("its discovery document has no jwks_uri")?)?;
    if !jwks.is_same_origin(&discovery) {
        return Err("its jwks_uri is on another server, which is not supported".to_owned());
    }
    Ok(keys::parse(&jwks.get(None).await?).ok_or("its key set is malformed")?)
}
