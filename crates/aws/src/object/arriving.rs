//! The bytes of an archive, from S3 or a web server.

use aws_smithy_types::{body::SdkBody, byte_stream::ByteStream};
use ports::{
    Fault, FaultKind,
    origin::{Body, Bytes},
};

/// An archive that arrives.
#[derive(Debug)]
pub struct Arriving {
    body: ByteStream,
    address: String,
}

impl Arriving {
    pub(crate) fn new(body: SdkBody, address: &str) -> Self {
        Self { body: ByteStream::new(body), address: address.to_owned() }
    }
}

#[ports::async_trait]
impl Body for Arriving {
    async fn next(&mut self) -> Result<Option<Bytes>, Fault> {
        let cut = |error| Fault::new(FaultKind::Transient, format!("read {}", self.address), error);
        self.body.next().await.transpose().map_err(cut)
    }
}
