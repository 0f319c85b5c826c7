# Federated averaging on real digits: a broker, a server, clients, and a conductor that writes a summary.
#
#   brokers/make-env.sh                          once: write random passwords into .env
#   docker compose up --build                    results/ gets summary.json, record.jsonl and model.npz
#   docker compose up -d --scale client=10       more clients, even during the run
#   docker compose up -d --build hub device ui   instead: sites that stand by for submitted runs
#   docker compose down -v                       stop, and delete the broker's data
#
# The management pages are at http://127.0.0.1:15672; user and password are in .env. See docs/deploy/processes.md.

x-actor: &actor
  image: roleml
  pull_policy: never
  user: "${ROLEML_UID:-10001}:${ROLEML_GID:-10001}"
  working_dir: /work
  volumes:
    - ./examples/compose:/work:ro
  environment: &administrator
    ROLEML_BROKER: amqp://broker/roleml
    ROLEML_BROKER_USER: roleml
    ROLEML_BROKER_PASSWORD: ${ROLEML_BROKER_PASSWORD:?run brokers/make-env.sh first}
  read_only: true
  tmpfs:
    - /tmp
  shm_size: 2gb  # for the batches of a loader's workers; only the part in use takes memory
  logging: &logs
    driver: local  # unlike the default, it limits the size of logs
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  init: true
  stop_grace_period: 20s  # a stopping actor may need 13 s to save its elements, and Docker's default is 10 s

services:
  broker:
    image: ${ROLEML_BROKER_IMAGE:-rabbitmq:4.3-management}
    hostname: broker
    environment:
      RABBITMQ_DEFAULT_USER: roleml
      RABBITMQ_DEFAULT_PASS: ${ROLEML_BROKER_PASSWORD:?run brokers/make-env.sh first}
      RABBITMQ_DEFAULT_VHOST: roleml
    volumes:
      - broker-data:/var/lib/rabbitmq
      - ./brokers/rabbitmq.conf:/etc/rabbitmq/conf.d/20-roleml.conf:ro
      - ./brokers/enabled_plugins:/etc/rabbitmq/enabled_plugins:ro
    logging: *logs
    ports:
      - "127.0.0.1:5672:5672"
      - "127.0.0.1:15672:15672"
    healthcheck:
      test: ["CMD", "rabbitmq-diagnostics", "-q", "check_port_connectivity"]
      interval: 10s
      timeout: 20s
      retries: 6
      start_period: 60s
    restart: unless-stopped

  # policies, limits, and a queue for expired calls; once for each broker
  setup:
    <<: *actor
    build: .  # once, for all services with this image
    command: [broker, load, /brokers/definitions.json, --to, "http://roleml@broker:15672"]
    volumes:
      - ./brokers:/brokers:ro
    environment:
      ROLEML_BROKER_ADMIN_PASSWORD: ${ROLEML_BROKER_PASSWORD:?run brokers/make-env.sh first}
    depends_on:
      broker: {condition: service_healthy}
    restart: "no"

  server:
    <<: *actor
    command: [run, server.yaml, --checkpoint, /var/tmp/checkpoint, --resume, --ready-file, /tmp/ready]
    volumes:
      - ./examples/compose:/work:ro
      - /var/tmp  # without a name, so it outlasts a crash, but not `docker compose down`
    depends_on:
      setup: {condition: service_completed_successfully}
    healthcheck: &in-service
      # A working actor renews the file every 2 s, and a frozen one does not.
      test: ["CMD", "sh", "-c", "find /tmp/ready -newermt '20 seconds ago' | grep -q ."]
      interval: 3s
      timeout: 3s
      retries: 3
      start_period: 60s
    restart: unless-stopped

  client:
    <<: *actor
    command: [run, client.yaml, --name, "client-{host}", --ready-file, /tmp/ready]
    depends_on:
      server: {condition: service_healthy}
    healthcheck: *in-service
    deploy:
      replicas: 3
    restart: unless-stopped

  conductor:
    <<: *actor
    command: [run, conductor.yaml, --exit-when-done]
    volumes:
      - ./examples/compose:/work:ro
      - ./results:/results
    depends_on:
      server: {condition: service_healthy}
    restart: "no"

  # A hub and its sites. The profile keeps them out of a plain `docker compose up`. Each container has a volume with
  # its own invitation, and so its own broker user. Only `invite` has the administrator's password.
  invite:
    <<: *actor
    profiles: [hub]
    entrypoint: [sh, invite.sh]
    user: root  # to give each file to the user of its container
    cap_add: [CHOWN, DAC_OVERRIDE, FOWNER]
    environment:
      <<: *administrator
      ROLEML_DEVICE_FILE: ${ROLEML_DEVICE_FILE:-device.yaml}
    volumes:
      - ./examples/standing:/work:ro
      - study-data:/study
      - hub-data:/volumes/hub
      - north-data:/volumes/north
      - south-data:/volumes/south
      - west-data:/volumes/west
      - alice-data:/volumes/alice
    depends_on:
      setup: {condition: service_completed_successfully}
    restart: "no"

  hub: &standing
    <<: *actor
    profiles: [hub]
    command: [hub, /home/roleml/hub.yaml, --folder, /home/roleml/hub, --ready-file, /tmp/ready]
    user: roleml
    environment:
      ROLEML_INVITATION: /home/roleml/hub.yaml
    volumes:
      - ./examples/standing:/work:ro
      - hub-data:/home/roleml
    depends_on:
      invite: {condition: service_completed_successfully}
    healthcheck: *in-service
    restart: unless-stopped

  # A site reads its table in /data. Its volume keeps its signing key, its record and its checkpoints.
  north: &device
    <<: *standing
    command: [join, north.invitation, --data, /data/patients.csv, --ready-file, /tmp/ready]
    working_dir: /home/roleml
    environment: {}
    volumes:
      - ./examples/standing/north:/data:ro
      - north-data:/home/roleml

  south:
    <<: *device
    command: [join, south.invitation, --data, /data/patients.csv, --ready-file, /tmp/ready]
    volumes:
      - ./examples/standing/south:/data:ro
      - south-data:/home/roleml

  west:
    <<: *device
    command: [join, west.invitation, --data, /data/patients.csv, --ready-file, /tmp/ready]
    volumes:
      - ./examples/standing/west:/data:ro
      - west-data:/home/roleml

  # A name for all sites, without a container of its own.
  device:
    <<: *actor
    profiles: [hub]
    environment: {}
    deploy:
      replicas: 0
    depends_on: &devices
      north: {condition: service_healthy}
      south: {condition: service_healthy}
      west: {condition: service_healthy}
    restart: "no"

  # The machine of the user alice, who is an admin of the hub.
  ui:
    <<: *standing
    command: [ui, --host, 0.0.0.0, --port, "8000"]
    hostname: localhost  # for the address that it prints
    environment:
      ROLEML_INVITATION: /home/roleml/alice.invitation
    volumes:
      - ./examples/standing:/work:ro
      - alice-data:/home/roleml
    ports:
      - "127.0.0.1:8000:8000"
    depends_on:
      <<: *devices
      hub: {condition: service_healthy}
    healthcheck:
      test: ["CMD", "python", "-c", "import socket; socket.create_connection(('127.0.0.1', 8000))"]

volumes:
  broker-data:
  study-data:
  hub-data:
  north-data:
  south-data:
  west-data:
  alice-data:
