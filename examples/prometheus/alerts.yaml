# Alert rules for the metrics of `roleml prometheus INVITATION`. Add this file to `rule_files` of your Prometheus.
groups:
  - name: roleml-hub
    rules:
      # The metric is absent if the exporter is down. It cannot start while the broker is unreachable.
      - alert: RoleMLHubOffline
        expr: roleml_hub_online == 0 or absent(roleml_hub_online)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The hub does not answer.
          description: Check the hub, its broker and the exporter, whose output names the cause.

      # A paused hub answers, but none of its runs can continue.
      - alert: RoleMLHubPaused
        expr: roleml_hub_paused == 1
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
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ with $labels.site }}The site {{ . }} is offline.{{ else }}Offline sites: {{ $value }}.{{ end }}"
          description: "'roleml devices --attention' lists the sites with problems."

      # If your rounds can take an hour, raise the offset. A run that logs no rounds or steps counts as stalled.
      - alert: RoleMLRunStalled
        expr: |
          roleml_hub_run_hanging == 1
          or roleml_hub_run_rounds_done == roleml_hub_run_rounds_done offset 1h
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Run {{ $labels.run }} of {{ $labels.owner }} makes no progress.
          description: "'roleml status' shows what the run is waiting for."

      # The alert ends after an hour, or when the alert for the next failure replaces it. A hub up to 1.3.0 does not tell
      # when a run ended, so the run's time in the queue is taken off that hour.
      - alert: RoleMLRunFailed
        expr: time() - roleml_hub_last_failure_timestamp_seconds < 3600
        labels: {severity: warning}
        annotations:
          summary: Run {{ $labels.run }} of {{ $labels.owner }} has failed or was refused.
          description: "'roleml watch {{ $labels.run }}' shows the reason."

      # These are the limits of `roleml status --strict`. A new authority takes longer, since each site needs it.
      - alert: RoleMLCertificateExpiring
        expr: |
          roleml_certificate_remaining_seconds < 14 * 86400
          or roleml_certificate_remaining_seconds{holder=~"authority .*"} < 90 * 86400
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.holder }} expires soon.
          description: "'roleml status' says how to renew it."
