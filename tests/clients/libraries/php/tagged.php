<?php

// Stores entries under one tag of Laravel, as an instance of an application would: tagged.php FIRST LAST

require_once 'Illuminate/Cache/autoload.php';

use Illuminate\Cache\RedisStore;
use Illuminate\Cache\Repository;
use Illuminate\Cache\TaggedCache;
use Illuminate\Redis\RedisManager;

function pages(): TaggedCache
{
    [$host, $port] = explode(':', getenv('REDIS'));
    $redis = new RedisManager(null, 'phpredis', ['default' => ['host' => $host, 'port' => $port]]);

    return (new Repository(new RedisStore($redis, 'large')))->tags(['pages']);
}

if (get_included_files()[0] === __FILE__) {
    $pages = pages();
    foreach (range($argv[1], $argv[2]) as $number) {
        $pages->put("page $number", 'old', 86_400) || exit("page $number was not stored\n");
    }
}
