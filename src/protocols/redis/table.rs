//! The supported commands, one row each.

use super::commands::sorted_sets::{combine, ranges};
use super::commands::{
    bit_fields, bitmaps, client, cluster, connection, dump, expiry, hashes, hyperloglogs, keys,
    leases, lists, monitoring, moves, numbers, pubsub, replication, scripts, sentinel, server,
    sets, sorted_sets, strings, transactions,
};
use super::execution::command::Combine::{AllOk, Array, Count};
use super::execution::command::Group::{
    self, Bitmaps, Connection, Expiry, Hashes, HyperLogLogs, Keys, Leases, Lists, Numbers, PubSub,
    Scripts, Server, Sets, SortedSets, Strings, Transactions,
};
use super::execution::command::InScripts;
use super::execution::command::Keys::{
    AfterOperator, All, Counted, Database, None as NoKeys, OfScript, OfSubcommand, One,
    OneAndCounted, Pairs, Two, TwoWithDatabase,
};
use super::execution::command::ReturnsValue::{Always, IfAsked};
use super::execution::command::Run::{
    self, Across, Handler, OnEachKey, OnKey, Query, ReadModifyWrite, Script,
};
use super::execution::{Command, Table};
use super::reply::Error;
use super::unsupported;
use crate::auth::Scope::{Admin, Read, Write};
use crate::commands::Event;
use crate::telemetry::commands::{CommandIndex, REDIS_COMMANDS_MAX};

/// The table, as execution sees it.
pub static TABLE: Table = Table {
    commands: COMMANDS,
    find,
    scan_options: keys::scan_options,
};

const fn row(group: Group, syntax: &'static str, run: Run, summary: &'static str) -> Command {
    Command::new(group, syntax, run, summary)
}

