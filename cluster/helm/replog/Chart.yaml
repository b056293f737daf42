apiVersion: v2
name: replog
description: A Raft cluster that serves etcd's v3 API or your own replicated state machine
type: application
version: 0.19.0
appVersion: "0.19.0"
kubeVersion: ">=1.27.0-0"
