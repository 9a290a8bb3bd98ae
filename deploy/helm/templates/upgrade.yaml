{{- /* Refuses, before any hook runs, an upgrade that would break the running cluster or fail after its members are removed. */}}
{{- if .Release.IsUpgrade }}
{{- $name := include "kelson.name" . }}
{{- $set := include "kelson.set" . }}
{{- $services := list }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $labels := default dict .spec.selector.matchLabels }}
{{- if and (eq (get $labels "app.kubernetes.io/name") "kelson") (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) }}
{{- $services = append $services .spec.serviceName }}
{{- end }}
{{- end }}
{{- if and $services (not (has (print $name "-members") $services)) }}
{{- fail (printf "the name %s would bootstrap an empty cluster on new volumes. Keep fullnameOverride=%s" $name (first $services | trimSuffix "-members")) }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $set }}
{{- /* Two ready members have reached each other, so their domain is right. */}}
{{- if and (gt (int .status.readyReplicas) 1) (not (contains (printf ".%s:2380" (include "kelson.domain" $)) (toJson .spec.template))) }}
{{- fail "clusterDomain cannot change, because the running members know each other by it" }}
{{- end }}

{{- /* With server-side apply, Helm 4 cannot change a field that another manager has set. */}}
{{- $isApplied := false }}
{{- $owner := dict }}
{{- range $index, $entry := .metadata.managedFields }}
{{- if eq $entry.manager "helm" }}
{{- $isApplied = or $isApplied (eq $entry.operation "Apply") }}
{{- else if hasKey (default dict (get $entry.fieldsV1 "f:spec")) "f:replicas" }}
{{- $owner = dict "index" $index "name" $entry.manager }}
{{- end }}
{{- end }}
{{- if and $isApplied $owner (gt (int .spec.replicas) (int $.Values.replicaCount)) (semverCompare ">=4.0.0-0" $.Capabilities.HelmVersion.Version) }}
{{- $patch := list (dict "op" "remove" "path" (print "/metadata/managedFields/" $owner.index)) | toJson }}
{{- fail (printf "%s has scaled the StatefulSet to %d, so Helm cannot lower that. Keep the size, or hand it back to Helm: kubectl --namespace %s patch statefulset %s --type json --patch '%s'" $owner.name (int .spec.replicas) $.Release.Namespace $set $patch) }}
{{- end }}
{{- end }}
{{- end }}
