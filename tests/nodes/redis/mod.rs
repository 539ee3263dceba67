//! Redis clients on real nodes. tests/redis_replies.rs has the replies of each command.

mod client;
mod connections;
mod errors;
mod many_keys;
mod scripts;
mod transactions;
