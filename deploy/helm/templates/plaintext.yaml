{{- /* Refuses to begin unencrypted backups of encrypted data. Those of a running or a restored release continue. */}}
{{- $extra := toJson (list .Values.extraArgs .Values.extraEnv) }}
{{- $isAllowed := or .Values.archive.allowPlaintext (regexMatch "(?i)archive.recipient|allow.plaintext.backups" $extra) }}
{{- if and .Values.encryption.existingSecret (not $isAllowed) (not .Values.restore.revision) (not .Values.restored) }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kelson.set" .) }}
{{- $running := toJson (dig "spec" "template" dict $live) }}
{{- $schedule := "(?i)auto.backup.dir" }}
{{- $hasRecipients := and .Values.archive.url .Values.archive.recipients }}
{{- $isNewArchive := and .Values.archive.url (not (contains (toJson (print "--archive-url=" .Values.archive.url)) $running)) }}
{{- $isNewSchedule := and (regexMatch $schedule $extra) (not (regexMatch $schedule $running)) }}
{{- $losesRecipients := and .Values.archive.url (contains "--archive-recipient=" $running) }}
{{- /* An upgrade that cannot see the running release, as in a client's dry run, leaves the check to the members. */}}
{{- if and (not $hasRecipients) (or $isNewArchive $isNewSchedule $losesRecipients) (or .Release.IsInstall $live) }}
{{- fail "the data is encrypted, but its backups would not be. Set archive.recipients to a public key from age-keygen (for --auto-backup-dir alone, add --archive-recipient to extraArgs), or set archive.allowPlaintext=true" }}
{{- end }}
{{- end }}
