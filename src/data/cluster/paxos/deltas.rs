//! Sends a large or unchanged value that a change has made as its [`delta`] from the old one.
//!
//! This only saves bytes. The receiver restores the whole operation before it acts. If it cannot,
//! it does nothing and says so, and the outbox, which keeps the whole operation, sends that.

use std::sync::Arc;

use crate::cluster::delta;
use crate::cluster::env::{Best, Call, Env, Lane};
use crate::cluster::message::{DeltaOp, Frames, PeerOp};
use crate::cluster::outbox::Backlog;
use crate::cluster::replica::Here;
use crate::cluster::view::NodeIx;
use crate::commands::{Action, Command};

/// The usual [`Config::delta_bytes_min`](crate::cluster::env::Config::delta_bytes_min).
pub const DELTA_BYTES_MIN: usize = 4 << 10;
/// A smaller value is worth a delta only if it is unchanged, as by a new TTL, and has so many bytes.
const UNCHANGED_BYTES_MIN: usize = 256;

/// An operation in both forms, each encoded with its length.
pub struct Delta {
    short: Vec<u8>,
    whole: Arc<Vec<u8>>,
}

/// The short form of a proposal or an Accept that replaces `base`, if it is worth having. Call it before this node
/// stores the write.
#[inline]
pub(super) fn delta_of(
    here: &Here<'_>,
    command: &Command<'_>,
    base: Option<&Best>,
    op: &PeerOp<'_>,
) -> Option<Delta> {
    let env = &*here.env;
    let (value, attributes) = (op.write()?.value?, op.write()?.attributes);
    let is_derived = matches!(&command.action, Action::Change(_, it) if it.needs_value());
    let is_large = value.len() >= env.config.delta_bytes_min;
    let may_pay = is_large || value.len() >= UNCHANGED_BYTES_MIN;
    if !may_pay || !is_derived {
        return None;
    }
    attributes.patch(value).is_none().then_some(())?;
    let (base, _) = env.value_of(command, base?, here.now)?;
    let base = base.flat(env.local.shard().limits().value_bytes_max());
    (is_large || *base == *value).then_some(())?;
    let (mut short, mut whole) = (Vec::new(), Vec::new());
    op.with_value(&delta::between(&base, value)?)
        .encode(&mut short);
    op.encode(&mut whole);
    let whole = Arc::new(whole);
    Some(Delta { short, whole })
}

/// Like `push`, in the short form if there is one.
#[inline]
pub(super) fn push_change(
    env: &mut Env,
    node: NodeIx,
    call: Call,
    op: &PeerOp<'_>,
    delta: Option<&Delta>,
) -> bool {
    let short = delta.and_then(|delta| DeltaOp::of(Frames::only(&delta.short)?).ok());
    let (Some(delta), Some(short)) = (delta, short) else {
        return env.push(node, Lane::Data, call, op);
    };
    let is_pushed = env.push(node, Lane::Data, call, &PeerOp::Delta(short));
    if is_pushed {
        let outbox = &mut env.peers.links[node.index()].data;
        outbox.keep_whole(Arc::clone(&delta.whole));
        env.peers.has_backlog |= outbox.backlog() > Backlog::Short;
        env.counters.deltas += 1;
    }
    is_pushed
}
