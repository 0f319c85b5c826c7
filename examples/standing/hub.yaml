# The hub of docker-compose.yml. Without 'users' and 'devices', everybody at the broker may submit and join.
admins: [roleml]
max_runs: 4
