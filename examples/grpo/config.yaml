# A learner, and two workers that sample answers with its latest weights.
profiles:
  - name: center
    roles: {learner: {class: grpo.Learner, options: &model {model: HuggingFaceTB/SmolLM2-135M-Instruct}}}
    relationships: {worker: [worker1/worker, worker2/worker]}
  - name: worker1
    roles: &worker {worker: {class: grpo.Worker, options: *model}}
  - {name: worker2, roles: *worker}
experiment:
  result: center/learner
