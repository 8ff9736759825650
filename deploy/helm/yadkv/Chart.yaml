apiVersion: v2
name: yadkv
description: "A distributed key-value store that speaks TiKV's wire protocol: placement drivers and storage nodes"
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.27.0-0"