/// All commands, sorted by name.
#[rustfmt::skip]
const COMMANDS: &[Command] = &[
    row(Server, "acl subcommand [argument ...]", Handler(server::acl),
        "Returns the caller's identity (WHOAMI).").needs(Read, NoKeys),
    row(Strings, "append key value", OnKey(strings::append),
        "Appends to a value, creating it if it is missing.").needs(Write, One),
    row(Connection, "asking", Handler(connection::ok),
        "Has no effect: every port serves all keys."),
    row(Connection, "auth [user] password", Handler(connection::ok),
        "Authenticates with a token, or with a user name and password.").logs_in().changes_session(),
    row(Bitmaps, "bitcount key [start [end [BYTE|BIT]]]", Query(bitmaps::bitcount),
        "Counts the bits that are set.").needs(Read, One).on_parts(),
    row(Bitmaps, "bitfield key [GET type offset|SET type offset number|INCRBY type offset number|OVERFLOW mode ...]", OnKey(bit_fields::bitfield),
        "Reads and changes integers of up to 64 bits. The mode is WRAP, SAT or FAIL.").needs(Write, One).returns(Always).on_parts().announces(Event::Setbit),
    row(Bitmaps, "bitfield_ro key [GET type offset ...]", OnKey(bit_fields::bitfield),
        "Like BITFIELD, but only reads.").needs(Read, One).on_parts(),
    row(Bitmaps, "bitop AND|OR|XOR|NOT destination key [key ...]", Across(bitmaps::bitop),
        "Combines strings bit by bit, and stores the result.").needs(Write, AfterOperator).returns(Always).announces(Event::Set),
    row(Bitmaps, "bitpos key bit [start [end [BYTE|BIT]]]", Query(bitmaps::bitpos),
        "Returns the offset of the first bit that is 0, or 1.").needs(Read, One).on_parts(),
    row(Connection, "client subcommand [argument ...]", Handler(client::client),
        "Names or describes this connection (ID, INFO, GETNAME, SETNAME, SETINFO), or controls its client-side cache (TRACKING, CACHING, TRACKINGINFO, GETREDIR). With the admin scope, lists or closes the connections of the node (LIST, KILL).").needs_admin_for(&["list", "kill"]),
    row(Server, "cluster subcommand [argument ...]", Handler(cluster::cluster),
        "Returns the slot map (SLOTS, SHARDS, NODES, REPLICAS, INFO, MYID, MYSHARDID), a key's slot (KEYSLOT), or a slot's keys (COUNTKEYSINSLOT, GETKEYSINSLOT). Only on a cluster port.").needs(Read, NoKeys),
    row(Server, "command [subcommand [argument ...]]", Handler(server::command),
        "Describes the supported commands (INFO, DOCS, LIST, COUNT, GETKEYS)."),
    row(Server, "config subcommand [argument ...]", Handler(server::config),
        "Returns the few parameters that clients and benchmarks ask for (GET), or changes loglevel or slowlog-log-slower-than on the connected node, or notify-keyspace-events in the cluster (SET).").needs(Read, NoKeys).needs_admin_for(&["set"]),
    row(Keys, "copy source destination [DB number] [REPLACE]", Across(moves::copy),
        "Copies a value of any type with its expiry.").needs(Write, TwoWithDatabase).returns(Always).announces(Event::CopyTo),
    row(Server, "dbsize", Handler(keys::dbsize),
        "Counts the keys of the database in the whole cluster.").needs(Read, Database),
    row(Numbers, "decr key", OnKey(numbers::add),
        "Subtracts 1 from an integer. A missing key counts as 0.").needs(Write, One),
    row(Numbers, "decrby key number", OnKey(numbers::add),
        "Subtracts from an integer. A missing key counts as 0.").needs(Write, One),
    row(Keys, "del key [key ...]", OnEachKey(keys::delete, Count),
        "Deletes keys, and returns how many existed.").needs(Write, All).in_scripts(InScripts::Deletes),
    row(Keys, "delifeq key value", ReadModifyWrite(keys::delete_if_equal),
        "Deletes a key if it holds the given value.").needs(Write, One).announces(Event::Del),
    row(Transactions, "discard", Handler(transactions::discard),
        "Drops the queued commands and the watch.").never_queued(),
    row(Keys, "dump key", Query(dump::dump),
        "Returns a value in the form that RESTORE of Redis or Valkey takes.").needs(Read, One),
    row(Connection, "echo message", Handler(connection::echo),
        "Returns the message.").in_scripts(InScripts::Keyless),
    row(Scripts, "eval script key-count [key ...] [argument ...]", Script(scripts::eval),
        "Runs a script atomically.").needs(Write, OfScript).returns(Always),
    row(Scripts, "eval_ro script key-count [key ...] [argument ...]", Script(scripts::eval),
        "Like EVAL, but the script cannot write.").needs(Read, OfScript),
    row(Scripts, "evalsha sha1 key-count [key ...] [argument ...]", Script(scripts::evalsha),
        "Runs a loaded script atomically.").needs(Write, OfScript).returns(Always),
    row(Scripts, "evalsha_ro sha1 key-count [key ...] [argument ...]", Script(scripts::evalsha),
        "Like EVALSHA, but the script cannot write.").needs(Read, OfScript),
    row(Transactions, "exec", Handler(transactions::exec),
        "Runs the commands queued since MULTI.").never_queued(),
    row(Keys, "exists key [key ...]", OnEachKey(keys::exists, Count),
        "Returns how many of the keys exist.").needs(Read, All),
    row(Expiry, "expire key seconds [NX|XX|GT|LT]", OnKey(expiry::expire),
        "Sets a key's TTL in seconds.").needs(Write, One),
    row(Expiry, "expireat key unix-seconds [NX|XX|GT|LT]", OnKey(expiry::expire),
        "Sets when a key expires, as a Unix time in seconds.").needs(Write, One),
    row(Expiry, "expiretime key", OnKey(expiry::ttl),
        "Returns when a key expires, as a Unix time in seconds.").needs(Read, One),
    row(Server, "flushall [ASYNC|SYNC]", Handler(server::flushall),
        "Deletes the keys of all databases and namespaces, but no scripts.").needs(Admin, NoKeys),
    row(Server, "flushdb [ASYNC|SYNC]", Handler(server::flushdb),
        "Deletes the keys of the database. Database 0 needs the admin scope.").needs(Write, Database),
    row(Scripts, "function subcommand [argument ...]", Handler(scripts::function),
        "Answers as a server without functions (FLUSH, LIST, KILL).").needs(Read, NoKeys),
    row(Strings, "get key", OnKey(strings::get),
        "Returns a value.").needs(Read, One),
    row(Bitmaps, "getbit key offset", Query(bitmaps::getbit),
        "Returns one bit of a string.").needs(Read, One).on_parts(),
    row(Strings, "getdel key", ReadModifyWrite(strings::getdel),
        "Returns a value and deletes its key.").needs(Write, One).returns(Always).announces(Event::Del),
    row(Strings, "getex key [PERSIST|EX|PX|EXAT|PXAT time]", OnKey(strings::getex),
        "Returns a value and changes its expiry.").needs(Write, One).returns(Always),
    row(Leases, "getlease key milliseconds", Handler(leases::getlease),
        "Returns a value, and a lease to recompute it if it is missing or stale.").needs(Write, One).returns(Always),
    row(Strings, "getrange key start end", OnKey(strings::getrange),
        "Returns a range of a value's bytes.").needs(Read, One).on_parts(),
    row(Strings, "getset key value", ReadModifyWrite(strings::getset),
        "Stores a value and returns the previous one.").needs(Write, One).returns(Always).announces(Event::Set),
    row(Hashes, "hdel key field [field ...]", ReadModifyWrite(hashes::hdel),
        "Deletes fields, and returns how many existed.").needs(Write, One).in_scripts(InScripts::RemovesMembers),
    row(Connection, "hello [version [AUTH user password] [SETNAME name]]", Handler(connection::hello),
        "Selects RESP2 or RESP3, and describes the server.").logs_in().changes_session(),
    row(Hashes, "hexists key field", Query(hashes::hexists),
        "Returns whether a field exists.").needs(Read, One),
    row(Hashes, "hget key field", Query(hashes::hget),
        "Returns a field's value.").needs(Read, One),
    row(Hashes, "hgetall key", Query(hashes::hgetall),
        "Returns all fields and values.").needs(Read, One),
    row(Hashes, "hincrby key field number", ReadModifyWrite(hashes::hincrby),
        "Adds to an integer. A missing field counts as 0.").needs(Write, One),
    row(Hashes, "hincrbyfloat key field number", ReadModifyWrite(hashes::hincrbyfloat),
        "Adds to a decimal number. A missing field counts as 0.").needs(Write, One),
    row(Hashes, "hkeys key", Query(hashes::hkeys),
        "Returns all fields.").needs(Read, One),
    row(Hashes, "hlen key", Query(hashes::hlen),
        "Returns the number of fields.").needs(Read, One),
    row(Hashes, "hmget key field [field ...]", Query(hashes::hmget),
        "Returns the values of several fields.").needs(Read, One),
    row(Hashes, "hmset key field value [field value ...]", ReadModifyWrite(hashes::hmset),
        "Like HSET, but returns OK.").needs(Write, One).announces(Event::Hset),
    row(Hashes, "hrandfield key [count [WITHVALUES]]", Query(hashes::hrandfield),
        "Returns random fields. A negative count allows repeats.").needs(Read, One),
    row(Hashes, "hscan key cursor [MATCH pattern] [COUNT number] [NOVALUES]", Query(hashes::hscan),
        "Returns the matching fields and their values, all at once unless the collection is large.").needs(Read, One),
    row(Hashes, "hset key field value [field value ...]", ReadModifyWrite(hashes::hset),
        "Stores fields, and returns how many are new.").needs(Write, One),
    row(Hashes, "hsetnx key field value", ReadModifyWrite(hashes::hsetnx),
        "Stores a field if it is missing.").needs(Write, One).announces(Event::Hset),
    row(Hashes, "hstrlen key field", Query(hashes::hstrlen),
        "Returns the length of a field's value in bytes.").needs(Read, One),
    row(Hashes, "hvals key", Query(hashes::hvals),
        "Returns all values.").needs(Read, One),
    row(Numbers, "incr key", OnKey(numbers::add),
        "Adds 1 to an integer. A missing key counts as 0.").needs(Write, One),
    row(Numbers, "incrby key number", OnKey(numbers::add),
        "Adds to an integer. A missing key counts as 0.").needs(Write, One),
    row(Numbers, "incrbyfloat key number", ReadModifyWrite(numbers::incrbyfloat),
        "Adds to a decimal number. A missing key counts as 0.").needs(Write, One),
    row(Server, "info [section ...]", Handler(monitoring::info),
        "Returns statistics of the connected node.").needs(Read, NoKeys).drains(),
    row(Keys, "keys pattern", Handler(keys::keys),
        "Returns all keys that match a pattern.").needs(Read, Database).in_scripts(InScripts::Lists),
    row(Lists, "lindex key index", Query(lists::lindex),
        "Returns the element at an index.").needs(Read, One),
    row(Lists, "linsert key BEFORE|AFTER pivot element", ReadModifyWrite(lists::linsert),
        "Inserts an element next to the first that equals the pivot.").needs(Write, One),
    row(Lists, "llen key", Query(lists::llen),
        "Returns the number of elements.").needs(Read, One),
    row(Lists, "lmove source destination LEFT|RIGHT LEFT|RIGHT", Across(lists::lmove),
        "Pops an element, then pushes it to a list.").needs(Write, Two).returns(Always),
    row(Lists, "lmpop key-count key [key ...] LEFT|RIGHT [COUNT number]", Across(lists::lmpop),
        "Pops elements from the first list that has any.").needs(Write, Counted).returns(Always),
    row(Lists, "lpop key [count]", ReadModifyWrite(lists::pop),
        "Removes and returns the first elements.").needs(Write, One).returns(Always),
    row(Lists, "lpos key element [RANK rank] [COUNT number] [MAXLEN length]", Query(lists::lpos),
        "Returns the indexes of equal elements.").needs(Read, One),
    row(Lists, "lpush key element [element ...]", ReadModifyWrite(lists::push),
        "Adds elements at the front.").needs(Write, One),
    row(Lists, "lpushx key element [element ...]", ReadModifyWrite(lists::push_if_present),
        "Like LPUSH, if the list exists.").needs(Write, One).announces(Event::Lpush),
    row(Lists, "lrange key start end", Query(lists::lrange),
        "Returns a range of elements.").needs(Read, One),
    row(Lists, "lrem key count element", ReadModifyWrite(lists::lrem),
        "Removes equal elements: from the back if the count is negative, and all if it is 0.").needs(Write, One),
    row(Lists, "lset key index element", ReadModifyWrite(lists::lset),
        "Replaces the element at an index.").needs(Write, One),
    row(Lists, "ltrim key start end", ReadModifyWrite(lists::ltrim),
        "Keeps only a range of elements.").needs(Write, One),
    row(Server, "memory subcommand [key]", OnKey(keys::memory),
        "Estimates the bytes that a key takes on one replica (USAGE).").needs(Read, OfSubcommand),
    row(Strings, "mget key [key ...]", OnEachKey(strings::mget, Array),
        "Returns the values of several keys.").needs(Read, All),
    row(Strings, "mset key value [key value ...]", OnEachKey(strings::set, AllOk),
        "Stores several values atomically.").needs(Write, Pairs),
    row(Strings, "msetnx key value [key value ...]", OnKey(strings::msetnx),
        "Stores values if none of the keys exists.").needs(Write, Pairs),
    row(Transactions, "multi", Handler(transactions::multi),
        "Begins a transaction: commands are queued until EXEC.").needs(Read, NoKeys).never_queued(),
    row(Keys, "object subcommand [key]", OnKey(keys::object),
        "Returns a value's encoding: raw for a string and listpack for a collection (ENCODING).").needs(Read, OfSubcommand),
    row(Expiry, "persist key", ReadModifyWrite(expiry::persist),
        "Removes a key's expiry.").needs(Write, One),
    row(Expiry, "pexpire key milliseconds [NX|XX|GT|LT]", OnKey(expiry::expire),
        "Sets a key's TTL in milliseconds.").needs(Write, One),
    row(Expiry, "pexpireat key unix-milliseconds [NX|XX|GT|LT]", OnKey(expiry::expire),
        "Sets when a key expires, as a Unix time in milliseconds.").needs(Write, One),
    row(Expiry, "pexpiretime key", OnKey(expiry::ttl),
        "Returns when a key expires, as a Unix time in milliseconds.").needs(Read, One),
    row(HyperLogLogs, "pfadd key [element ...]", ReadModifyWrite(hyperloglogs::pfadd),
        "Adds elements to a HyperLogLog, and returns whether that has changed it.").needs(Write, One),
    row(HyperLogLogs, "pfcount key [key ...]", Across(hyperloglogs::pfcount),
        "Estimates how many different elements were added to any of the keys.").needs(Read, All),
    row(HyperLogLogs, "pfmerge destination [key ...]", Across(hyperloglogs::pfmerge),
        "Adds the elements of other HyperLogLogs to one.").needs(Write, All).returns(Always).announces(Event::Pfadd),
    row(Connection, "ping [message]", Handler(connection::ping),
        "Returns PONG, or the message.").in_scripts(InScripts::Keyless),
    row(Strings, "psetex key milliseconds value", OnKey(strings::setex),
        "Stores a value with a TTL in milliseconds.").needs(Write, One),
    row(PubSub, "psubscribe pattern [pattern ...]", Handler(pubsub::subscribe),
        "Subscribes to the channels that match patterns.").needs(Read, NoKeys).drains(),
    row(Expiry, "pttl key", OnKey(expiry::ttl),
        "Returns a key's TTL in milliseconds.").needs(Read, One),
    row(PubSub, "publish channel message", Handler(pubsub::publish),
        "Sends a message to the subscribers on all nodes, and returns how many got it.").needs(Write, NoKeys).in_scripts(InScripts::Keyless),
    row(PubSub, "pubsub subcommand [argument ...]", Handler(pubsub::pubsub),
        "Lists or counts the subscriptions of all nodes (CHANNELS, NUMSUB, NUMPAT, SHARDCHANNELS, SHARDNUMSUB).").needs(Read, NoKeys),
    row(PubSub, "punsubscribe [pattern ...]", Handler(pubsub::unsubscribe),
        "Ends the given pattern subscriptions, or all.").needs(Read, NoKeys).drains(),
    row(Connection, "quit", Handler(connection::quit),
        "Closes the connection.").never_queued(),
    row(Keys, "randomkey", Handler(keys::randomkey),
        "Returns a random key of the database.").needs(Read, Database),
    row(Connection, "readonly", Handler(connection::read_only),
        "Has no effect: every node serves reads and writes."),
    row(Connection, "readwrite", Handler(connection::read_only),
        "Has no effect: every node serves reads and writes."),
    row(Keys, "rename key new-key", Across(moves::rename),
        "Takes a key's value, then stores it under another key.").needs(Write, Two).returns(Always).announces(Event::RenameTo),
    row(Keys, "renamenx key new-key", Across(moves::rename),
        "Like RENAME, if the new key is missing.").needs(Write, Two).returns(Always).announces(Event::RenameTo),
    row(Connection, "reset", Handler(connection::reset),
        "Returns the connection to the state of a new one.").never_queued().drains(),
    row(Server, "role", Handler(replication::role),
        "Returns master, without replicas: every node takes writes for all keys.").needs(Read, NoKeys),
    row(Lists, "rpop key [count]", ReadModifyWrite(lists::pop),
        "Removes and returns the last elements.").needs(Write, One).returns(Always),
    row(Lists, "rpoplpush source destination", Across(lists::lmove),
        "Like LMOVE with RIGHT LEFT.").needs(Write, Two).returns(Always),
    row(Lists, "rpush key element [element ...]", ReadModifyWrite(lists::push),
        "Adds elements at the back.").needs(Write, One),
    row(Lists, "rpushx key element [element ...]", ReadModifyWrite(lists::push_if_present),
        "Like RPUSH, if the list exists.").needs(Write, One).announces(Event::Rpush),
    row(Sets, "sadd key member [member ...]", ReadModifyWrite(sets::sadd),
        "Adds members, and returns how many are new.").needs(Write, One),
    row(Keys, "scan cursor [MATCH pattern] [COUNT number] [TYPE type]", Handler(keys::scan),
        "Returns some keys, and the cursor for the next ones.").needs(Read, Database).in_scripts(InScripts::Lists),
    row(Sets, "scard key", Query(sets::scard),
        "Returns the number of members.").needs(Read, One),
    row(Scripts, "script subcommand [argument ...]", Handler(scripts::script),
        "Manages the scripts of the cluster (LOAD, EXISTS, FLUSH, KILL).").needs(Write, NoKeys).drains(),
    row(Sets, "sdiff key [key ...]", Across(sets::combine),
        "Returns the members of the first set that no other has.").needs(Read, All),
    row(Sets, "sdiffstore destination key [key ...]", Across(sets::store),
        "Stores the result of SDIFF.").needs(Write, All).returns(Always),
    row(Connection, "select database", Handler(connection::select),
        "Selects a database from 0 to 15.").in_scripts(InScripts::Selects),
    row(Server, "sentinel subcommand [name]", Handler(sentinel::sentinel),
        "Names the client's primary (GET-MASTER-ADDR-BY-NAME, MASTER, MASTERS), no REPLICAS, and the other nodes as SENTINELS. Not on a cluster port.").needs(Read, NoKeys),
    row(Strings, "set key value [NX|XX|IFEQ value|IFNE value] [GET] [KEEPTTL|EX|PX|EXAT|PXAT time]", OnKey(strings::set),
        "Stores a value, optionally with a condition and an expiry.").needs(Write, One).returns(IfAsked),
    row(Bitmaps, "setbit key offset bit", OnKey(bitmaps::setbit),
        "Sets or clears one bit, and returns what it was.").needs(Write, One).on_parts(),
    row(Strings, "setex key seconds value", OnKey(strings::setex),
        "Stores a value with a TTL in seconds.").needs(Write, One),
    row(Leases, "setlease key token value [EX|PX|EXAT|PXAT time [STALE milliseconds]]", Handler(leases::setlease),
        "Stores a value computed under a lease, unless the key has changed since.").needs(Write, One),
    row(Strings, "setnx key value", OnKey(strings::setnx),
        "Stores a value if the key is missing.").needs(Write, One),
    row(Strings, "setrange key offset value", OnKey(strings::setrange),
        "Overwrites a value from an offset on.").needs(Write, One).on_parts(),
    row(Sets, "sinter key [key ...]", Across(sets::combine),
        "Returns the members that all sets have.").needs(Read, All),
    row(Sets, "sintercard key-count key [key ...] [LIMIT number]", Across(sets::sintercard),
        "Counts the members that all sets have.").needs(Read, Counted),
    row(Sets, "sinterstore destination key [key ...]", Across(sets::store),
        "Stores the result of SINTER.").needs(Write, All).returns(Always),
    row(Sets, "sismember key member", Query(sets::sismember),
        "Returns whether the set has a member.").needs(Read, One),
    row(Server, "slowlog subcommand [count]", Handler(monitoring::slowlog),
        "Returns or resets the slow requests of the connected node (GET, LEN, RESET).").needs(Admin, NoKeys).drains(),
    row(Sets, "smembers key", Query(sets::smembers),
        "Returns all members.").needs(Read, One),
    row(Sets, "smismember key member [member ...]", Query(sets::smismember),
        "Like SISMEMBER, for several members.").needs(Read, One),
    row(Sets, "smove source destination member", Across(sets::smove),
        "Removes a member, then adds it to another set.").needs(Write, Two).returns(Always),
    row(Sets, "spop key [count]", ReadModifyWrite(sets::spop),
        "Removes and returns random members.").needs(Write, One).returns(Always),
    row(PubSub, "spublish channel message", Handler(pubsub::publish),
        "Like PUBLISH, for a sharded channel.").needs(Write, NoKeys).in_scripts(InScripts::Keyless),
    row(Sets, "srandmember key [count]", Query(sets::srandmember),
        "Returns random members. A negative count allows repeats.").needs(Read, One),
    row(Sets, "srem key member [member ...]", ReadModifyWrite(sets::srem),
        "Removes members, and returns how many existed.").needs(Write, One).in_scripts(InScripts::RemovesMembers),
    row(Sets, "sscan key cursor [MATCH pattern] [COUNT number]", Query(sets::sscan),
        "Returns the matching members, all at once unless the collection is large.").needs(Read, One),
    row(PubSub, "ssubscribe channel [channel ...]", Handler(pubsub::subscribe),
        "Subscribes to sharded channels: separate names, which no pattern matches.").needs(Read, NoKeys).drains(),
    row(Strings, "strlen key", OnKey(strings::strlen),
        "Returns a value's length in bytes.").needs(Read, One).on_parts(),
    row(PubSub, "subscribe channel [channel ...]", Handler(pubsub::subscribe),
        "Subscribes to channels.").needs(Read, NoKeys).drains(),
    row(Strings, "substr key start end", OnKey(strings::getrange),
        "Like GETRANGE.").needs(Read, One).on_parts(),
    row(Sets, "sunion key [key ...]", Across(sets::combine),
        "Returns the members that any of the sets has.").needs(Read, All),
    row(Sets, "sunionstore destination key [key ...]", Across(sets::store),
        "Stores the result of SUNION.").needs(Write, All).returns(Always),
    row(PubSub, "sunsubscribe [channel ...]", Handler(pubsub::unsubscribe),
        "Ends the given subscriptions to sharded channels, or all.").needs(Read, NoKeys).drains(),
    row(Server, "time", Handler(server::time),
        "Returns the node's time.").in_scripts(InScripts::Keyless),
    row(Keys, "touch key [key ...]", OnEachKey(keys::exists, Count),
        "Like EXISTS. Every read counts as a use for eviction.").needs(Read, All),
    row(Expiry, "ttl key", OnKey(expiry::ttl),
        "Returns a key's TTL in seconds.").needs(Read, One),
    row(Keys, "type key", OnKey(keys::type_of),
        "Returns a value's type: string, hash, list, set, zset or none.").needs(Read, One),
    row(Keys, "unlink key [key ...]", OnEachKey(keys::delete, Count),
        "Like DEL.").needs(Write, All).in_scripts(InScripts::Deletes),
    row(PubSub, "unsubscribe [channel ...]", Handler(pubsub::unsubscribe),
        "Ends the given subscriptions, or all.").needs(Read, NoKeys).drains(),
    row(Transactions, "unwatch", Handler(transactions::unwatch),
        "Drops the watch."),
    row(Server, "wait replicas timeout", Handler(replication::wait),
        "Returns at once how many owners beyond the first are known to have this connection's writes.").needs(Read, NoKeys).drains(),
    row(Transactions, "watch key [key ...]", Handler(transactions::watch),
        "Makes EXEC fail if a key changes.").needs(Read, All).never_queued(),
    row(SortedSets, "zadd key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]", ReadModifyWrite(sorted_sets::zadd),
        "Adds members or changes their scores.").needs(Write, One),
    row(SortedSets, "zcard key", Query(sorted_sets::zcard),
        "Returns the number of members.").needs(Read, One),
    row(SortedSets, "zcount key min max", Query(ranges::count),
        "Counts the members in a range of scores.").needs(Read, One),
    row(SortedSets, "zdiff key-count key [key ...] [WITHSCORES]", Across(combine::reply),
        "Returns the members of the first key that no other has.").needs(Read, Counted),
    row(SortedSets, "zdiffstore destination key-count key [key ...]", Across(combine::store),
        "Stores the result of ZDIFF.").needs(Write, OneAndCounted).returns(Always),
    row(SortedSets, "zincrby key number member", ReadModifyWrite(sorted_sets::zincrby),
        "Adds to a score. A missing member counts as 0.").needs(Write, One).announces(Event::Zincr),
    row(SortedSets, "zinter key-count key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]", Across(combine::reply),
        "Returns the members that all keys have.").needs(Read, Counted),
    row(SortedSets, "zintercard key-count key [key ...] [LIMIT number]", Across(combine::zintercard),
        "Counts the members that all keys have.").needs(Read, Counted),
    row(SortedSets, "zinterstore destination key-count key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]", Across(combine::store),
        "Stores the result of ZINTER.").needs(Write, OneAndCounted).returns(Always),
    row(SortedSets, "zlexcount key min max", Query(ranges::count),
        "Counts the members in a range of names, if all scores are equal.").needs(Read, One),
    row(SortedSets, "zmpop key-count key [key ...] MIN|MAX [COUNT number]", Across(sorted_sets::zmpop),
        "Pops members from the first sorted set that has any.").needs(Write, Counted).returns(Always),
    row(SortedSets, "zmscore key member [member ...]", Query(sorted_sets::zmscore),
        "Returns the scores of several members.").needs(Read, One),
    row(SortedSets, "zpopmax key [count]", ReadModifyWrite(sorted_sets::pop),
        "Removes and returns the members with the highest scores.").needs(Write, One).returns(Always),
    row(SortedSets, "zpopmin key [count]", ReadModifyWrite(sorted_sets::pop),
        "Removes and returns the members with the lowest scores.").needs(Write, One).returns(Always),
    row(SortedSets, "zrandmember key [count [WITHSCORES]]", Query(sorted_sets::zrandmember),
        "Returns random members. A negative count allows repeats.").needs(Read, One),
    row(SortedSets, "zrange key start end [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]", Query(ranges::range),
        "Returns a range of members by rank, score or name.").needs(Read, One),
    row(SortedSets, "zrangebylex key min max [LIMIT offset count]", Query(ranges::range),
        "Like ZRANGE with BYLEX.").needs(Read, One),
    row(SortedSets, "zrangebyscore key min max [WITHSCORES] [LIMIT offset count]", Query(ranges::range),
        "Like ZRANGE with BYSCORE.").needs(Read, One),
    row(SortedSets, "zrangestore destination key start end [BYSCORE|BYLEX] [REV] [LIMIT offset count]", Across(ranges::store),
        "Stores the result of ZRANGE.").needs(Write, Two).returns(Always),
    row(SortedSets, "zrank key member [WITHSCORE]", Query(sorted_sets::rank),
        "Returns a member's rank, from the lowest score.").needs(Read, One),
    row(SortedSets, "zrem key member [member ...]", ReadModifyWrite(sorted_sets::zrem),
        "Removes members, and returns how many existed.").needs(Write, One).in_scripts(InScripts::RemovesMembers),
    row(SortedSets, "zremrangebylex key min max", ReadModifyWrite(ranges::remove),
        "Removes the members in a range of names, if all scores are equal.").needs(Write, One),
    row(SortedSets, "zremrangebyrank key start end", ReadModifyWrite(ranges::remove),
        "Removes the members in a range of ranks.").needs(Write, One),
    row(SortedSets, "zremrangebyscore key min max", ReadModifyWrite(ranges::remove),
        "Removes the members in a range of scores.").needs(Write, One),
    row(SortedSets, "zrevrange key start end [WITHSCORES]", Query(ranges::range),
        "Like ZRANGE with REV.").needs(Read, One),
    row(SortedSets, "zrevrangebylex key max min [LIMIT offset count]", Query(ranges::range),
        "Like ZRANGE with BYLEX and REV.").needs(Read, One),
    row(SortedSets, "zrevrangebyscore key max min [WITHSCORES] [LIMIT offset count]", Query(ranges::range),
        "Like ZRANGE with BYSCORE and REV.").needs(Read, One),
    row(SortedSets, "zrevrank key member [WITHSCORE]", Query(sorted_sets::rank),
        "Returns a member's rank, from the highest score.").needs(Read, One),
    row(SortedSets, "zscan key cursor [MATCH pattern] [COUNT number] [NOSCORES]", Query(sorted_sets::zscan),
        "Returns the matching members and their scores, all at once unless the collection is large.").needs(Read, One),
    row(SortedSets, "zscore key member", Query(sorted_sets::zscore),
        "Returns a member's score.").needs(Read, One),
    row(SortedSets, "zunion key-count key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]", Across(combine::reply),
        "Returns the members that any of the keys has.").needs(Read, Counted),
    row(SortedSets, "zunionstore destination key-count key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]", Across(combine::store),
        "Stores the result of ZUNION.").needs(Write, OneAndCounted).returns(Always),
];

