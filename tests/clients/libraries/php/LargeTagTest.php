<?php

require_once __DIR__.'/tagged.php';

use Illuminate\Cache\RedisTaggedCache;
use PHPUnit\Framework\TestCase;

/** A tag of Laravel whose set is above the value limit. It needs HYPERCACHE_COLLECTION_LIMIT, and a volatile- policy. */
class LargeTagTest extends TestCase
{
    private const ENTRIES = 200_000;
    private const WRITERS = 10;

    /** More than six nodes of 128 MiB hold in three copies. */
    private const OTHER_MEGABYTES = 300;

    private function storeHalf(int $from): void
    {
        [$script, $share] = [escapeshellarg(__DIR__.'/tagged.php'), self::ENTRIES / 2 / self::WRITERS];
        $start = fn ($first) => popen(sprintf('php %s %d %d 2>&1', $script, $first, $first + $share - 1), 'r');
        foreach (array_map($start, range($from, $from + self::ENTRIES / 2 - 1, $share)) as $writer) {
            $this->assertSame(['', 0], [stream_get_contents($writer), pclose($writer)]);
        }
    }

    public function testAFlushLeavesNoEntry()
    {
        $pages = pages();
        [$redis, $tag] = [$pages->getStore()->connection(), $pages->getTags()->getNamespace()];
        $this->storeHalf(0);
        // The cache turns over, and nobody uses the tag meanwhile.
        foreach (range(1, self::OTHER_MEGABYTES) as $megabyte) {
            $redis->pipeline(function ($pipeline) use ($megabyte) {
                foreach (range(1, 50) as $number) {
                    $pipeline->setex("other:$megabyte:$number", 86_400, str_repeat('v', 20_000));
                }
            });
        }
        $this->storeHalf(self::ENTRIES / 2);
        $this->assertSame(self::ENTRIES, $redis->scard("large:$tag:".RedisTaggedCache::REFERENCE_KEY_STANDARD));

        $prefix = 'large:'.$pages->taggedItemKey('page ');
        $keys = array_map(fn ($number) => $prefix.$number, range(0, self::ENTRIES - 1));
        $stored = fn () => array_sum(array_map(fn ($some) => $redis->exists(...$some), array_chunk($keys, 1000)));
        $sample = array_map(fn ($number) => "page $number", range(0, self::ENTRIES - 1, 100));
        $this->assertGreaterThan(self::ENTRIES / 10, $stored());
        $this->assertContains('old', $pages->many($sample));

        $this->assertTrue(pages()->flush());
        $this->assertNotContains('old', $pages->many($sample));
        // Laravel also forgets the tag's ID, which would hide entries that the flush has missed.
        $this->assertSame(0, $stored());
    }
}
