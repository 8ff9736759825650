# kubectl apply -k deploy/kubernetes
# A running cluster without TLS needs deploy/kubernetes-insecure instead.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: yadkv
resources:
  - namespace.yaml
  - certificates.yaml
  - network-policy.yaml
  - pd.yaml
  - store.yaml
# The repository and tag of the image.
images:
  - name: yadkv
    newName: yadkv
    newTag: 0.5.0
