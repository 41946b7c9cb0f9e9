//! Responses, and reading their bodies within the limits.

use std::fmt;

use bytes::Bytes;
use http::StatusCode;
use http_body_util::BodyExt as _;

use crate::{Error, Limits, error::root_cause, limits::Deadline, transport::Exchange};

/// A response whose body has not been read yet. Dropping it closes the connection.
pub struct Response {
    exchange: Exchange,
    limits: Limits,
    total: Deadline,
    received_bytes: u64,
}

impl Response {
    pub(crate) fn new(exchange: Exchange, limits: Limits, total: Deadline) -> Self {
        Self { exchange, limits, total, received_bytes: 0 }
    }

    /// The HTTP status. The client never treats a status as an error.
    #[must_use]
    pub fn status(&self) -> StatusCode {
        self.exchange.response.status()
    }

    /// The first header of this name, if it is ASCII text.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.exchange.response.headers().get(name)?.to_str().ok()
    }

    /// The next part of the body, or `None` at its end.
    ///
    /// # Errors
    /// The connection broke, or a limit was reached.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        let Exchange { response, server, .. } = &mut self.exchange;
        let next = async {
            while let Some(frame) = response.body_mut().frame().await {
                let frame = frame.map_err(|error| Error::Http {
                    server: server.clone(),
                    cause: root_cause(&error),
                })?;
                if let Ok(bytes) = frame.into_data() {
                    return Ok(Some(bytes));
                }
            }
            Ok(None)
        };
        let chunk = self.total.run(Deadline::start(self.limits.stall, "data").run(next)).await?;
        self.received_bytes += chunk.as_ref().map_or(0, |bytes| bytes.len() as u64);
        match self.limits.body_bytes {
            Some(limit) if limit < self.received_bytes => Err(Error::TooLarge(limit)),
            _ => Ok(chunk),
        }
    }

    /// The whole body.
    ///
    /// # Errors
    /// See [`Self::chunk`].
    pub async fn bytes(&mut self) -> Result<Vec<u8>, Error> {
        self.prefix(usize::MAX).await
    }

    /// The body, truncated to `length` bytes. The rest is not downloaded.
    ///
    /// # Errors
    /// See [`Self::chunk`].
    pub async fn prefix(&mut self, length: usize) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        while bytes.len() < length
            && let Some(chunk) = self.chunk().await?
        {
            bytes.extend_from_slice(&chunk);
        }
        bytes.truncate(length);
        Ok(bytes)
    }
}

/// Omits the headers, which may hold credentials.
impl fmt::Debug for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from {}", self.status(), self.exchange.server)
    }
}
