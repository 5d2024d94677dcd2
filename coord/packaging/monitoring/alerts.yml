# Alert rules for Prometheus. They work with any name of the job.
# `and on (job, instance) coord_info` excludes ZooKeeper and other programs that export the same names.
groups:
  - name: coord
    rules:
      - alert: CoordDown
        expr: up == 0 and on (job, instance) last_over_time(coord_info[1d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: Start the server, or replace the member.

      - alert: CoordNoLeader
        expr: coord_has_leader == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader"
          description: Check that a majority of the members run and reach each other.

      - alert: CoordNotReady
        expr: coord_ready == 0 and coord_has_leader == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a leader, but is not ready"
          description: GET /health/ready tells the reason.

      - alert: CoordMemberSilent
        expr: coord_peer_silence_seconds > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.peer }} does not answer the leader {{ $labels.instance }}"
          description: Check the member and its peer address.

      - alert: CoordMemberLags
        expr: coord_peer_lag_entries > 10000 and coord_peer_silence_seconds <= 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.peer }} lags behind the leader {{ $labels.instance }}"
          description: Check its disk and its network.

      - alert: CoordFrequentElections
        expr: increase(election_time_count[15m]) > 5 and on (job, instance) coord_info
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} loses its leader often"
          description: Check disks and network, or raise timing.election.

      - alert: CoordSlowDisk
        expr: rate(fsynctime_sum[5m]) / rate(fsynctime_count[5m]) > 100 and on (job, instance) coord_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A write to the disk of {{ $labels.instance }} takes more than 100 ms"
          description: Give the data directory a disk of its own.

      - alert: CoordSlowWrites
        expr: rate(updatelatency_sum[5m]) / rate(updatelatency_count[5m]) > 500 and on (job, instance) coord_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A write at {{ $labels.instance }} takes more than 500 ms"
          description: Check the load, and the disks of all members.

      - alert: CoordDiskFull
        expr: coord_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: Make room. Writes are refused unless a majority has room.

      - alert: CoordStateNearlyFull
        expr: coord_state_bytes / coord_state_limit_bytes > 0.8
        labels: {severity: critical}
        annotations:
          summary: "The state of {{ $labels.instance }} has reached 80 % of its limit"
          description: At the limit, new znodes and locks are refused. Delete znodes, or raise limits.max_state_bytes.

      - alert: CoordFewDescriptors
        expr: process_open_fds / process_max_fds > 0.8 and on (job, instance) coord_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} nears its limit of open files"
          description: Raise the limit, or find the client that leaks connections.

      - alert: CoordConnectionsRefused
        expr: increase(connection_rejected[5m]) > 0 and on (job, instance) coord_info
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses clients"
          description: Its log names the limit.

      - alert: CoordNumbersRunningOut
        expr: coord_znodes_running_out_of_numbers > 0
        labels: {severity: warning}
        annotations:
          summary: "A znode at {{ $labels.instance }} has used half of its numbers"
          description: The log names it. Move its clients to another znode.

      - alert: CoordAuditFailing
        expr: coord_audit_failing == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log"
          description: Check the disk and the permissions of the file.

      - alert: CoordAuditRecordsLost
        expr: increase(coord_audit_lost_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "The audit log of {{ $labels.instance }} has a gap"
          description: Its disk was full or too slow.

      - alert: CoordReaderRestarts
        expr: increase(coord_reader_restarts_total[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "Reader {{ $labels.reader }} of {{ $labels.instance }} keeps restarting"
          description: The log names the reason. Check memory and processor time, or set fewer readers.

      - alert: CoordCertificateExpiresSoon
        expr: coord_certificate_expiry_timestamp_seconds - time() < 14 * 86400 >= 0
        labels: {severity: warning}
        annotations:
          summary: "A certificate in {{ $labels.setting }} of {{ $labels.instance }} expires within 14 days"
          description: Renew it; coord doctor names it. The server reloads the file without a restart.

      - alert: CoordCertificateInvalid
        expr: coord_certificate_expiry_timestamp_seconds < time() or coord_certificate_start_timestamp_seconds > time()
        labels: {severity: critical}
        annotations:
          summary: "A certificate in {{ $labels.setting }} of {{ $labels.instance }} has expired, or is not valid yet"
          description: New connections fail, so restart no member. Renew the certificate, or correct the clock.
