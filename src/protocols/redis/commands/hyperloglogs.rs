//! Commands on [HyperLogLogs](HyperLogLog), which are strings.

use super::collection::{Changed, count_reply, distinct, with_sources};
use crate::commands::change::Present;
use crate::redis::execution::Lookup;
use crate::redis::execution::procedure::{Keys, Running};
use crate::redis::hyperloglog::{EMPTY, HyperLogLog, Malformed};
use crate::redis::reply::{Error, OK, push_integer};

impl From<Malformed> for Error {
    fn from(malformed: Malformed) -> Self {
        match malformed {
            Malformed::Foreign => {
                Self::coded("WRONGTYPE", "Key is not a valid HyperLogLog string value.")
            }
            Malformed::Corrupt => Self::coded("INVALIDOBJ", "Corrupted HLL object detected"),
        }
    }
}

/// The stored counter in an item. That of a missing key is empty.
fn value_of(present: Option<Present<'_>>) -> Result<&[u8], Error> {
    match present {
        Some(present) if present.attributes.is_collection() => Err(Error::wrong_type()),
        present => Ok(present.map_or(EMPTY, |it| it.value)),
    }
}

/// PFADD
pub fn pfadd(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Changed {
    let changed = HyperLogLog::add_to(value_of(lookup.present)?, lookup.args.from(2))?;
    let changed = changed.or_else(|| lookup.present.is_none().then(|| EMPTY.to_vec()));
    push_integer(out, changed.is_some().into());
    Ok(changed.map(|value| lookup.revised(value).into_owned()))
}

fn union(sources: &[Option<Present<'_>>]) -> Result<HyperLogLog, Error> {
    let mut union = HyperLogLog::default();
    for source in sources.iter().filter(|it| it.is_some()) {
        union.merge(&HyperLogLog::parse(value_of(*source)?)?);
    }
    Ok(union)
}

/// PFCOUNT
pub fn pfcount(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        let sources = distinct(keys.args(), 1..keys.args().len());
        let count = with_sources(&mut keys, sources, |sources| match sources {
            [one] => Ok(HyperLogLog::count_of(value_of(*one)?)?),
            _ => Ok(union(sources)?.count()),
        });
        Ok(count_reply(count.await? as usize))
    })
}

/// PFMERGE
pub fn pfmerge(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        let sources = distinct(keys.args(), 2..keys.args().len());
        let sources = with_sources(&mut keys, sources, union).await?;
        let merge = move |lookup: &Lookup<'_>| {
            let mut counter = HyperLogLog::parse(value_of(lookup.present)?)?;
            counter.merge(&sources);
            let made = lookup.revised(counter.encode()).into_owned();
            Ok((Some(made), OK.to_vec()))
        };
        keys.change(1, merge).await
    })
}
