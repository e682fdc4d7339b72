# Tests of the alerts: promtool test rules rfs.rules.test.yml
rule_files: [rfs.rules.yml]
evaluation_interval: 1m
tests:
  - name: problems of the cluster
    interval: 1m
    input_series:
      # The metadata leader and the target's own node report the same problem.
      - series: 'rfs_problem{job="rfs", instance="node1:7441", name="target_down", severity="warning", subject="node3/nvme0"}'
        values: 1x30
      - series: 'rfs_problem{job="rfs", instance="node3:7441", name="target_down", severity="warning", subject="node3/nvme0"}'
        values: 1x30
      - series: 'rfs_problem{job="rfs", instance="node1:7441", name="slots_blocked", severity="critical", subject="scratch"}'
        values: _x9 1x5 _x20
      - series: 'rfs_problem{job="rfs", instance="node1:7441", name="upgrade_unfinished", severity="info", subject="cluster"}'
        values: 1x30
      - series: 'rfs_raft_leader{job="rfs", instance="node1:7441", replica="1"}'
        values: 1x30
    alert_rule_test:
      - {eval_time: 14m, alertname: RfsWarning}
      - eval_time: 16m
        alertname: RfsWarning
        exp_alerts:
          - exp_labels: {severity: warning, name: target_down, subject: node3/nvme0}
            exp_annotations:
              summary: "rfs: target_down: node3/nvme0"
              description: "`rfs status` shows the reason and the remedy."
      - {eval_time: 9m, alertname: RfsCritical}
      - eval_time: 12m
        alertname: RfsCritical
        exp_alerts:
          - exp_labels: {severity: critical, name: slots_blocked, subject: scratch}
            exp_annotations:
              summary: "rfs: slots_blocked: scratch"
              description: "Files cannot be used, or the next failure loses data. `rfs status` shows the reason and the remedy."
      - {eval_time: 25m, alertname: RfsCritical}
      - {eval_time: 25m, alertname: RfsNoLeader}

  - name: daemons that die
    interval: 1m
    input_series:
      - series: 'up{job="rfs", instance="node1:7441"}'
        values: 1x30
      - series: 'up{job="rfs", instance="node2:7441"}'
        values: 1x9 0x20
      - series: 'process_start_time_seconds{job="rfs", instance="node1:7441"}'
        values: 100x30
      - series: 'process_start_time_seconds{job="rfs", instance="node3:7441"}'
        values: 100 200 300 400 500 500x20
    alert_rule_test:
      - {eval_time: 11m, alertname: RfsDaemonDown}
      - eval_time: 13m
        alertname: RfsDaemonDown
        exp_alerts:
          - exp_labels: {severity: warning, job: rfs, instance: "node2:7441"}
            exp_annotations: {summary: "rfsd on node2:7441 does not answer"}
      - {eval_time: 3m, alertname: RfsRestartsOften}
      - eval_time: 10m
        alertname: RfsRestartsOften
        exp_alerts:
          - exp_labels: {severity: warning, job: rfs, instance: "node3:7441"}
            exp_annotations: {summary: "rfsd on node3:7441 has restarted 4 times in an hour: see `journalctl -u rfsd`"}

  - name: no replica leads
    interval: 1m
    input_series:
      - series: 'rfs_raft_leader{job="rfs", instance="node1:7441", replica="1"}'
        values: 1x9 0x20
      - series: 'rfs_raft_leader{job="rfs", instance="node2:7441", replica="2"}'
        values: 0x30
    alert_rule_test:
      - {eval_time: 9m, alertname: RfsNoLeader}
      - eval_time: 12m
        alertname: RfsNoLeader
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "No metadata replica of rfs leads, and the file system waits"}

  - name: a disk returns wrong bytes
    interval: 1m
    input_series:
      - series: 'rfs_crc_failures_total{job="rfs", instance="node2:7441", where="disk", target="1f2e3d4c"}'
        values: 0x9 3x20
      - series: 'rfs_crc_failures_total{job="rfs", instance="node2:7441", where="wire", target="5a6b7c8d"}'
        values: 0x9 3x20
      - series: 'rfs_target_info{job="rfs", instance="node1:7441", target="1f2e3d4c", name="node2/nvme1", node="node2"}'
        values: 1x30
      - series: 'rfs_target_info{job="rfs", instance="node1:7441", target="5a6b7c8d", name="node2/nvme2", node="node2"}'
        values: 1x30
    alert_rule_test:
      - {eval_time: 8m, alertname: RfsDiskReturnsWrongBytes}
      - eval_time: 12m
        alertname: RfsDiskReturnsWrongBytes
        exp_alerts:
          - exp_labels: {severity: warning, target: 1f2e3d4c, name: node2/nvme1}
            exp_annotations: {summary: "The disk of node2/nvme1 returned wrong bytes. They were repaired, but the disk may be failing"}
