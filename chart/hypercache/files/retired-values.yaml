# Values that have no effect. The schema still takes them, because `helm upgrade --reuse-values` passes them on.
# The notes warn if one has its `earlier` value, which asked for another behaviour than the one that pods have `now`.
- {parent: http, name: semantics, earlier: legacy, now: HTTP responses are always those of standard}
- {parent: cluster, name: largeCollections, earlier: false, now: a node derives its size limits from its memory}
