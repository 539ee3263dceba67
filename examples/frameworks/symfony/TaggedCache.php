<?php

// Tags on the server, with leases against stampedes. Use it instead of $cache->get(...) with $item->tag($tags).

use Symfony\Component\HttpClient\HttpClient;
use Symfony\Contracts\HttpClient\HttpClientInterface;

final class TaggedCache
{
    private HttpClientInterface $http;

    public function __construct(string $node = 'http://hypercache:8080')
    {
        $this->http = HttpClient::createForBaseUri("$node/v1/");
    }

    public function get(string $key, array $tags, int $seconds, callable $make): mixed
    {
        $path = 'cache/'.rawurlencode($key);
        $found = $this->http->request('GET', $path, [
            'query' => ['lease' => '30s', 'wait' => '2s'],
            'headers' => ['Accept' => 'application/octet-stream'],
        ]);
        $lease = $found->getHeaders(false)['x-cache-lease'][0] ?? null;
        if ($found->getStatusCode() === 200 && !$lease) {
            return unserialize($found->getContent());
        }
        $value = $make();
        if ($lease) {
            $this->http->request('PUT', $path, [
                'query' => ['ttl' => "{$seconds}s"],
                'headers' => ['X-Cache-Tags' => implode(',', array_map('rawurlencode', $tags)), 'X-Cache-Lease' => $lease],
                'body' => serialize($value),
            ])->getStatusCode();
        }
        return $value;
    }

    public function invalidateTags(array $tags): void
    {
        $this->http->request('POST', 'invalidate', ['json' => ['tags' => $tags]])->getContent();
    }
}
