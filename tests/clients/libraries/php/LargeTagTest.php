<?php

require_once __DIR__.'/tagged.php';

use Illuminate\Cache\RedisTaggedCache;
use PHPUnit\Framework\TestCase;

/** A tag of Laravel whose set is above the value limit. It needs HYPERCACHE_COLLECTION_LIMIT, and a volatile- policy. */
class LargeTagTest extends TestCase
{
    private const ENTRIES = 200_000;
    private const WRITERS = 10;

    /** More than five nodes of 128 MiB hold in three copies. */
    private const OTHER_MEGABYTES = 250;

    public function testAFlushLeavesNoEntry()
    {
        $pages = pages();
        [$redis, $tag] = [$pages->getStore()->connection(), $pages->getTags()->getNamespace()];
        $share = self::ENTRIES / self::WRITERS;
        $script = escapeshellarg(__DIR__.'/tagged.php');
        $start = fn ($first) => popen(sprintf('php %s %d %d 2>&1', $script, $first, $first + $share - 1), 'r');
        foreach (array_map($start, range(0, self::ENTRIES - 1, $share)) as $writer) {
            $this->assertSame(['', 0], [stream_get_contents($writer), pclose($writer)]);
        }
        $prefix = 'large:'.$pages->taggedItemKey('page ');
        $keys = array_map(fn ($number) => $prefix.$number, range(0, self::ENTRIES - 1));
        $stored = fn () => array_sum(array_map(fn ($some) => $redis->exists(...$some), array_chunk($keys, 1000)));

        // The cache turns over. Clients read some pages meanwhile, but nobody reads the tag's set.
        $popular = array_map(fn ($number) => "page $number", range(self::ENTRIES - 200, self::ENTRIES - 1));
        foreach (range(1, self::OTHER_MEGABYTES) as $megabyte) {
            $pages->remember($popular[$megabyte % count($popular)], 86_400, fn () => 'old');
            $redis->pipeline(function ($pipeline) use ($megabyte) {
                foreach (range(1, 50) as $number) {
                    $pipeline->setex("other:$megabyte:$number", 86_400, str_repeat('v', 20_000));
                }
            });
        }
        foreach ($popular as $key) {
            $pages->remember($key, 86_400, fn () => 'old');
        }
        $this->assertSame(self::ENTRIES, $redis->scard("large:$tag:".RedisTaggedCache::REFERENCE_KEY_STANDARD));
        $this->assertContains('old', $pages->many($popular));
        fwrite(STDERR, $stored()." entries are stored before the flush\n");

        $this->assertTrue(pages()->flush());
        $this->assertSame(array_fill_keys($popular, null), $pages->many($popular));
        // Laravel also forgets the tag's ID, which would hide entries that the flush has missed.
        $this->assertSame(0, $stored());
    }
}
