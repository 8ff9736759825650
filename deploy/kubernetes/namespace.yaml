# All pods satisfy the "restricted" Pod Security Standard.
apiVersion: v1
kind: Namespace
metadata:
  name: yadkv
  labels:
    app.kubernetes.io/name: yadkv
    pod-security.kubernetes.io/enforce: restricted
