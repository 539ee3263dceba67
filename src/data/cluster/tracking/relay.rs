//! What a core sends to the connection that its clients have redirected their invalidations to.

use crate::bytes::{Malformed, Reader, put_part};
use crate::cluster::pubsub::StreamId;

/// Invalidations for a connection on any node. Without any, it shows that their sender is still there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relay {
    pub from: StreamId,
    /// The ID of the connection.
    pub target: u64,
    /// In the first one only: the identity that the connection must have.
    pub user: Option<Box<[u8]>>,
    /// An empty key stands for all keys.
    pub keys: Vec<Box<[u8]>>,
}

impl Relay {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.target.to_le_bytes().to_vec();
        self.from.write(&mut out);
        out.push(self.user.is_some().into());
        (self.user.iter().chain(&self.keys)).for_each(|part| put_part(&mut out, part));
        out
    }

    /// # Errors
    ///
    /// If `bytes` are no relay.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let reader = &mut Reader(bytes);
        let (target, from) = (reader.u64()?, StreamId::read(reader)?);
        let user = (reader.u8()? != 0).then(|| reader.part().map(Box::from));
        let mut keys = Vec::new();
        while !reader.0.is_empty() {
            keys.push(reader.part()?.into());
        }
        Ok(Self {
            from,
            target,
            user: user.transpose()?,
            keys,
        })
    }
}
