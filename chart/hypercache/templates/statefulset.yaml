{{- include "hypercache.defaults" . -}}
{{- include "hypercache.validate" . -}}
{{- $handsOver := include "hypercache.handsOver" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "hypercache.fullname" . }}
  namespace: {{ .Release.Namespace }}
  {{- include "hypercache.metadata" (list $ dict (empty $handsOver | ternary dict (dict "hypercache/replicas" "autoscaler"))) | nindent 2 }}
spec:
  serviceName: {{ include "hypercache.headless" . }}
  {{- if not $handsOver }}
  replicas: {{ include "hypercache.replicas" . }}
  {{- end }}
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  updateStrategy:
    type: RollingUpdate
    # Nothing fills it in. Without it Kubernetes 1.37 replaces pod 0 again and again, if an upgrade comes
    # while that pod is not available.
    rollingUpdate:
      partition: 0
  selector:
    matchLabels:
      {{- include "hypercache.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- toYaml (merge (include "hypercache.selectorLabels" . | fromYaml) (.Values.podLabels | default dict) (.Values.commonLabels | default dict)) | nindent 8 }}
      {{- $annotations := .Values.podAnnotations | default dict | deepCopy }}
      {{- with .Values.auth.token }}
      {{- if and .value (not .existingSecret) (eq .from "environment") }}
      {{- $annotations = set $annotations "checksum/token" (sha256sum .value) }}
      {{- end }}
      {{- end }}
      annotations:
        {{- toYaml (merge $annotations (dict "config.linkerd.io/opaque-ports" (include "hypercache.opaquePorts" .))) | nindent 8 }}
    spec:
      serviceAccountName: {{ include "hypercache.serviceAccountName" . }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ include "hypercache.terminationSeconds" . }}
      {{- with include "hypercache.pullSecrets" . }}
      {{- . | nindent 6 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- $selector := dict "matchLabels" (include "hypercache.selectorLabels" . | fromYaml) }}
        {{- range .Values.topologySpreadConstraints }}
        - {{- toYaml (hasKey . "labelSelector" | ternary . (merge (dict "labelSelector" $selector) .)) | nindent 10 }}
        {{- else }}
        {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            {{- toYaml $selector | nindent 12 }}
        {{- end }}
        {{- end }}
      securityContext:
        {{- $security := include "hypercache.podSecurityContext" . | fromYaml }}
        {{- if .Values.ioUring.enabled }}
        {{- $security = set $security "seccompProfile" (dict "type" "Localhost" "localhostProfile" .Values.ioUring.localhostProfile) }}
        {{- end }}
        {{- toYaml $security | nindent 8 }}
      containers:
        - name: hypercache
          image: "{{ include "hypercache.image" . }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          securityContext:
            {{- toYaml (.Values.containerSecurityContext | default dict) | nindent 12 }}
          ports:
            - name: api
              containerPort: {{ .Values.ports.api }}
            - name: mgmt
              containerPort: {{ .Values.ports.mgmt }}
            - name: dist
              containerPort: {{ .Values.ports.dist }}
            {{- range include "hypercache.protocolPorts" . | fromYamlArray }}
            - name: {{ .name }}
              containerPort: {{ .port }}
            {{- end }}
          env:
            {{- include "hypercache.environment" . | nindent 12 }}
          {{- $limits := .Values.resources.limits }}
          {{- $requests := .Values.resources.requests | default dict }}
          resources:
            {{- toYaml (merge (dict "requests" (merge $requests $limits)) .Values.resources) | nindent 12 }}
          startupProbe:
            {{- include "hypercache.liveProbe" . | nindent 12 }}
            failureThreshold: {{ include "hypercache.startupFailures" . }}
            {{- toYaml (omit .Values.probes.startup "failureThreshold") | nindent 12 }}
          livenessProbe:
            {{- include "hypercache.liveProbe" . | nindent 12 }}
            {{- toYaml .Values.probes.liveness | nindent 12 }}
          readinessProbe:
            {{- include "hypercache.readyProbe" . | nindent 12 }}
            {{- toYaml .Values.probes.readiness | nindent 12 }}
          {{- if and .Values.preStopSleepSeconds (semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version) }}
          lifecycle:
            preStop:
              sleep:
                seconds: {{ .Values.preStopSleepSeconds }}
          {{- end }}
          {{- $mounts := include "hypercache.mounts" . | fromYamlArray }}
          volumeMounts:
            {{- if .Values.snapshots.enabled }}
            - name: snapshots
              mountPath: /var/lib/hypercache
            {{- end }}
            {{- range $mounts }}
            - name: {{ .name }}
              mountPath: /etc/hypercache/{{ .name }}
              readOnly: true
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
            - name: hypercache-members
              mountPath: /etc/hypercache-cluster
              readOnly: true
      volumes:
        {{- range $mounts }}
        - name: {{ .name }}
          {{- if .secret }}
          secret:
            secretName: {{ .secret }}
            defaultMode: 0440
            items:
              {{- range .files }}
              - key: {{ .key }}
                path: {{ .path }}
              {{- end }}
          {{- else }}
          projected:
            defaultMode: 0440
            sources:
              - serviceAccountToken:
                  path: token
              - configMap:
                  name: kube-root-ca.crt
                  items:
                    - key: ca.crt
                      path: ca.crt
          {{- end }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        - name: hypercache-members
          configMap:
            name: {{ include "hypercache.fullname" . }}-members
            # It comes and goes with scaling and rollbacks.
            optional: true
  {{- if .Values.snapshots.enabled }}
  # Scaling to 0 is how a cluster is stopped as a whole, so the volumes must outlast it.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Delete
    whenScaled: Retain
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: snapshots
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.snapshots.storageClassName }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ include "hypercache.snapshotSize" . }}
  {{- end }}
