//! Cluster logic without sockets, threads or clocks: pure state machines that take events and the
//! current time, and return actions.
//!
//! ```text
//!  client operations          peers' frames, answers, failures         time
//!          │                            │                                │
//!          ▼                            ▼                                ▼
//!   ┌──────────────────────── Coordinator (one per core) ───────────────────────┐
//!   │ Paxos · Quorum · Repair · Replica, on an Env: LocalStore, outboxes, View   │
//!   └────────────────────────────────────────────────────────────────────────────┘
//!                                       ▲ View (immutable, replaced whole)
//!   Membership (one per node, SWIM) ────┤ members → ring → table of owners
//!   Invalidation (one per node) ────────┘ clears and marks, in membership's messages
//! ```
//!
//! docs/consistency.md states the guarantees to clients. `tests/simulation` runs these machines
//! under every fault listed there and asserts those guarantees.

pub mod activity;
mod batches;
pub mod coordinator;
pub mod delta;
mod env;
mod finishing;
pub mod health;
pub mod hints;
mod inquiry;
pub mod invalidation;
pub mod key_events;
mod lag;
mod latency;
pub mod leases;
pub mod local;
pub mod membership;
pub mod message;
pub mod outbox;
mod paxos;
pub mod placement;
mod prefixes;
pub mod protocol;
pub mod pubsub;
mod quorum;
pub mod read_lease;
mod records;
pub mod repair;
mod replica;
pub mod rng;
mod scripts;
pub mod snapshot;
pub mod tracking;
pub mod view;
pub mod zone;

pub use coordinator::Coordinator;
pub use invalidation::Forget;
pub use local::LocalStore;
pub use prefixes::Prefixes;
pub use replica::promises;
pub use replica::retired::Retired;

pub use view::{NodeIx, View};
