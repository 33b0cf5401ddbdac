{{- include "kvd.resolve" . }}
{{- if and .Values.auth.enabled .Values.auth.users }}
{{- $users := list }}
{{- range $i, $user := .Values.auth.users }}
{{- /* Helm does not wait for the job, so reject here what the job would reject. */}}
{{- if not (and (kindIs "map" .) .name (kindIs "string" .name)) }}{{ fail "each entry of auth.users needs a name: quote it if it looks like a number" }}{{ end }}
{{- if eq .name "root" }}{{ fail "auth.users cannot limit root: remove the entry, and set root's password with auth.secret" }}{{ end }}
{{- range $users }}
{{- if eq .name $user.name }}{{ fail (printf "auth.users lists %s twice" .name) }}{{ end }}
{{- end }}
{{- range $access, $prefixes := pick . "read" "readwrite" }}
{{- $wrong := printf "auth.users: %s of %s must be a list of non-empty prefixes, such as [/app/]" $access $user.name }}
{{- if not (or (kindIs "slice" $prefixes) (kindIs "invalid" $prefixes)) }}{{ fail $wrong }}{{ end }}
{{- range $prefixes }}{{ if not (and . (kindIs "string" .)) }}{{ fail $wrong }}{{ end }}{{ end }}
{{- range $prefixes }}
{{- if and (not $user.literal) (regexMatch `^["'\p{Pi}\p{Pf}\s\pZ]|["'\p{Pi}\p{Pf}\s\pZ,;]$|[/:,;]\s|[\s,;]/|/[,;]|^\[.*\]$|\*|\$[A-Z{(]` .) }}
{{- fail (printf "auth.users: the prefix %q of %s looks like a typing error, such as a list in one string, quotes, a space or a *: correct it, or set literal: true" . $user.name) }}
{{- end }}
{{- end }}
{{- end }}
{{- with omit . "name" "secret" "passwordKey" "read" "readwrite" "literal" }}
{{- fail (printf "auth.users: %s has the unknown key %s: use secret, passwordKey, read, readwrite and literal" $user.name (keys . | sortAlpha | first)) }}
{{- end }}
{{- if not (or .secret (and $.Values.tls.client.enabled $.Values.tls.client.clientCertAuth)) }}
{{- fail (printf "auth.users: %s cannot log in: set its secret, or tls.client.clientCertAuth" .name) }}
{{- end }}
{{- $entry := pick . "name" "read" "readwrite" "literal" }}
{{- if .secret }}{{ $_ := set $entry "password-file" (printf "/etc/kvd/passwords/%d/password" $i) }}{{ end }}
{{- $users = append $users $entry }}
{{- end }}
{{- /* A Job is immutable, so each upgrade gives it a new name. The list gets that name too: with a newer
list, an older job would give its passwords to the wrong users. */}}
{{- $name := printf "%s-users-%s" (include "kvd.name" .) (list .Values .Chart.Version .Chart.AppVersion .Release.Revision | toJson | sha256sum | trunc 8) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "kvd.labels" . | nindent 4 }}
data:
  users.yaml: {{ dict "users" $users | toJson | quote }}
{{- if int .Values.replicas }}
---
# Applies the list, and is retried until the cluster is ready. It is not a hook, because with --wait a hook
# would wait for applications that need their users.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels: {{- include "kvd.labels" . | nindent 4 }}
    app.kubernetes.io/component: users
spec:
  backoffLimit: 10
  template:
    metadata:
      labels:
        app.kubernetes.io/component: users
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
          command: [kvctl, auth, apply, --command-timeout=30s, --file=/etc/kvd/users/users.yaml]
          {{- $values := set (omit .Values "backup") "backup" dict }}
          env: {{- include "kvd.kvctlEnv" (dict "Values" $values "Chart" .Chart "Release" .Release) | nindent 12 }}
          volumeMounts:
            - {name: users, mountPath: /etc/kvd/users, readOnly: true}
            {{- include "kvd.rootMount" . | nindent 12 }}
            {{- range $i, $user := .Values.auth.users }}
            {{- if .secret }}
            - {name: password-{{ $i }}, mountPath: /etc/kvd/passwords/{{ $i }}, readOnly: true}
            {{- end }}
            {{- end }}
            {{- if .Values.tls.client.enabled }}
            - {name: client-tls, mountPath: /etc/kvd/client, readOnly: true}
            {{- end }}
      volumes:
        - {name: users, configMap: {name: {{ $name }}}}
        {{- include "kvd.rootVolume" . | nindent 8 }}
        {{- range $i, $user := .Values.auth.users }}
        {{- if .secret }}
        - name: password-{{ $i }}
          secret:
            secretName: {{ .secret | quote }}
            items: [{key: {{ .passwordKey | default "password" | quote }}, path: password}]
            defaultMode: 0440
        {{- end }}
        {{- end }}
        {{- if .Values.tls.client.enabled }}
        - {name: client-tls, secret: {secretName: {{ include "kvd.clientSecret" . }}, defaultMode: 0440}}
        {{- end }}
{{- end }}
{{- end }}
