<?php

require_once 'Symfony/Component/Cache/autoload.php';

use PHPUnit\Framework\TestCase;
use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;

/** Symfony's redis_tag_aware. It insists that INFO reports a volatile- policy. */
class TagsTest extends TestCase
{
    public function testATagInvalidatesOnlyItsItems()
    {
        $connect = fn () => new RedisTagAwareAdapter(RedisTagAwareAdapter::createConnection('redis://'.getenv('REDIS')), 'shop');
        [$one, $other] = [$connect(), $connect()];
        $keys = array_map(fn ($number) => "page$number", range(0, 199));
        foreach ($keys as $number => $key) {
            $this->assertTrue($one->save($one->getItem($key)->set($number)->tag(['all', $number % 2 ? 'odd' : 'even'])));
        }
        $hits = fn () => array_values(array_filter(array_map(fn ($item) => $item->get(), [...$one->getItems($keys)]), 'is_int'));
        $this->assertSame(range(0, 199), $hits());
        $this->assertTrue($other->invalidateTags(['odd', 'unused']));
        $this->assertSame(range(0, 198, 2), $hits());
        $this->assertTrue($other->deleteItem('page0'));
        $this->assertTrue($other->invalidateTags(['all']));
        $this->assertSame([], $hits());
    }
}
