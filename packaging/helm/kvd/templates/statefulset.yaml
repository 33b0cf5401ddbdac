{{- include "kvd.resolve" . }}
{{- if lt (int .Values.initialMembers) 1 }}{{ fail "initialMembers must be at least 1" }}{{ end }}
{{- with .Values.tls.client }}
{{- if and .enabled (not .secret) (not .issuer) }}{{ fail "tls.client is enabled: set tls.client.secret, or tls.client.issuer for cert-manager" }}{{ end }}
{{- if and .enabled .serverOnly .clientCertAuth }}{{ fail "tls.client.clientCertAuth needs client certificates: unset it or tls.client.serverOnly" }}{{ end }}
{{- end }}
{{- with include "kvd.tenantDomain" . }}
{{- if hasSuffix (printf ".%s" .) (printf ".%s" (include "kvd.peers" $)) }}{{ fail "tenants.domain contains the members' own names: use a separate domain for tenants" }}{{ end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "kvd.name" . }}
  labels: {{- include "kvd.labels" . | nindent 4 }}
  annotations:
    kvd.io/replicas-value: {{ .kvd.replicasValue | quote }}
spec:
  serviceName: {{ include "kvd.peerService" . }}
  replicas: {{ .Values.replicas }}
  # A member is ready only once the cluster has quorum, so the pods must start in parallel.
  podManagementPolicy: Parallel
  # A member that is scaled away deletes its own volumes after it has left the cluster.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {{- include "kvd.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "kvd.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      # A member that leaves the cluster first moves its data to other members. Other stops take seconds.
      terminationGracePeriodSeconds: 3600
      securityContext: {{- include "kvd.securityContext" . | nindent 8 }}
      serviceAccountName: {{ include "kvd.account" . }}
      enableServiceLinks: false
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if .Values.antiAffinity }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "hard" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "kvd.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "kvd.selector" . | nindent 20 }}
          {{- end }}
      {{- end }}
      {{- with .Values.topologyKeys }}
      topologySpreadConstraints:
        {{- range . }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "kvd.selector" $ | nindent 14 }}
        {{- end }}
      {{- end }}
      containers:
        - name: kvd
          image: {{ include "kvd.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          securityContext: {{- include "kvd.containerSecurityContext" . | nindent 12 }}
          command: [kvd]
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/kvd/data
            - --listen-client-urls={{ include "kvd.clientScheme" . }}://0.0.0.0:2379
            - --advertise-client-urls={{ include "kvd.clientScheme" . }}://$(POD_NAME).{{ include "kvd.peers" . }}:2379
            - --listen-peer-urls={{ include "kvd.peerURLs" (dict "root" . "before" "" "host" "0.0.0.0") }}
            - --initial-advertise-peer-urls={{ include "kvd.peerURLs" (dict "root" . "before" "" "host" (printf "$(POD_NAME).%s" (include "kvd.peers" .))) }}
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --kubernetes-stateful-set={{ include "kvd.name" . }}
            - --initial-cluster-token={{ .Release.Namespace }}/{{ .Release.Name }}
            - --initial-cluster={{ include "kvd.initialCluster" . }}
            - --join={{ include "kvd.join" . }}
            {{- if .Values.tls.client.enabled }}
            - --cert-file=/etc/kvd/client/tls.crt
            - --key-file=/etc/kvd/client/tls.key
            {{- if not .Values.tls.client.serverOnly }}
            # As in etcd, this flag alone makes client certificates mandatory.
            - --trusted-ca-file=/etc/kvd/client/ca.crt
            {{- end }}
            - --client-cert-auth={{ .Values.tls.client.clientCertAuth }}
            {{- end }}
            {{- if .Values.tls.peer.enabled }}
            - --peer-cert-file=/etc/kvd/peer/tls.crt
            - --peer-key-file=/etc/kvd/peer/tls.key
            - --peer-trusted-ca-file=/etc/kvd/peer/ca.crt
            - --peer-client-cert-auth=true
            # Reverse DNS lookups of new pods fail for a short time.
            - --peer-skip-client-san-verification=true
            {{- end }}
            {{- if .Values.auth.enabled }}
            - --auth-bootstrap
            - --auth-bootstrap-password-file=/etc/kvd/root/password
            {{- end }}
            {{- with include "kvd.tenantDomain" . }}
            - {{ printf "--tenant-domain=%s" . | quote }}
            {{- end }}
            {{- if (.Values.tenants).allowHostAccess }}
            - --tenant-allow-host-access
            {{- end }}
            {{- with (.Values.tenants).clientURLs }}
            - {{ printf "--tenant-client-urls=%s" (include "kvd.setting" .) | quote }}
            {{- end }}
            {{- range $name, $value := .Values.config }}
            - {{ printf "--%s=%s" $name (include "kvd.setting" $value) | quote }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- if .Values.zoneFromNode }}
            - name: POD_NODE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            {{- end }}
            {{- if .Values.tls.client.enabled }}
            # For kvctl in this container.
            - {name: ETCDCTL_ENDPOINTS, value: "https://$(POD_NAME).{{ include "kvd.peers" . }}:2379"}
            - {name: ETCDCTL_CACERT, value: /etc/kvd/client/ca.crt}
            - {name: ETCDCTL_CERT, value: /etc/kvd/client/tls.crt}
            - {name: ETCDCTL_KEY, value: /etc/kvd/client/tls.key}
            {{- end }}
            {{- if .Values.auth.enabled }}
            {{- include "kvd.rootEnv" . | nindent 12 }}
            # This also limits the login, for which the default of 2 seconds is too short on a busy node.
            - {name: ETCDCTL_DIAL_TIMEOUT, value: 10s}
            {{- end }}
            {{- if and (not .Values.tls.peer.enabled) (or .Values.networkPolicy.enabled .Values.tls.peer.allowOpen) }}
            # New members have no certificate, and other pods cannot reach the peer port.
            - {name: KVD_ALLOW_UNAUTHENTICATED_JOIN, value: "true"}
            {{- end }}
            {{- with .Values.env }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # Startup can take long, because a member waits for the others and replays its log.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvd}
            {{- if .Values.tls.client.enabled }}
            - {name: client-tls, mountPath: /etc/kvd/client, readOnly: true}
            {{- end }}
            {{- if .Values.tls.peer.enabled }}
            - {name: peer-tls, mountPath: /etc/kvd/peer, readOnly: true}
            {{- end }}
            {{- if .Values.auth.enabled }}{{ include "kvd.rootMount" . | nindent 12 }}{{ end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      {{- if or .Values.tls.client.enabled .Values.tls.peer.enabled .Values.auth.enabled .Values.extraVolumes }}
      volumes:
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
        {{- if .Values.auth.enabled }}{{ include "kvd.rootVolume" . | nindent 8 }}{{ end }}
        {{- if .Values.tls.client.enabled }}
        - {name: client-tls, secret: {secretName: {{ include "kvd.clientSecret" . }}, defaultMode: 0440}}
        {{- end }}
        {{- if .Values.tls.peer.enabled }}
        - {name: peer-tls, secret: {secretName: {{ include "kvd.peerSecret" . }}, defaultMode: 0440}}
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.storage.size }}}}
