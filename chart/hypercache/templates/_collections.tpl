{{/*
The variables that cluster.largeCollections adds, as a dict. They are plain sizes, so an earlier image takes them too.

A request that names all members takes up to twice the collection's size, and the node's buffers must hold four such
requests. They get half of what items and the process leave (src/service/settings/budgets.rs), so items lose nothing.
With its index a collection takes up to four times its size, and must fit half of a core's memory.
Nodes with the default limits still pass 64 MiB to each other, so a rollback keeps a collection of that size.

Large pods allow collections beyond what one request can name, and strings of an eighth of that and 1 KiB. By that odd
size, nodes know that no user has set it, and scans keep their small pages (src/protocols/clients/redis/time.rs).
A restore sends each collection in one body.
*/}}
{{- define "hypercache.collectionLimits" -}}
{{- $memory := .Values.resources.limits.memory -}}
{{- if and .Values.cluster.largeCollections $memory (not (include "hypercache.hasEarlierImage" .)) -}}
{{- $given := dict -}}
{{- range $name, $value := .Values.settings }}{{ $given = set $given $name $value }}{{ end -}}
{{- /* A size from valueFrom is unknown here, and counts as 0. */ -}}
{{- range .Values.extraEnv }}{{ $given = set $given .name (default 0 .value) }}{{ end -}}
{{- $memory = include "hypercache.bytes" $memory | int64 -}}
{{- $items := div (mul $memory (int64 .Values.cluster.memoryShare)) 100 -}}
{{- $room := min (div (sub $memory (add $items 33554432)) 2) (div $items (max 1 (include "hypercache.cores" .))) -}}
{{- with include "hypercache.settingBytes" (get $given "HYPERCACHE_BUFFER_LIMIT") -}}
{{- $room = min $room . -}}
{{- end -}}
{{- $mib := 0 -}}
{{- range list 8 16 32 64 -}}
{{- if le (mul . 8 1048576) $room }}{{ $mib = . }}{{ end -}}
{{- end -}}
{{- /* The value limit also limits collections. One that was set still does, unless that would turn raising it into a cut. */ -}}
{{- with include "hypercache.settingBytes" (get $given "HYPERCACHE_VALUE_LIMIT") -}}
{{- if or (le (int64 .) 4194304) (gt (int64 .) (mul $mib 1048576)) }}{{ $mib = 0 }}{{ end -}}
{{- end -}}
{{- if and $mib (not (hasKey $given "HYPERCACHE_COLLECTION_LIMIT")) -}}
{{- $larger := 0 -}}
{{- /* Up to 0.9.0, nodes do not count the memory that large commands work in. */ -}}
{{- $mayBeEarlier := not (regexMatch "^v?(0[.][1-9][0-9]|[1-9][.][0-9]+)([.-]|$)" (include "hypercache.imageRelease" .)) -}}
{{- if not (or $mayBeEarlier (hasKey $given "HYPERCACHE_VALUE_LIMIT") (hasKey $given "HYPERCACHE_BODY_LIMIT")) -}}
{{- range list 128 256 -}}
{{- if le (mul . 4 1048576) $room }}{{ $larger = . }}{{ end -}}
{{- end -}}
{{- end -}}
HYPERCACHE_COLLECTION_LIMIT: {{ max $mib $larger }}MiB
{{- if $larger }}
HYPERCACHE_VALUE_LIMIT: {{ add1 (mul $larger 128) }}KiB
{{- end -}}
{{- if not (hasKey $given "HYPERCACHE_BODY_LIMIT") }}
HYPERCACHE_BODY_LIMIT: {{ max (mul 2 $mib) $larger }}MiB
{{- end -}}
{{- end -}}
{{- end -}}
{{- end }}
