# Five nodes on this machine: docker compose up --build
#
# Clients are served on ports 8081 to 8085, management on 9081 to 9085, on the loopback address
# alone: no credentials are asked for. Peers meet on the network that is made for them, by name.

x-node: &node
  # Built for the first node, once for all.
  image: hypercache
  pull_policy: never
  restart: unless-stopped
  # Every node would take all CPUs and most of the memory for its own.
  cpus: 1
  mem_limit: 512m
  # Within HYPERCACHE_SHUTDOWN_TIMEOUT (30 s) a node that is told to stop hands over what only
  # it has.
  stop_grace_period: 45s
  # More often than the image does, so that `docker compose up --wait` returns soon.
  healthcheck:
    test: [CMD, /hypercache, health]
    interval: 2s
    timeout: 5s
    start_period: 1m
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-environment: &environment
  HYPERCACHE_REPLICATION: "3"
  # Beside 70 % of the memory for items, so that all of it together stays within the limit.
  HYPERCACHE_BUFFER_LIMIT: 64MiB
  HYPERCACHE_HINT_BYTES: 32MiB
  HYPERCACHE_SEEDS: n1@n1:7946,n2@n2:7946,n3@n3:7946,n4@n4:7946,n5@n5:7946

services:
  n1:
    <<: *node
    build: .
    pull_policy: build
    environment: {<<: *environment, HYPERCACHE_NODE_ID: n1}
    ports: ["127.0.0.1:8081:8080", "127.0.0.1:9081:8081"]
  n2:
    <<: *node
    environment: {<<: *environment, HYPERCACHE_NODE_ID: n2}
    ports: ["127.0.0.1:8082:8080", "127.0.0.1:9082:8081"]
  n3:
    <<: *node
    environment: {<<: *environment, HYPERCACHE_NODE_ID: n3}
    ports: ["127.0.0.1:8083:8080", "127.0.0.1:9083:8081"]
  n4:
    <<: *node
    environment: {<<: *environment, HYPERCACHE_NODE_ID: n4}
    ports: ["127.0.0.1:8084:8080", "127.0.0.1:9084:8081"]
  n5:
    <<: *node
    environment: {<<: *environment, HYPERCACHE_NODE_ID: n5}
    ports: ["127.0.0.1:8085:8080", "127.0.0.1:9085:8081"]
