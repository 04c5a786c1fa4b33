{{- /* Each application's Secret and, unless it has a service account, its pool. See applications.sh and pool.sh. */ -}}
{{- $owners := dict }}
{{- range $name, $one := .Values.applications }}
{{- $secret := $one.secret | default (printf "reeve-%s" $name) }}
{{- $secrets := list $secret }}
{{- if not $one.serviceAccount }}{{ $secrets = append $secrets (printf "%s-pool-key" $secret) }}{{ end }}
{{- if eq $one.namespace $.Release.Namespace }}
{{- fail (printf "applications.%s.namespace: use another namespace than Reeve's, whose pods can read the root key" $name) }}
{{- end }}
{{- if and $one.serviceAccount (or $one.tenants $one.pool) }}
{{- fail (printf "applications.%s: with serviceAccount there is no pool, and the token covers all tenants; remove tenants and pool, or serviceAccount" $name) }}
{{- end }}
{{- range $secrets }}
{{- $place := printf "%s/%s" $one.namespace . }}
{{- with get $owners $place }}
{{- fail (printf "applications.%s and applications.%s both use the Secret %s; give one another `secret`" . $name $place) }}
{{- end }}
{{- $_ := set $owners $place $name }}
---
# The admin pod fills it. It is kept, so that the application works again after a reinstallation or a recovery.
apiVersion: v1
kind: Secret
metadata:
  name: {{ quote . }}
  namespace: {{ quote $one.namespace }}
  labels:
    {{- include "reeve.labels" $ | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $secret }}-writer
  namespace: {{ quote $one.namespace }}
  labels:
    {{- include "reeve.labels" $ | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: {{ toJson $secrets }}
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $secret }}-writer
  namespace: {{ quote $one.namespace }}
  labels:
    {{- include "reeve.labels" $ | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $secret }}-writer }
subjects:
  - { kind: ServiceAccount, name: reeve-admin, namespace: {{ quote $.Release.Namespace }} }

{{- if not $one.serviceAccount }}
{{- $pool := mergeOverwrite (deepCopy $.Values.pool) (deepCopy ($one.pool | default dict)) }}
{{- $own := dict "root" $ "name" (printf "reeve-pool-%s" $name) }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $own.name }}
  labels:
    {{- include "reeve.labels" $ | nindent 4 }}
---
{{ include "reeve.invitations" $own }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $own.name }}
  labels:
    {{- include "reeve.labels" $ | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $own.name }}-invitations]
    verbs: [get]
---
{{ include "reeve.roleBinding" $own }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $own.name }}
  labels:
    {{- include "reeve.labels" $ | nindent 4 }}
spec:
  selector: { app.kubernetes.io/name: {{ $own.name }} }
  ports:
    - { name: postgres, port: 5432, targetPort: 6432 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $own.name }}
  labels:
    {{- include "reeve.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $own.name }} }
{{- if $.Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $own.name }}
  labels:
    {{- include "reeve.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: {{ $own.name }} }
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels: { kubernetes.io/metadata.name: {{ quote $one.namespace }} }
          {{- with $one.podLabels }}
          podSelector:
            matchLabels: {{ toJson . }}
          {{- end }}
      ports: [{ port: 6432 }]
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $own.name }}
  labels:
    {{- include "reeve.labels" $ | nindent 4 }}
spec:
  replicas: {{ $pool.replicas }}
  strategy:
    rollingUpdate: { maxUnavailable: 0, maxSurge: 1 }
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $own.name }} }
  template:
    metadata:
      {{- include "reeve.podMetadata" (dict "name" $own.name "pod" $pool "emptyDirs" "tmp") | nindent 6 }}
    spec:
      serviceAccountName: {{ $own.name }}
      # 5 s to leave the Service, and 20 s for open transactions.
      terminationGracePeriodSeconds: 40
      {{- include "reeve.podSecurity" $ | nindent 6 }}
      {{- include "reeve.placement" $pool | nindent 6 }}
      topologySpreadConstraints:
        {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: {{ $own.name }} }
        {{- end }}
      containers:
        - name: pool
          image: {{ include "reeve.image" $ | quote }}
          command: [/usr/local/lib/reeve/kubernetes/pool.sh, {{ $own.name }}-invitations]
          args:
            - --listen=0.0.0.0:6432
            - --mode={{ $pool.mode }}
            {{- range $one.tenants }}
            - --tenant={{ . }}
            {{- end }}
            {{- range $setting, $value := $pool.settings }}
            {{- if regexMatch `(?i)^\s*client_tls_(sslmode|cert_file|key_file)` $setting }}
            {{- fail (printf "applications.%s: the chart sets %s itself; remove it from the pool's settings" $name $setting) }}
            {{- end }}
            {{- /* Helm would print a large number with an exponent, and Kubernetes would expand $(NAME). */}}
            {{- $text := ternary $value (toJson $value) (kindIs "string" $value) | replace "$" "$$" }}
            - {{ printf "--set=%s=%s" $setting $text | quote }}
            {{- end }}
          env:
            {{- include "reeve.apiEnv" $ | nindent 12 }}
            - { name: REEVE_NODES, value: {{ include "reeve.nodes" $ | quote }} }
            {{- include "reeve.items" $pool.env | nindent 12 }}
          ports:
            - { name: postgres, containerPort: 6432 }
          # The port opens once the pool has the list of tenants, even an empty one.
          readinessProbe:
            tcpSocket: { port: postgres }
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson $pool.resources }}
          {{- include "reeve.containerSecurity" $ | nindent 10 }}
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
            {{- include "reeve.items" $pool.extraVolumeMounts | nindent 12 }}
      volumes:
        # It holds the tenants' passwords.
        - name: tmp
          emptyDir: { medium: Memory }
        {{- include "reeve.items" $pool.extraVolumes | nindent 8 }}
{{- end }}
{{- end }}
