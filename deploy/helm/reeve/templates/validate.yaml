{{- /* Refuses values that the schema cannot explain. It creates no object. */ -}}
{{- if not .Values.kustomize }}
{{- $_ := required "set image.repository to the Reeve image that you have pushed" .Values.image.repository }}
{{- $_ = required "set store.url to a bucket for the backups, such as s3://backups/reeve" .Values.store.url }}
{{- end }}

{{- with .Values.store.endpoint }}
{{- $host := (urlParse .).hostname | lower | trimSuffix "." }}
{{- if regexMatch (printf `^[^.:]+$|^[^.]+\.%[1]s$|\.%[1]s\.svc(\.|$)` $.Release.Namespace) $host }}
{{- fail (printf "store.endpoint %s is in the namespace %s, so the backups would be lost with the fleet; use a store elsewhere" . $.Release.Namespace) }}
{{- end }}
{{- end }}

{{- if not .Values.groups }}
{{- fail "groups is empty; name at least one, as in `groups: {reeve-db: {}}`" }}
{{- end }}
{{- range $name, $_ := .Values.groups }}
{{- if regexMatch `-r[0-9]+$` $name }}
{{- fail (printf "groups.%s: the chart adds -rN itself after a recovery; give the name without it" $name) }}
{{- end }}
{{- if regexMatch `^reeve-(admin|registry|api|apply|check(-rollback)?|pool(-.*)?)$` $name }}
{{- fail (printf "groups.%s: the chart uses this name itself; choose another" $name) }}
{{- end }}
{{- end }}

{{- with .Values.fleet }}
{{- if ne (empty .image) (empty .copy) }}
{{- fail "set both fleet.image and fleet.copy, or neither" }}
{{- end }}
{{- if and .image (not .file) (not (hasKey .copy ".")) }}
{{- fail "fleet.image needs a fleet file: give --set-file fleet.file=FILE, or copy the file's folder as \".\" in fleet.copy" }}
{{- end }}
{{- end }}
