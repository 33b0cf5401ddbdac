{{/* Fills in the values whose defaults depend on the running release: auth.enabled, auth.secret,
tls.peer.enabled and replicas. Templates that read those values include it first. It works on a copy
of the values, and stores what it has found in .kvd:

  online    The chart can query Kubernetes. Under helm template and Argo CD, it cannot.
  new       The release certainly has no data yet.
  set       The running StatefulSet, if any.
  claims    The names of the namespace's volume claims.
  mounted   The Secrets that the running members mount, by volume name. Missing if none run.
*/}}
{{- define "kvd.resolve" -}}
{{- if not .kvd }}
  {{- $_ := set . "Values" (deepCopy .Values) }}
  {{- $_ = set .Values "auth" (.Values.auth | default dict) }}
  {{- $_ = set . "kvd" dict }}
  {{- include "kvd.inspect" . }}
  {{- include "kvd.resolveAuth" . }}
  {{- include "kvd.resolvePeerTLS" . }}
  {{- include "kvd.checkPeerPort" . }}
  {{- include "kvd.resolveReplicas" . }}
{{- end }}
{{- end -}}

{{- define "kvd.inspect" -}}
{{- $name := include "kvd.name" . }}
{{- /* Even an empty list has metadata, so only a chart that is offline gets nothing. */}}
{{- $list := lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" }}
{{- $claims := list }}
{{- range $list.items }}
  {{- if not .metadata.deletionTimestamp }}{{ $claims = append $claims .metadata.name }}{{ end }}
{{- end }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $pod := dig "spec" "template" dict $set }}
{{- if and (not $set) .Release.IsUpgrade }}
  {{- /* To expand volumes, the StatefulSet is deleted while its pods keep running. */}}
  {{- $pod = lookup "v1" "Pod" .Release.Namespace (printf "%s-0" $name) }}
{{- end }}
{{- if $pod }}
  {{- $mounted := dict }}
  {{- range $pod.spec.volumes }}{{ $_ := set $mounted .name (dig "secret" "secretName" "" .) }}{{ end }}
  {{- $_ := set .kvd "mounted" $mounted }}
{{- end }}
{{- $new := and (not (empty $list)) .Release.IsInstall (not $set) }}
{{- range $claims }}
  {{- if regexMatch (printf "^data-%s-[0-9]+$" $name) . }}{{ $new = false }}{{ end }}
{{- end }}
{{- $_ := set .kvd "online" (not (empty $list)) }}
{{- $_ = set .kvd "new" $new }}
{{- $_ = set .kvd "set" $set }}
{{- $_ = set .kvd "claims" $claims }}
{{- end -}}

{{- define "kvd.resolveAuth" -}}
{{- $auth := .Values.auth }}
{{- $running := hasKey .kvd "mounted" }}
{{- $mounted := dig "mounted" "root-password" "" .kvd }}
{{- $generated := printf "%s-root" (include "kvd.name" .) }}
{{- $exists := not (empty (lookup "v1" "Secret" .Release.Namespace $generated)) }}
{{- if not (kindIs "invalid" $auth.enabled) }}
  {{- if not (kindIs "bool" $auth.enabled) }}{{ fail "auth.enabled must be true or false, without quotes" }}{{ end }}
{{- else if $running }}
  {{- if and (not $mounted) (or $auth.secret $auth.users) }}
    {{- fail "auth.secret and auth.users would have no effect, because the running release has no authentication: set auth.enabled=true to enable it, or auth.enabled=false" }}
  {{- end }}
  {{- $_ := set $auth "enabled" (not (empty $mounted)) }}
{{- else if or .kvd.new $exists }}
  {{- $_ := set $auth "enabled" true }}
{{- else if .kvd.online }}
  {{- fail (printf "cannot tell whether the existing volumes data-%s-N hold a cluster with authentication, and enabling it could lock out its clients: set auth.enabled=false, or auth.enabled=true and auth.secret" (include "kvd.name" .)) }}
{{- else }}
  {{- fail "cannot tell whether this release is new, because the chart is rendered without access to Kubernetes, as by helm template or Argo CD. Set auth.enabled=true, auth.secret, tls.peer.enabled=true and tls.peer.secret, or auth.enabled=false for a cluster without authentication. See \"Argo CD and helm template\" in docs/kubernetes.md. To preview a Helm release, add --dry-run=server" }}
{{- end }}
{{- if and $auth.enabled (not $auth.secret) }}
  {{- if not .kvd.online }}
    {{- fail "cannot generate root's password, because without access to Kubernetes it would change each time the chart is rendered: set auth.secret to a Secret with the password" }}
  {{- else if and $mounted (ne $mounted $generated) }}
    {{- fail (printf "the running release has root's password in the Secret %s, but auth.secret is empty: set auth.secret=%s" $mounted $mounted) }}
  {{- else if and (not $exists) (not .kvd.new) (or $mounted (not $running)) }}
    {{- fail (printf "the Secret %s is missing, and a new password would not match the existing data: set auth.secret to a Secret with root's password" $generated) }}
  {{- end }}
  {{- $_ := set $auth "secret" $generated }}
  {{- $_ = set $auth "passwordKey" "password" }}
  {{- $_ = set .kvd "generatePassword" (not $exists) }}
{{- end }}
{{- end -}}

{{- define "kvd.resolvePeerTLS" -}}
{{- $tls := .Values.tls.peer }}
{{- $running := hasKey .kvd "mounted" }}
{{- $mounted := dig "mounted" "peer-tls" "" .kvd }}
{{- $secret := include "kvd.peerSecret" . }}
{{- if not (kindIs "invalid" $tls.enabled) }}
  {{- if not (kindIs "bool" $tls.enabled) }}{{ fail "tls.peer.enabled must be true or false, without quotes" }}{{ end }}
{{- else }}
  {{- $enabled := or .kvd.new $mounted }}
  {{- if and (not $enabled) (not $running) }}
    {{- /* Volumes were kept. If their members used TLS, the certificates were kept too. */}}
    {{- $enabled = lookup "v1" "Secret" .Release.Namespace $secret }}
  {{- end }}
  {{- if and (not $enabled) (or $tls.secret $tls.issuer) }}
    {{- fail "tls.peer has a secret or an issuer, but the members may be using plaintext: set tls.peer.enabled to true or false. To enable it in a running release, see docs/kubernetes.md" }}
  {{- end }}
  {{- $_ := set $tls "enabled" (not (empty $enabled)) }}
{{- end }}
{{- if and $tls.enabled $running (not $mounted) (not $tls.alsoPlain) (gt (int (dig "spec" "replicas" 0 .kvd.set)) 1) }}
  {{- fail "the running members use plaintext, and could not reach a member that uses only TLS: first upgrade with tls.peer.alsoPlain=true, and then without it" }}
{{- end }}
{{- if and $tls.enabled (not $tls.secret) (not $tls.issuer) }}
  {{- if not .kvd.online }}
    {{- fail "cannot generate peer certificates, because without access to Kubernetes they would change each time the chart is rendered: set tls.peer.secret, or tls.peer.issuer for cert-manager" }}
  {{- else if and $mounted (ne $mounted $secret) }}
    {{- fail (printf "the running members would not trust generated certificates, because they use the Secret %s: set tls.peer.secret=%s" $mounted $mounted) }}
  {{- end }}
{{- end }}
{{- end -}}

{{/* Rejects values that protect the client port, but leave the peer port open. */}}
{{- define "kvd.checkPeerPort" -}}
{{- if not (or .Values.tls.peer.enabled .Values.networkPolicy.enabled .Values.tls.peer.allowOpen) }}
  {{- $advice := "through the peer port: set tls.peer.enabled=true or networkPolicy.enabled=true, or tls.peer.allowOpen=true if something else protects that port. To enable peer TLS in a running release, see docs/kubernetes.md" }}
  {{- if .Values.auth.enabled }}
    {{- fail (printf "auth is enabled, but any pod could bypass it %s" $advice) }}
  {{- else if .Values.tls.client.enabled }}
    {{- /* A release that already runs this way can still be upgraded. */}}
    {{- $unchanged := and (dig "mounted" "client-tls" "" .kvd) (not (dig "mounted" "peer-tls" "" .kvd)) }}
    {{- if or (not $unchanged) (lookup "networking.k8s.io/v1" "NetworkPolicy" .Release.Namespace (include "kvd.name" .)) }}
      {{- fail (printf "tls.client is enabled, but any pod could bypass it %s" $advice) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end -}}

{{/* An upgrade changes the number of members only if the value of replicas has changed, so it never
undoes kubectl scale. An annotation of the StatefulSet records that value. */}}
{{- define "kvd.resolveReplicas" -}}
{{- $unset := kindIs "invalid" .Values.replicas }}
{{- $value := ternary "default" (toString (int .Values.replicas)) $unset }}
{{- $replicas := ternary (max 3 .Values.initialMembers) (int .Values.replicas) $unset }}
{{- if lt (int $replicas) 0 }}{{ fail "replicas must not be negative" }}{{ end }}
{{- $previous := dig "metadata" "annotations" "kvd.io/replicas-value" "" .kvd.set }}
{{- if and .kvd.set (not $previous) }}
  {{- /* An earlier chart recorded nothing. Assume no change if another tool has set the number. */}}
  {{- if $unset }}{{ $previous = $value }}{{ end }}
  {{- range .kvd.set.metadata.managedFields }}
    {{- if and (not (contains "helm" .manager)) (hasKey (dig "fieldsV1" "f:spec" dict .) "f:replicas") }}{{ $previous = $value }}{{ end }}
  {{- end }}
{{- end }}
{{- $current := dig "spec" "replicas" 0 .kvd.set }}
{{- if eq $value $previous }}
  {{- $replicas = $current }}
{{- else if or $unset (and $replicas (not $previous) (not $current)) }}
  {{- /* Keep all members. Those that scaling has added delete their volumes when they leave. */}}
  {{- $replicas = max $replicas $current }}
  {{- range $i := untilStep (int .Values.initialMembers) 64 1 }}
    {{- if has (printf "data-%s-%d" (include "kvd.name" $) $i) $.kvd.claims }}{{ $replicas = max $replicas (add1 $i) }}{{ end }}
  {{- end }}
{{- end }}
{{- $_ := set .Values "replicas" (int $replicas) }}
{{- $_ = set .kvd "replicasValue" $value }}
{{- end -}}
