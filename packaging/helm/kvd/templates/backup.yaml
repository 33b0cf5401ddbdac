{{- include "kvd.resolve" . }}
{{- if .Values.backup.enabled }}
{{- $asRoot := and .Values.auth.enabled (not .Values.backup.userSecret) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "kvd.name" . }}-backup
  labels: {{- include "kvd.labels" . | nindent 4 }}
  annotations:
    # Backups outlive the release.
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.backup.className }}
  storageClassName: {{ . }}
  {{- end }}
  resources: {requests: {storage: {{ .Values.backup.size }}}}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "kvd.name" . }}-backup
  labels: {{- include "kvd.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
        metadata:
          labels:
            app.kubernetes.io/component: backup
        spec:
          restartPolicy: OnFailure
          automountServiceAccountToken: false
          securityContext: {{- include "kvd.securityContext" . | nindent 12 }}
          {{- with .Values.image.pullSecrets }}
          imagePullSecrets: {{- toYaml . | nindent 12 }}
          {{- end }}
          containers:
            - name: backup
              image: {{ include "kvd.image" . | quote }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              securityContext: {{- include "kvd.containerSecurityContext" . | nindent 16 }}
              resources: {{- toYaml (.Values.jobResources | default dict) | nindent 16 }}
              command: [kvctl, snapshot, save, "--keep={{ .Values.backup.keep }}", /backup]
              env: {{- include "kvd.kvctlEnv" . | nindent 16 }}
              volumeMounts:
                - {name: backup, mountPath: /backup}
                {{- if $asRoot }}{{ include "kvd.rootMount" . | nindent 16 }}{{ end }}
                {{- if .Values.tls.client.enabled }}
                - {name: client-tls, mountPath: /etc/kvd/client, readOnly: true}
                {{- end }}
          volumes:
            - {name: backup, persistentVolumeClaim: {claimName: {{ include "kvd.name" . }}-backup}}
            {{- if $asRoot }}{{ include "kvd.rootVolume" . | nindent 12 }}{{ end }}
            {{- if .Values.tls.client.enabled }}
            - {name: client-tls, secret: {secretName: {{ include "kvd.clientSecret" . }}, defaultMode: 0440}}
            {{- end }}
---
# Never runs on a schedule. A job created from it restores a backup into the first member's volume.
# That member must be stopped: see docs/kubernetes.md.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "kvd.name" . }}-restore
  labels: {{- include "kvd.labels" . | nindent 4 }}
spec:
  schedule: "0 0 1 1 *"
  suspend: true
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          securityContext: {{- include "kvd.securityContext" . | nindent 12 }}
          {{- with .Values.image.pullSecrets }}
          imagePullSecrets: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- $first := printf "%s-0" (include "kvd.name" .) }}
          {{- $host := printf "%s.%s" $first (include "kvd.peers" .) }}
          containers:
            - name: restore
              image: {{ include "kvd.image" . | quote }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              securityContext: {{- include "kvd.containerSecurityContext" . | nindent 16 }}
              resources: {{- toYaml (.Values.jobResources | default dict) | nindent 16 }}
              command:
                - kvctl
                - snapshot
                - restore
                - {{ printf "/backup/%s" .Values.backup.restore | trimSuffix "/" | quote }}
                - --replace
                {{- if .Values.backup.discardTenants }}
                - --discard-tenants
                {{- end }}
                - --data-dir=/var/lib/kvd/data
                - --name={{ $first }}
                - --initial-cluster={{ include "kvd.peerURLs" (dict "root" . "before" (printf "%s=" $first) "host" $host) }}
                - --initial-advertise-peer-urls={{ include "kvd.peerURLs" (dict "root" . "before" "" "host" $host) }}
                - --initial-cluster-token={{ .Release.Namespace }}/{{ .Release.Name }}
              volumeMounts:
                - {name: backup, mountPath: /backup, readOnly: true}
                - {name: data, mountPath: /var/lib/kvd}
          volumes:
            - {name: backup, persistentVolumeClaim: {claimName: {{ include "kvd.name" . }}-backup}}
            - {name: data, persistentVolumeClaim: {claimName: data-{{ $first }}}}
{{- end }}
