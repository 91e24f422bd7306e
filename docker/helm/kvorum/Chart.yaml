apiVersion: v2
name: kvorum
description: A distributed key-value store that replaces etcd
type: application
version: 0.10.0
appVersion: 0.10.0
kubeVersion: ">=1.27.0-0"
