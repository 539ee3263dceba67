// A cache that all servers of a Next.js application share. Name it as `cacheHandler` in next.config.js,
// with `cacheMaxMemorySize: 0`.
const { serialize, deserialize } = require('node:v8');
const base = 'http://hypercache:8080/v1';
const url = (key) => `${base}/cache/${encodeURIComponent(`next:${key}`)}`;

module.exports = class CacheHandler {
  async get(key) {
    const found = await fetch(url(key), { headers: { accept: 'application/octet-stream' } });
    return found.ok ? deserialize(Buffer.from(await found.arrayBuffer())) : null;
  }

  async set(key, value, context) {
    const ofPage = value?.headers?.['x-next-cache-tags']?.split(',') ?? [];
    const tags = [...new Set([...(context?.tags ?? []), ...ofPage])];
    if (value === null || tags.length > 32) {
      await fetch(url(key), { method: 'DELETE' });
      return;
    }
    const headers = tags.length ? { 'x-cache-tags': tags.map(encodeURIComponent).join(',') } : {};
    const body = serialize({ value, lastModified: Date.now() });
    await fetch(url(key), { method: 'PUT', headers, body });
  }

  async revalidateTag(tags) {
    const body = JSON.stringify({ tags: [tags].flat() });
    const done = await fetch(`${base}/invalidate`, { method: 'POST', body });
    if (!done.ok) throw new Error(await done.text());
  }

  resetRequestCache() {}
};
