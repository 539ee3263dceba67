//! Counts requests for commands of Redis that this server lacks, each under its own name.
//!
//! Any other first word may be a secret that was sent by mistake, and is not recorded.

use super::table;
use crate::telemetry::commands::CommandIndex;

/// Commands of Redis and Valkey that clients may try. The table takes precedence.
const NAMES: &str = "acl asking bgrewriteaof bgsave bitcount bitfield bitfield_ro bitop bitpos blmove \
    blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin cluster copy debug dump failover fcall \
    fcall_ro function geoadd geodist geohash geopos georadius georadiusbymember geosearch \
    geosearchstore getbit getrange hdel hexists hexpire hexpireat hexpiretime hget hgetall hgetdel \
    hgetex hincrby hincrbyfloat hkeys hlen hmget hmset hpersist hpexpire hpexpireat hpexpiretime \
    hpttl hrandfield hscan hset hsetex hsetnx hstrlen httl hvals lastsave latency lcs lindex linsert \
    llen lmove lmpop lolwut lpop lpos lpush lpushx lrange lrem lset ltrim memory migrate module \
    monitor move msetnx object pfadd pfcount pfmerge psubscribe psync publish pubsub punsubscribe \
    randomkey readonly readwrite rename renamenx replconf replicaof restore role rpop rpoplpush rpush \
    rpushx sadd save scard sdiff sdiffstore sentinel setbit setrange shutdown sinter sintercard \
    sinterstore sismember slaveof smembers smismember smove sort sort_ro spop spublish srandmember \
    srem sscan ssubscribe subscribe substr sunion sunionstore sunsubscribe swapdb sync unsubscribe \
    wait waitaof xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup \
    xrevrange xtrim zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard zinterstore \
    zlexcount zmpop zmscore zpopmax zpopmin zrandmember zrange zrangebylex zrangebyscore zrangestore \
    zrank zrem zremrangebylex zremrangebyrank zremrangebyscore zrevrange zrevrangebylex \
    zrevrangebyscore zrevrank zscan zscore zunion zunionstore";

fn unsupported() -> impl Iterator<Item = (CommandIndex, &'static str)> {
    let names = NAMES.split(' ').enumerate();
    names.map(|(position, name)| (CommandIndex::unsupported_redis(position), name))
}

/// The counters for a request with this first word.
#[cold]
pub(super) fn index_of(name: &[u8]) -> CommandIndex {
    if let Ok(command) = table::find(name) {
        return CommandIndex::redis(table::position(command));
    }
    let found = unsupported().find(|(_, known)| known.as_bytes().eq_ignore_ascii_case(name));
    found.map_or(CommandIndex::OTHER_REDIS, |(index, _)| index)
}

/// The commands that are counted apart, supported or not.
pub fn command_names() -> impl Iterator<Item = (CommandIndex, &'static str)> {
    let commands = table::TABLE.commands.iter().enumerate();
    let supported = commands.map(|(position, it)| (CommandIndex::redis(position), it.name));
    supported.chain(unsupported().filter(|(_, name)| table::find(name.as_bytes()).is_err()))
}
