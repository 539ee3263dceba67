//! Sends exports to one collector, over the configured protocol.
//!
//! The TLS files are read before each export, so renewed certificates need no restart. While they
//! cannot be used, exports fail: nothing is sent with less security than was asked for.

use std::time::Duration;

use opentelemetry_sdk::Resource;

use super::config::{Protocol, Target};
use super::export::{Answer, Payload, Pems};
use super::{grpc, http};

enum Connection {
    Http(http::Connection),
    Grpc(grpc::Connection),
}

pub struct Client {
    target: Target,
    resource: Resource,
    /// With the files that it was made from.
    connection: Option<(Pems, Connection)>,
}

impl Client {
    pub fn new(target: Target, resource: Resource) -> Self {
        Self {
            target,
            resource,
            connection: None,
        }
    }

    pub fn target(&self) -> &Target {
        &self.target
    }

    pub fn resource(&self) -> &Resource {
        &self.resource
    }

    /// Exports and waits for the response, until the timeout of the target or `most` has passed.
    pub fn send(&mut self, payload: Payload, most: Duration) -> Answer {
        let timeout = self.target.timeout.min(most);
        match self.connect() {
            Ok(Connection::Http(connection)) => connection.send(payload, timeout),
            Ok(Connection::Grpc(connection)) => connection.send(payload, timeout),
            Err(reason) => Answer::Later(reason, None),
        }
    }

    fn connect(&mut self) -> Result<&Connection, String> {
        let (target, resource) = (&self.target, &self.resource);
        let pems = Pems::read(target)?;
        let connection = match self.connection.take() {
            Some((before, connection)) if before == pems => connection,
            _ => match target.protocol {
                Protocol::Http => Connection::Http(http::Connection::new(target, &pems, resource)?),
                Protocol::Grpc => Connection::Grpc(grpc::Connection::new(target, &pems, resource)?),
            },
        };
        Ok(&self.connection.insert((pems, connection)).1)
    }
}
