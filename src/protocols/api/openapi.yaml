openapi: 3.1.0
info:
  title: hypercache client API
  version: "1"
  description: >-
    An in-memory cache over HTTP/1.1. Values are opaque bytes. Errors have a JSON body, except for HEAD.
    Undocumented paths return 404 and undocumented methods 405 with Allow, but HEAD works wherever GET does. An
    unsupported HTTP version (505), transfer coding (501) or expectation (417) closes the connection. Undocumented
    query parameters are ignored, but return 400 if they look like a TTL, a filter or a condition. Like PUT, all single-key and batch operations
    accept the X-Cache-Consistency header, and all single-key writes accept If-Match and If-None-Match. A GET
    returns 304 if If-None-Match matches the current version. Entity tags are versions; they identify the raw value,
    not its JSON envelope. A draining node serves writes at QUORUM or above, and closes the connection. Until a
    node is ready, it answers 429 to a request with "X-Cache-Starting: 429", and does nothing else. Raw
    values have "Cache-Control: no-cache"; other JSON that a GET returns, stale values and leases have no-store.
servers:
  - { url: "http://localhost:8080", description: a node on this machine }
  - url: https://{host}:{port}
    description: a node or load balancer with TLS
    variables:
      host: { default: localhost }
      port: { default: "443" }
tags:
  - { name: cache, description: One key. }
  - { name: batch, description: Many keys at once. }
  - { name: namespace, description: "The same operations within a namespace, an isolated set of keys." }
  - { name: transfer, description: "All keys and whole items, for backups and migrations." }
  - { name: cluster, description: "Key listing and ownership." }
  - { name: meta, description: "The node, the caller and this document." }
