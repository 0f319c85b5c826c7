# Four workers, a buffer and a learner. One worker is ten times slower, and one is killed and returns.
profiles:
  - name: center
    roles: {buffer: reinforce.Buffer, learner: reinforce.Learner}
    relationships: {worker: [fast1/worker, fast2/worker, slow/worker, killed/worker]}
  - name: fast1
    roles: &fast {worker: {class: reinforce.Worker, options: {step_s: 0.0002}}}
    relationships: &center {buffer: [center/buffer]}
  - {name: fast2, roles: *fast, relationships: *center}
  - {name: killed, roles: *fast, relationships: *center}
  - name: slow
    roles: {worker: {class: reinforce.Worker, options: {step_s: 0.002}}}
    relationships: *center
fleet: {actors: fast1|fast2|killed|slow, elastic: true, at_least: 1, wait_s: 30}
experiment:
  result: center/learner
  stored_tasks: true
  devices:
    killed: {running: [[0, 4], [9, null]]}
