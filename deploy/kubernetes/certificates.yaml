# Generated from deploy/helm/yadkv; see deploy/README.md.
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: yadkv-certificates
  labels:
    app.kubernetes.io/name: yadkv
    app.kubernetes.io/instance: yadkv
    app.kubernetes.io/component: certificates
---
# The job can read only its own secrets, and can change none.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: yadkv-certificates
  labels:
    app.kubernetes.io/name: yadkv
    app.kubernetes.io/instance: yadkv
    app.kubernetes.io/component: certificates
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [yadkv-ca, yadkv-node, yadkv-admin]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: yadkv-certificates
  labels:
    app.kubernetes.io/name: yadkv
    app.kubernetes.io/instance: yadkv
    app.kubernetes.io/component: certificates
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: yadkv-certificates
subjects:
  - kind: ServiceAccount
    name: yadkv-certificates
    namespace: yadkv
---
# Creates the secrets with the CA, the servers' certificate and an admin's, unless they exist.
apiVersion: batch/v1
kind: Job
metadata:
  name: yadkv-certificates
  labels:
    app.kubernetes.io/name: yadkv
    app.kubernetes.io/instance: yadkv
    app.kubernetes.io/component: certificates
spec:
  backoffLimit: 3
  # A job cannot change, so it must be gone before the manifests are applied with another image.
  ttlSecondsAfterFinished: 300
  template:
    metadata:
      labels:
        app.kubernetes.io/name: yadkv
        app.kubernetes.io/instance: yadkv
        app.kubernetes.io/component: certificates
    spec:
      restartPolicy: Never
      serviceAccountName: yadkv-certificates
      automountServiceAccountToken: true
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      volumes:
        # The keys never reach the node's disk.
        - name: keys
          emptyDir:
            medium: Memory
      containers:
        - name: certificates
          image: yadkv:0.5.0
          imagePullPolicy: IfNotPresent
          command:
            - bash
            - -c
            - |
              #!/bin/bash
              # Creates the secrets RELEASE-ca, RELEASE-node and RELEASE-admin, unless they exist. It never replaces
              # one. The CA comes first, so a run that follows an interrupted one issues the rest from the same CA.
              set -euo pipefail
              cd "$KEY_DIR"
              host=$KUBERNETES_SERVICE_HOST
              if [[ $host == *:* ]]; then
                  host="[$host]"
              fi
              secrets="https://$host:$KUBERNETES_SERVICE_PORT/api/v1/namespaces/$POD_NAMESPACE/secrets"
              printf 'Authorization: Bearer %s\n' "$(< "$ACCOUNT_DIR/token")" > headers
              # Usage: request URL [CURL_FLAG...]. Prints the status, and leaves the body in the file `response`.
              request() {
                  curl --silent --show-error --max-time 30 --noproxy '*' --cacert "$ACCOUNT_DIR/ca.crt" \
                      --header @headers --output response --write-out '%{http_code}' "$@"
              }
              fail() {
                  echo "$1" >&2
                  exit 1
              }
              # Only a clear "not found" counts as absent, because a second CA would split the cluster.
              exists() {
                  local status
                  status=$(request "$secrets/$RELEASE-$1") || fail "The API server cannot be reached."
                  case $status in
                      200) return 0 ;;
                      404) return 1 ;;
                      *) fail "The secret $RELEASE-$1 cannot be read: $(< response)" ;;
                  esac
              }
              # Prints a file of the secret that `exists` has found.
              file_of_secret() {
                  sed -n -E "s|.*\"$1\": ?\"([^\"]*)\".*|\1|p" response | base64 --decode
              }
              # Usage: create SECRET CERTIFICATE
              create() {
                  local status
                  printf '{"metadata":{"name":"%s"},"type":"kubernetes.io/tls","data":{"ca.crt":"%s","tls.crt":"%s","tls.key":"%s"}}' \
                      "$RELEASE-$1" "$(base64 -w0 ./ca.pem)" "$(base64 -w0 "./$2.pem")" "$(base64 -w0 "./$2-key.pem")" > secret
                  status=$(request "$secrets" --header 'Content-Type: application/json' --data @secret)
                  if [ "$status" != 201 ]; then
                      fail "The secret $RELEASE-$1 cannot be created: $(< response)"
                  fi
                  echo "Created the secret $RELEASE-$1."
              }
              if exists node && exists admin; then
                  echo "The secrets exist."
                  exit 0
              fi
              if exists ca; then
                  file_of_secret tls.crt > ca.pem
                  file_of_secret tls.key > ca-key.pem
              elif exists node || exists admin; then
                  fail "The secret $RELEASE-ca is gone. Put it back, or create $RELEASE-node and $RELEASE-admin yourself."
              else
                  yadkv certificate authority
                  create ca ca
              fi
              if ! exists node; then
                  yadkv certificate issue yadkv-node --hosts "$HOSTS" --ttl 3years
                  create node yadkv-node
              fi
              if ! exists admin; then
                  yadkv certificate issue "$ADMIN" --ttl 3years
                  create admin "$ADMIN"
              fi
            - create-certificates.sh
          env:
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: RELEASE
              value: yadkv
            - name: ADMIN
              value: "admin"
            - name: HOSTS
              value: "localhost,127.0.0.1,yadkv,yadkv.$(POD_NAMESPACE),yadkv.$(POD_NAMESPACE).svc,yadkv.$(POD_NAMESPACE).svc.cluster.local,*.yadkv-pd.$(POD_NAMESPACE).svc,*.yadkv-pd.$(POD_NAMESPACE).svc.cluster.local,*.yadkv-store.$(POD_NAMESPACE).svc,*.yadkv-store.$(POD_NAMESPACE).svc.cluster.local,*.yadkv-etcd.$(POD_NAMESPACE).svc,*.yadkv-etcd.$(POD_NAMESPACE).svc.cluster.local"
            - name: ACCOUNT_DIR
              value: /var/run/secrets/kubernetes.io/serviceaccount
            - name: KEY_DIR
              value: /keys
          resources:
            requests:
              cpu: 50m
              memory: 64Mi
            limits:
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
                - ALL
          volumeMounts:
            - name: keys
              mountPath: /keys
