{{- include "kvd.resolve" . }}
{{- $tenants := .Values.tenants | default dict }}
{{- if $tenants.list }}
{{- $asRoot := and .Values.auth.enabled (not $tenants.userSecret) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kvd.name" . }}-tenants
  labels: {{- include "kvd.labels" . | nindent 4 }}
data:
  {{- /* JSON, because toYaml would write large numbers as 1e+06. */}}
  tenants.yaml: {{ dict "tenants" $tenants.list | toJson | quote }}
{{- if int .Values.replicas }}
---
# Applies the list after each installation and upgrade. It is retried until the cluster is ready.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "kvd.name" . }}-tenants
  labels: {{- include "kvd.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  backoffLimit: 6
  template:
    metadata:
      labels:
        app.kubernetes.io/component: tenants
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext: {{- include "kvd.securityContext" . | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: apply
          image: {{ include "kvd.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          securityContext: {{- include "kvd.containerSecurityContext" . | nindent 12 }}
          resources: {{- toYaml (.Values.jobResources | default dict) | nindent 12 }}
          command: [kvctl, tenant, apply]
          args: [--file=/etc/kvd/tenants/tenants.yaml, "--prune={{ $tenants.prune | default false }}"]
          {{- $values := set (omit .Values "backup") "backup" (dict "userSecret" $tenants.userSecret) }}
          env: {{- include "kvd.kvctlEnv" (dict "Values" $values "Chart" .Chart "Release" .Release) | nindent 12 }}
          volumeMounts:
            - {name: tenants, mountPath: /etc/kvd/tenants, readOnly: true}
            {{- if $asRoot }}{{ include "kvd.rootMount" . | nindent 12 }}{{ end }}
            {{- if .Values.tls.client.enabled }}
            - {name: client-tls, mountPath: /etc/kvd/client, readOnly: true}
            {{- end }}
      volumes:
        - {name: tenants, configMap: {name: {{ include "kvd.name" . }}-tenants}}
        {{- if $asRoot }}{{ include "kvd.rootVolume" . | nindent 8 }}{{ end }}
        {{- if .Values.tls.client.enabled }}
        - {name: client-tls, secret: {secretName: {{ include "kvd.clientSecret" . }}, defaultMode: 0440}}
        {{- end }}
{{- end }}
{{- end }}
