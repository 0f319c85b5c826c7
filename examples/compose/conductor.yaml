# The conductor: it starts the run, records the metrics, and ends after the run.
name: conductor
wait_for_members_s: 600  # the server may start later
relationships:
  coordinator: [server/coordinator]
  recorded: [server/coordinator]
roles:
  recorder:
    class: roleml.library.recorder.MetricsRecorder
    options: {folder: /results}
  experiment:
    class: federation.Experiment
    options: {folder: /results}
