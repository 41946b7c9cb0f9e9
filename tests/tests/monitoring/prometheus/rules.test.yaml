# Unit tests of the alert rules, for `promtool test rules`. There is one sample a minute.
#
# Most cases change the leader: h1 is last scraped at 20m, and h2 first at 22m.
rule_files:
  - ../../../../packaging/monitoring/rules.yaml
evaluation_interval: 30s
tests:
  - name: an outage fires, and planned downtime does not
    interval: 1m
    input_series:
      - series: deployinator_state{cluster="prod", instance="h1", service="web", state="down"}
        values: 1+0x20 stale
      - series: deployinator_state{cluster="prod", instance="h2", service="web", state="down"}
        values: _x22 1+0x7 0+0x10
      - series: deployinator_state{cluster="prod", instance="h1", service="other", state="down"}
        values: 1+0x40
      - series: deployinator_planned_downtime{cluster="prod", instance="h1", service="other"}
        values: 1+0x40
      - series: deployinator_planned_downtime{cluster="prod", instance="h1", service="web"}
        values: 0+0x20
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorServiceDown", alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorServiceDown", alertstate="firing"})
        eval_time: 21m30s
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorServiceDown", alertstate="firing"})
        eval_time: 23m
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorServiceDown", alertstate="firing"})
        eval_time: 31m
        exp_samples: []

  - name: hosts out fire only above the limit
    interval: 1m
    input_series:
      - series: deployinator_state{cluster="prod", instance="h1", service="web", state="degraded"}
        values: 1+0x20 stale
      - series: deployinator_state{cluster="prod", instance="h2", service="web", state="degraded"}
        values: _x22 1+0x7 1+0x10
      - series: deployinator_hosts_expected{cluster="prod", instance="h1", service="web"}
        values: 5+0x20 stale
      - series: deployinator_hosts_expected{cluster="prod", instance="h2", service="web"}
        values: _x22 5+0x7 5+0x10
      - series: deployinator_hosts_serving{cluster="prod", instance="h1", service="web"}
        values: 3+0x20 stale
      - series: deployinator_hosts_serving{cluster="prod", instance="h2", service="web"}
        values: _x22 3+0x7 4+0x10
      - series: deployinator_hosts_out_limit{cluster="prod", instance="h1", service="web"}
        values: 1+0x20 stale
      - series: deployinator_hosts_out_limit{cluster="prod", instance="h2", service="web"}
        values: _x22 1+0x7 1+0x10
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorTooManyHostsOut", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorTooManyHostsOut", alertstate="firing"})
        eval_time: 21m30s
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorTooManyHostsOut", alertstate="firing"})
        eval_time: 23m
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorTooManyHostsOut", alertstate="firing"})
        eval_time: 31m
        exp_samples: []

  - name: a hold needs a person
    interval: 1m
    input_series:
      - series: deployinator_needs_person{cluster="prod", instance="h1", service="web"}
        values: 1+0x20 stale
      - series: deployinator_needs_person{cluster="prod", instance="h2", service="web"}
        values: _x22 1+0x7 0+0x10
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorNeedsPerson", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorNeedsPerson", alertstate="firing"})
        eval_time: 21m30s
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorNeedsPerson", alertstate="firing"})
        eval_time: 23m
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorNeedsPerson", alertstate="firing"})
        eval_time: 31m
        exp_samples: []

  - name: a change of leader does not reset a pending alert
    interval: 1m
    input_series:
      - series: deployinator_needs_person{cluster="prod", instance="h1", service="web"}
        values: 1 1 1 stale
      - series: deployinator_needs_person{cluster="prod", instance="h2", service="web"}
        values: _x4 1 1
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorNeedsPerson", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]

  - name: a failed rollback fires until a rollout completes
    interval: 1m
    input_series:
      - series: deployinator_rollout_end_timestamp_seconds{cluster="prod", instance="h1", service="web", outcome="rollback_failed"}
        values: 60+0x20 stale
      - series: deployinator_rollout_end_timestamp_seconds{cluster="prod", instance="h2", service="web", outcome="rollback_failed"}
        values: _x22 60+0x7 60+0x10
      - series: deployinator_rollout_end_timestamp_seconds{cluster="prod", instance="h1", service="web", outcome="completed"}
        values: 1+0x20 stale
      - series: deployinator_rollout_end_timestamp_seconds{cluster="prod", instance="h2", service="web", outcome="completed"}
        values: _x22 1+0x7 1800+0x10
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorRollbackFailed", alertstate="firing"})
        eval_time: 21m30s
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorRollbackFailed", alertstate="firing"})
        eval_time: 23m
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorRollbackFailed", alertstate="firing"})
        eval_time: 31m
        exp_samples: []

  - name: a failed rollback fires for an hour
    interval: 1m
    input_series:
      - series: deployinator_rollout_end_timestamp_seconds{cluster="prod", instance="h1", service="web", outcome="rollback_failed"}
        values: 0+0x70
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorRollbackFailed", alertstate="firing"})
        eval_time: 59m
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorRollbackFailed", alertstate="firing"})
        eval_time: 61m
        exp_samples: []

  - name: an election does not fire, and the loss of all agents does
    interval: 1m
    input_series:
      - series: deployinator_voters{cluster="prod", instance="h1"}
        values: 3+0x20 stale
      - series: deployinator_voters{cluster="prod", instance="h2"}
        values: _x22 3+0x7 stale
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorNoLeader", alertstate="firing"})
        eval_time: 21m30s
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorNoLeader", alertstate="firing"})
        eval_time: 31m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorNoLeader", alertstate="firing"})
        eval_time: 50m
        exp_samples: [{ labels: '{cluster="prod"}', value: 1 }]

  - name: a cluster never forms
    interval: 1m
    input_series:
      - series: deployinator_leading{cluster="prod", instance="h1"}
        values: 0+0x5
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorNoLeader", alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{cluster="prod"}', value: 1 }]

  - name: a damaged system fires, and a drifted one does not
    interval: 1m
    input_series:
      - series: deployinator_system_hosts{cluster="prod", instance="h1", state="damaged"}
        values: 1+0x20 stale
      - series: deployinator_system_hosts{cluster="prod", instance="h2", state="damaged"}
        values: _x22 1+0x7 0+0x10
      - series: deployinator_system_hosts{cluster="prod", instance="h1", state="drifted"}
        values: 1+0x40
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorSystemDamaged", alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorSystemDamaged", alertstate="firing"})
        eval_time: 21m30s
        exp_samples: [{ labels: '{cluster="prod"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorSystemDamaged", alertstate="firing"})
        eval_time: 23m
        exp_samples: [{ labels: '{cluster="prod"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorSystemDamaged", alertstate="firing"})
        eval_time: 31m
        exp_samples: []

  - name: a certificate has 3 days left at 10m, and is renewed
    interval: 1m
    input_series:
      - series: deployinator_certificate_expiry_timestamp_seconds{cluster="prod", instance="h1", host="h1", certificate="host"}
        values: 259800+0x20 31536000
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorCertificateExpiryImminent", alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorCertificateExpiryImminent", alertstate="firing"})
        eval_time: 16m
        exp_samples: [{ labels: '{cluster="prod", host="h1", certificate="host"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorCertificateExpiryImminent", alertstate="firing"})
        eval_time: 21m
        exp_samples: []

  - name: a certificate has 30 days left at 10m, and is renewed
    interval: 1m
    input_series:
      - series: deployinator_certificate_expiry_timestamp_seconds{cluster="prod", instance="h1", host="h1", certificate="host"}
        values: 2592600+0x20 31536000
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorCertificateExpiresSoon", alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorCertificateExpiresSoon", alertstate="firing"})
        eval_time: 16m
        exp_samples: [{ labels: '{cluster="prod", host="h1", certificate="host"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorCertificateExpiresSoon", alertstate="firing"})
        eval_time: 21m
        exp_samples: []

  - name: a degraded service fires, and the system does not
    interval: 1m
    input_series:
      - series: deployinator_state{cluster="prod", instance="h1", service="web", state="degraded"}
        values: 1+0x20 stale
      - series: deployinator_state{cluster="prod", instance="h2", service="web", state="degraded"}
        values: _x22 1+0x7 0+0x10
      - series: deployinator_state{cluster="prod", instance="h1", service="@system", state="degraded"}
        values: 1+0x40
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorServiceDegraded", alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorServiceDegraded", alertstate="firing"})
        eval_time: 21m30s
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorServiceDegraded", alertstate="firing"})
        eval_time: 23m
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorServiceDegraded", alertstate="firing"})
        eval_time: 31m
        exp_samples: []

  - name: repeated restarts of one process fire, and a reset does not
    interval: 1m
    input_series:
      - series: deployinator_service_restarts_total{cluster="prod", instance="h1", host="h1", service="web"}
        values: 50+0x10 0+1x6 6+0x20
      - series: deployinator_service_restarts_total{cluster="prod", instance="h1", host="h1", service="other", process="0"}
        values: 0+0x12 3+0x20
      - series: deployinator_service_restarts_total{cluster="prod", instance="h1", host="h1", service="other", process="1"}
        values: 0+0x12 3+0x20
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorCrashLoop", alertstate="firing"})
        eval_time: 12m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorCrashLoop", alertstate="firing"})
        eval_time: 17m
        exp_samples: [{ labels: '{cluster="prod", host="h1", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorCrashLoop", alertstate="firing"})
        eval_time: 28m
        exp_samples: []

  - name: hosts are silent
    interval: 1m
    input_series:
      - series: deployinator_silent_hosts{cluster="prod", instance="h1"}
        values: 2+0x20 stale
      - series: deployinator_silent_hosts{cluster="prod", instance="h2"}
        values: _x22 2+0x7 0+0x10
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorHostsSilent", alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorHostsSilent", alertstate="firing"})
        eval_time: 21m30s
        exp_samples: [{ labels: '{cluster="prod"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorHostsSilent", alertstate="firing"})
        eval_time: 23m
        exp_samples: [{ labels: '{cluster="prod"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorHostsSilent", alertstate="firing"})
        eval_time: 31m
        exp_samples: []

  - name: a slow rollout fires until it ends
    interval: 1m
    input_series:
      - series: deployinator_rollout_start_timestamp_seconds{cluster="prod", instance="h1", service="web"}
        values: 0+0x130 stale
      - series: deployinator_rollout_start_timestamp_seconds{cluster="prod", instance="h2", service="web"}
        values: _x132 0+0x5 stale
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorRolloutSlow", alertstate="firing"})
        eval_time: 124m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorRolloutSlow", alertstate="firing"})
        eval_time: 131m30s
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorRolloutSlow", alertstate="firing"})
        eval_time: 133m
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorRolloutSlow", alertstate="firing"})
        eval_time: 140m
        exp_samples: []

  - name: a channel is unreadable
    interval: 1m
    input_series:
      - series: deployinator_channel_readable{cluster="prod", instance="h1", service="web"}
        values: 0+0x20 stale
      - series: deployinator_channel_readable{cluster="prod", instance="h2", service="web"}
        values: _x22 0+0x7 1+0x10
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorChannelUnreadable", alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorChannelUnreadable", alertstate="firing"})
        eval_time: 21m30s
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorChannelUnreadable", alertstate="firing"})
        eval_time: 23m
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorChannelUnreadable", alertstate="firing"})
        eval_time: 31m
        exp_samples: []

  - name: a failing task fires unless it has its own alert
    interval: 1m
    input_series:
      - series: deployinator_task_failing_seconds{cluster="prod", instance="h1", host="h1", task="certificate reload"}
        values: 0+60x15 stale
      - series: deployinator_task_failing_seconds{cluster="prod", instance="h1", host="h1", task="channel of web"}
        values: 0+60x15 stale
      - series: deployinator_task_failing_seconds{cluster="prod", instance="h1", host="h1", task="notify.team"}
        values: 0+60x15 stale
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorTaskFailing", alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorTaskFailing", alertstate="firing"})
        eval_time: 12m
        exp_samples: [{ labels: '{cluster="prod", host="h1", task="certificate reload"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorTaskFailing", alertstate="firing"})
        eval_time: 16m
        exp_samples: []

  - name: notifications are delayed
    interval: 1m
    input_series:
      - series: deployinator_notifications_delay_seconds{cluster="prod", instance="h1", target="team"}
        values: 700+0x20 stale
      - series: deployinator_notifications_delay_seconds{cluster="prod", instance="h2", target="team"}
        values: _x22 700+0x7 30+0x10
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorNotificationsUndelivered", alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorNotificationsUndelivered", alertstate="firing"})
        eval_time: 21m30s
        exp_samples: [{ labels: '{cluster="prod", target="team"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorNotificationsUndelivered", alertstate="firing"})
        eval_time: 23m
        exp_samples: [{ labels: '{cluster="prod", target="team"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorNotificationsUndelivered", alertstate="firing"})
        eval_time: 31m
        exp_samples: []

  - name: a missing approval warns without paging, and a freeze does neither
    interval: 1m
    input_series:
      - series: deployinator_needs_person{cluster="prod", instance="h1", service="web"}
        values: 1+0x20 stale
      - series: deployinator_needs_person{cluster="prod", instance="h2", service="web"}
        values: _x22 1+0x60
      - series: deployinator_needs_person_at_gate{cluster="prod", instance="h1", service="web"}
        values: 1+0x20 stale
      - series: deployinator_needs_person_at_gate{cluster="prod", instance="h2", service="web"}
        values: _x22 1+0x45 0+0x14
      - series: deployinator_needs_person_at_gate{cluster="prod", instance="h1", service="api"}
        values: 1+0x80
      - series: deployinator_hold_seconds{cluster="prod", instance="h1", service="api", hold="frozen"}
        values: 0+60x80
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorGateWaiting", alertstate="firing"})
        eval_time: 59m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorGateWaiting", alertstate="firing"})
        eval_time: 61m
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorNeedsPerson", alertstate="firing"})
        eval_time: 61m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorGateWaiting", alertstate="firing"})
        eval_time: 75m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorNeedsPerson", alertstate="firing"})
        eval_time: 75m
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]

  - name: a rollout is slow only 2 hours after its window has opened
    interval: 1m
    input_series:
      - series: deployinator_rollout_start_timestamp_seconds{cluster="prod", instance="h1", service="web"}
        values: 0+0x300
      - series: deployinator_hold_seconds{cluster="prod", instance="h1", service="web", hold="gate_closed"}
        values: 0+60x150 stale
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorRolloutSlow", alertstate="firing"})
        eval_time: 140m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorRolloutSlow", alertstate="firing"})
        eval_time: 260m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorRolloutSlow", alertstate="firing"})
        eval_time: 280m
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]

  - name: an alarm is unknown
    interval: 1m
    input_series:
      - series: deployinator_hold_seconds{cluster="prod", instance="h1", service="web", hold="alarm_unknown"}
        values: 0+60x20 stale
      - series: deployinator_hold_seconds{cluster="prod", instance="h2", service="web", hold="alarm_unknown"}
        values: _x22 0+60x5 stale
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorAlarmUnknown", alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorAlarmUnknown", alertstate="firing"})
        eval_time: 23m
        exp_samples: [{ labels: '{cluster="prod", service="web"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorAlarmUnknown", alertstate="firing"})
        eval_time: 31m
        exp_samples: []

  - name: a freeze fires after 3 days
    interval: 1m
    input_series:
      - series: deployinator_frozen_seconds{cluster="prod", instance="h1"}
        values: 258600+60x20 stale
      - series: deployinator_frozen_seconds{cluster="prod", instance="h2"}
        values: _x22 259920+60x7 0+0x10
    promql_expr_test:
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorFrozen", alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorFrozen", alertstate="firing"})
        eval_time: 23m
        exp_samples: [{ labels: '{cluster="prod"}', value: 1 }]
      - expr: sum without (alertname, alertstate, severity) (ALERTS{alertname="DeployinatorFrozen", alertstate="firing"})
        eval_time: 31m
        exp_samples: []
