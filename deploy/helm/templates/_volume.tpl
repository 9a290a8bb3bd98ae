{{/*
A warning if persistence.size is below the smallest volume for the quota, by the formula of docs/sizing.md. It is no error,
because a StatefulSet cannot change the size of its claims, and tools that run `helm template` render an upgrade as an installation.
A quota or a size that is not a plain decimal number is left to the members' own check.
*/}}
{{- define "kelson.volumeWarning" -}}
{{- $text := "0" -}}
{{- range .Values.extraEnv }}{{ if eq (toString .name) "ETCD_QUOTA_BACKEND_BYTES" }}{{ $text = include "kelson.text" .value }}{{ end }}{{ end -}}
{{- range regexFindAll "-quota-backend-bytes=[^ ]+" (join " " .Values.extraArgs) -1 }}{{ $text = regexReplaceAll "^.*=" . "" }}{{ end -}}
{{- $size := include "kelson.text" .Values.persistence.size -}}
{{- $number := regexFind "^[0-9.]+" $size -}}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- $unit := get $units (trimPrefix $number $size) -}}
{{- if and $unit $number (regexMatch "^[0-9]+$" $text) -}}
{{- $quotaMiB := div (default 2147483648 (int64 $text)) 1048576 -}}
{{- $neededMiB := add (mul 2 $quotaMiB) (min 512 (max 64 $quotaMiB)) -}}
{{- if lt (mulf $number $unit) (mulf $neededMiB 1048576) -}}
WARNING: persistence.size is {{ $size }}, but a quota of {{ $quotaMiB }}Mi needs {{ $neededMiB }}Mi. Use larger volumes, or lower --quota-backend-bytes in extraArgs.
{{- end -}}
{{- end -}}
{{- end }}
