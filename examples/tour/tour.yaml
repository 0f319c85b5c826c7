# Four actors for docs/deploy/broker.md.
wait_for_members_s: 600  # so they can start in any order
profiles:
  - name: client1
    roles: {trainer: {class: tour.Trainer, options: {target: 2}}}
  - name: client2
    roles: {trainer: {class: tour.Trainer, options: {target: 4}}}
  - name: monitor
    relationships: {trainer: [client1/trainer, client2/trainer]}
    roles: {monitor: tour.Monitor}
  - name: server
    relationships: {trainer: [client1/trainer, client2/trainer]}
    roles: {server: tour.Server}
