# Five nodes on this machine: docker compose up --build
#
# docs/start.md lists the ports. They are on the loopback address alone: no credentials are asked
# for. Peers meet on the network that is made for them, by name.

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
  # This is the placement of chart/hypercache/examples/recommended.yaml.
  HYPERCACHE_PLACEMENT: slots
  # These listen on the container's network. Only `ports` opens them to this machine.
  HYPERCACHE_API_ADDR: ":8080"
  HYPERCACHE_MGMT_ADDR: ":8081"
  HYPERCACHE_DIST_ADDR: ":7946"
  HYPERCACHE_REDIS_ADDR: ":6379"
  HYPERCACHE_MEMCACHED_ADDR: ":11211"
  # Cluster clients connect to the ports that nodes announce: a seed, and the next one for each core.
  # So these are published under the same numbers.
  HYPERCACHE_CORES: "1"
  # For cluster and Sentinel clients on this machine. If yours run in containers of this network,
  # remove it, and each node's HYPERCACHE_REDIS_ADVERTISE_PORT.
  HYPERCACHE_REDIS_ADVERTISE_HOST: 127.0.0.1
  # Beside 70 % of the memory for items, so that all of it together stays within the limit.
  HYPERCACHE_BUFFER_LIMIT: 64MiB
  HYPERCACHE_HINT_BYTES: 32MiB
  HYPERCACHE_SEEDS: n1@n1:7946,n2@n2:7946,n3@n3:7946,n4@n4:7946,n5@n5:7946

services:
  n1:
    <<: *node
    # Five nodes for trying things need no profile-guided build.
    build: {context: ., args: {GUIDED: "false"}}
    pull_policy: build
    environment: {<<: *environment, HYPERCACHE_NODE_ID: n1, HYPERCACHE_REDIS_CLUSTER_ADDR: ":17100",
                  HYPERCACHE_REDIS_ADVERTISE_PORT: "6381"}
    ports: ["127.0.0.1:8081:8080", "127.0.0.1:9081:8081", "127.0.0.1:6381:6379",
            "127.0.0.1:11221:11211", "127.0.0.1:17100-17101:17100-17101"]
  n2:
    <<: *node
    environment: {<<: *environment, HYPERCACHE_NODE_ID: n2, HYPERCACHE_REDIS_CLUSTER_ADDR: ":17200",
                  HYPERCACHE_REDIS_ADVERTISE_PORT: "6382"}
    ports: ["127.0.0.1:8082:8080", "127.0.0.1:9082:8081", "127.0.0.1:6382:6379",
            "127.0.0.1:11222:11211", "127.0.0.1:17200-17201:17200-17201"]
  n3:
    <<: *node
    environment: {<<: *environment, HYPERCACHE_NODE_ID: n3, HYPERCACHE_REDIS_CLUSTER_ADDR: ":17300",
                  HYPERCACHE_REDIS_ADVERTISE_PORT: "6383"}
    ports: ["127.0.0.1:8083:8080", "127.0.0.1:9083:8081", "127.0.0.1:6383:6379",
            "127.0.0.1:11223:11211", "127.0.0.1:17300-17301:17300-17301"]
  n4:
    <<: *node
    environment: {<<: *environment, HYPERCACHE_NODE_ID: n4, HYPERCACHE_REDIS_CLUSTER_ADDR: ":17400",
                  HYPERCACHE_REDIS_ADVERTISE_PORT: "6384"}
    ports: ["127.0.0.1:8084:8080", "127.0.0.1:9084:8081", "127.0.0.1:6384:6379",
            "127.0.0.1:11224:11211", "127.0.0.1:17400-17401:17400-17401"]
  n5:
    <<: *node
    environment: {<<: *environment, HYPERCACHE_NODE_ID: n5, HYPERCACHE_REDIS_CLUSTER_ADDR: ":17500",
                  HYPERCACHE_REDIS_ADVERTISE_PORT: "6385"}
    ports: ["127.0.0.1:8085:8080", "127.0.0.1:9085:8081", "127.0.0.1:6385:6379",
            "127.0.0.1:11225:11211", "127.0.0.1:17500-17501:17500-17501"]