# Callers that were generated from this document compile against its names: operations, tags, schemas,
# parameters. None of them changes, and no operation gets its first query or header parameter, which
# would give its function in Go another signature. Names may be added. What such an operation takes all the same stands
# in x-parameters, which generators pass over.
#
# Any one of them; none where a node's policy lets anonymous callers in.
security: [ { bearerAuth: [] }, { identityToken: [] }, { password: [] }, { certificate: [] } ]
paths:
  /healthz:
    get:
      operationId: getHealthz
      tags: [ meta ]
      x-scope: none
      security: []
      summary: Liveness check; needs no credentials.
      responses:
        "200": { description: alive, content: { text/plain: { schema: { type: string, const: ok } } } }
        "503": { description: a core is hung, content: { text/plain: { schema: { type: string } } } }
  /v1/openapi.yaml:
    get:
      operationId: getOpenAPISpec
      tags: [ meta ]
      x-scope: none
      security: []
      summary: This document.
      responses:
        "200": { description: this document, content: { application/yaml: { schema: { type: string } } } }
  /v1/cache/{key}:
    get:
      operationId: getCacheItem
      tags: [ cache ]
      x-scope: read
      summary: Returns the raw value with its stored type, or its JSON envelope.
      description: >-
        The parameter `as` chooses the form. Without it, an Accept of only application/json gives the envelope.
        An Accept that also has other types gives the raw value if it rates
        the stored type at least as high as application/json, and otherwise the envelope. The schema for application/json is that of the envelope;
        a raw value has whatever type and content were stored.
      parameters: [ { $ref: "#/components/parameters/PathKey" } ]
      x-parameters: &getParameters
        - { $ref: "#/components/parameters/QueryLease" }
        - { $ref: "#/components/parameters/QueryWait" }
        - { $ref: "#/components/parameters/QueryRefresh" }
        - { $ref: "#/components/parameters/QueryAs" }
      responses: &getCacheItem
        "200":
          description: the value
          headers: { ETag: { $ref: "#/components/headers/Tag" }, X-Cache-Version: { $ref: "#/components/headers/Version" } }
          content:
            application/octet-stream: { schema: { type: string, format: binary } }
            application/json: { schema: { $ref: "#/components/schemas/ItemEnvelope" } }
        "304": { description: the value has not changed }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "404": { $ref: "#/components/responses/NotFound" }
        "409": { $ref: "#/components/responses/WrongType" }
        "414": { $ref: "#/components/responses/TargetTooLong" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "503": { $ref: "#/components/responses/Unavailable" }
    put:
      operationId: putCacheItem
      tags: [ cache ]
      x-scope: write
      summary: Stores the body under the key.
      parameters:
        - { $ref: "#/components/parameters/PathKey" }
        - { $ref: "#/components/parameters/Consistency" }
        - { $ref: "#/components/parameters/IfMatch" }
        - { $ref: "#/components/parameters/IfNoneMatch" }
        - { $ref: "#/components/parameters/Tags" }
        - { $ref: "#/components/parameters/Lease" }
        - { $ref: "#/components/parameters/QueryTTL" }
        - { $ref: "#/components/parameters/QueryStale" }
        - { $ref: "#/components/parameters/QueryKeep" }
      requestBody: &putCacheItemBody
        description: The value, of any type, stored as is. Reads return its Content-Type and Content-Encoding.
        content:
          application/octet-stream: { schema: { type: string, format: binary } }
          application/json: { schema: {} }
          text/plain: { schema: { type: string } }
      responses:
        "200":
          description: OK
          headers: { ETag: { $ref: "#/components/headers/Tag" }, X-Cache-Version: { $ref: "#/components/headers/Version" } }
          content: { application/json: { schema: { $ref: "#/components/schemas/PutResponse" } } }
          links:
            value: { operationId: getCacheItem, parameters: { key: "$response.body#/key" } }
            metadata: { operationId: headCacheItem, parameters: { key: "$response.body#/key" } }
            owners: { operationId: getKeyOwners, parameters: { key: "$response.body#/key" } }
            deletion: { operationId: deleteCacheItem, parameters: { key: "$response.body#/key" } }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "408": { $ref: "#/components/responses/TooSlow" }
        "412": { $ref: "#/components/responses/PreconditionFailed" }
        "413": { $ref: "#/components/responses/TooLarge" }
        "414": { $ref: "#/components/responses/TargetTooLong" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "500": { $ref: "#/components/responses/MaybeApplied" }
        "501": { $ref: "#/components/responses/Conditional" }
        "503": { $ref: "#/components/responses/Unavailable" }
    head:
      operationId: headCacheItem
      tags: [ cache ]
      x-scope: read
      summary: Returns the item's metadata in headers.
      parameters: [ { $ref: "#/components/parameters/PathKey" } ]
      responses: &headCacheItem
        "200":
          description: the item exists
          headers:
            ETag: { $ref: "#/components/headers/Tag" }
            X-Cache-Version: { $ref: "#/components/headers/Version" }
            X-Cache-Origin: { required: true, schema: { type: string }, description: "ID of the writing node; hashed if that node has left." }
            X-Cache-Last-Updated: { required: true, schema: { type: string, format: date-time } }
            X-Cache-Ttl-Ms: { schema: { type: integer } }
            X-Cache-Expires-At: { schema: { type: string, format: date-time } }
            X-Cache-Owners: { required: true, schema: { type: string } }
            X-Cache-Node: { required: true, schema: { type: string } }
        "400": { description: malformed }
        "401": { $ref: "#/components/responses/UnauthorizedHead" }
        "403": { description: the caller lacks the scope }
        "404": { description: no such key }
        "414": { description: the request target is too long }
        "431": { description: the request head is too large }
        "503": { $ref: "#/components/responses/UnavailableHead" }
    delete:
      operationId: deleteCacheItem
      tags: [ cache ]
      x-scope: write
      summary: Deletes the key. Succeeds on a missing key unless If-Match is set.
      parameters: [ { $ref: "#/components/parameters/PathKey" } ]
      responses: &deleteCacheItem
        "200":
          description: OK
          content: { application/json: { schema: { $ref: "#/components/schemas/DeleteResponse" } } }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "412": { $ref: "#/components/responses/PreconditionFailed" }
        "414": { $ref: "#/components/responses/TargetTooLong" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "500": { $ref: "#/components/responses/MaybeApplied" }
        "501": { $ref: "#/components/responses/Conditional" }
        "503": { $ref: "#/components/responses/Unavailable" }
    patch:
      operationId: touchCacheItem
      tags: [ cache ]
      x-scope: write
      summary: Sets a new TTL; ttl=0 removes the expiry.
      parameters:
        - { $ref: "#/components/parameters/PathKey" }
        - name: ttl
          in: query
          required: true
          description: As for PUT.
          schema:
            type: string
            pattern: '^(0|([0-9]{1,4}(\.[0-9]{1,9})?d)?([0-9]{1,6}(\.[0-9]{1,9})?h)?([0-9]{1,7}(\.[0-9]{1,9})?m)?([0-9]{1,9}(\.[0-9]{1,9})?(s|ms|us|µs|ns))?)$'
            examples: [ 10m ]
      responses: &touchCacheItem
        "200":
          description: OK
          headers: { ETag: { $ref: "#/components/headers/Tag" }, X-Cache-Version: { $ref: "#/components/headers/Version" } }
          content: { application/json: { schema: { $ref: "#/components/schemas/TouchResponse" } } }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "404": { $ref: "#/components/responses/NotFound" }
        "412": { $ref: "#/components/responses/PreconditionFailed" }
        "414": { $ref: "#/components/responses/TargetTooLong" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "500": { $ref: "#/components/responses/MaybeApplied" }
        "501": { $ref: "#/components/responses/Conditional" }
        "503": { $ref: "#/components/responses/Unavailable" }
  /v1/cache/{key}/add:
    post:
      operationId: addToCacheItem
      tags: [ cache ]
      x-scope: write
      summary: Atomically adds to the integer stored under the key.
      parameters:
        - { $ref: "#/components/parameters/PathKey" }
        - { name: by, in: query, description: Amount to add; negative to subtract., schema: { type: integer, format: int64, default: 1 } }
        - { name: initial, in: query, description: Value to store if the key is missing; defaults to `by`., schema: { type: integer, format: int64 } }
        - { name: min, in: query, description: Rejects results below this., schema: { type: integer, format: int64 } }
        - { name: max, in: query, description: Rejects results above this., schema: { type: integer, format: int64 } }
        - { $ref: "#/components/parameters/QueryTTL" }
      responses: &addToCacheItem
        "200":
          description: OK
          headers: { ETag: { $ref: "#/components/headers/Tag" }, X-Cache-Version: { $ref: "#/components/headers/Version" } }
          content: { application/json: { schema: { $ref: "#/components/schemas/NumberResponse" } } }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "409": { $ref: "#/components/responses/NotANumber" }
        "412": { $ref: "#/components/responses/PreconditionFailed" }
        "414": { $ref: "#/components/responses/TargetTooLong" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "500": { $ref: "#/components/responses/MaybeApplied" }
        "501": { $ref: "#/components/responses/Conditional" }
        "503": { $ref: "#/components/responses/Unavailable" }
  /v1/cache/{key}/append:
    post:
      operationId: appendToCacheItem
      tags: [ cache ]
      x-scope: write
      summary: Appends the body to the value, creating the key if it is missing.
      parameters: [ { $ref: "#/components/parameters/PathKey" } ]
      requestBody: &appendToCacheItemBody
        description: The bytes to add, in the value's Content-Encoding. A new value takes that of the request.
        content:
          application/octet-stream: { schema: { type: string, format: binary } }
      responses: &appendToCacheItem
        "200":
          description: OK
          headers: { ETag: { $ref: "#/components/headers/Tag" }, X-Cache-Version: { $ref: "#/components/headers/Version" } }
          content: { application/json: { schema: { $ref: "#/components/schemas/LengthResponse" } } }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "408": { $ref: "#/components/responses/TooSlow" }
        "409": { $ref: "#/components/responses/WrongType" }
        "412": { $ref: "#/components/responses/PreconditionFailed" }
        "413": { $ref: "#/components/responses/TooLarge" }
        "414": { $ref: "#/components/responses/TargetTooLong" }
        "415": { $ref: "#/components/responses/OtherEncoding" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "500": { $ref: "#/components/responses/MaybeApplied" }
        "501": { $ref: "#/components/responses/Conditional" }
        "503": { $ref: "#/components/responses/Unavailable" }
  /v1/cache/{key}/prepend:
    post:
      operationId: prependToCacheItem
      tags: [ cache ]
      x-scope: write
      summary: Prepends the body to the value, creating the key if missing.
      parameters: [ { $ref: "#/components/parameters/PathKey" } ]
      requestBody: &prependToCacheItemBody
        description: The bytes to add, in the value's Content-Encoding. A new value takes that of the request.
        content:
          application/octet-stream: { schema: { type: string, format: binary } }
      responses: &prependToCacheItem
        "200":
          description: OK
          headers: { ETag: { $ref: "#/components/headers/Tag" }, X-Cache-Version: { $ref: "#/components/headers/Version" } }
          content: { application/json: { schema: { $ref: "#/components/schemas/LengthResponse" } } }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "408": { $ref: "#/components/responses/TooSlow" }
        "409": { $ref: "#/components/responses/WrongType" }
        "412": { $ref: "#/components/responses/PreconditionFailed" }
        "413": { $ref: "#/components/responses/TooLarge" }
        "414": { $ref: "#/components/responses/TargetTooLong" }
        "415": { $ref: "#/components/responses/OtherEncoding" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "500": { $ref: "#/components/responses/MaybeApplied" }
        "501": { $ref: "#/components/responses/Conditional" }
        "503": { $ref: "#/components/responses/Unavailable" }
  /v1/cache/keys:
    get:
      operationId: listCacheKeys
      tags: [ cluster ]
      x-scope: read
      summary: Lists keys by prefix or pattern, sorted and paged.
      parameters:
        - name: q
          in: query
          description: A prefix, or a Go path.Match pattern if it contains *, ? or [. At most 1024 bytes.
          schema:
            type: string
            pattern: '^([^*?\[]*|([^\[\\]|\\[\s\S]|\[(\^((\\[\s\S]|[^\\\]-])(-(\\[\s\S]|[^\\\]-]))?)+|(\\[\s\S]|[^\\\]^-])(-(\\[\s\S]|[^\\\]-]))?((\\[\s\S]|[^\\\]-])(-(\\[\s\S]|[^\\\]-]))?)*)\])*)$'
        - { name: cursor, in: query, schema: { type: integer, minimum: 0, default: 0 } }
        - { name: limit, in: query, schema: { type: integer, minimum: 1, default: 100 }, description: Clamped to 500. }
        - { name: max, in: query, schema: { type: integer, minimum: 1, default: 10000 }, description: Clamped to 50000. }
      responses: &listCacheKeys
        "200":
          description: OK
          content: { application/json: { schema: { $ref: "#/components/schemas/ListKeysResponse" } } }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "414": { $ref: "#/components/responses/TargetTooLong" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "503": { $ref: "#/components/responses/Unavailable" }
  /v1/cache/batch/get:
    post:
      operationId: batchGet
      tags: [ batch ]
      x-scope: read
      summary: Reads multiple keys.
      requestBody: &batchGetBody
        required: true
        content: { application/json: { schema: { $ref: "#/components/schemas/BatchGetRequest" } } }
      responses: &batchGet
        "200":
          description: OK
          content: { application/json: { schema: { $ref: "#/components/schemas/BatchGetResponse" } } }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "408": { $ref: "#/components/responses/TooSlow" }
        "413": { $ref: "#/components/responses/TooLarge" }
        "415": { $ref: "#/components/responses/EncodedJson" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "503": { $ref: "#/components/responses/Unavailable" }
  /v1/cache/batch/put:
    post:
      operationId: batchPut
      tags: [ batch ]
      x-scope: write
      summary: Stores multiple values.
      requestBody: &batchPutBody
        required: true
        content: { application/json: { schema: { $ref: "#/components/schemas/BatchPutRequest" } } }
      responses: &batchPut
        "200":
          description: OK
          content: { application/json: { schema: { $ref: "#/components/schemas/BatchPutResponse" } } }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "408": { $ref: "#/components/responses/TooSlow" }
        "412": { $ref: "#/components/responses/PreconditionFailed" }
        "413": { $ref: "#/components/responses/TooLarge" }
        "415": { $ref: "#/components/responses/EncodedJson" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "500": { $ref: "#/components/responses/MaybeApplied" }
        "501": { $ref: "#/components/responses/Conditional" }
        "503": { $ref: "#/components/responses/Unavailable" }
  /v1/cache/batch/delete:
    post:
      operationId: batchDelete
      tags: [ batch ]
      x-scope: write
      summary: Deletes multiple keys.
      requestBody: &batchDeleteBody
        required: true
        content: { application/json: { schema: { $ref: "#/components/schemas/BatchDeleteRequest" } } }
      responses: &batchDelete
        "200":
          description: OK
          content: { application/json: { schema: { $ref: "#/components/schemas/BatchDeleteResponse" } } }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "408": { $ref: "#/components/responses/TooSlow" }
        "413": { $ref: "#/components/responses/TooLarge" }
        "415": { $ref: "#/components/responses/EncodedJson" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "500": { $ref: "#/components/responses/MaybeApplied" }
        "501": { $ref: "#/components/responses/Conditional" }
        "503": { $ref: "#/components/responses/Unavailable" }
  /v1/invalidate:
    post:
      operationId: invalidate
      tags: [ batch ]
      x-scope: write
      summary: Immediately removes all values matching a tag, prefix or namespace, or marks them stale.
      requestBody:
        required: true
        content: { application/json: { schema: { $ref: "#/components/schemas/InvalidateRequest" } } }
      responses:
        "200":
          description: OK
          content: { application/json: { schema: { $ref: "#/components/schemas/InvalidateResponse" } } }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "408": { $ref: "#/components/responses/TooSlow" }
        "409":
          description: The cluster cannot track any more names in this namespace; nothing was invalidated.
          content: { application/json: { schema: { $ref: "#/components/schemas/ErrorResponse" } } }
        "413": { $ref: "#/components/responses/TooLarge" }
        "415": { $ref: "#/components/responses/EncodedJson" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "501": { $ref: "#/components/responses/Conditional" }
        "503": { $ref: "#/components/responses/Unavailable" }
  /v1/scan:
    get:
      operationId: scanKeys
      tags: [ transfer ]
      x-scope: read
      summary: The keys of some of the 4096 partitions. A scan to the end returns every key that exists throughout it.
      parameters:
        - { name: cursor, in: query, description: "The first partition, or the `next_cursor` of the last page.", schema: { type: integer, minimum: 0, default: 0 } }
        - { name: partitions, in: query, description: "How many partitions to scan. With slot placement, a page that has enough keys ends sooner.", schema: { type: integer, minimum: 1, default: 16 } }
        - { name: match, in: query, description: A pattern as in Redis. At most 1024 bytes., schema: { type: string, default: "*" } }
        - { name: namespace, in: query, description: All namespaces if absent., schema: { type: string, pattern: "^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$" } }
        - { name: X-Cache-Consistency, in: header, description: "With ONE, a scan without a quorum lists what the nodes that answer have. Any other value, or none, needs a quorum.", schema: { type: string } }
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [ keys, next_cursor ]
                properties:
                  keys:
                    type: array
                    items:
                      type: object
                      required: [ namespace ]
                      properties:
                        namespace: { type: string }
                        key: { type: string }
                        key_base64: { type: string, description: In place of a key that is not UTF-8. }
                  next_cursor: { type: [ integer, "null" ], description: "Null after the last partition. With slot placement it may be a place within a partition: a number from 4096 on, in no order." }
                  missing_partitions: { type: integer, description: Only without a quorum. How many of the partitions have no owner that answered. }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "503": { $ref: "#/components/responses/Unavailable" }
        "413": { $ref: "#/components/responses/TooLarge" }
  /v1/export:
    post:
      operationId: exportItems
      tags: [ transfer ]
      x-scope: read
      summary: Reads whole items. Missing keys are left out; any other failure fails the request.
      parameters: [ { $ref: "#/components/parameters/Consistency" } ]
      requestBody: &records
        required: true
        description: The sender's time and records, as docs/reference/backup-format.md defines them.
        content: { application/octet-stream: { schema: { type: string, format: binary } } }
      responses:
        "200":
          description: The node's time and the records of the keys that exist.
          content: { application/octet-stream: { schema: { type: string, format: binary } } }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "408": { $ref: "#/components/responses/TooSlow" }
        "413": { $ref: "#/components/responses/TooLarge" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "503": { $ref: "#/components/responses/Unavailable" }
  /v1/import:
    post:
      operationId: importItems
      tags: [ transfer ]
      x-scope: write
      summary: Stores whole items. A record that fails does not fail the others.
      parameters:
        - { $ref: "#/components/parameters/Consistency" }
        - { name: overwrite, in: query, description: Whether to replace keys that exist., schema: { type: boolean, default: false } }
        - { name: head, in: query, description: "The first bytes of the body in unpadded base64url, so that one value can fill the body limit.", schema: { type: string } }
      requestBody: *records
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [ stored, existing, failed ]
                properties:
                  stored: { type: integer }
                  existing: { type: array, items: { type: integer }, description: The indexes of the records whose keys exist. }
                  failed:
                    type: array
                    items:
                      type: object
                      required: [ index, status, error, code ]
                      properties:
                        index: { type: integer }
                        status: { type: integer, description: "What a PUT would answer, but always 503 if the record may have been stored. Retry on 503." }
                        error: { type: string }
                        code: { type: string }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "408": { $ref: "#/components/responses/TooSlow" }
        "413": { $ref: "#/components/responses/TooLarge" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "501": { $ref: "#/components/responses/Conditional" }
        "503": { $ref: "#/components/responses/Unavailable" }
  /v1/ns/{namespace}/cache/{key}:
    get:
      operationId: getNamespaceItem
      tags: [ namespace ]
      x-scope: read
      summary: getCacheItem within a namespace.
      parameters: [ { $ref: "#/components/parameters/PathNamespace" }, { $ref: "#/components/parameters/PathKey" } ]
      x-parameters: *getParameters
      responses: *getCacheItem
    put:
      operationId: putNamespaceItem
      tags: [ namespace ]
      x-scope: write
      summary: putCacheItem within a namespace.
      parameters:
        - { $ref: "#/components/parameters/PathNamespace" }
        - { $ref: "#/components/parameters/PathKey" }
        - { $ref: "#/components/parameters/Consistency" }
        - { $ref: "#/components/parameters/IfMatch" }
        - { $ref: "#/components/parameters/IfNoneMatch" }
        - { $ref: "#/components/parameters/Tags" }
        - { $ref: "#/components/parameters/Lease" }
        - { $ref: "#/components/parameters/QueryTTL" }
        - { $ref: "#/components/parameters/QueryStale" }
        - { $ref: "#/components/parameters/QueryKeep" }
      requestBody: *putCacheItemBody
      responses:
        "200":
          description: OK
          headers: { ETag: { $ref: "#/components/headers/Tag" }, X-Cache-Version: { $ref: "#/components/headers/Version" } }
          content: { application/json: { schema: { $ref: "#/components/schemas/PutResponse" } } }
          links:
            value: { operationId: getNamespaceItem, parameters: { namespace: "$request.path.namespace", key: "$response.body#/key" } }
            metadata: { operationId: headNamespaceItem, parameters: { namespace: "$request.path.namespace", key: "$response.body#/key" } }
            deletion: { operationId: deleteNamespaceItem, parameters: { namespace: "$request.path.namespace", key: "$response.body#/key" } }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "408": { $ref: "#/components/responses/TooSlow" }
        "412": { $ref: "#/components/responses/PreconditionFailed" }
        "413": { $ref: "#/components/responses/TooLarge" }
        "414": { $ref: "#/components/responses/TargetTooLong" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "501": { $ref: "#/components/responses/Conditional" }
        "503": { $ref: "#/components/responses/Unavailable" }
    head:
      operationId: headNamespaceItem
      tags: [ namespace ]
      x-scope: read
      summary: headCacheItem within a namespace.
      parameters: [ { $ref: "#/components/parameters/PathNamespace" }, { $ref: "#/components/parameters/PathKey" } ]
      responses: *headCacheItem
    delete:
      operationId: deleteNamespaceItem
      tags: [ namespace ]
      x-scope: write
      summary: deleteCacheItem within a namespace.
      parameters: [ { $ref: "#/components/parameters/PathNamespace" }, { $ref: "#/components/parameters/PathKey" } ]
      responses: *deleteCacheItem
    patch:
      operationId: touchNamespaceItem
      tags: [ namespace ]
      x-scope: write
      summary: touchCacheItem within a namespace.
      parameters:
        - { $ref: "#/components/parameters/PathNamespace" }
        - { $ref: "#/components/parameters/PathKey" }
        - name: ttl
          in: query
          required: true
          description: As for PUT.
          schema:
            type: string
            pattern: '^(0|([0-9]{1,4}(\.[0-9]{1,9})?d)?([0-9]{1,6}(\.[0-9]{1,9})?h)?([0-9]{1,7}(\.[0-9]{1,9})?m)?([0-9]{1,9}(\.[0-9]{1,9})?(s|ms|us|µs|ns))?)$'
            examples: [ 10m ]
      responses: *touchCacheItem
  /v1/ns/{namespace}/cache/{key}/add:
    post:
      operationId: addToNamespaceItem
      tags: [ namespace ]
      x-scope: write
      summary: addToCacheItem within a namespace.
      parameters:
        - { $ref: "#/components/parameters/PathNamespace" }
        - { $ref: "#/components/parameters/PathKey" }
        - { name: by, in: query, description: Amount to add; negative to subtract., schema: { type: integer, format: int64, default: 1 } }
        - { name: initial, in: query, description: Value to store if the key is missing; defaults to `by`., schema: { type: integer, format: int64 } }
        - { name: min, in: query, description: Rejects results below this., schema: { type: integer, format: int64 } }
        - { name: max, in: query, description: Rejects results above this., schema: { type: integer, format: int64 } }
        - { $ref: "#/components/parameters/QueryTTL" }
      responses: *addToCacheItem
  /v1/ns/{namespace}/cache/{key}/append:
    post:
      operationId: appendToNamespaceItem
      tags: [ namespace ]
      x-scope: write
      summary: appendToCacheItem within a namespace.
      parameters: [ { $ref: "#/components/parameters/PathNamespace" }, { $ref: "#/components/parameters/PathKey" } ]
      requestBody: *appendToCacheItemBody
      responses: *appendToCacheItem
  /v1/ns/{namespace}/cache/{key}/prepend:
    post:
      operationId: prependToNamespaceItem
      tags: [ namespace ]
      x-scope: write
      summary: prependToCacheItem within a namespace.
      parameters: [ { $ref: "#/components/parameters/PathNamespace" }, { $ref: "#/components/parameters/PathKey" } ]
      requestBody: *prependToCacheItemBody
      responses: *prependToCacheItem
  /v1/ns/{namespace}/cache/keys:
    get:
      operationId: listNamespaceKeys
      tags: [ namespace ]
      x-scope: read
      summary: listCacheKeys within a namespace.
      parameters:
        - { $ref: "#/components/parameters/PathNamespace" }
        - name: q
          in: query
          description: A prefix, or a Go path.Match pattern if it contains *, ? or [. At most 1024 bytes.
          schema:
            type: string
            pattern: '^([^*?\[]*|([^\[\\]|\\[\s\S]|\[(\^((\\[\s\S]|[^\\\]-])(-(\\[\s\S]|[^\\\]-]))?)+|(\\[\s\S]|[^\\\]^-])(-(\\[\s\S]|[^\\\]-]))?((\\[\s\S]|[^\\\]-])(-(\\[\s\S]|[^\\\]-]))?)*)\])*)$'
        - { name: cursor, in: query, schema: { type: integer, minimum: 0, default: 0 } }
        - { name: limit, in: query, schema: { type: integer, minimum: 1, default: 100 }, description: Clamped to 500. }
        - { name: max, in: query, schema: { type: integer, minimum: 1, default: 10000 }, description: Clamped to 50000. }
      responses: *listCacheKeys
  /v1/ns/{namespace}/cache/batch/get:
    post:
      operationId: batchGetInNamespace
      tags: [ namespace ]
      x-scope: read
      summary: batchGet within a namespace.
      parameters: [ { $ref: "#/components/parameters/PathNamespace" } ]
      requestBody: *batchGetBody
      responses: *batchGet
  /v1/ns/{namespace}/cache/batch/put:
    post:
      operationId: batchPutInNamespace
      tags: [ namespace ]
      x-scope: write
      summary: batchPut within a namespace.
      parameters: [ { $ref: "#/components/parameters/PathNamespace" } ]
      requestBody: *batchPutBody
      responses: *batchPut
  /v1/ns/{namespace}/cache/batch/delete:
    post:
      operationId: batchDeleteInNamespace
      tags: [ namespace ]
      x-scope: write
      summary: batchDelete within a namespace.
      parameters: [ { $ref: "#/components/parameters/PathNamespace" } ]
      requestBody: *batchDeleteBody
      responses: *batchDelete
  /v1/owners/{key}:
    get:
      operationId: getKeyOwners
      tags: [ cluster ]
      x-scope: read
      summary: Lists a key's owners, primary first.
      parameters: [ { $ref: "#/components/parameters/PathKey" } ]
      responses:
        "200":
          description: OK
          content: { application/json: { schema: { $ref: "#/components/schemas/OwnersResponse" } } }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "414": { $ref: "#/components/responses/TargetTooLong" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "503": { $ref: "#/components/responses/Unavailable" }
  /v1/me:
    get:
      operationId: getIdentity
      tags: [ meta ]
      x-scope: read
      summary: Caller identity.
      responses:
        "200":
          description: OK
          content: { application/json: { schema: { $ref: "#/components/schemas/IdentityResponse" } } }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "503": { $ref: "#/components/responses/Unavailable" }
  /v1/me/can:
    get:
      operationId: canPerform
      tags: [ meta ]
      x-scope: read
      summary: Checks if the caller has a capability.
      parameters:
        - { name: capability, in: query, required: true, schema: { type: string, enum: [ cache.read, cache.write, cache.admin ] } }
      responses:
        "200":
          description: OK
          content: { application/json: { schema: { $ref: "#/components/schemas/CanResponse" } } }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "414": { $ref: "#/components/responses/TargetTooLong" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "503": { $ref: "#/components/responses/Unavailable" }
  /cluster/members:
    get:
      operationId: getClusterMembers
      tags: [ cluster ]
      x-scope: read
      summary: Lists cluster members and their client addresses.
      responses:
        "200":
          description: OK
          content: { application/json: { schema: { $ref: "#/components/schemas/Members" } } }
        "400": { $ref: "#/components/responses/BadRequest" }
        "401": { $ref: "#/components/responses/Unauthorized" }
        "403": { $ref: "#/components/responses/Forbidden" }
        "431": { $ref: "#/components/responses/HeadTooLarge" }
        "503": { $ref: "#/components/responses/Unavailable" }
components:
  securitySchemes:
    bearerAuth: { type: http, scheme: bearer, description: A token in the node's policy. }
    identityToken: { type: http, scheme: bearer, bearerFormat: JWT, description: A token from the node's trusted OIDC issuer. }
    password: { type: http, scheme: basic, description: "A user in the node's policy. Requires TLS unless the policy waives it." }
    certificate: { type: mutualTLS, description: A client certificate whose common name is in the node's policy. }
  headers:
    Tag: { schema: { type: string }, description: The quoted version; omitted for envelopes. }
    Version: { schema: { type: integer, format: int64, minimum: 1 }, description: "The value's position in the cluster's write order; a fencing token for conditional writes. Envelope responses carry it in the body instead." }
    Challenge: { required: true, schema: { type: string }, description: How to authenticate. }
    RetryAfter: { schema: { type: integer, minimum: 1 }, description: In seconds. }
  parameters:
    PathNamespace:
      name: namespace
      in: path
      required: true
      description: >-
        Letters, digits, ".", "_" and "-". Redis database n is namespace n, and 0 is the default namespace. In other
        namespaces, the maximum key length is 1022 bytes minus the length of the name.
      schema: { type: string, pattern: '^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$' }
    PathKey:
      name: key
      in: path
      required: true
      description: >-
        1 to 1024 bytes after percent-decoding. A slash may be sent as it is or as %2F. It must be %2F where the path would
        otherwise be that of another operation: in batch/get, batch/put and batch/delete, and before a last segment add,
        append or prepend. The key `keys` must be written %6Beys.
      schema: { type: string, minLength: 1, maxLength: 1024 }
    QueryTTL:
      name: ttl
      in: query
      description: >-
        Time to live; omit or use 0 for no expiry. Accepts any Go duration, and d for days, up to 292 years; the pattern covers only
        the usual form.
      schema:
        type: string
        pattern: '^(0|([0-9]{1,4}(\.[0-9]{1,9})?d)?([0-9]{1,6}(\.[0-9]{1,9})?h)?([0-9]{1,7}(\.[0-9]{1,9})?m)?([0-9]{1,9}(\.[0-9]{1,9})?(s|ms|us|µs|ns))?)$'
        examples: [ 300ms, 1h30m ]
    QueryStale:
      name: stale
      in: query
      description: >-
        How long to serve the value after its ttl, with Age and X-Cache-Stale, while one client recomputes it.
        Requires ttl.
      schema:
        type: string
        pattern: '^(0|([0-9]{1,4}(\.[0-9]{1,9})?d)?([0-9]{1,6}(\.[0-9]{1,9})?h)?([0-9]{1,7}(\.[0-9]{1,9})?m)?([0-9]{1,9}(\.[0-9]{1,9})?(s|ms|us|µs|ns))?)$'
        examples: [ 1m ]
    QueryLease:
      name: lease
      in: query
      description: >-
        Lease duration, up to 1m. If there is no fresh value, one caller gets an X-Cache-Lease token, computes the
        value and sends the token with its PUT. Others get Retry-After or the stale value. Also requires the write
        scope.
      schema: { type: string, examples: [ 10s ] }
    QueryWait:
      name: wait
      in: query
      description: How long to wait for the lease holder's value, up to 30s. Requires lease.
      schema: { type: string, examples: [ 2s ] }
    QueryRefresh:
      name: refresh
      in: query
      description: Fraction of the ttl after which one caller gets the lease even if the value is fresh. Requires lease.
      schema: { type: number, exclusiveMinimum: 0, exclusiveMaximum: 1, examples: [ 0.8 ] }
    QueryAs:
      name: as
      in: query
      description: Asks for the raw value or for its JSON envelope, whatever Accept says.
      schema: { type: string, enum: [ value, envelope ] }
    Lease:
      name: X-Cache-Lease
      in: header
      description: Write only if the key is unchanged since a GET with lease returned this token.
      schema: { type: string, pattern: '^46(1[2-9]|2[0-9]|3[0-7])[0-9]{15}$' }
    QueryKeep:
      name: keep
      in: query
      description: >-
        Protects the value from eviction. The write needs a quorum at any level, and gets 503 if the owners have no
        room for further such values.
      schema: { type: boolean, default: false }
    IfMatch:
      name: If-Match
      in: header
      description: Write only if the key exists (*) or has this version (in quotes, also as a compressing proxy has rewritten it).
      schema: { type: string, pattern: '^(\*|"[1-9][0-9]{0,14}"|"[1-8][0-9]{15}")$' }
    Tags:
      name: X-Cache-Tags
      in: header
      description: Up to 32 tags of 1 to 256 bytes each, which may be percent-encoded; fewer beside a long Content-Type. Invalidating any of them invalidates the item.
      schema: { type: string, pattern: '^[^, \t]([^,]*[^, \t])?([ \t]*,[ \t]*[^, \t]([^,]*[^, \t])?){0,9}$', examples: [ "user:42, page" ] }
    IfNoneMatch:
      name: If-None-Match
      in: header
      description: Write only if the key is missing.
      schema: { type: string, enum: [ "*" ] }
    Consistency:
      name: X-Cache-Consistency
      in: header
      description: >-
        How many owners must respond; defaults to the node's setting. A LINEARIZABLE read never returns data older
        than an earlier read or write. Writes treat LINEARIZABLE as QUORUM.
      schema: { type: string, enum: [ ONE, QUORUM, ALL, LINEARIZABLE ] }
  responses:
    BadRequest: { description: malformed, content: { application/json: { schema: { $ref: "#/components/schemas/ErrorResponse" } } } }
    Unauthorized:
      description: Missing or invalid credentials, or a password sent without TLS.
      headers: { WWW-Authenticate: { $ref: "#/components/headers/Challenge" } }
      content: { application/json: { schema: { $ref: "#/components/schemas/ErrorResponse" } } }
    UnauthorizedHead:
      description: credentials are missing or wrong
      headers: { WWW-Authenticate: { $ref: "#/components/headers/Challenge" } }
    Forbidden: { description: "The caller lacks the scope, or a page of another site may have sent the request.", content: { application/json: { schema: { $ref: "#/components/schemas/ErrorResponse" } } } }
    NotFound: { description: no such key, content: { application/json: { schema: { $ref: "#/components/schemas/ErrorResponse" } } } }
    TooSlow: { description: the request did not arrive in time, content: { application/json: { schema: { $ref: "#/components/schemas/ErrorResponse" } } } }
    TooLarge: { description: exceeds a node limit, content: { application/json: { schema: { $ref: "#/components/schemas/ErrorResponse" } } } }
    TargetTooLong: { description: the request target is too long, content: { application/json: { schema: { $ref: "#/components/schemas/ErrorResponse" } } } }
    HeadTooLarge: { description: the request head is too large, content: { application/json: { schema: { $ref: "#/components/schemas/ErrorResponse" } } } }
    PreconditionFailed: { description: "The condition was not met; details contains the key's current version. Nothing was changed.", content: { application/json: { schema: { $ref: "#/components/schemas/ErrorResponse" } } } }
    NotANumber: { description: "The value is not an integer, or the result would be out of bounds; nothing was changed.", content: { application/json: { schema: { $ref: "#/components/schemas/ErrorResponse" } } } }
    WrongType: { description: "The key holds a hash, list, set or sorted set, which only Redis commands can use.", content: { application/json: { schema: { $ref: "#/components/schemas/ErrorResponse" } } } }
    Conditional: { description: "This write does not support the condition (such as If-Unmodified-Since); nothing was changed.", content: { application/json: { schema: { $ref: "#/components/schemas/ErrorResponse" } } } }
    OtherEncoding: { description: "The body's Content-Encoding differs from that of the stored value, or is a coding other than gzip and zstd; nothing was changed.", content: { application/json: { schema: { $ref: "#/components/schemas/ErrorResponse" } } } }
    EncodedJson: { description: "The body has a Content-Encoding, and the node takes only plain JSON; nothing was changed.", content: { application/json: { schema: { $ref: "#/components/schemas/ErrorResponse" } } } }
    MaybeApplied:
      description: The write may have been applied, or may yet be.
      headers: { Retry-After: { $ref: "#/components/headers/RetryAfter" } }
      content: { application/json: { schema: { $ref: "#/components/schemas/ErrorResponse" } } }
    Unavailable:
      description: >-
        Too few owners responded, credentials cannot be verified right now, or the node is busy or is joining the
        cluster. Nothing was applied, so retry. A 503 without this body comes from a proxy, and promises nothing.
      headers: { Retry-After: { $ref: "#/components/headers/RetryAfter" } }
      content: { application/json: { schema: { $ref: "#/components/schemas/ErrorResponse" } } }
    UnavailableHead:
      description: as for GET
      headers: { Retry-After: { $ref: "#/components/headers/RetryAfter" } }
  schemas:
    State: { type: string, enum: [ alive, suspect, dead ] }
    ErrorResponse:
      type: object
      additionalProperties: false
      required: [ error, code ]
      properties:
        error: { type: string }
        # No node sends DRAINING. Generated callers refer to it.
        code: { type: string, enum: [ BAD_REQUEST, UNAUTHORIZED, FORBIDDEN, NOT_FOUND, METHOD_NOT_ALLOWED, TOO_LARGE, DRAINING, INTERNAL, NOT_IMPLEMENTED, PRECONDITION_FAILED, CONFLICT ] }
        details: { description: "Only with status 412: an object whose `version` is that of the key's value, or null." }
        reached: { type: integer, minimum: 0, description: "If too few owners answered: how many did." }
        needed: { type: integer, minimum: 0, description: "If too few owners answered: how many the request needs." }
        outcome: { type: string, enum: [ none, unknown ], description: "Outcome of a failed write: none (not applied) or unknown (possibly applied)." }
    PutResponse:
      type: object
      additionalProperties: false
      required: [ key, stored, bytes, node, owners ]
      properties:
        key: { type: string }
        stored: { type: boolean, description: Always true. }
        bytes: { type: integer, format: int32, minimum: 0 }
        node: { type: string }
        owners: { type: array, items: { type: string } }
        ttl_ms: { type: integer, format: int64, minimum: 0 }
    DeleteResponse:
      type: object
      additionalProperties: false
      required: [ key, deleted, node, owners ]
      properties:
        key: { type: string }
        deleted: { type: boolean, description: Always true. }
        node: { type: string }
        owners: { type: array, items: { type: string } }
    TouchResponse:
      type: object
      additionalProperties: false
      required: [ key, touched, node, owners ]
      properties:
        key: { type: string }
        touched: { type: boolean, description: Always true. }
        ttl_ms: { type: integer, format: int64, minimum: 0 }
        node: { type: string }
        owners: { type: array, items: { type: string } }
    NumberResponse:
      type: object
      additionalProperties: false
      required: [ key, value, version, node, owners ]
      properties:
        key: { type: string }
        value: { type: integer, format: int64 }
        version: { type: integer, format: int64, minimum: 1, maximum: 9007199254740991 }
        node: { type: string }
        owners: { type: array, items: { type: string } }
    LengthResponse:
      type: object
      additionalProperties: false
      required: [ key, bytes, version, node, owners ]
      properties:
        key: { type: string }
        bytes: { type: integer, format: int32, minimum: 0, description: Length of the whole value. }
        version: { type: integer, format: int64, minimum: 1, maximum: 9007199254740991 }
        node: { type: string }
        owners: { type: array, items: { type: string } }
    ItemEnvelope:
      type: object
      additionalProperties: false
      required: [ key, value, value_encoding, version, node, owners ]
      properties:
        key: { type: string }
        value: { type: string, contentEncoding: base64 }
        value_encoding: { type: string, enum: [ base64 ] }
        version: { type: integer, format: int64, minimum: 1, maximum: 9007199254740991 }
        node: { type: string }
        owners: { type: array, items: { type: string } }
        ttl_ms: { type: integer, format: int64, minimum: 0 }
        expires_at: { type: string, format: date-time }
        origin: { type: string }
        last_updated: { type: string, format: date-time }
    BatchGetResult:
      type: object
      additionalProperties: false
      required: [ key, found ]
      properties:
        key: { type: string }
        found: { type: boolean }
        value: { type: string, contentEncoding: base64 }
        value_encoding: { type: string, enum: [ base64 ] }
        ttl_ms: { type: integer, format: int64, minimum: 0 }
        expires_at: { type: string, format: date-time }
        version: { type: integer, format: int64, minimum: 1, maximum: 9007199254740991 }
        origin: { type: string }
        last_updated: { type: string, format: date-time }
        owners: { type: array, items: { type: string } }
        error: { type: string }
        code: { type: string, enum: [ BAD_REQUEST, TOO_LARGE, INTERNAL ] }
    BatchPutResult:
      type: object
      additionalProperties: false
      required: [ key, stored ]
      properties:
        key: { type: string }
        stored: { type: boolean }
        bytes: { type: integer, format: int32, minimum: 0 }
        owners: { type: array, items: { type: string } }
        version: { type: integer, format: int64, minimum: 1, maximum: 9007199254740991 }
        error: { type: string }
        code: { type: string, enum: [ BAD_REQUEST, TOO_LARGE, INTERNAL, PRECONDITION_FAILED ] }
        outcome: { type: string, enum: [ none, unknown ] }
    BatchDeleteResult:
      type: object
      additionalProperties: false
      required: [ key, deleted ]
      properties:
        key: { type: string }
        deleted: { type: boolean }
        owners: { type: array, items: { type: string } }
        error: { type: string }
        code: { type: string, enum: [ BAD_REQUEST, TOO_LARGE, INTERNAL ] }
        outcome: { type: string, enum: [ none, unknown ] }
    BatchGetResponse:
      type: object
      additionalProperties: false
      required: [ results, node ]
      properties:
        results: { type: array, items: { $ref: "#/components/schemas/BatchGetResult" } }
        node: { type: string }
    BatchPutResponse:
      type: object
      additionalProperties: false
      required: [ results, node ]
      properties:
        results: { type: array, items: { $ref: "#/components/schemas/BatchPutResult" } }
        node: { type: string }
    BatchDeleteResponse:
      type: object
      additionalProperties: false
      required: [ results, node ]
      properties:
        results: { type: array, items: { $ref: "#/components/schemas/BatchDeleteResult" } }
        node: { type: string }
    # What is wrong with one key or item fails it alone, in its result. `null` is an empty list, an empty
    # text, or no life: Go writes an empty slice so.
    BatchGetRequest:
      type: object
      required: [ keys ]
      properties: { keys: { type: array, items: { type: string } } }
    BatchDeleteRequest:
      type: object
      required: [ keys ]
      properties:
        keys: { type: array, items: { type: string } }
        atomic: { type: boolean, description: "Deletes up to 2,048 keys at one moment, or none." }
    BatchPutRequest:
      type: object
      required: [ items ]
      properties:
        items: { type: array, items: { $ref: "#/components/schemas/BatchPutItem" } }
        atomic: { type: boolean, description: "Stores up to 2,048 items at one moment, or none." }
    BatchPutItem:
      type: object
      required: [ key, value ]
      properties:
        key: { type: string, examples: [ greeting ] }
        value: { type: string }
        value_encoding: { type: string, enum: [ string, base64 ], default: string, description: "A string is stored as is, and base64 is decoded. An unknown encoding fails the item." }
        ttl_ms: { type: integer, format: int64, description: TTL in ms; omit or use 0 for no expiry. }
        if_version: { type: integer, format: int64, description: Write only if the key has this version. }
        if_absent: { type: boolean, description: Write only if the key is missing. }
        tags: { type: array, maxItems: 32, items: { $ref: "#/components/schemas/Tag" }, description: "As X-Cache-Tags on PUT." }
        keep: { type: boolean, description: As for PUT. }
    Tag: { type: string, minLength: 1, maxLength: 256, pattern: '^[^ \t\n\f\r]([\s\S]*[^ \t\n\f\r])?$', description: "Up to 256 bytes in UTF-8, with no leading or trailing spaces.", examples: [ "user:42" ] }
    InvalidateRequest:
      description: Either tags or a prefix, in the given or default namespace. A namespace alone invalidates all its keys.
      type: object
      additionalProperties: false
      oneOf:
        - { required: [ tags ], not: { required: [ prefix ] } }
        - { required: [ prefix ], not: { required: [ tags ] } }
        - { required: [ namespace ], not: { anyOf: [ { required: [ tags ] }, { required: [ prefix ] } ] } }
      properties:
        tags: { type: array, minItems: 1, maxItems: 128, items: { $ref: "#/components/schemas/Tag" } }
        prefix: { type: string, minLength: 1, examples: [ "cart:" ] }
        namespace: { type: string, pattern: "^[0-9A-Za-z][0-9A-Za-z._-]{0,62}$" }
        soft: { type: boolean, default: false, description: Marks values stale instead of removing them. }
    InvalidateResponse:
      type: object
      additionalProperties: false
      required: [ invalidated, version, everywhere ]
      properties:
        invalidated: { type: boolean, description: Always true. }
        version: { type: integer, format: int64, description: "Values written up to this version are removed or stale." }
        everywhere: { type: boolean, description: "Whether all live nodes have applied it. If false, a node was unreachable and will apply it once reachable." }
    ListKeysResponse:
      type: object
      additionalProperties: false
      required: [ keys, next_cursor, total_matched, truncated, node ]
      properties:
        keys: { type: array, items: { type: string } }
        next_cursor: { type: string }
        total_matched: { type: integer, minimum: 0 }
        truncated: { type: boolean }
        node: { type: string }
        partial_nodes: { type: array, items: { type: string } }
    OwnersResponse:
      type: object
      additionalProperties: false
      required: [ key, owners, node ]
      properties:
        key: { type: string }
        owners: { type: array, items: { type: string } }
        node: { type: string }
    IdentityResponse:
      type: object
      additionalProperties: false
      required: [ id, scopes, capabilities ]
      properties:
        id: { type: string }
        scopes: { type: array, items: { type: string, enum: [ read, write, admin ] } }
        capabilities: { type: array, items: { type: string } }
    CanResponse:
      type: object
      additionalProperties: false
      required: [ capability, allowed ]
      properties:
        capability: { type: string }
        allowed: { type: boolean }
    Members:
      type: object
      additionalProperties: false
      required: [ replication, virtualNodes, members ]
      properties:
        replication: { type: integer, minimum: 1 }
        virtualNodes: { type: integer, minimum: 1 }
        members: { type: array, items: { $ref: "#/components/schemas/Member" } }
    # The answer has all of it capitalised as well, for clients that know the management port's; Address
    # there is the peer address. Generators would make one name of both.
    Member:
      type: object
      required: [ id, address, state, incarnation ]
      properties:
        id: { type: string }
        address:
          type: string
          description: >-
            Client-facing host:port. Empty if the client used a loopback host, such as localhost, that matches no
            member. That implies a mapped port or tunnel, which the client should keep using.
        state: { $ref: "#/components/schemas/State" }
        incarnation: { type: integer, minimum: 0 }
