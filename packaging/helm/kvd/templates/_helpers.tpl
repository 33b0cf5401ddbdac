{{- define "kvd.name" -}}
{{- if .Values.fullnameOverride -}}
{{ .Values.fullnameOverride }}
{{- else if contains .Chart.Name .Release.Name -}}
{{ .Release.Name | trunc 40 | trimSuffix "-" }}
{{- else -}}
{{ printf "%s-%s" .Release.Name .Chart.Name | trunc 40 | trimSuffix "-" }}
{{- end -}}
{{- end -}}

{{- define "kvd.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "kvd.labels" -}}
{{ include "kvd.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | quote }}
{{- end -}}

{{- define "kvd.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end -}}

{{- define "kvd.peerService" -}}
{{ include "kvd.name" . }}-{{ .Values.peerServiceSuffix | default "peers" }}
{{- end -}}

{{/* The domain in which each member has its name. */}}
{{- define "kvd.peers" -}}
{{ include "kvd.peerService" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The domain in which each tenant has its name, as kvd reads it. An upgrade that reuses the
values of an older chart has no tenants in them. */}}
{{- define "kvd.tenantDomain" -}}
{{ (.Values.tenants).domain | default "" | lower | trimPrefix "*" | trimAll "." }}
{{- end -}}

{{- define "kvd.clientScheme" -}}{{ ternary "https" "http" .Values.tls.client.enabled }}{{- end -}}

{{- define "kvd.clientSecret" -}}
{{ .Values.tls.client.secret | default (printf "%s-client-tls" (include "kvd.name" .)) }}
{{- end -}}
{{- define "kvd.peerSecret" -}}
{{ .Values.tls.peer.secret | default (printf "%s-peer-tls" (include "kvd.name" .)) }}
{{- end -}}

{{/* The peer URLs of a host, each with the prefix "before". TLS adds a second port, so that the first
one can stay plaintext while a running release switches to TLS. */}}
{{- define "kvd.peerURLs" -}}
{{- $tls := .root.Values.tls.peer -}}
{{ .before }}{{ ternary "https" "http" (and $tls.enabled (not $tls.alsoPlain)) }}://{{ .host }}:2380
{{- if $tls.enabled }},{{ .before }}https://{{ .host }}:2382{{ end -}}
{{- end -}}

{{/* name=url of each initial member. */}}
{{- define "kvd.initialCluster" -}}
{{- $root := . -}}
{{- range $i := until (int .Values.initialMembers) -}}
{{- $pod := printf "%s-%d" (include "kvd.name" $root) $i -}}
{{- if $i }},{{ end -}}
{{ include "kvd.peerURLs" (dict "root" $root "before" (printf "%s=" $pod) "host" (printf "%s.%s" $pod (include "kvd.peers" $root))) }}
{{- end -}}
{{- end -}}

{{/* New members join through the initial members. The list does not depend on replicas, so scaling
restarts no pod. */}}
{{- define "kvd.join" -}}
{{- $root := . -}}
{{- range $i := until (int .Values.initialMembers) -}}
{{- if $i }},{{ end -}}
{{ include "kvd.peerURLs" (dict "root" $root "before" "" "host" (printf "%s-%d.%s" (include "kvd.name" $root) $i (include "kvd.peers" $root))) }}
{{- end -}}
{{- end -}}

{{/* Formats a setting as a flag value. Helm reads all numbers as floats, and would write large ones as
8.5e+09. */}}
{{- define "kvd.setting" -}}
{{- if kindIs "slice" . -}}
{{- range $i, $one := . }}{{ if $i }},{{ end }}{{ include "kvd.setting" $one }}{{ end -}}
{{- else if kindIs "string" . -}}
{{ . }}
{{- else -}}
{{ toJson . }}
{{- end -}}
{{- end -}}

{{- define "kvd.account" -}}
{{ .Values.serviceAccount.name | default (include "kvd.name" .) }}
{{- end -}}

{{- define "kvd.securityContext" -}}
{{ toYaml .Values.podSecurityContext }}
{{- end -}}

{{- define "kvd.containerSecurityContext" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end -}}

{{/* How kvctl in a job reaches the cluster. */}}
{{- define "kvd.kvctlEnv" -}}
- name: ETCDCTL_ENDPOINTS
  value: {{ include "kvd.clientScheme" . }}://{{ include "kvd.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:2379
# This also limits the login, for which the default of 2 seconds is too short on a busy node.
- {name: ETCDCTL_DIAL_TIMEOUT, value: 30s}
{{- if .Values.tls.client.enabled }}
- name: ETCDCTL_CACERT
  value: /etc/kvd/client/ca.crt
- name: ETCDCTL_CERT
  value: /etc/kvd/client/tls.crt
- name: ETCDCTL_KEY
  value: /etc/kvd/client/tls.key
{{- end }}
{{- if .Values.backup.userSecret }}
- name: ETCDCTL_USER
  valueFrom: {secretKeyRef: {name: {{ .Values.backup.userSecret }}, key: username}}
- name: ETCDCTL_PASSWORD
  valueFrom: {secretKeyRef: {name: {{ .Values.backup.userSecret }}, key: password}}
{{- else if .Values.auth.enabled }}
{{ include "kvd.rootEnv" . }}
{{- end }}
{{- end -}}

{{/* How kvctl logs in as root, and the volume that it needs for that. */}}
{{- define "kvd.rootEnv" -}}
- {name: ETCDCTL_USER, value: root}
- {name: ETCDCTL_PASSWORD_FILE, value: /etc/kvd/root/password}
{{- end -}}
{{- define "kvd.rootMount" -}}
- {name: root-password, mountPath: /etc/kvd/root, readOnly: true}
{{- end -}}
{{- define "kvd.rootVolume" -}}
- name: root-password
  secret:
    secretName: {{ .Values.auth.secret | quote }}
    items: [{key: {{ .Values.auth.passwordKey | default "password" | quote }}, path: password}]
    defaultMode: 0440
{{- end -}}
