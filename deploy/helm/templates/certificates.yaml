{{- if eq .Values.tls.source "certManager" }}
{{- $name := include "kelson.name" . }}
{{- $issuer := .Values.tls.certManager.issuerRef }}
{{- if not $issuer }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "kelson.metadata" (dict "root" . "name" $name) | nindent 2 }}
spec:
  selfSigned: {}
{{- range list "peer" "client" }}
{{- $ca := printf "%s-%s-ca" $name . }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "kelson.metadata" (dict "root" $ "name" $ca) | nindent 2 }}
spec:
  isCA: true
  commonName: {{ $ca }}
  secretName: {{ $ca }}
  duration: 87600h
  # With the same key, a renewed CA still vouches for the certificates in use.
  privateKey: {algorithm: ECDSA, rotationPolicy: Never}
  issuerRef: {name: {{ $name }}}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "kelson.metadata" (dict "root" $ "name" $ca) | nindent 2 }}
spec:
  ca: {secretName: {{ $ca }}}
{{- end }}
{{- end }}
{{- $usages := dict "peer" "server auth, client auth" "server" "server auth" "client" "client auth" }}
{{- range $use, $wanted := include "kelson.certificates" . | fromYaml }}
{{- $secret := include "kelson.secret" (dict "root" $ "use" $use) }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "kelson.metadata" (dict "root" $ "name" $secret) | nindent 2 }}
spec:
  secretName: {{ $secret }}
  commonName: {{ $wanted.commonName }}
  {{- with $wanted.dnsNames }}
  dnsNames: {{ toJson . }}
  {{- end }}
  {{- with $wanted.addresses }}
  ipAddresses: {{ toJson . }}
  {{- end }}
  usages: [digital signature, {{ get $usages $use }}]
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  issuerRef: {{ default (dict "name" (printf "%s-%s-ca" $name $wanted.ca)) $issuer | toJson }}
{{- end }}
{{- end }}
