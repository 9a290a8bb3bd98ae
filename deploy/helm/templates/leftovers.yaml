{{- /*
Refuses an install that would use only some of an earlier release's volumes. The members on the others would count towards the
quorum without a pod, or would stop a new cluster, which has their initial members' ids, as soon as it grows onto them.
*/}}
{{- if .Release.IsInstall }}
{{- $hasFounder := false }}
{{- range until 10 }}
{{- $claim := printf "data-%s-%d" (include "kelson.set" $) . }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
{{- $hasFounder = or $hasFounder (lt . 3) }}
{{- if or (not $hasFounder) (ge . (int $.Values.replicaCount)) }}
{{- fail (printf "the volume %s is left from an earlier release. To keep that cluster, install with a replicaCount that covers all its volumes, and scale down afterwards. For a new cluster, delete all of them and, if the release had backups, set a new clusterToken" $claim) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
