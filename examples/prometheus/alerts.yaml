# Alert rules for the metrics of `roleml prometheus INVITATION`. Add this file to `rule_files` of your Prometheus.
groups:
  - name: roleml-hub
    rules:
      # The hubs whose state is unknown: the hub does not answer, or its exporter does not. An exporter that has never answered
      # is only recognised if its job is named "roleml". A job that has lost all its exporters counts for an hour.
      - record: roleml:silent_hubs
        expr: |
          roleml_hub_online == 0
          or (up == 0 and (last_over_time(roleml_hub_online[1h]) or roleml:silent_hubs or up{job="roleml"}))
          or (last_over_time(roleml_hub_online[1h]) unless on (job) roleml_hub_online)

      # A silent hub has no metrics, but its problems remain. The last line of a rule keeps its alerts until the hub answers.
      # An alert that is still pending survives only a short silence. An offline site cannot tell whether it is still paused.
      - record: roleml:held_alerts
        expr: |
          max without (alertstate) (
            (
              ALERTS{alertname=~"RoleML.*", alertstate="firing"}
              or (ALERTS{alertname=~"RoleML.*"} unless on (job, instance) ALERTS{alertname="RoleMLHubOffline", alertstate="firing"})
            ) and on (job, instance) roleml:silent_hubs
            or (ALERTS{code="site-paused", alertstate="firing"} and on (job, instance, site) roleml_hub_site_online == 0)
          )

      # The exporter cannot start while the broker is unreachable.
      - alert: RoleMLHubOffline
        expr: roleml:silent_hubs or on () absent(roleml_hub_online)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The hub does not answer.
          description: Check the hub, its broker and the exporter, whose output names the cause.

      # This covers all codes that should raise an alert. It leaves out only those that a rule below describes in more detail.
      - alert: RoleMLProblem
        expr: |
          roleml_hub_problem{code!~"hub-paused|site-offline|run-hanging|run-failed|certificate-expiring"} == 2
          or on (job, instance, code, site, run) roleml:held_alerts{alertname="RoleMLProblem"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ if $labels.site }}The site {{ $labels.site }}{{ else if $labels.run }}Run {{ $labels.run }}{{ else }}The study{{ end }}
            has the problem {{ $labels.code }}.
          description: >-
            {{ with $labels.run }}'roleml watch {{ . }}'{{ else }}'roleml devices --attention' or 'roleml runs --broker'{{ end }}
            shows the cause.

      # A paused hub answers, but none of its runs can continue. A pause outside its `hours` does not count.
      - alert: RoleMLHubPaused
        expr: |
          max without (code) (roleml_hub_problem{code="hub-paused"})
          or on (job, instance) roleml:held_alerts{alertname="RoleMLHubPaused"}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The hub has paused its runs.
          description: "'roleml status' shows the reason, such as a full disk or a limit of the broker."

      # A site that has never joined does not count. A hub with more than 1,000 sites has only their counts, and so one
      # alert for all. If some of those are always offline, raise the 0 in the second line.
      - alert: RoleMLSiteOffline
        expr: |
          (roleml_hub_site_online == 0 and roleml_hub_site_joined == 1)
          or (roleml_hub_sites{state="offline"} > 0 unless ignoring (site, state) roleml_hub_site_online)
          or on (job, instance) roleml:held_alerts{alertname="RoleMLSiteOffline"}
        for: 5m
        labels: {severity: warning}
        annotations:
          # A held alert has the label `alertname`, and no count.
          summary: >-
            {{ if $labels.site }}The site {{ $labels.site }} is offline.
            {{- else if $labels.alertname }}Some sites are offline.
            {{- else }}Offline sites: {{ $value }}.{{ end }}
          description: "'roleml devices --attention' lists the sites with problems."

      # If your rounds can take an hour, raise the offset. A run that logs no rounds or steps counts as stalled.
      # A run cannot continue while the hub, or a site that it waits for, is paused. Its hour begins again after such a pause.
      - alert: RoleMLRunStalled
        expr: |
          roleml_hub_run_hanging == 1
          or (
            roleml_hub_run_rounds_done == last_over_time(roleml_hub_run_rounds_done[1d] offset 1h)
            unless on (job, instance) max_over_time(roleml_hub_paused[1h]) == 1
            unless max_over_time(roleml_hub_run_paused[1h]) == 1
          )
          or on (job, instance) roleml:held_alerts{alertname="RoleMLRunStalled"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Run {{ $labels.run }} of {{ $labels.owner }} makes no progress.
          description: "'roleml status' shows what the run is waiting for."

      # The alert ends after an hour, or when the alert for the next failure replaces it.
      - alert: RoleMLRunFailed
        expr: |
          time() - roleml_hub_last_failure_timestamp_seconds < 3600
          or on (job, instance) roleml:held_alerts{alertname="RoleMLRunFailed"}
        labels: {severity: warning}
        annotations:
          summary: Run {{ $labels.run }} of {{ $labels.owner }} has failed or was refused.
          description: "'roleml watch {{ $labels.run }}' shows the reason."

      # These are the limits of `roleml status --strict`. A new authority takes longer, since each site needs it. The exporter
      # reads certificates even while the hub is offline, so an alert is held only while its metric is missing.
      - alert: RoleMLCertificateExpiring
        expr: |
          roleml_certificate_remaining_seconds < 14 * 86400
          or roleml_certificate_remaining_seconds{holder=~"authority .*"} < 90 * 86400
          or (
            roleml:held_alerts{alertname="RoleMLCertificateExpiring"}
            unless on (job, instance, holder) roleml_certificate_remaining_seconds
          )
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.holder }} expires soon, or has expired.
          description: "'roleml status' says how to renew it."
