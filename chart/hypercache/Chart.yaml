apiVersion: v2
name: hypercache
description: A distributed in-memory cache, thread per core, for latency-sensitive services
type: application
version: 0.13.0
appVersion: "0.13.0"
# unhealthyPodEvictionPolicy of a PodDisruptionBudget is there since 1.27.
kubeVersion: ">=1.27.0-0"
keywords: [cache, in-memory, distributed, key-value]