/// A hash table with linear probing: the positions in [`COMMANDS`], by the [`bucket`] of their names.
static POSITIONS: [u16; BUCKETS] = {
    let mut positions = [VACANT; BUCKETS];
    let mut position = 0;
    while position < COMMANDS.len() {
        let mut at = bucket(COMMANDS[position].name.as_bytes());
        while positions[at] != VACANT {
            at = (at + 1) % BUCKETS;
        }
        positions[at] = position as u16;
        position += 1;
    }
    positions
};

/// Most stay vacant, so that a search ends soon.
const BUCKETS: usize = 4 * REDIS_COMMANDS_MAX;
const VACANT: u16 = u16::MAX;

/// Hashes a name by its length and three of its letters, ignoring case.
#[inline]
const fn bucket(name: &[u8]) -> usize {
    let [first, second, .., last] = *name else {
        return 0;
    };
    let sample = u32::from_le_bytes([first, second, last, 0]) | 0x0020_2020;
    let mixed = (sample | (name.len() as u32) << 24).wrapping_mul(0x9e37_79b1);
    (mixed >> 20) as usize % BUCKETS
}

/// Looks up a command by name, ignoring case.
///
/// # Errors
///
/// If the command is unknown.
#[inline]
pub fn find(name: &[u8]) -> Result<&'static Command, Error> {
    let mut at = bucket(name);
    while let Some(command) = TABLE.commands.get(usize::from(POSITIONS[at])) {
        let known = command.name.as_bytes();
        let is_same = |(known, letter): (&u8, &u8)| *known == letter.to_ascii_lowercase();
        if known.len() == name.len() && known.iter().zip(name).all(is_same) {
            return Ok(command);
        }
        at = (at + 1) % BUCKETS;
    }
    Err(unknown(name))
}

