# Keys that are added to the safe rules of the invitations: ROLEML_DEVICE_FILE=clinic.yaml docker compose up -d ui
labels: [compose]
threads: 1
memory_mb: 1000
columns: {never: [patient]}
