{{- include "kvd.resolve" . }}
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kvd.name" . }}
  labels: {{- include "kvd.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "kvd.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "kvd.selector" . | nindent 14 }}
    - ports: [{port: client}]
      {{- if .Values.networkPolicy.clients }}
      from:
        {{- toYaml .Values.networkPolicy.clients | nindent 8 }}
        - podSelector: {matchLabels: {app.kubernetes.io/component: backup}}
        {{- if (.Values.tenants).list }}
        - podSelector: {matchLabels: {app.kubernetes.io/component: tenants}}
        {{- end }}
        {{- if and .Values.auth.enabled .Values.auth.users }}
        - podSelector: {matchLabels: {app.kubernetes.io/component: users}}
        {{- end }}
      {{- end }}
    - ports: [{port: metrics}]
      {{- with .Values.networkPolicy.metrics }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
