# Four actors for docs/deploy/broker.md. The trainers come first, since the server calls them at once.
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
