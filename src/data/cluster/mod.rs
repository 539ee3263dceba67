//! Cluster logic without sockets, threads or clocks: pure state machines that take events and the
//! current time, and return actions.
//!
//! ```text
//!  client operations          peers' frames, answers, failures         time
//!          │                            │                                │
//!          ▼                            ▼                                ▼
//!   ┌──────────────────────── Coordinator (one per core) ───────────────────────┐
//!   │ quorums · LocalStore · Outbox per peer · Hints · Sync · reads View         │
//!   └────────────────────────────────────────────────────────────────────────────┘
//!                                       ▲ View (immutable, replaced whole)
//!   Membership (one per node, SWIM) ────┘ members → ring → table of owners
//! ```
//!
//! docs/consistency.md states the guarantees to clients. `tests/simulation` runs these machines
//! under every fault listed there and asserts those guarantees.

pub mod activity;
pub mod coordinator;
pub mod delta;
pub mod hints;
mod lag;
mod latency;
pub mod leases;
pub mod local;
pub mod membership;
pub mod message;
pub mod outbox;
pub mod placement;
#[path = "replica/promises.rs"]
pub mod promises;
pub mod pubsub;
mod replica;
#[path = "replica/retired.rs"]
pub mod retire;
pub mod rng;
mod scripts;
pub mod snapshot;
#[path = "repair.rs"]
pub mod sync;
pub mod tracking;
pub mod view;
pub mod zone;

pub use coordinator::Coordinator;
pub use local::{Forget, LocalStore};
pub use view::{NodeIx, View};
