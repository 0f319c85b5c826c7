# The devices of docker-compose.yml. They run only RoleML's library, unless 'allow' or 'trusts' adds code.
labels: [compose]
threads: 1
memory_mb: 1000
