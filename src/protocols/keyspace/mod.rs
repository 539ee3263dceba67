//! What all client protocols need to know about keys.
//!
//! | file | |
//! |---|---|
//! | [`keys`] | valid keys and namespaces, and who may use them |
//! | [`glob`] | patterns that select keys |
//! | [`scan`] | finds the matching keys of a core, and merges those of cores and nodes |
//! | [`partition_set`] | the partitions that a scan is limited to |
//! | [`batch`] | the kinds and limits of requests with many keys |
//! | [`record`] | whole items as bytes, for backups and transfers |

pub mod batch;
pub mod glob;
pub mod keys;
pub mod partition_set;
pub mod record;
pub mod scan;
