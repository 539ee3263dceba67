{{- include "hypercache.defaults" . -}}
{{/* Of no release's selectors, so that no Service sends clients to the pod of the test. */}}
{{- define "hypercache.testLabels" -}}
app.kubernetes.io/name: {{ printf "%s-test" (include "hypercache.name" . | trunc 58 | trimSuffix "-") }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}
{{- $tls := .Values.tls.client }}
{{- $shown := .Values.tests.tls.existingSecret }}
{{- $token := include "hypercache.token" . | fromYaml }}
{{- with .Values.tests.token }}
{{- if .existingSecret }}
{{- $token = dict "secret" .existingSecret "key" .existingSecretKey }}
{{- end }}
{{- end }}
{{- $host := printf "%s.%s" (include "hypercache.fullname" .) (include "hypercache.domain" .) }}
{{- $seed := include "hypercache.seedPort" . }}
{{- $client := printf "%s:%d" $host (int .Values.service.client.port) }}
# Writes and reads a value through each port of the client Service, as a client in this namespace would.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "hypercache.fullname" . }}-test
  namespace: {{ .Release.Namespace }}
  labels:
    {{- toYaml (merge (include "hypercache.testLabels" . | fromYaml) (.Values.commonLabels | default dict)) | nindent 4 }}
  annotations:
    {{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
    {{- toYaml (merge $hook (.Values.commonAnnotations | default dict)) | nindent 4 }}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  {{- with include "hypercache.pullSecrets" . }}
  {{- . | nindent 2 }}
  {{- end }}
  {{- with .Values.nodeSelector }}
  nodeSelector:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.tolerations }}
  tolerations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  securityContext:
    {{- include "hypercache.podSecurityContext" . | nindent 4 }}
  containers:
    - name: client
      image: "{{ include "hypercache.repository" (list . .Values.tests.image) }}:{{ .Values.tests.image.tag }}"
      imagePullPolicy: {{ .Values.tests.image.pullPolicy }}
      securityContext:
        {{- toYaml (.Values.containerSecurityContext | default dict) | nindent 8 }}
      resources:
        limits: {cpu: 100m, memory: 64Mi}
        requests: {cpu: 100m, memory: 64Mi}
      command:
        - sh
        - -euc
        - |
          url={{ empty $tls.existingSecret | ternary "http" "https" }}://{{ $client }}/v1/cache/helm-test-$HOSTNAME
          value="written by $HOSTNAME"
          token=${TOKEN:-}
          token=${token%%[[:space:]]*}
          connect() {
            {{- if and $tls.existingSecret $shown }}
            set -- --cacert /tls/ca.crt "$@"
            {{- else if $tls.existingSecret }}
            set -- --insecure "$@"
            {{- end }}
            {{- if and $tls.existingSecret $tls.caKey $shown }}
            set -- --cert /tls/tls.crt --key /tls/tls.key "$@"
            {{- end }}
            curl -sS --max-time 10 "$@"
          }
          ask() {
            [ -z "$token" ] || set -- -H "Authorization: Bearer $token" "$@"
            connect --fail-with-body --retry 5 --retry-connrefused "$@"
          }
          ask -X PUT "$url?ttl=1m" --data-binary "$value"
          echo
          got=$(ask -H "X-Cache-Consistency: QUORUM" "$url")
          [ "$got" = "$value" ] || { echo "put '$value' and got '$got'"; exit 1; }
          ask -X DELETE "$url"
          echo "a value went through {{ $client }} and back"
          {{- if or .Values.ports.redis .Values.ports.memcached $seed }}
          key=helm-test-$HOSTNAME
          # send ADDRESS LINE...: prints the replies.
          send() {
            address=$1
            shift
            {{- if $tls.existingSecret }}
            # Gopher is curl's only way to send plain lines over TLS: they go in the URL, percent-encoded.
            rest=$(printf '%s\r\n' "$@") lines=
            while [ -n "$rest" ]; do
              lines=$lines$(printf '%%%02x' "'$rest")
              rest=${rest#?}
            done
            connect "gophers://$address/_${lines%???}"
            {{- else }}
            printf '%s\r\n' "$@" | connect "telnet://$address"
            {{- end }}
          }
          # check ADDRESS LINE...: whether the value is among the replies.
          check() {
            got=$(send "$@" 2>&1) || true
            case $got in
              *"$value"*) echo "a value went through $1 and back" ;;
              *) return 1 ;;
            esac
          }
          {{- end }}
          {{- if or .Values.ports.redis $seed }}
          # redis send|check ADDRESS LINE...: logs in first, and quits afterwards.
          redis() {
            action=$1 address=$2
            shift 2
            [ -z "$token" ] || set -- '*2' '$4' AUTH '$'"${#token}" "$token" "$@"
            $action "$address" "$@" QUIT
          }
          {{- end }}
          {{- with .Values.ports.redis }}
          redis check {{ $host }}:{{ . }} "SET $key \"$value\" EX 60" "GET $key" "DEL $key" ||
            { echo "the Redis port answered: $got"; exit 1; }
          {{- end }}
          {{- with $seed }}
          # Cluster clients must reach every address in the map, and the certificate must fit it.
          # Kubernetes fills no namespace in within a command substitution.
          discovery={{ $host }}:{{ . }}
          map=$(redis send "$discovery" "CLUSTER NODES" 2>&1) || true
          shards=0 shard=
          set -f
          for word in $map; do
            case $word in
              *:*@*) shard=${word%%@*}; continue ;;
              master | myself,master) ;;
              *) continue ;;
            esac
            case $shard in *:*:*) shard="[${shard%:*}]:${shard##*:}" ;; esac
            redis check "$shard" "ECHO \"$value\"" || { echo "the shard at $shard answered: $got"; exit 1; }
            shards=$((shards + 1))
          done
          [ $shards != 0 ] || { echo "the Redis Cluster port answered: $map"; exit 1; }
          {{- end }}
          {{- with .Values.ports.memcached }}
          set -- "set $key 0 60 ${#value}" "$value" "get $key" "delete $key" quit
          # A login looks like a write, so it is tried second: an open port would store the token.
          check {{ $host }}:{{ . }} "$@" || check {{ $host }}:{{ . }} "set login 0 1 ${#token}" "$token" "$@" ||
            { echo "the memcached port answered: $got"; exit 1; }
          {{- end }}
      env:
        {{- include "hypercache.namespaceVariable" . | nindent 8 }}
      {{- with $token }}
      {{- if .secret }}
        - name: TOKEN
          valueFrom:
            secretKeyRef:
              name: {{ .secret }}
              key: {{ .key }}
      {{- end }}
      {{- end }}
      {{- if and $tls.existingSecret $shown }}
      volumeMounts:
        - name: tls
          mountPath: /tls
          readOnly: true
      {{- end }}
  {{- if and $tls.existingSecret $shown }}
  volumes:
    - name: tls
      secret:
        secretName: {{ $shown }}
        defaultMode: 0440
  {{- end }}
