<?php

// Drives phpredis as a worker, or with new connections for each request. drivers.py describes the arguments and the commands.

[, $name, , $host, $port] = $argv;
if ($name === 'phpredis') {
    ini_set('redis.clusters.cache_slots', '0');
}
$connect = fn (): RedisCluster => new RedisCluster(null, ["$host:$port"]);
$client = $connect();
echo "connected\n";
while ($line = fgets(STDIN)) {
    $words = explode(' ', trim($line));
    try {
        if ($name === 'phpredis-requests') {
            unset($client);
            $client = $connect();
        }
        $values = match (array_shift($words)) {
            'get' => $client->get($words[0]),
            // It has no pipelines in cluster mode.
            'pipeline' => array_map($client->incr(...), $words),
            'scan' => $client->keys('*'),
        };
        echo $values === false ? '! false' : implode(' ', (array) $values), "\n";
    } catch (Exception $error) {
        echo '! ', $error->getMessage(), "\n";
    }
}
