<?php

// Uses the newest Laravel as instances of an application would.

require_once 'Illuminate/Cache/autoload.php';
require_once 'Illuminate/Redis/autoload.php';

use Illuminate\Cache\RateLimiter;
use Illuminate\Cache\RedisStore;
use Illuminate\Cache\Repository;
use Illuminate\Redis\RedisManager;

function cache(): Repository
{
    [$host, $port] = explode(':', getenv('REDIS'));

    return new Repository(new RedisStore(new RedisManager(null, 'phpredis', ['default' => ['host' => $host, 'port' => $port]]), 'newest:'));
}

function check(string $what, $expected, $actual): void
{
    $expected === $actual || throw new Exception("$what: ".json_encode($actual));
    echo "ok $what\n";
}

function startWriter(int $number): int
{
    if ($child = pcntl_fork()) {
        return $child;
    }
    $parent = posix_getppid();
    $pages = cache()->tags(['pages']);
    for ($count = 0; posix_getppid() === $parent; $count++) {
        $pages->put("writer $number ".$count % 100, 'new', 600) || exit(1);
    }
    exit;
}

$writers = array_map(startWriter(...), range(1, 3));
$cache = cache();
$redis = $cache->getStore()->connection();
$pages = $cache->tags(['pages']);
$names = array_map(fn ($number) => "page $number", range(1, 1500));
$indexed = fn () => count(preg_grep('/:page /', $redis->zrange('newest:tag:pages:entries', 0, -1)));
array_walk($names, fn ($name) => $pages->put($name, 'old', 600));
check('entries are stored', ['old', 1500], [$pages->get('page 1500'), $indexed()]);
check('a flush succeeds beside writers', [true, null], [$pages->flush(), $redis->client()->getLastError()]);
check('it leaves no entry', [[], 0], [array_filter($pages->many($names)), $indexed()]);
foreach ($writers as $writer) {
    check('a writer had no error', 0, pcntl_waitpid($writer, $status, WNOHANG));
    posix_kill($writer, SIGKILL);
}

check('add stores once', [true, false], [$cache->add('once', 1, 600), cache()->add('once', 2, 600)]);
$lock = $cache->lock('job', 600);
check('a lock has one holder', [true, false, true], [$lock->get(), cache()->lock('job', 600)->get(), $lock->release()]);
$attempt = fn () => (new RateLimiter(cache()))->attempt('login', 3, fn () => true, 600);
check('the rate limiter counts', [true, true, true, false], array_map($attempt, range(1, 4)));

$enter = function () use (&$enter): int {
    return cache()->getStore()->connection()->funnel('reports')->limit(3)->block(0)->then(fn () => 1 + $enter(), fn () => 0);
};
check('a funnel admits its limit', [3, 3], [$enter(), $enter()]);
