"""A plugin of pytest: which of redis-py's own tests are run, because they concern a cache."""

import pytest

# Of the tests of single commands, those that begin so. The others are about streams, blocking pops, and how a server is set up.
COMMANDS = """append decr delete exists expire get_and_set getdel getex getitem getrange getset incr keys mget mset pexpire ping
    psetex pttl randomkey scan set_ setex setnx setrange strlen substr time ttl unlink copy rename type
    bitcount bitfield bitop bitpos get_set_bit pfadd pfcount pfmerge
    hdel hexists hget hincrby hkeys hlen hmget hmset hrandfield hscan hset hstrlen hvals
    lindex linsert lists llen lmove lmpop lpop lpos lpush lrange lrem lset ltrim rpop rpush
    sadd scard sdiff sinter sismember smembers smismember smove spop srandmember srem sscan sunion z""".split()

# Of these and of all others, with the reason.
LEFT_OUT = {
    "test_eval_crossslot": "it expects slots",
    "test_exec_error_in_pipeline_redacts_credentials": "it makes users by ACL SETUSER",
    "test_lists_with_byte_keys": "it uses LCS",
    "test_lists_with_memoryview_keys": "it uses LCS",
    "test_mset_on_cluster_multiple_slots": "it expects slots",
    "test_watch_exec_no_unwatch": "it looks by MONITOR at what is sent",
    "test_watch_reset_unwatch": "it looks by MONITOR at what is sent",
    "test_zrangestore_empty_destination": "a key cannot be empty",
}


def pytest_collection_modifyitems(config, items):
    if gone := LEFT_OUT.keys() - {item.originalname for item in items}:
        raise pytest.UsageError(f"there are no such tests any more: {gone}")
    begins = tuple(f"test_{command}" for command in COMMANDS)

    def is_chosen(item):
        is_one = item.path.name != "test_commands.py" or item.name.startswith(begins)
        return is_one and item.originalname not in LEFT_OUT

    config.hook.pytest_deselected(items=[item for item in items if not is_chosen(item)])
    items[:] = filter(is_chosen, items)
