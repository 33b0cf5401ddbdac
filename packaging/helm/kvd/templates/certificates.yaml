{{- include "kvd.resolve" . }}
{{- $root := . }}
{{- range $side, $tls := .Values.tls }}
{{- if and $tls.enabled (not $tls.secret) $tls.issuer }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "kvd.name" $root }}-{{ $side }}
  labels: {{- include "kvd.labels" $root | nindent 4 }}
spec:
  secretName: {{ include (printf "kvd.%sSecret" $side) $root }}
  issuerRef: {{- toYaml $tls.issuer | nindent 4 }}
  usages: [server auth, client auth]
  commonName: {{ include "kvd.name" $root }}
  dnsNames:
    - "*.{{ include "kvd.peers" $root }}"
    {{- if eq $side "client" }}
    - localhost
    - {{ include "kvd.name" $root }}
    - {{ include "kvd.name" $root }}.{{ $root.Release.Namespace }}
    - {{ include "kvd.name" $root }}.{{ $root.Release.Namespace }}.svc
    - {{ include "kvd.name" $root }}.{{ $root.Release.Namespace }}.svc.{{ $root.Values.clusterDomain }}
    {{- with include "kvd.tenantDomain" $root }}
    - {{ printf "*.%s" . | quote }}
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
{{- with .Values.tls.peer }}
{{- if and .enabled (not .secret) (not .issuer) }}
{{- $name := include "kvd.peerSecret" $root }}
{{- $data := get (lookup "v1" "Secret" $root.Release.Namespace $name) "data" }}
{{- if not $data }}
{{- $ca := genCA (printf "%s members" (include "kvd.name" $root)) 3650 }}
{{- $own := genSignedCert (include "kvd.name" $root) nil (list (printf "*.%s" (include "kvd.peers" $root))) 3650 $ca }}
{{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $own.Cert) "tls.key" (b64enc $own.Key) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "kvd.labels" $root | nindent 4 }}
  annotations:
    # Members whose volumes outlive the release need these certificates after a reinstall.
    helm.sh/resource-policy: keep
type: kubernetes.io/tls
data: {{- toYaml $data | nindent 2 }}
{{- end }}
{{- end }}
