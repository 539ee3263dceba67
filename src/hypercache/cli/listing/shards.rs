//! Lists keys through `GET /internal/keys` on the peer port of every Go node.
//!
//! A page is one of a node's eight shards. A key is in the same shard on all nodes, so only the
//! names of one shard are held while duplicates are removed.

use std::collections::BTreeSet;

use super::{Filter, Observer, Page, pass_names};
use crate::cli::failure::Failure;
use crate::cli::server::{Server, encoded};

pub fn list(peers: &[Server], filter: &Filter, observer: &mut dyn Observer) -> Result<(), Failure> {
    let prefix = encoded(filter.prefix());
    for shard in 0_usize.. {
        let target = format!("/internal/keys?cursor={shard}&q={prefix}");
        let (mut names, mut has_more) = (BTreeSet::new(), false);
        for peer in peers {
            let page: Page = peer.send_retrying("GET", &target, &[], &[])?.json()?;
            names.extend(page.keys().iter().cloned());
            has_more |= !page.next_cursor.is_empty();
        }
        pass_names(names.iter().map(String::as_str), filter, observer)?;
        if !has_more {
            break;
        }
    }
    Ok(())
}
