# Over docker-compose.yml: each NATS server gets a disk that can be frozen, and two more users let
# the benchmark move all leaders to one server.
volumes:
  nats-1: {driver_opts: {type: ext4, device: "${DISK_1}"}}
  nats-2: {driver_opts: {type: ext4, device: "${DISK_2}"}}
  nats-3: {driver_opts: {type: ext4, device: "${DISK_3}"}}

services:
  prepare:
    entrypoint:
      - python
      - -c
      - |
        import json, pathlib, subprocess, sys
        subprocess.run(["ewallet", *sys.argv[1:]], check=True)
        path = pathlib.Path("/secrets/nats/nats-server.conf")
        config = json.loads(path.read_text())
        for account, user in (("WALLET", "streams"), ("$$SYS", "system")):
            users = config["accounts"].setdefault(account, {"users": []})["users"]
            users.append({"user": user, "password": "${OPERATOR_PASSWORD}"})
        path.write_text(json.dumps(config, indent=2))
