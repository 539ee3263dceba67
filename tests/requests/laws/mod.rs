//! Groups of clients, each with the law that their replies must keep.

pub mod accounts;
pub mod linearizable;
pub mod locks;
pub mod moments;
pub mod order;
pub mod rivals;
pub mod serial;
pub mod tags;

use crate::client::Client;
use crate::kernel::{MILLISECOND, Time};
use crate::world::{Checked, World};

/// A script that begins like this reads the clock so often that it counts as slow.
pub const SLOW_LUA: &str = "for i=1,9000 do end ";

/// Half of the peer timeout.
const WAIT_MAX: Time = 500 * MILLISECOND;

/// What the cluster has gone through while the clients ran.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Weather {
    Calm,
    /// A pod stops gracefully and starts again.
    Rollout,
    Kill,
    Freeze,
}

impl Weather {
    pub fn is_fault(self) -> bool {
        matches!(self, Self::Kill | Self::Freeze)
    }
}

pub trait Law {
    fn check(&self, clients: &[Client], weather: Weather, world: &mut World) -> Checked;
}

pub type Scene = (Vec<Client>, Box<dyn Law>);

/// No request waits for a timeout, once the one before it is answered.
pub fn is_prompt(client: &Client) -> Checked {
    let waited = |at: usize| {
        client.answered_at[at]
            - client.sent_at[at].max(at.checked_sub(1).map_or(0, |it| client.answered_at[it]))
    };
    match (0..client.replies.len()).find(|&at| waited(at) > WAIT_MAX) {
        Some(at) => Err(format!(
            "a request waited for {} ms{}",
            waited(at) / MILLISECOND,
            client.history(at)
        )),
        None => Ok(()),
    }
}
