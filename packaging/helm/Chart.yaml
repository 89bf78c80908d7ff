apiVersion: v2
name: lockfence
description: Three Redis or Valkey servers with lockfence, as the safe setup or as a quorum
version: 3.0.0
appVersion: 3.0.0
# The sentinel is a sidecar container.
kubeVersion: ">=1.29.0-0"
