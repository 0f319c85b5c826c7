# distilgpt2 in two stages. The second one has two replicas, and the one in use is killed. So is the head.
profiles:
  - name: tail1
    roles: &tail {tail: {class: stages.Tail, options: &model {model: distilbert/distilgpt2, cut: 3}}}
  - {name: tail2, roles: *tail}
  - name: front
    roles: {head: {class: stages.Head, options: *model}}
    relationships: {tail: [tail1/tail, tail2/tail]}
  - name: user
    roles: {reader: {class: stages.Reader, options: {prompt: The history of the city began when, count: 12}}}
    relationships: {head: [front/head]}
    wait_for_members_s: 300
experiment:
  result: user/reader
  stored_tasks: true
  devices:
    tail1: {latency_ms: 250, running: [[0, 4]]}
    tail2: {latency_ms: 250}
    front: {running: [[0, 5.5], [6, null]]}
