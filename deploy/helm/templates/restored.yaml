{{- /* Remembers the last restore. An upgrade that lost the value would return to the old volumes, or bootstrap an empty cluster. */}}
{{- $name := print (include "kelson.name" .) "-restored" }}
{{- $revision := include "kelson.revision" . }}
{{- with (lookup "v1" "ConfigMap" .Release.Namespace $name).data }}
{{- if lt (int64 $revision) (int64 .revision) }}
{{- $hint := ternary ". A later restore needs a revision from `date +%s000000`" "" (gt (len .revision) 14) }}
{{- fail (printf "this release was restored: set restore.revision=%s. To leave that data behind, first delete the ConfigMap %s%s" .revision $name $hint) }}
{{- end }}
{{- end }}
{{- if $revision }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kelson.metadata" (dict "root" . "name" $name) | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  revision: {{ quote $revision }}
{{- end }}
