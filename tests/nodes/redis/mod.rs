//! Redis clients on real nodes. tests/redis_replies.rs has the replies of each command.

mod client;
mod errors;
mod transactions;
