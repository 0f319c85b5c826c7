# The keys in the invitations of docker-compose.yml. For a first try, they remove the safe rules and the signing
# keys. clinic.yaml keeps them.
labels: [compose]
threads: 1
memory_mb: 1000
min_count:
requires:
approve:
sites:
