# docs/kubernetes.md explains these values.

# An image from packaging/Dockerfile, with its tag. Required.
image: ""
imagePullSecrets: []

# safe: a primary and two replicas under Sentinel. quorum: three independent servers.
setup: safe

# Your own Secret with the keys admin and worker. Without one, the first installation makes <release>-passwords.
passwordSecret: ""

# What the user worker may use beside lock:*, fence:* and the commands for locks and fences.
workerKeys: ["{acct:*}:*", "{report}:*"]
workerCommands: []

# For a quorum: the longest TTL of any client, including extensions and hold_at_least.
longestTtlSeconds: 60

# Further lines for redis.conf, such as `maxmemory: 1gb`. A list gives several lines.
config: {}

storage:
  size: 8Gi
  className: ""

resources:
  server:
    requests: { cpu: 100m, memory: 128Mi }
  sentinel:
    requests: { cpu: 50m, memory: 32Mi }

placement:
  # The three pods run on nodes that differ in this label.
  topologyKey: kubernetes.io/hostname
  nodeSelector: {}
  tolerations: []
