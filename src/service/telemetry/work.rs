//! How long pieces of work block a core's event loop, by kind of work.

use std::time::Duration;

use super::local_counter::LocalCounter;

named_enum! {
    /// What a core works at in one piece.
    pub enum Work {
        /// A turn of requests that it answers alone.
        Requests = "requests",
        /// Answers that are put together once other cores or nodes have theirs.
        Answers = "answers",
        /// A batch request or a listing of a client, as far as it is not spread over turns.
        Jobs = "jobs",
        /// What was in its mailbox.
        Mailbox = "mailbox",
        /// A frame of operations of another node.
        PeerFrames = "peer_frames",
        /// Another node's answer to such a frame.
        PeerAnswers = "peer_answers",
        /// Going over to another view of the cluster.
        View = "view",
        /// Looking after peers: hints, comparison of replicas, partitions that have others now.
        Peers = "peers",
        /// Removing what was cleared.
        Clear = "clear",
        /// Removing what has expired.
        Expire = "expire",
        /// Evicting because it was asked to.
        Evict = "evict",
        /// Looking through its keys.
        Scan = "scan",
        /// Timeouts and counters.
        Housekeeping = "housekeeping",
    }
}

/// What counts as long, each with its name in metrics.
pub const LONG: [(Duration, &str); 5] = [
    (Duration::from_millis(1), "1ms"),
    (Duration::from_millis(2), "2ms"),
    (Duration::from_millis(5), "5ms"),
    (Duration::from_millis(10), "10ms"),
    (Duration::from_millis(100), "100ms"),
];

/// What one core counts of one kind of work.
#[derive(Debug, Default)]
pub struct WorkCells {
    /// The longest piece of the last minute, in microseconds on the wall.
    pub longest_us: LocalCounter,
    /// The most that one piece of the last minute had of the CPU, in microseconds.
    pub longest_cpu_us: LocalCounter,
    /// Pieces that had the CPU for longer than each of [`LONG`].
    pub long: [LocalCounter; LONG.len()],
}

/// What one core counts of its work, by kind.
#[derive(Debug, Default)]
pub struct WorkCounters([WorkCells; Work::ALL.len()]);

impl WorkCounters {
    /// What is counted of one kind.
    pub fn of(&self, work: Work) -> &WorkCells {
        &self.0[work as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_work_has_its_own_cells() {
        for (index, work) in Work::ALL.into_iter().enumerate() {
            assert_eq!(work as usize, index, "{}", work.name());
        }
    }
}
