//! Commands that ask about replicas: ROLE and WAIT.

use super::collection::integer;
use crate::redis::execution::{Call, Called};
use crate::redis::reply::{Error, push_array, push_bulk, push_integer};

/// ROLE. Every node takes writes for all keys, and none follows another's log.
pub fn role(call: Call<'_, '_>) -> Called {
    let out = &mut call.pipeline.responses.bytes;
    push_array(out, 3);
    push_bulk(out, b"master");
    push_integer(out, 0);
    push_array(out, 0);
    Ok(None)
}

/// WAIT. The writes before it have been answered, so waiting could not raise the count.
pub fn wait(call: Call<'_, '_>) -> Called {
    let wanted = integer(call.args.get(1))?;
    let timeout_ms = integer(call.args.get(2));
    let timeout_ms =
        timeout_ms.map_err(|_| Error::new("timeout is not an integer or out of range"))?;
    if timeout_ms < 0 {
        return Err(Error::new("timeout is negative"));
    }
    if timeout_ms
        .checked_add_unsigned(call.context.now.0)
        .is_none()
    {
        return Err(Error::new("timeout is out of range"));
    }
    let replicas = call.session.acknowledged.replicas(call.context).into();
    // In a transaction WAIT never blocks, and the writes behind it have been noted already.
    if call.session.exec.is_none() {
        call.session.acknowledged.end();
        // Redis would never answer, so the caller has no reason to check a number.
        if timeout_ms == 0 && replicas < wanted {
            return Err(Error::new(format!(
                "WAIT would never end: {replicas} of {wanted} replicas are known to have the writes; see HYPERCACHE_REDIS_CONSISTENCY and HYPERCACHE_REPLICATION"
            )));
        }
    }
    push_integer(&mut call.pipeline.responses.bytes, replicas);
    Ok(None)
}
