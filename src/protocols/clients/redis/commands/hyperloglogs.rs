//! Commands on [HyperLogLogs](HyperLogLog), which are strings.

use super::collection::{Changed, count_reply, distinct, with_sources};
use crate::clients::redis::execution::Lookup;
use crate::clients::redis::execution::procedure::{Keys, Running};
use crate::clients::redis::hyperloglog::{HyperLogLog, Malformed};
use crate::clients::redis::reply::{Error, OK, push_integer};
use crate::commands::change::Present;

/// The counter in an item. That of a missing key is empty.
fn open(present: Option<Present<'_>>) -> Result<HyperLogLog, Error> {
    let Some(present) = present else {
        return Ok(HyperLogLog::default());
    };
    if present.attributes.is_collection() {
        return Err(Error::wrong_type());
    }
    HyperLogLog::parse(present.value).map_err(|malformed| match malformed {
        Malformed::Foreign => {
            Error::coded("WRONGTYPE", "Key is not a valid HyperLogLog string value.")
        }
        Malformed::Corrupt => Error::coded("INVALIDOBJ", "Corrupted HLL object detected"),
    })
}

/// PFADD
pub fn pfadd(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let (value, elements) = (lookup.string()?, lookup.args.from(2));
    if value.is_some_and(|value| HyperLogLog::is_dense_with(value, elements.clone())) {
        push_integer(out, 0);
        return Ok(None);
    }
    let mut counter = open(lookup.present)?;
    let is_changed = elements.fold(value.is_none(), |is, element| counter.add(element) | is);
    push_integer(out, is_changed.into());
    Ok(is_changed.then(|| lookup.revised(counter.encode()).into_owned()))
}

/// The union of the keys in the arguments from `first` on.
async fn union(keys: &mut Keys<'_>, first: usize) -> Result<HyperLogLog, Error> {
    let sources = distinct(keys.args(), first..keys.args().len());
    with_sources(keys, sources, |sources| {
        let mut union = HyperLogLog::default();
        for source in sources.iter().filter(|it| it.is_some()) {
            union.merge(&open(*source)?);
        }
        Ok(union)
    })
    .await
}

/// PFCOUNT
pub fn pfcount(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move { Ok(count_reply(union(&mut keys, 1).await?.count() as usize)) })
}

/// PFMERGE
pub fn pfmerge(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        let sources = union(&mut keys, 2).await?;
        let merge = move |lookup: &Lookup<'_>| {
            let mut counter = open(lookup.present)?;
            counter.merge(&sources);
            let made = lookup.revised(counter.encode()).into_owned();
            Ok((Some(made), OK.to_vec()))
        };
        keys.change(1, merge).await
    })
}
