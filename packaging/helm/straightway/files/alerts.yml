# Alert rules for Prometheus: name this file in `rule_files`. The first rule expects the scrape job to be called "straightway".
groups:
  - name: straightway
    rules:
      - alert: StraightwayDown
        expr: up{job="straightway"} == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not answer. Check that the node runs, and read its log."

      - alert: StraightwayFailing
        expr: straightway_health_status == 2
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is failing. straightway stat says why."

      - alert: StraightwayDegraded
        expr: straightway_health_status == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is degraded. straightway stat says why."

      - alert: StraightwayKeptFilesLost
        expr: straightway_cache_kept_lost_files > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} lacks kept files. straightway stat names their models, images and packages."

      - alert: StraightwayReplicasMissing
        expr: straightway_cache_keeps_short > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Kept files in the cluster of {{ $labels.instance }} have too few replicas. straightway stat says why."

      - alert: StraightwayKeepRoomLow
        expr: straightway_cache_keep_room_fullness == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The room for keeps at {{ $labels.instance }} is nearly full, so publishing will stop soon. Prune old versions, or grow the cache."

      - alert: StraightwayKeepRoomFull
        expr: straightway_cache_keep_room_fullness == 2
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The room for keeps at {{ $labels.instance }} is full, so publishing fails. Prune old versions, or grow the cache."

      - alert: StraightwaySpoolLow
        expr: straightway_cache_spool_fullness == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The disk of the data directory of {{ $labels.instance }} is nearly full, so publishing will stop soon. Make room on it."

      - alert: StraightwaySpoolFull
        expr: straightway_cache_spool_fullness == 2
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The disk of the data directory of {{ $labels.instance }} is full, so publishing fails. Make room on it."

      - alert: StraightwayScrubOverdue
        expr: straightway_cache_kept_check_age_seconds > 21 * 24 * 3600
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not checked some kept files for three weeks. Its disks are too busy or fail."

      - alert: StraightwayOriginFailing
        expr: straightway_origin_failing == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Requests of {{ $labels.instance }} to {{ $labels.origin }} fail. Check the origin."

      # Lower the 14 days if your certificates are renewed later than that.
      - alert: StraightwayCertificateExpiring
        expr: (straightway_tls_certificate_expiration_timestamp_seconds - time() > 0) < 14 * 86400
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The certificate chain of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}. Renew it, or read in the log why the new one is refused."

      - alert: StraightwayCertificateExpired
        expr: straightway_tls_certificate_expiration_timestamp_seconds <= time()
        labels:
          severity: critical
        annotations:
          summary: "The certificate chain of {{ $labels.instance }} has expired. Renew it, or read in the log why the new one is refused."

      - alert: StraightwayNoLeader
        expr: straightway_cluster_has_leader == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} knows of no leader. Start a majority of the voters, and check the network."

      - alert: StraightwayMemberMissing
        expr: straightway_cluster_peer_healthy == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Member {{ $labels.peer }} does not answer {{ $labels.instance }}. Start it, or remove it from the cluster."

      - alert: StraightwayDamage
        expr: increase(straightway_cache_checksum_failures_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has dropped damaged objects. Check its disk."

      - alert: StraightwayDiskErrors
        expr: increase(straightway_cache_io_errors_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "Reads or writes of the cache file fail on {{ $labels.instance }}. Check its disk."

      - alert: StraightwayIndexFull
        expr: increase(straightway_cache_index_evictions_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "The index of {{ $labels.instance }} is full. Raise --index-memory, or make a new, larger cache file."

      - alert: StraightwayNoSpace
        expr: increase(straightway_cache_no_space_total[5m]) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Stores find no space on {{ $labels.instance }}, because slow readers hold it. Enlarge the cache."

      - alert: StraightwayServerErrors
        expr: |
          sum without (method, status) (rate(straightway_http_requests_total{status=~"5.."}[5m]))
            / sum without (method, status) (rate(straightway_http_requests_total[5m])) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} answers more than 5 % of its requests with 5xx. Read its access log."
