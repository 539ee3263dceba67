<?php

require_once 'Illuminate/Cache/autoload.php';
require_once 'Symfony/Component/Lock/autoload.php';

use Illuminate\Cache\RedisStore;
use Illuminate\Cache\Repository;
use Illuminate\Redis\RedisManager;
use PHPUnit\Framework\TestCase;
use Symfony\Component\Lock\LockFactory;
use Symfony\Component\Lock\Store\StoreFactory;

/** PHP's sessions, tags, limiters and locks, each used as several instances of an application would. */
class LibrariesTest extends TestCase
{
    private static function laravel(): RedisManager
    {
        [$host, $port] = explode(':', getenv('REDIS'));

        return new RedisManager(null, 'phpredis', ['default' => ['host' => $host, 'port' => $port]]);
    }

    public static function sessionSettings(): array
    {
        $redis = ['session.save_handler=redis', 'session.save_path="tcp://'.getenv('REDIS').'"'];
        $memcached = ['session.save_handler=memcached', 'session.save_path="'.getenv('MEMCACHED').'"'];

        return [
            'phpredis' => [$redis],
            'phpredis with locking' => [[...$redis, 'redis.session.locking_enabled=1']],
            'php-memcached' => [$memcached],
            'php-memcached in text mode' => [[...$memcached, 'memcached.sess_binary_protocol=0']],
        ];
    }

    /** @dataProvider sessionSettings */
    public function testASessionCountsEveryRequest(array $settings)
    {
        $options = implode(' ', array_map(fn ($setting) => '-d '.escapeshellarg($setting), $settings));
        exec("php $options ".escapeshellarg(__DIR__.'/session.php').' 500 2>&1', $output);
        $this->assertSame(['500, then 0'], $output);
    }

    public function testLaravelFlushesATag()
    {
        [$one, $other] = array_map(fn () => new Repository(new RedisStore(self::laravel(), 'tags')), [0, 1]);
        foreach (range(1, 100) as $number) {
            $one->tags(['people', 'artists'])->put("person $number", $number, 600);
        }
        $one->tags(['places'])->forever('home', 1);
        $this->assertEquals(7, $other->tags(['people', 'artists'])->get('person 7'));
        $stored = 'tags:'.$one->tags(['people', 'artists'])->taggedItemKey('person 7');
        $this->assertSame(1, self::laravel()->exists($stored));
        $other->tags(['artists'])->flush();
        $this->assertNull($one->tags(['people', 'artists'])->get('person 7'));
        $this->assertSame(0, self::laravel()->exists($stored));
        $this->assertEquals(1, $one->tags(['places'])->get('home'));
    }

    /** WordPress's Redis plugin flushes a group with a script that declares no key, and ignores its errors. */
    public function testAScriptFlushesAGroup()
    {
        $scripts = [
            "local next = 0
            repeat
                local found = redis.call('SCAN', next, 'MATCH', 'wp:posts:*')
                for _, name in ipairs(found[2]) do redis.call('DEL', name) end
                next = tonumber(found[1])
            until next == 0",
            "for _, name in ipairs(redis.call('KEYS', 'wp:posts:*')) do redis.call('DEL', name) end",
        ];
        [$one, $other] = array_map(fn () => self::laravel()->client(), [0, 1]);
        $posts = array_map(fn ($number) => "wp:posts:$number", range(1, 300));
        foreach ($scripts as $script) {
            $one->mset(array_fill_keys([...$posts, 'wp:users:1'], 'old'));
            $other->eval("redis.replicate_commands() $script");
            $this->assertNull($other->getLastError());
            $this->assertSame([0, 1], [$one->exists($posts), $one->exists('wp:users:1')]);
        }
    }

    public function testLaravelThrottles()
    {
        $attempt = fn () => self::laravel()->throttle('throttle')->allow(3)->every(600)->block(0)->then(fn () => true, fn () => false);
        $this->assertSame([true, true, true, false, false], array_map($attempt, range(1, 5)));
    }

    public function testALockOfSymfonyHasOneWriterOrManyReaders()
    {
        $create = fn () => (new LockFactory(StoreFactory::createStore('redis://'.getenv('REDIS'))))->createLock('symfony');
        [$one, $other, $third] = array_map($create, [0, 1, 2]);
        $this->assertTrue($one->acquire());
        $this->assertFalse($other->acquire());
        $this->assertFalse($other->acquireRead());
        $one->refresh();
        $one->release();
        $this->assertTrue($other->acquireRead());
        $this->assertTrue($third->acquireRead());
        $this->assertFalse($one->acquire());
        $other->release();
        $third->release();
        $this->assertTrue($one->acquire());
    }
}
