//! What the tests of real nodes share.

pub mod certificates;
pub mod clients;
pub mod cluster;
pub mod collector;
pub mod files;
pub mod history;
pub mod issuer;
pub mod node;
pub mod opened;
pub mod skip;
pub mod wall_clocks;