/// The position in the table of a command that [`find`] returned.
#[inline]
pub fn position(command: &Command) -> usize {
    const { assert!(COMMANDS.len() <= REDIS_COMMANDS_MAX) };
    TABLE.commands.element_offset(command).unwrap_or(0)
}

/// The commands that are counted apart, supported or not.
pub fn command_names() -> impl Iterator<Item = (CommandIndex, &'static str)> {
    let supported = TABLE.commands.iter().map(|it| TABLE.counted(it));
    supported.chain(unsupported::all())
}

/// Each command's name and arguments, for tests that must leave none out.
pub fn command_syntaxes() -> impl Iterator<Item = &'static str> {
    COMMANDS.iter().map(|command| command.syntax)
}

#[cold]
fn unknown(name: &[u8]) -> Error {
    if let Some(advice) = monitoring::equivalent(name) {
        let name = name.escape_ascii();
        return Error::new(format!("unknown command '{name}': {advice}"));
    }
    let name = name[..name.len().min(64)].escape_ascii();
    Error::new(format!(
        "unknown command '{name}': see COMMAND LIST for those of this cache"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_sorted_and_listed_once() {
        assert!(COMMANDS.is_sorted_by(|one, next| one.name < next.name));
    }

    /// These name their events themselves, or through an action or another command.
    #[test]
    fn a_command_that_computes_a_write_has_a_key_event() {
        let computes =
            |it: &&Command| it.writes() && matches!(it.run, ReadModifyWrite(_) | Across(_));
        let unnamed = COMMANDS
            .iter()
            .filter(computes)
            .filter(|it| it.event.is_none());
        let names = Vec::from_iter(unnamed.map(|it| it.name));
        assert_eq!(names, ["lmove", "lmpop", "rpoplpush", "smove", "zmpop"]);
    }

    #[test]
    fn no_command_is_listed_as_unsupported() {
        for (_, name) in unsupported::all() {
            assert!(find(name.as_bytes()).is_err(), "{name}");
        }
    }

    #[test]
    fn a_name_in_the_bucket_of_a_command_is_not_taken_for_it() {
        assert_eq!(bucket(b"inxr"), bucket(b"incr"));
        assert!(find(b"inxr").is_err());
    }

    #[test]
    fn commands_are_found_in_either_case_and_others_are_named() {
        for command in COMMANDS {
            let name = command.name.to_uppercase();
            assert_eq!(find(name.as_bytes()).ok().unwrap().name, command.name);
        }
        for name in [&b"xadd"[..], b"", b"g", b"getgetgetgetgetgetget"] {
            let error = find(name).err().unwrap();
            let name = String::from_utf8_lossy(name);
            let begins = format!("unknown command '{name}'");
            assert!(format!("{error:?}").contains(&begins), "{error:?}");
        }
    }
}
