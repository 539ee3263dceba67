<?php

require_once 'Illuminate/Cache/autoload.php';

use Illuminate\Cache\MemcachedConnector;
use Illuminate\Cache\MemcachedStore;
use Illuminate\Cache\RateLimiter;
use Illuminate\Cache\RedisStore;
use Illuminate\Cache\Repository;
use Illuminate\Redis\RedisManager;
use PHPUnit\Framework\TestCase;

class LaravelTest extends TestCase
{
    /** The two stores of one application, each on two connections. */
    public static function stores(): array
    {
        $redis = function () {
            [$host, $port] = explode(':', getenv('REDIS'));
            $default = ['host' => $host, 'port' => $port, 'database' => 7];

            return new RedisStore(new RedisManager(null, 'phpredis', ['default' => $default]), 'laravel');
        };
        $memcached = function () {
            [$host, $port] = explode(':', getenv('MEMCACHED'));

            return new MemcachedStore((new MemcachedConnector)->connect([['host' => $host, 'port' => $port, 'weight' => 1]]), 'laravel');
        };

        return [
            'redis' => [new Repository($redis()), new Repository($redis())],
            'memcached' => [new Repository($memcached()), new Repository($memcached())],
        ];
    }

    /** @dataProvider stores */
    public function testWhatOneWritesTheOtherReads(Repository $one, Repository $other)
    {
        $this->assertSame(['a' => 1], $one->remember('computed', 60, fn () => ['a' => 1]));
        $this->assertSame(['a' => 1], $other->remember('computed', 60, fn () => 'again'));
        $this->assertTrue($one->add('added', 'first', 60));
        $this->assertFalse($other->add('added', 'second', 60));
        $one->putMany(['x' => 1, 'y' => 'text'], 60);
        $this->assertEquals(['x' => 1, 'y' => 'text', 'none' => null], $other->many(['x', 'y', 'none']));
        $this->assertEquals(5, $other->increment('x', 4));
        $this->assertEquals(4, $one->decrement('x'));
        $one->forever('kept', true);
        $this->assertTrue($other->pull('kept'));
        $this->assertNull($one->get('kept'));
        foreach (['computed', 'added', 'x', 'y'] as $key) {
            $this->assertTrue($one->forget($key));
        }
    }

    /** @dataProvider stores */
    public function testALockHasOneOwner(Repository $one, Repository $other)
    {
        $lock = $one->lock('lock', 60);
        $this->assertTrue($lock->get());
        $this->assertFalse($other->lock('lock', 60)->get());
        $this->assertTrue($other->restoreLock('lock', $lock->owner())->release());
        $this->assertFalse($lock->release());
        $this->assertSame('done', $other->lock('lock', 60)->get(fn () => 'done'));
    }

    public function testTagsWorkByMemcached()
    {
        [$one, $other] = self::stores()['memcached'];
        $one->tags(['people'])->put('ada', 1, 60);
        $this->assertSame(1, $other->tags(['people'])->get('ada'));
        $other->tags(['people'])->flush();
        $this->assertNull($one->tags(['people'])->get('ada'));
    }

    /** @dataProvider stores */
    public function testARateLimitHoldsForBoth(Repository $one, Repository $other)
    {
        $done = 0;
        foreach (range(1, 6) as $turn) {
            (new RateLimiter($turn % 2 ? $one : $other))->attempt('user', 3, function () use (&$done) { $done++; }, 60);
        }
        $this->assertSame(3, $done);
        (new RateLimiter($one))->clear('user');
    }
}
