//! The turn on a contended key, as it travels from node to node (`paxos::tours`).

use super::codec::put_body;
use crate::bytes::{Malformed, Reader};
use crate::clock::Version;
use crate::cluster::membership::ProcessId;

const STOP_BYTES: usize = 9;

/// A node on a tour's route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stop {
    pub process: ProcessId,
    /// How many laps have begun since it last used its turn.
    pub idle_laps: u8,
}

/// How far a tour has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lap {
    /// It grows with each lap that the leader begins.
    pub number: u64,
    /// The position on the route of the node whose turn it is.
    pub stop: u8,
    /// How many laps have begun since the last write.
    pub unwritten_laps: u8,
    /// The highest ballot so far, which the next has to exceed.
    pub ballot: Version,
}

/// Gives the receiver its turn on a key, or tells it that the tour has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TourOp<'a> {
    pub key: &'a [u8],
    pub lap: Lap,
    pub has_ended: bool,
    /// The encoded stops, the leader first.
    pub route: &'a [u8],
}

impl Stop {
    pub fn encode(&self, route: &mut Vec<u8>) {
        route.extend_from_slice(&self.process.0.to_le_bytes());
        route.push(self.idle_laps);
    }
}

impl<'a> TourOp<'a> {
    pub fn stops(&self) -> impl Iterator<Item = Stop> {
        let stops = self.route.as_chunks::<STOP_BYTES>().0.iter();
        stops.map(|&[process @ .., idle_laps]| Stop {
            process: ProcessId(u64::from_le_bytes(process)),
            idle_laps,
        })
    }

    pub(super) fn encode(&self, kind: u8, out: &mut Vec<u8>) {
        let (lap, stops) = (self.lap, (self.route.len() / STOP_BYTES) as u8);
        let head = [
            kind,
            self.has_ended.into(),
            lap.stop,
            lap.unwritten_laps,
            stops,
        ];
        let (number, ballot) = (lap.number.to_le_bytes(), lap.ballot.get().to_le_bytes());
        put_body(out, &[&head, &number, &ballot, self.route, self.key]);
    }

    pub(super) fn decode(reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        let has_ended = reader.flag()?;
        let [stop, unwritten_laps, stops] = reader.array()?;
        if stop >= stops {
            return Err(Malformed);
        }
        Ok(Self {
            has_ended,
            lap: Lap {
                stop,
                unwritten_laps,
                number: reader.u64()?,
                ballot: reader.version()?,
            },
            route: reader.take(STOP_BYTES * usize::from(stops))?,
            key: reader.key(reader.0.len())?,
        })
    }
}
