<?php

require_once 'GuzzleHttp/autoload.php';
require_once 'Illuminate/Http/autoload.php';
require_once 'Symfony/Component/HttpClient/autoload.php';

use Illuminate\Http\Client\Factory;
use Illuminate\Support\Facades\Http;
use PHPUnit\Framework\TestCase;

/** The recipes for tags in examples/frameworks. */
class RecipesTest extends TestCase
{
    private static function load(string $file): void
    {
        $text = file_get_contents(__DIR__."/../../../examples/frameworks/$file");
        $node = getenv('API');
        eval(str_replace(['<?php', 'http://hypercache:8080'], ['', "http://$node"], $text));
    }

    private function check(callable $remember, callable $flush): void
    {
        $computed = 0;
        $read = function () use ($remember, &$computed) {
            return $remember(['user:42', 'café, 東京'], 'profile/42', function () use (&$computed) { return ['n' => ++$computed]; });
        };
        $this->assertSame([['n' => 1], ['n' => 1]], [$read(), $read()]);
        $flush(['other']);
        $this->assertSame(['n' => 1], $read());
        $flush(['none', 'user:42']);
        $this->assertSame([['n' => 2], ['n' => 2]], [$read(), $read()]);
        $flush(['café, 東京']);
        $this->assertSame(['n' => 3], $read());
    }

    public function testLaravel()
    {
        Http::swap(new Factory);
        self::load('laravel/tags.php');
        $this->check(fn ($tags, $key, $make) => remember_tagged($tags, "laravel/$key", 60, $make), 'flush_tags');
    }

    public function testSymfony()
    {
        self::load('symfony/TaggedCache.php');
        $cache = new TaggedCache;
        $this->check(fn ($tags, $key, $make) => $cache->get("symfony/$key", $tags, 60, $make), [$cache, 'invalidateTags']);
    }
}
