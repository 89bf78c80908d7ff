# Prometheus rules for the values of exporter.lua. The descriptions name sections of docs/operations.md.
groups:
  - name: lockfence-alerts
    rules:
      - alert: LockfenceWritesFenced
        expr: increase(redis_script_values{key="lockfence_fenced_total"}[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} rejected writes of a client that had lost its lock"
          description: '`lockfence log` names the client. See "Writes are FENCED".'

      - alert: LockfenceLeasesExpired
        expr: increase(redis_script_values{key="lockfence_expired_total"}[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "Leases on {{ $labels.instance }} expired without a release"
          description: "A holder crashed, stalled or did not renew. `lockfence log` names it."

      - alert: LockfenceHolderHung
        # A healthy job turns the other hosts away only at its start, however long it runs.
        expr: lockfence_lock_held_ms > 15 * 60 * 1000
        labels:
          severity: warning
        annotations:
          summary: >-
            The holder of {{ $labels.lock }} on {{ $labels.instance }} turned a client away
            after holding the lock for more than 15 minutes
          description: '`lockfence ls` shows the holder. See "A lock is stuck". For a leader, see "Exclude a lock" in monitoring.md.'

      - alert: LockfenceLockStuck
        # The second part fires without a name if LOCK.TOP does not show the lock to the exporter.
        expr: >-
          lockfence_lock_stuck_ms > 15 * 60 * 1000
          or (redis_script_values{key="lockfence_oldest_wait_ms"} > 15 * 60 * 1000
          unless ignoring (key) redis_script_values{key="lockfence_named_stuck_ms"} > 15 * 60 * 1000)
        labels:
          severity: warning
        annotations:
          summary: 'A client of {{ $labels.instance }} has waited for {{ or $labels.lock "a lock" }} for more than 15 minutes'
          description: '`lockfence ls` shows the holder. See "A lock is stuck". For a leader, see "Exclude a lock" in monitoring.md.'

      - alert: LockfenceTooManyWaiters
        expr: >-
          redis_script_values{key="lockfence_waiters"}
          > ignoring (key) 0.8 * redis_script_values{key="lockfence_max_waiters"}
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is near its limit of waiting clients"
          description: '`lockfence watch` shows the longest queues. See "A queue grows".'

      - alert: LockfenceQueueFull
        expr: increase(redis_script_values{key="lockfence_queue_full_total"}[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refused clients that wanted to wait"
          description: '`lockfence watch` shows the longest queues. See "A queue grows".'

      - alert: LockfenceLocksEvictable
        expr: redis_script_values{key="lockfence_evictable"} == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} may evict locks"
          description: "Set maxmemory-policy to noeviction or a volatile-* policy."

      - alert: LockfenceAofAtRisk
        expr: redis_script_values{key="lockfence_aof_at_risk"} == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} may lose locks and writes at its next start"
          description: 'The user default lacks rights. See "The server skips parts of its AOF" in server-faults.md.'

      - alert: LockfenceLeasesUnrecorded
        expr: increase(redis_script_values{key="lockfence_unrecorded_leases_total"}[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot write its lease file, so a crash can give a lock a second holder"
          description: 'See "The lease file fails".'

      - alert: LockfenceTokensAhead
        # Up to 40 s is normal after a start.
        expr: redis_script_values{key="lockfence_tokens_ahead_ms"} > 60000
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The tokens of {{ $labels.instance }} are far ahead of its clock"
          description: 'The server does not count in a quorum. See "Tokens are far ahead of the clock".'

      - alert: LockfenceIncomplete
        expr: redis_script_values{key="lockfence_unapplied_changes"} > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has missed changes, and refuses locks and fenced writes"
          description: 'See "The server answers INCOMPLETE".'

      - alert: LockfenceReplicaMissing
        # A pause of lockfence.replica-wait-ms is normal when a replica fails.
        expr: >-
          redis_script_values{key="lockfence_replica_pause_ms"}
          > ignoring (key) 2 * redis_script_values{key="lockfence_replica_wait_ms"}
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} waits for a replica, and refuses locks and fenced writes"
          description: 'See "The server answers NOREPLICAS".'

      - alert: LockfenceReplicaDisconnected
        # The link is also down during a full sync, as in a rolling update.
        expr: redis_script_values{key="lockfence_link_down"} == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The replica {{ $labels.instance }} is running, but does not replicate from its primary"
          description: "Another failure can stop locking. The replica's log gives the cause, such as an outdated masterauth."

      - alert: LockfenceReplicaSlow
        # The module already ignores brief trouble, so this rule and the next need no "for".
        expr: redis_script_values{key="lockfence_slow_replicas"} > 0
        labels:
          severity: critical
        annotations:
          summary: "Locking on {{ $labels.instance }} keeps pausing, because at least one of its replicas is slow"
          description: '`lockfence doctor` names the replica and the remedy. See "A server is slow" in operations.md.'

      - alert: LockfencePrimarySlow
        expr: >-
          redis_script_values{key="lockfence_stalling"} == 1
          and ignoring (key) redis_script_values{key="lockfence_replicas_counted"} > 0
        labels:
          severity: critical
        annotations:
          summary: "The primary {{ $labels.instance }} keeps stalling for more than a second"
          description: '`lockfence doctor` names the remedy. See "A server is slow" in operations.md.'

      - alert: LockfenceRepliesUnconfirmed
        # A planned failover or a replica's failure causes one burst, so this waits for repeated ones.
        expr: increase(redis_script_values{key="lockfence_replies_unconfirmed_total"}[2m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The replicas of {{ $labels.instance }} keep failing to confirm replies in time"
          description: 'A replica is slow or keeps failing. See "The server answers NOREPLICAS".'

      - alert: LockfenceModuleMissing
        expr: redis_script_values{key="lockfence_loaded"} == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} runs without the module"
          description: 'See "Add the module to a live server" in install.md.'

      - alert: LockfenceMetricsMissing
        expr: >-
          absent(redis_script_values{key="lockfence_loaded"})
          or (last_over_time(redis_script_values{key="lockfence_loaded"}[1h])
          unless on (job, instance) redis_script_values{key="lockfence_loaded"})
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'No lockfence metrics arrive from {{ or $labels.instance "any server" }}'
          description: >-
            Check that the server and its exporter run, and that the exporter has -script and may use EVAL.
            If the scrape times out, see "A server is slow".

  # A script cannot set labels. These rules move each bucket's bound from its key into "le", for histogram_quantile.
  - name: lockfence-histograms
    rules:
      - record: lockfence_wait_ms_bucket
        expr: >-
          sum without (key) (
          label_replace(redis_script_values{key=~"lockfence_wait_ms_le_.+"}, "le", "$1", "key", ".+_le_(.+)")
          or label_replace(redis_script_values{key="lockfence_wait_ms_count"}, "le", "+Inf", "key", ".+"))

      - record: lockfence_hold_ms_bucket
        expr: >-
          sum without (key) (
          label_replace(redis_script_values{key=~"lockfence_hold_ms_le_.+"}, "le", "$1", "key", ".+_le_(.+)")
          or label_replace(redis_script_values{key="lockfence_hold_ms_count"}, "le", "+Inf", "key", ".+"))

  # These rules move the database and the lock's name from the key into the labels "db" and "lock".
  - name: lockfence-locks
    rules:
      - record: lockfence_lock_waited_ms
        expr: >-
          sum without (key) (label_replace(label_replace(redis_script_values{key=~"lockfence_lock_waited_ms:.+"},
          "db", "$1", "key", "[^:]+:([0-9]+):.*"), "lock", "$1", "key", "[^:]+:[0-9]+:(.*)"))

      - record: lockfence_lock_waits_per_second
        expr: >-
          sum without (key) (label_replace(label_replace(redis_script_values{key=~"lockfence_lock_waits_per_second:.+"},
          "db", "$1", "key", "[^:]+:([0-9]+):.*"), "lock", "$1", "key", "[^:]+:[0-9]+:(.*)"))

      - record: lockfence_lock_refusals_per_second
        expr: >-
          sum without (key) (label_replace(label_replace(redis_script_values{key=~"lockfence_lock_refusals_per_second:.+"},
          "db", "$1", "key", "[^:]+:([0-9]+):.*"), "lock", "$1", "key", "[^:]+:[0-9]+:(.*)"))

      - record: lockfence_lock_longest_wait_ms
        expr: >-
          sum without (key) (label_replace(label_replace(redis_script_values{key=~"lockfence_lock_longest_wait_ms:.+"},
          "db", "$1", "key", "[^:]+:([0-9]+):.*"), "lock", "$1", "key", "[^:]+:[0-9]+:(.*)"))

      - record: lockfence_lock_stuck_ms
        expr: >-
          sum without (key) (label_replace(label_replace(redis_script_values{key=~"lockfence_lock_stuck_ms:.+"},
          "db", "$1", "key", "[^:]+:([0-9]+):.*"), "lock", "$1", "key", "[^:]+:[0-9]+:(.*)"))

      - record: lockfence_lock_held_ms
        expr: >-
          sum without (key) (label_replace(label_replace(redis_script_values{key=~"lockfence_lock_held_ms:.+"},
          "db", "$1", "key", "[^:]+:([0-9]+):.*"), "lock", "$1", "key", "[^:]+:[0-9]+:(.*)"))
