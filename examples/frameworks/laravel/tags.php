<?php

// Tags on the server, with leases against stampedes. Use remember_tagged() instead of Cache::tags($tags)->remember(...).

use Illuminate\Support\Facades\Http;

const HYPERCACHE = 'http://hypercache:8080/v1';

function remember_tagged(array $tags, string $key, int $seconds, Closure $make): mixed
{
    $url = HYPERCACHE.'/cache/'.rawurlencode($key);
    $found = Http::accept('application/octet-stream')->get($url, ['lease' => '30s', 'wait' => '2s']);
    $lease = $found->header('X-Cache-Lease');
    if ($found->ok() && ! $lease) {
        return unserialize($found->body());
    }
    $value = $make();
    if ($lease) {
        Http::withHeaders(['X-Cache-Tags' => implode(',', array_map('rawurlencode', $tags)), 'X-Cache-Lease' => $lease])
            ->withBody(serialize($value), 'application/octet-stream')
            ->put("$url?ttl={$seconds}s");
    }
    return $value;
}

// Instead of Cache::tags($tags)->flush(). With 'soft' => true the old values are served until there are new ones.
function flush_tags(array $tags): void
{
    Http::post(HYPERCACHE.'/invalidate', ['tags' => $tags])->throw();
}
