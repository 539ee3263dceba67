//! The commands of Redis that this server lacks. Requests for them are counted under their names.
//!
//! Any other first word may be a secret that was sent by mistake, and is not recorded.

use crate::telemetry::commands::CommandIndex;

/// Commands on data: an application that sends one does not work as it would with Redis. A name that
/// ends in `*` stands for all commands of a module.
const ON_DATA: &str = "bf.* blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin cf.* \
    cms.* delex digest fcall fcall_ro ft.* geoadd geodist geohash geopos georadius georadius_ro \
    georadiusbymember georadiusbymember_ro geosearch geosearchstore hexpire hexpireat hexpiretime \
    hgetdel hgetex hpersist hpexpire hpexpireat hpexpiretime hpttl hsetex httl json.* lcs migrate \
    move msetex restore sort sort_ro swapdb tdigest.* topk.* ts.* vadd vsim xack xackdel xadd \
    xautoclaim xclaim xdel xdelex xgroup xinfo xlen xpending xrange xread xreadgroup xrevrange \
    xsetid xtrim";

/// Commands on the server. Clients and exporters try them, and carry on without.
const ON_SERVER: &str = "bgrewriteaof bgsave debug failover lastsave latency lolwut module monitor \
    psync replconf replicaof save shutdown slaveof sync waitaof";

/// All of them, with their counters.
pub(super) fn all() -> impl Iterator<Item = (CommandIndex, &'static str)> {
    let names = ON_DATA.split(' ').chain(ON_SERVER.split(' ')).enumerate();
    names.map(|(position, name)| (CommandIndex::unsupported_redis(position), name))
}

/// The counters and the name for a request with this first word, in any case.
#[cold]
pub(super) fn find(word: &[u8]) -> Option<(CommandIndex, &'static str)> {
    all().find(|(_, name)| match name.strip_suffix('*') {
        Some(module) => {
            (word.get(..module.len())).is_some_and(|it| it.eq_ignore_ascii_case(module.as_bytes()))
        }
        None => word.eq_ignore_ascii_case(name.as_bytes()),
    })
}

/// Whether a name that [`find`] returned is that of a command on data.
pub(super) fn is_on_data(name: &str) -> bool {
    ON_DATA.split(' ').any(|known| known == name)
}
